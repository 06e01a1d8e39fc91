"""The links of all documents lead somewhere, and those of the manual also in an installed wheel."""

import re

import pytest

from tests.house.project import PACKAGE, ROOT, shown
from tests.manual.documents import BLOCK, MANUAL, WRITTEN

LINK = re.compile(r"\]\((?!https?:)([^)#\s]*)(?:#([^)\s]*))?\)")
ALL = sorted({*ROOT.glob("*.md"), *PACKAGE.rglob("*.md"), *(ROOT / "tests").glob("*/README.md")})


def prose(path):
    return BLOCK.sub("", path.read_text(encoding="utf-8"))


def anchors(path):
    """Return the anchors that GitHub makes of the headings."""
    headings = re.findall(r"^#+ (.*)", prose(path), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", it.lower()).replace(" ", "-") for it in headings}


def links(path):
    """Return the file and the anchor of each link."""
    found = LINK.findall(prose(path))
    return [((path.parent / file).resolve() if file else path, anchor) for file, anchor in found]


def dead_links(path):
    return [
        f"{file.name}#{anchor}"
        for file, anchor in links(path)
        if not file.exists() or (anchor and anchor not in anchors(file))
    ]


def test_no_link_is_dead():
    assert {shown(path): dead for path in ALL if (dead := dead_links(path))} == {}


def test_a_dead_link_is_noticed(tmp_path):
    page = tmp_path / "a.md"
    page.write_text("# A `b`, c\n\n[1](#a-b-c) [2](#d) [3](b.md) [4](a.md#a-b-c)\n")

    assert dead_links(page) == ["a.md#d", "b.md#"]


@pytest.mark.parametrize("path", WRITTEN, ids=lambda it: it.stem)
def test_the_manual_links_to_nothing_outside_the_wheel(path):
    assert [file for file, _ in links(path) if not file.is_relative_to(PACKAGE)] == []


def test_every_page_is_listed():
    assert set(MANUAL.glob("*.md")) == set(WRITTEN)


def test_the_pages_that_messages_name_exist():
    """Errors, findings and help texts say `discoctl manual NAME`."""
    named = {
        name
        for path in (*PACKAGE.rglob("*.py"), *ALL)
        for name in re.findall(r"`discoctl\s+manual\s+([a-z-]+)`", path.read_text(encoding="utf-8"))
    }

    assert set() < named <= {"outputs", *(it.stem for it in WRITTEN)}
