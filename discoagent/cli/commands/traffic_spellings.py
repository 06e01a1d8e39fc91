"""Names the instances that a traffic rule misses only by letter case, which DNS ignores."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

from discoagent.cli.inspection import inspect
from discoagent.cli.output import Printer
from discoagent.cli.views import words
from discoagent.errors import DiscoError, NoInstance
lazy from discoagent.client import Disco

SPELLINGS_MAX = 8


@contextmanager
def naming_other_spellings(
    printer: Printer, disco: Disco, service: str | None, tags: Sequence[str], node: str | None
) -> Iterator[None]:
    """Name them after a change, or after its failure to select anything."""

    def report() -> None:
        with suppress(DiscoError):  # a remark must not change the outcome
            if service and (found := _other_spellings(disco, service, tags, node)):
                named = words(sorted(found)[:SPELLINGS_MAX])
                printer.info(f"not selected, because the letter case differs: {named}")

    try:
        yield
    except NoInstance:
        report()
        raise
    report()


def _other_spellings(disco: Disco, service: str, tags: Sequence[str], node: str | None) -> set[str]:
    names = [it["service"] for it in disco.services() if it["service"].lower() == service.lower()]
    folded, found = {it.lower() for it in tags}, set[str]()
    for it in inspect(disco, names, node) if names else ():
        if folded <= {tag.lower() for tag in it.tags}:
            missed = {tag.lower() for tag in tags if tag not in it.tags}
            found.update(tag for tag in it.tags if tag.lower() in missed)
            found.update({it.service} - {service})
    return found
