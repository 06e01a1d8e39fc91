"""Presence: `presence` lists the keys of a topic, `track retrack untrack` change them."""

import click

from discoagent.api import rules  # pure: the rules that the agent applies
from discoagent.cli import output
from discoagent.cli.child import PASSED_ON, Signals, WrapperDisco, run_registered
from discoagent.cli.command import (
    DURATION,
    NOT_READY_OR_SILENT,
    PAIR,
    GlobalOptions,
    catalog_client,
    completes,
    dc_option,
    finish,
    load_library,
    subcommand,
    usage,
    whole_number,
)
from discoagent.cli.output import Printer
from discoagent.cli.views import Column, TableView, lifetime, meta_text, owner, plain
from discoagent.client.specs import MetaSpec
from discoagent.model.instance import JsonView
from discoagent.model.presence import Tracked, by_key

Pairs = tuple[tuple[str, str], ...]
NO_META = {
    1: "there is no such meta",
    4: "the meta belongs to another node or another user",
}


@subcommand(
    "presence",
    example="discoctl presence\ndiscoctl presence room:1 -o json\n"
    "discoctl presence room:1 --key alice",
    exits={1: "TOPIC has no keys, or not KEY", **NOT_READY_OR_SILENT},
    formats=output.NAMED,
)
@click.argument("topic", required=False, metavar="[TOPIC]", shell_complete=completes("topics"))
@click.option("--key", metavar="KEY", help="Show only this key of TOPIC.")
@dc_option
def presence(options: GlobalOptions, topic: str | None, key: str | None, dc: str | None) -> int:
    """List the topics of presence, or the keys of one topic.

    A key, such as a user in a chat room, has one meta for each `discoctl track` on any node: the
    same user on two devices is one key with two metas.
    """
    if key is not None and topic is None:
        usage("--key needs a TOPIC: discoctl presence TOPIC --key KEY", "key")
    printer = options.printer()
    with catalog_client(options) as disco:
        if topic is None:
            printer.many(disco.presence(dc=dc), TOPICS)
            return finish(printer, disco)
        metas = disco.tracked(topic, key=key, dc=dc)
        _print_metas(printer, metas, METAS.none if key is None else f"no key {plain(key)}")
        return finish(printer, disco, 0 if metas else 1)


def _print_metas(printer: Printer, metas: list[Tracked], none: str) -> None:
    keys = by_key(metas)
    match printer.format:
        case "json":
            printer.value(keys, ())
        case "jsonl" | "name":
            printer.many([{key: held} for key, held in keys.items()], KEYS._replace(none=none))
        case _:
            printer.many(metas, METAS._replace(none=none))


@subcommand(
    "track",
    takes_command="[-- CMD...]",
    example="discoctl track room:1 alice --meta device=tv --pid $$\n"
    "discoctl track room:1 bob --ttl 30s\n"
    "discoctl track room:1 carol --meta device=phone -- ssh carol@phone",
    exits={
        1: "process P is not running",
        3: "no agent listens on the socket; with CMD only if --require is given",
        126: "CMD is not executable",
        127: "CMD was not found",
    },
    formats=output.NAMED,
)
@click.argument("topic", shell_complete=completes("topics"))
@click.argument("key")
@click.option("--meta", type=PAIR, multiple=True, help="Meta value; repeat it for several.")
@click.option(
    "--pid", type=whole_number(1), metavar="P", help="Remove the meta when process P ends."
)
@click.option("--ttl", type=DURATION, help="Remove the meta unless retracked within this time.")
@click.option("--static", is_flag=True, help="Leave the meta until `discoctl untrack`.")
@click.option("--require", is_flag=True, help="Do not start CMD unless the agent is reachable.")
def track(
    options: GlobalOptions,
    *,
    topic: str,
    key: str,
    meta: Pairs,
    pid: int | None,
    ttl: float | None,
    static: bool,
    require: bool,
    command: tuple[str, ...] | None,
) -> int:
    """Add a meta to a key of a topic, and print its ref.

    Exactly one of --pid, --ttl, --static and CMD is required: it decides when the meta is removed.
    CMD is run as by `discoctl run`: the key is tracked for exactly as long as CMD runs, the exit
    code is that of CMD, and no ref is printed.
    """
    ends = (pid is not None) + (ttl is not None) + static
    if command is None:
        if ends != 1:
            usage(
                "give one of --pid P (tracked while process P runs), --ttl TIME (while retracked "
                "in time), --static (until `discoctl untrack`) or -- CMD",
                "lifetime",
            )
        if require:
            usage("--require needs a CMD: add -- CMD, or leave out --require", "require")
        printer = options.printer()
        with options.disco() as disco:
            made = disco.track(topic, key, dict(meta), pid=pid, ttl=ttl, static=static, hold=False)
            _print_changed(printer, made.tracked)
        return 0
    if ends:
        usage("CMD decides when the meta ends: leave out --pid, --ttl and --static", "lifetime")
    return _run(options, command, topic, key, dict(meta), require=require)


