"""The pages of the manual, their sections, and the commands that show them."""

import re
from functools import cache
from importlib.resources import files
from typing import NamedTuple

CONFIGURATION, OUTPUTS = "agent.toml", "outputs"  # made from the file of `init`, and the schemas
KINDS = {
    "intro": ("start", "concepts", "glossary"),
    "guide": (
        *("services", "checks", "python", "presence", "broadcast", "frameworks"),
        *("integrations", "grpc", "containers", "kubernetes", "consul"),
        *("operating", "joining", "security", "production", "monitoring", "runbooks"),
        "datacenters",
    ),
    "reference": (
        *("services-reference", "checks-reference", "agent-reference", CONFIGURATION, OUTPUTS),
        *("render-reference", "containers-reference", "datacenters-reference"),
        *("http", "dns", "xds", "local-api", "reference", "limits", "compatibility", "protocol"),
    ),
}
PAGES = {name: kind for kind, names in KINDS.items() for name in names}
# Users may still have links with the anchor of a page's former title.
_FORMER_TITLES = {"containers": "register-containers-of-docker-or-podman"}

EXAMPLE = re.compile(r"^(```.*?^```$)", re.MULTILINE | re.DOTALL)
_HEADING = re.compile(r"^```.*?^```$|^(#+) ([^\n]*)", re.MULTILINE | re.DOTALL)


class Section(NamedTuple):
    """A heading with its Markdown: `text` includes the subsections, `own_text` ends before them."""

    heading: str
    anchor: str
    text: str
    own_text: str


@cache
def read(page: str) -> str:
    """Return the Markdown text of a page."""
    if page == OUTPUTS:
        from discoagent.cli.commands import schema

        return schema.page()
    if page == CONFIGURATION:
        from discoagent.cli.commands.install.init import configuration

        return f"# Every setting of the agent and the doors\n\n```toml\n{configuration()}```\n"
    return (files("discoagent") / "manual" / f"{page}.md").read_text(encoding="utf-8")


def anchor_of(heading: str) -> str:
    """Return the anchor that GitHub makes of a heading, so that a link works in both places."""
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")


@cache
def sections(text: str) -> tuple[Section, ...]:
    """Return the sections of a Markdown text. In a page the first is the title, with all of it."""
    headings = [it for it in _HEADING.finditer(text) if it[1]]
    anchors = [anchor_of(it[2]) for it in headings]
    found = []
    for at, heading in enumerate(headings):
        later = headings[at + 1 :]
        end = next((it.start() for it in later if len(it[1]) <= len(heading[1])), None)
        own_end = later[0].start() if later else None
        repeats = anchors[:at].count(anchors[at])
        anchor = f"{anchors[at]}-{repeats}" if repeats else anchors[at]
        start = heading.start()
        found.append(Section(heading[2], anchor, text[start:end], text[start:own_end]))
    return tuple(found)


def split_target(target: str) -> tuple[str, str]:
    """Return the page and the anchor of `PAGE#SECTION` or `PAGE.md#SECTION`; "" for none."""
    page, _, anchor = target.partition("#")
    return page.lower().removesuffix(".md").rpartition("manual/")[2], anchor


def find_section(page: str, anchor: str) -> Section | None:
    """Return the section with this anchor, or the only one whose anchor begins with these words."""
    known = sections(read(page))
    if not anchor or anchor_of(anchor) == _FORMER_TITLES.get(page):
        return known[0]
    anchor = anchor_of(anchor)
    found = [it for it in known if it.anchor == anchor]
    found = found or [it for it in known if it.anchor.startswith(f"{anchor}-")]
    return found[0] if len(found) == 1 else None


def section_targets(page: str) -> list[str]:
    """Return `PAGE#SECTION` for each section below the title."""
    return [f"{page}#{it.anchor}" for it in sections(read(page))[1:]]


def command_for(target: str, room: int = 0) -> str:
    """Return the command that shows a page or a section.

    If it is longer than `room`, it leaves out the last words of the anchor as far as they are not
    needed: a command that the terminal wraps is hard to copy.
    """
    page, anchor = split_target(target)
    if not anchor:
        return f"discoctl manual {page}"
    # Without quotes, zsh with extended_glob takes the `#` for a pattern.
    command = f"discoctl manual '{page}#{anchor}'"
    if 0 < room < len(command) and (shorter := anchor.rpartition("-")[0]):
        section = find_section(page, anchor)
        if section and find_section(page, shorter) == section:
            return command_for(f"{page}#{shorter}", room)
    return command
