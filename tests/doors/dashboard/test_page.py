"""The page as a file: its policy and its data."""

import base64
import hashlib
import json
import re

import pytest

from discoagent.doors import page
from tests.doors.door import Host


def test_the_policy_allows_the_page_s_own_code_alone() -> None:
    """The hashes are those of its one style and its one script, and no address is in it."""
    html, policy = page.live()
    for tag in ("style", "script"):
        (text,) = re.findall(f"<{tag}>(.*?)</{tag}>", html, re.DOTALL)
        digest = base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()
        assert f"{tag}-src 'sha256-{digest}'" in policy
    assert "default-src 'none'" in policy
    assert f'content="{policy}"' in html
    assert set(re.findall(r"https?://[^\s\"'`]+", html)) == {"http://www.w3.org/2000/svg"}
    assert "connect-src 'none'" in page.saved({})


def test_data_cannot_end_its_element() -> None:
    """Markup in it is escaped, and the JSON is the same when it is read."""
    data = {"meta": "</script><img src=x onerror=alert(1)><!--"}
    html = page.saved(data)
    (text,) = re.findall(r'id="snapshot">(.*?)</script>', html, re.DOTALL)
    assert json.loads(text) == data
    assert "<img" not in html


def test_the_door_serves_it(host: Host) -> None:
    """The policy is a header, too; the addresses that users try first lead to it."""
    answer = host.door.ask("/ui")
    assert (answer.status, answer.body.decode()) == (200, page.live().html)
    policy = answer.headers["Content-Security-Policy"]
    assert policy == f"{page.live().policy}; frame-ancestors 'none'"
    for path, location in (("/", "ui"), ("/ui/", "../ui")):  # these keep a proxy's path prefix
        moved = host.door.ask(path)
        assert (moved.status, moved.headers["Location"]) == (302, location)


@pytest.mark.parametrize(
    "foreign", [{"Sec_Fetch_Site": "cross-site"}, {"Origin": "http://wiki.example"}]
)
def test_other_sites_may_link_only_to_the_page(host: Host, foreign: dict[str, str]) -> None:
    for path, status in (("/", 302), ("/ui/", 302), ("/ui", 200)):
        assert host.door.ask(path, **foreign).status == status
        assert host.door.ask(path, Host="unknown.example", **foreign).status == 403
    for path in ("/v1/status/leader", "/v1/services", "/v1/catalog/nodes", "/metrics"):
        assert host.door.ask(path, **foreign).status == 403
