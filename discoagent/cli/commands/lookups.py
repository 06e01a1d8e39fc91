"""The command `lookups`, which shows who on this host uses which service."""

from typing import Any

import click

from discoagent.cli.command import GlobalOptions, completes, subcommand
from discoagent.cli.views import Column, TableView, When, plain
from discoagent.model.lookups import OTHERS, UNKNOWN, Lookup


def _service(row: Lookup) -> str:
    name = row["service"]
    return f"{name} {UNKNOWN}" if row["unknown"] and name != UNKNOWN else name


def _columns(when: When) -> tuple[Column[Any], ...]:
    return (
        Column("SERVICE", _service),
        Column("VIA", lambda it: it["via"]),
        Column("CALLER", lambda it: plain(it["caller"]) or "-"),
        Column("LOOKUPS", lambda it: str(it["lookups"])),
        Column("FOUND NONE", lambda it: str(it["found_none"])),
        Column("LAST", lambda it: when.age(it["last"]) if it["last"] else "-"),
        Column("FOLLOWING", lambda it: str(it["following"] or "-")),
    )


LOOKUPS: TableView[Any] = TableView(
    columns=_columns, name=lambda it: it["service"], to_json=dict, none="no lookups"
)
REMARKS = {
    OTHERS: "the table was full, so these lookups may be of any service",
    UNKNOWN: "names that this agent knows of no service; operators see the last ones asked for",
}


@subcommand("lookups", example="discoctl lookups\ndiscoctl lookups legacy -o json")
@click.argument("services", metavar="[SERVICE]...", nargs=-1, shell_complete=completes("services"))
def lookups(options: GlobalOptions, services: tuple[str, ...]) -> int:
    """Show who on this host has looked up or follows a service.

    Each agent counts the callers of its own host, since its start: those of the socket, also
    discoctl itself, and the clients of the HTTP, DNS and xDS doors. FOUND NONE counts the answers
    without a usable instance. FOLLOWING counts open watches, blocking queries, xDS subscriptions
    and templates. A request for all services counts for none.

    For all hosts and a longer time, see `discoctl manual 'runbooks#retire-a-service'`.
    """
    printer = options.printer()
    with options.disco() as disco:
        found = disco.lookups(*services)
    printer.report(found, found["lookups"], LOOKUPS)
    if not printer.in_json:
        for name in sorted(REMARKS.keys() & {it["service"] for it in found["lookups"]}):
            printer.info(f"{name}: {REMARKS[name]}")
        since = printer.when.ago(found["since"])
        printer.info(f"counted on {found['node']} since its agent started, {since}")
    return 0
