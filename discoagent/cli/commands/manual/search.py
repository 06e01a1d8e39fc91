"""The search in the manual: first in the headings, then in the text."""

import re
from collections.abc import Iterator, Sequence
from functools import cache
from typing import NamedTuple

from discoagent.cli.commands.manual.pages import OUTPUTS, PAGES, Section, read, sections

_WORD = re.compile(r"[^\W_]+")
_ENDING = re.compile(r"(?<=\w{3})(?:ing|ie[sd]|e[sd]|[ey]|(?<!s)s)$")
_LINK_TARGET = re.compile(r"\]\([^)]*\)")
# The field's usual words for tasks whose headings have other ones.
_SYNONYMS = {
    r"\b(roll ?back|downgrade)\b": "going back",
    r"\brotat(e|ing|ion)\b": "replace key",
    r"\bhealthcheck": "health check",
    r"\b(getting started|quick ?start)\b": "first steps",
    r"\bzero.downtime\b": "drain",
    r"\bencryption\b": "encrypt",
    r"\bremove (a )?(node|host)\b": "retire host",
    r"\badd (a )?(node|host)\b": "joining",
    r"\bload.?balancers?\b": "load balancing",
    r"\bmultiple\b": "several",
    r"\bseveral workers\b": "application server",
    r"\bleader.election\b": "what it is not",
    r"\bmock(s|ing)?\b": "test application",
    r"^how (to|do i) ": "",
}


class _Place(NamedTuple):
    page: str
    target: str
    section: Section

    @property
    def is_reference(self) -> bool:
        return PAGES[self.page] == "reference"


def search(typed: str) -> list[str]:
    """Find the sections that have all of the words, in any case and with any usual ending.

    Returns: each as `PAGE` or `PAGE#SECTION`, the best first.
    """
    typed = typed.lower()
    for usual, ours in _SYNONYMS.items():
        typed = re.sub(usual, ours, typed)
    terms = [it for it in dict.fromkeys(typed.split()) if _WORD.search(it)]
    if not terms:
        return []
    places = list(_places())
    found: list[str] = []
    for rank_of in (_heading_rank, _text_rank):
        ranks = {it.target: rank for it in places if (rank := rank_of(it, terms))}
        found += sorted(ranks, key=ranks.__getitem__)  # equal ones stay in the order of the manual
    return list(dict.fromkeys(found))


def _places() -> Iterator[_Place]:
    for page in PAGES:
        title, *rest = sections(read(page))
        yield _Place(page, page, title._replace(heading=f"{page} {title.heading}"))
        yield from (_Place(page, f"{page}#{it.anchor}", it) for it in rest)


def _heading_rank(place: _Place, terms: Sequence[str]) -> tuple[int, ...] | None:
    """Return a key by which better headings sort first; None if a term is missing.

    The name of the page may supply some of the terms, as in `http tls`.
    """
    heading = place.section.heading.lower()
    # A name such as `may_register` is not meant by a heading that merely has its words.
    whole = [it for it in terms if _count(it, heading) and ("_" not in it or it in heading)]
    begun = [it for it in terms if re.search(rf"(?<![^\W_]){re.escape(it)}", heading)]
    found = {*whole, *begun}
    if not found or not all(it in found or _count(it, place.page) for it in terms):
        return None
    return (
        place.page == OUTPUTS,  # its headings are single words, but only name schemas
        -len(whole),
        place.is_reference,
        len(heading.split()),
        -sum(_count(it, _prose(read(place.page))) for it in terms),  # the page on that subject
    )


def _text_rank(place: _Place, terms: Sequence[str]) -> tuple[int, ...] | None:
    """Return a key by which better texts sort first; None if a term is missing."""
    text = _prose(place.section.own_text)
    if not all(it in text or _count(it, text) for it in terms):
        return None
    # A table's row or a setting that begins with the term is likely to define it.
    defined = sum(bool(re.search(rf"(?m)^[-|#*` ]*{re.escape(it)}(?:`| =)", text)) for it in terms)
    verbatim = sum(it in text for it in terms)
    # `consistent hashing` is one term of the field, whatever its words mean alone.
    phrase = len(terms) > 1 and _count(" ".join(terms), text) > 0
    return (
        place.page == OUTPUTS,
        -phrase,
        -defined,
        -verbatim,
        place.is_reference,
        -min(_count(it, text) for it in terms),
    )


def _prose(text: str) -> str:
    return _LINK_TARGET.sub("]", text).lower()


def _count(term: str, text: str) -> int:
    """Count a term in a text by whole words; the words of `key_file` must follow each other."""
    return _stems(text).count(_stems(term))


@cache
def _stems(text: str) -> str:
    """Return the words without their endings, each with a space of its own on both sides."""
    return "".join(f" {_stem(it)} " for it in _WORD.findall(text))


@cache
def _stem(word: str) -> str:
    return _ENDING.sub("", _ENDING.sub("", word))  # twice for `settings` and `gateways`
