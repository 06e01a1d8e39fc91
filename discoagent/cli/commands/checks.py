"""The command `check`, which adds and removes single health checks."""

import click

from discoagent.cli import output
from discoagent.cli.command import GlobalOptions, completes, subcommand, usage
from discoagent.cli.commands.register import NOT_HERE, print_change, read_check
from discoagent.cli.views import NODE_CHECKS


@subcommand(
    "check",
    example="discoctl check add web ttl:30s,id=warm,initial=passing\n"
    "discoctl check add web 'exec:pg_isready -q || exit 2' --check-id db\n"
    "discoctl check remove web warm\n"
    "discoctl check add --node 'exec:test -d /srv/data || exit 2' --check-id fs",
    exits={**NOT_HERE, 2: "ID matches several instances, or the check is invalid or unknown"},
    formats=output.INSTANCE,
)
@click.argument(
    "action", metavar="add|remove", type=click.Choice(["add", "remove"], case_sensitive=False)
)
@click.argument("id", metavar="[ID]", shell_complete=completes("own instances"))
@click.argument("what", metavar="CHECK", required=False)
@click.option("--node", is_flag=True, help="In place of ID: this node, with all its instances.")
@click.option("--check-id", metavar="C", help="Id of the check to add, in place of its option id.")
def check(
    options: GlobalOptions,
    *,
    action: str,
    id: str,  # noqa: A002
    what: str | None,
    node: bool,
    check_id: str | None,
) -> int:
    """Add or remove a health check of an instance or this node.

    \b
    add     CHECK is written as after --check; it replaces the check with its id
    remove  CHECK is the id of the check

    The other checks stay as they are. Those of the node are for operators.
    """
    printer = options.printer()
    if node == (what is not None):
        usage(f"usage: discoctl check {action} ID CHECK, or with --node in place of ID", "check")
    what = id if what is None else what
    if action == "remove" and check_id is not None:
        usage("--check-id is for add; usage: discoctl check remove ID CHECK", "check")
    added = read_check(what) if action == "add" else None
    if added is not None and check_id is not None:
        added = added._replace(id=check_id)
    if added is not None and added.id is None:
        usage("the check needs an id, by which it is replaced or removed: give --check-id", "check")
    with options.disco() as disco:
        if node:
            found = disco.add_check(None, added) if added else disco.remove_check(None, what)
            printer.many(found, NODE_CHECKS)
        else:
            changed = disco.add_check(id, added) if added else disco.remove_check(id, what)
            print_change(printer, changed)
        return 0
