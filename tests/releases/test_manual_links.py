"""The links to the manual that users have from 0.6.0 and later releases still work."""

import json
import sys

import pytest

from discoagent.cli.commands.manual.pages import PAGES, find_section
from tests.releases.known import RELEASES

pytestmark = pytest.mark.releases

ANCHORS = """
import json
try:
    from discoagent.cli.manual_pages import PAGES, read, sections  # up to 0.8.0
except ImportError:
    from discoagent.cli.commands.manual.pages import PAGES, read, sections
print(json.dumps([(page, it.anchor) for page in PAGES for it in sections(read(page))]))
"""


@pytest.mark.parametrize("release", RELEASES[6:], ids=str)
def test_each_page_and_anchor_is_found(code_of, release):
    links = json.loads(code_of(release).run([sys.executable, "-P", "-c", ANCHORS]))

    assert ["runbooks", "retire-a-host"] in links
    assert [
        (page, it) for page, it in links if not (page in PAGES and find_section(page, it))
    ] == []