def _run(
    options: GlobalOptions,
    command: tuple[str, ...],
    topic: str,
    key: str,
    meta: dict[str, str],
    *,
    require: bool,
) -> int:
    rules.topic(topic, "topic")
    rules.topic(key, "key")
    rules.json_meta(meta, "meta")
    load_library()
    with Signals(PASSED_ON) as signals, options.client(WrapperDisco) as disco:
        if require:
            disco.ping()
        register = disco.registering(MetaSpec(topic, key, meta))
        return run_registered(command, signals, register, quiet=options.quiet)


@subcommand(
    "retrack",
    example="ref=$(discoctl track room:1 bob --ttl 30s)\n"
    "while sleep 10; do discoctl retrack room:1 $ref -q; done\n"
    "ref=$(discoctl retrack room:1 $ref --meta device=tv)",
    exits=NO_META,
    formats=output.NAMED,
)
@click.argument("topic", shell_complete=completes("topics"))
@click.argument("ref")
@click.option("--meta", type=PAIR, multiple=True, help="Meta value; repeat it for several.")
def retrack(options: GlobalOptions, *, topic: str, ref: str, meta: Pairs) -> int:
    """Replace a meta of this node, or renew its lease.

    --meta replaces all values of the meta, and renews its lease. Without --meta only the lease is
    renewed. The new ref is printed: a change gives the meta another ref.
    """
    printer = options.printer()
    with options.disco() as disco:
        _print_changed(printer, disco.retrack(topic, ref, dict(meta) if meta else None))
        return 0


@subcommand(
    "untrack",
    example="discoctl untrack room:1 $ref",
    exits=NO_META,
    formats=output.NAMED,
)
@click.argument("topic", shell_complete=completes("topics"))
@click.argument("ref")
def untrack(options: GlobalOptions, *, topic: str, ref: str) -> int:
    """Remove a meta of this node."""
    printer = options.printer()
    with options.disco() as disco:
        _print_changed(printer, disco.untrack(topic, ref))
        return 0


def _print_changed(printer: Printer, it: Tracked) -> None:
    """Print the meta: by default only its ref."""
    if printer.format == "table":
        printer.line(it.ref)
    else:
        printer.one(it, METAS)


TOPICS: TableView[JsonView] = TableView(
    (
        Column("TOPIC", lambda it: plain(it["topic"])),
        Column("KEYS", lambda it: str(it["keys"])),
        Column("METAS", lambda it: str(it["metas"])),
    ),
    name=lambda it: plain(it["topic"]),
    to_json=dict,
    none="no topics",
)

METAS: TableView[Tracked] = TableView(
    (
        Column("KEY", lambda it: plain(it.key)),
        Column("REF", lambda it: it.ref),
        Column("META", lambda it: meta_text(it.meta)),
        Column("LIFETIME", lambda it: lifetime(it.lifetime), wide=True),
        Column("OWNER", lambda it: owner(it.owner), wide=True),
        Column("UPDATED", lambda it: it.updated_at, wide=True),
    ),
    name=lambda it: it.ref,
    to_json=Tracked.to_json,
    none="no keys",
)

KEYS: TableView[JsonView] = TableView(
    (),
    name=lambda it: plain(next(iter(it))),
    to_json=dict,
    none=METAS.none,
)
"""The keys of a topic, each as `{KEY: [meta...]}`."""
