"""Runs the dashboard's pure scripts in Node, on what `discoctl dashboard` saves."""

import json
import re
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from discoagent.doors import page
from tests.cli.ctl import ctl
from tests.npm import environment_with
from tests.processes import clean_environment
from tests.waiting import DEADLINE, wait_until

SCRIPTS = Path(page.__file__).with_name("dashboard")


def moment() -> int:
    """Return a time in milliseconds that is after all earlier events, and before all later ones."""
    now = time.time_ns() // 1_000_000 + 1
    wait_until(lambda: time.time_ns() // 1_000_000 > now)
    return now


def saved_page(socket: str) -> str:
    """Return the page that `discoctl dashboard` saves of an agent."""
    code, html, err = ctl("dashboard", "--out", "-", env={"DISCO_SOCKET": socket})
    assert code == 0, err
    return html


def saved_data(socket: str) -> Any:
    """Return the data in that page."""
    return data_in(saved_page(socket))


def data_in(html: str) -> Any:
    """Return the data in a saved page."""
    (text,) = re.findall(r'id="snapshot">(.*?)</script>', html, re.DOTALL)
    return json.loads(text)


def replay(data: Any, moments: Sequence[int | None], words: Sequence[str] = ()) -> list[Any]:
    """Return what the page shows at each moment, with these words in its filter; None is now."""
    scripts = [str(SCRIPTS / name) for name in page.PURE_SCRIPTS]
    request = {"scripts": scripts, "data": data, "moments": moments, "words": words}
    output = subprocess.check_output(
        ["node", Path(__file__).with_suffix(".js")],
        input=json.dumps(request).encode(),
        env=clean_environment() | environment_with(),
        timeout=DEADLINE,
    )
    return json.loads(output)


def shown(data: Any, *words: str) -> Any:
    """Return what the page shows at present."""
    return replay(data, [None], words)[0]
