"""The links of all documents lead somewhere, and those of the manual also in an installed wheel."""

import re

import pytest

from discoagent.cli.commands.manual.pages import (
    PAGES,
    command_for,
    find_section,
    sections,
    split_target,
)
from tests.house.project import PACKAGE, ROOT, shown
from tests.manual.documents import BLOCK, MANUAL, README, WRITTEN

LINK = re.compile(r"\]\((?!https?:)([^)#\s]*)(?:#([^)\s]*))?\)")
# In backquotes with any target, or elsewhere with a section. Capitals are placeholders.
NAMED = re.compile(r"`discoctl\s+manual\s+([a-z.-]+)`|discoctl\s+manual\s+('?[a-z.-]+#[\w-]+'?)")
ALL = sorted({*ROOT.glob("*.md"), *PACKAGE.rglob("*.md"), *(ROOT / "tests").rglob("README.md")})


def prose(path):
    return BLOCK.sub("", path.read_text(encoding="utf-8"))


def anchors(path):
    return {it.anchor for it in sections(path.read_text(encoding="utf-8"))}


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
    assert {it.stem for it in MANUAL.glob("*.md")} == {*PAGES, "README"}


def test_every_page_is_within_two_links_of_the_readme():
    near = {file for file, _ in links(README) if file.suffix == ".md"}
    reached = near | {file for page in near for file, _ in links(page)}

    assert {*MANUAL.glob("*.md"), MANUAL / "openapi.json"} - reached == set()


def test_each_example_has_a_line():
    index = ROOT / "examples" / "README.md"
    examples = {it for it in index.parent.glob("[a-z]*") if it.suffix != ".png"}

    assert examples - {file for file, _ in links(index)} == set()
    assert dead_links(index) == []


def can_be_pasted(argument):
    target = argument.strip("'")
    page, anchor = split_target(target)
    is_quoted = command_for(target) == f"discoctl manual {argument}"
    return is_quoted and page in PAGES and find_section(page, anchor) is not None


def test_the_pages_and_sections_that_messages_name_exist():
    """Errors, findings and help texts have the command as a link has it, with its quotes."""
    named = {
        page or section
        for path in (*PACKAGE.rglob("*.py"), *ALL)
        for page, section in NAMED.findall(path.read_text(encoding="utf-8"))
    }

    assert any("#" in it for it in named)
    assert [it for it in named if not can_be_pasted(it)] == []
