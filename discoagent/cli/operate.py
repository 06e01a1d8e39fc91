"""Commands for the operator of the agent.

`monitor log-level reload` concern the agent itself, `keygen keys` the cluster's keys. `metrics sd`
export data for Prometheus, and `dashboard` for a browser.
"""

import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import click

from discoagent.api.rules import LOG_LEVELS
from discoagent.cli import output
from discoagent.cli.command import PARTIAL, GlobalOptions, files, finish, subcommand, usage
from discoagent.cli.views import Column, TableView, plain, words
from discoagent.client import prometheus
from discoagent.client.choice import WatchedInstances
from discoagent.errors import AgentUnavailable, Conflict, NoInstance, TimeoutExpired
from discoagent.model.cluster_key import ClusterKey, parse_keys, write_new
from discoagent.model.instance import Event, Json, JsonView, Member, rfc3339

if TYPE_CHECKING:
    from discoagent.client import Disco
    from discoagent.client.calls import LogLevel
    from discoagent.model.results import KeyChange


@subcommand("log-level", example="discoctl log-level\ndiscoctl log-level debug")
@click.argument("level", required=False, type=click.Choice(LOG_LEVELS), metavar="[LEVEL]")
def log_level(options: GlobalOptions, level: "LogLevel | None") -> int:
    """Show the log level of the agent, or change it.

    LEVEL is debug, info, warning or error. It applies until the agent restarts or reloads its
    configuration.
    """
    printer = options.printer()
    with options.disco() as disco:
        found = disco.log_level(level)
    printer.value({"level": found}, [("", found)], found)
    return 0


@subcommand(
    "monitor",
    example="discoctl monitor --level debug",
    formats=("table", "json", "jsonl"),
)
@click.option(
    "--level",
    type=click.Choice(LOG_LEVELS),
    default="info",
    metavar="LEVEL",
    help="Lowest level to print: debug, info, warning or error.  [default: info]",
)
def monitor(options: GlobalOptions, level: "LogLevel") -> int:
    """Print the log of the agent as it is written.

    --level does not change the level of the log itself.
    """
    printer = options.stream_printer()
    output.end_with_reader()
    with options.disco(waits=True) as disco:
        for line in disco.monitor(level, timeout=options.timeout):
            at = rfc3339(line.at_ms)
            if printer.in_json:
                row = {"at": at, "level": line.level, "message": line.message}
                printer.line(output.dump(row))
            else:
                printer.line(
                    f"{at} {printer.paint(line.level.ljust(7), line.level)} {line.message}"
                )
    return 0


REFUSED = 2  # like the exit code of an agent that starts with this configuration
SIGNS = {"added": "+", "updated": "~", "removed": "-"}


@subcommand(
    "reload",
    example="discoctl reload --dry-run\ndiscoctl reload -o json",
    exits={
        2: "the configuration is invalid; nothing was changed",
        5: "a service file is invalid and was skipped; its services stay as they were",
    },
)
@click.option("--dry-run", is_flag=True, help="Only print what would change.")
def reload(options: GlobalOptions, *, dry_run: bool) -> int:
    """Apply changes of the configuration and service files.

    \b
    + a service is registered    ~ a service or setting is updated
    - a service is deregistered  ! a setting changes with the next restart

    Unchanged services cause no event. Errors are printed with file, line and field.
    """
    printer = options.printer()
    with options.disco() as disco:
        found = disco.reload(dry_run=dry_run)
    problems = found["problems"]
    if printer.in_json:
        printer.value(found, ())
    else:
        for line in _lines(found):
            printer.line(line)
        for problem in problems:
            printer.info(plain(_where(problem) + problem["message"]))
    if any(problem["file"] is None for problem in problems):
        return REFUSED
    return PARTIAL if problems else 0


def _lines(found: JsonView) -> Iterator[str]:
    changed, restart = found["config"]["changed"], found["config"]["restart"]
    yield from (f"~ {key}" for key in changed)
    yield from (f"! {key} changes with the next restart of the agent" for key in restart)
    for it in found["services"]:
        file = f" ({it['file']})" if it["file"] else ""
        yield plain(f"{SIGNS[it['change']]} {it['service']}/{it['id']}{file}")
    if not (changed or restart or found["services"] or found["problems"]):
        yield "nothing would change" if found["dry_run"] else "nothing has changed"


def _where(problem: JsonView) -> str:
    if problem["file"] is None:
        return "not reloaded: "
    return f"{problem['file']}:{problem['line'] or 1}: "


# -- cluster keys ----------------------------------------------------------------------------------

PATIENCE = 5.0  # seconds for a change that is on its way to the other nodes
LOOK_AGAIN = 0.1
NODE_KEYS: TableView[JsonView] = TableView(
    (
        Column("NODE", lambda it: str(it["node"])),
        Column("STATE", lambda it: str(it["state"])),
        Column("USE", lambda it: it["use"] or "-"),
        Column("INSTALLED", lambda it: words(it["installed"])),
        Column("LAGS", lambda it: "yes" if it["lags"] else "no"),
    ),
    name=lambda it: str(it["node"]),
    to_json=dict,
    none="no nodes",
)
DONE = {
    "install": "is installed on all reachable nodes",
    "use": "is in use",
    "remove": "is removed",
}


@subcommand(
    "keygen",
    example="discoctl keygen /etc/discoagent/cluster.key\n"
    "discoctl keygen | ssh root@10.0.0.6 'umask 077; cat > /etc/discoagent/cluster.key'",
)
@click.argument("file", required=False, metavar="[FILE]", shell_complete=files)
def keygen(options: GlobalOptions, file: str | None) -> int:
    """Make a cluster key.

    All agents of a cluster have the same key, named by `key_file` in their configuration. An agent
    accepts only peers that have it, and the traffic between them is encrypted.

    Writes to FILE, which must not exist yet, readable by its owner only. Without FILE: to stdout.
    """
    printer = options.printer()
    key = ClusterKey.new()
    if file is None:
        click.echo(key.to_text(), nl=False)
        return 0
    try:
        write_new(Path(file), key)
    except FileExistsError:
        raise Conflict(
            f"{file}: exists already, and a key is never overwritten; name another file",
            kind="file",
            field="file",
        ) from None
    printer.value(
        {"file": file, "key": key.fingerprint},
        [("", f"{file}: cluster key {key.fingerprint}; copy the file to each host of the cluster")],
    )
    return 0


@subcommand(
    "keys",
    example="discoctl keygen new.key\ndiscoctl keys install new.key\ndiscoctl keys status\n"
    "discoctl keys use 3f9a1c22\ndiscoctl keys remove 77aa04d1",
    exits={
        1: "this agent has no such key",
        4: "the key is in use, or was removed; or you are not an operator",
        5: "a node lags: `use` and `remove` change nothing without --force",
    },
)
@click.argument(
    "action",
    metavar="status|install|use|remove",
    type=click.Choice(["status", "install", "use", "remove"]),
)
@click.argument("key", metavar="[FILE|FINGERPRINT]", required=False, shell_complete=files)
@click.option(
    "--force", is_flag=True, help="Use or remove the key even if nodes lag; this cuts them off."
)
def keys(options: GlobalOptions, *, action: str, key: str | None, force: bool) -> int:
    """Replace the cluster key while the cluster runs.

    \b
    status              the keys of each node; LAGS: it lacks a key, or uses another one
    install FILE        send the key to all nodes; - reads it from stdin
    use FINGERPRINT     let all agents accept only peers with this key
    remove FINGERPRINT  make all agents drop this key

    Run them in this order, on any node. The first digits of a fingerprint are enough. A node that
    was down in between gets the new key when it is back, until the old one is removed. Afterwards
    copy the new key to the `key_file` of each host.

    `install` sends the key to every node of the cluster. If a host was lost or stolen, copy the new
    key to the other hosts instead: see `discoctl manual operating`.
    """
    printer = options.printer()
    if (key is None) != (action == "status"):
        what = "FILE" if action == "install" else "FINGERPRINT"
        text = f"{what} is missing; usage: discoctl keys {action} {what}"
        usage(text if key is None else "status takes no FILE", "key")
    with options.disco() as disco:
        if key is None:
            nodes = disco.keys()
            printer.many(nodes, NODE_KEYS)
            return PARTIAL if any(it["lags"] for it in nodes) else 0
        if action == "install":
            found, *_ = [disco.change_keys(action, each.word) for each in _read(key)]
        else:
            found = _changed(disco, action, key, force=force)
    lagging = found["lagging"]
    text = f"is not changed, because nodes lag: {words(lagging)}" if lagging else DONE[action]
    printer.value(found, [("", f"key {found['key']} {text}")])
    return PARTIAL if lagging else 0


def _read(file: str) -> tuple[ClusterKey, ...]:
    raw = sys.stdin.buffer.read() if file == "-" else Path(file).read_bytes()
    return parse_keys(raw.decode(errors="replace"), "stdin" if file == "-" else file)


def _changed(disco: "Disco", action: str, key: str, *, force: bool) -> "KeyChange":
    """Change a key, once the nodes have received the previous change."""
    until = time.monotonic() + PATIENCE
    while True:
        found = disco.change_keys(action, key, force=force)
        if not found["lagging"] or time.monotonic() > until:
            return found
        time.sleep(LOOK_AGAIN)


# -- for other programs ----------------------------------------------------------------------------

NODES_MAX = 200  # whose evidence `dashboard` saves, those that are not alive first
FAMILIES: TableView[prometheus.Family] = TableView(
    columns=(), name=lambda it: it.name, to_json=lambda it: it.to_json(), none="no metrics"
)


@subcommand(
    "metrics",
    example="discoctl metrics > /var/lib/node_exporter/discoagent.prom\ndiscoctl metrics -o json",
)
def metrics(options: GlobalOptions) -> int:
    """Print the metrics of the agent as Prometheus text.

    With -o json they are an array of metrics with their samples.
    """
    printer = options.printer()
    with options.disco() as disco:
        status = disco.status()
    if printer.in_json:
        printer.many(list(prometheus.families(status)), FAMILIES)
    else:
        printer.line(prometheus.text(status).rstrip("\n"))
    return 0


@subcommand(
    "sd",
    example="discoctl sd prometheus\n"
    "discoctl sd prometheus --file /etc/prometheus/targets/discoagent.json",
    formats=("json",),
)
@click.argument("system", type=click.Choice(["prometheus"]), metavar="prometheus")
@click.option(
    "--file",
    type=click.Path(path_type=Path, dir_okay=False),
    shell_complete=files,
    help="Write the targets to this file, and again after each change, until interrupted.",
)
def sd(options: GlobalOptions, system: str, file: Path | None) -> int:
    """Print the instances as targets of Prometheus.

    The output is JSON for `file_sd_configs`. Labels are __meta_discoagent_service, _id, _node,
    _state, _tags, _meta_KEY and _label_KEY. Instances without a port are left out.

    With --file the file is replaced as a whole, so Prometheus never reads a part of it. While the
    agent is away, the file stays as it is.
    """
    assert system == "prometheus"
    printer = options.printer()
    with options.disco(waits=file is not None) as disco:
        if file is not None:
            _follow(options, disco, file)
            return 0
        found = prometheus.targets(disco.list(all=True), disco.members())
        printer.line(output.dump(found, indent=2))
        return finish(printer, disco)


def _follow(options: GlobalOptions, disco: "Disco", file: Path) -> None:
    """Write the file after each change, until `--timeout` or a signal ends the command."""
    from discoagent.cli.watch import batches, reconnecting, replace_file

    found = WatchedInstances()
    members: list[Member] = []
    written = None
    for batch in reconnecting(options, lambda **how: batches(disco.watch(**how))):
        for event in batch:
            found.apply(event)
        with suppress(AgentUnavailable, TimeoutExpired):
            members = disco.members()
        text = output.dump(prometheus.targets(found.all(), members), indent=2)
        if text != written:
            replace_file(file, f"{text}\n", "--file")
            written = text


@subcommand(
    "dashboard",
    example="discoctl dashboard --out cluster.html\n"
    "discoctl dashboard --out - | ssh web 'cat > /srv/www/cluster.html'",
)
@click.option(
    "--out",
    metavar="FILE",
    required=True,
    shell_complete=files,
    help="File to write, or replace; `-` writes to stdout.",
)
def dashboard(options: GlobalOptions, out: str) -> int:
    """Save the state of the cluster as a web page.

    The page shows services, nodes and what happened, with the reasons, and the past ten minutes. It
    is one file that needs no connection. It contains all data of the instances, including meta
    values.

    discoagent-http serves the same page live at /ui: see `discoagent-http --help`, and
    `discoctl dev --http` to try it.
    """
    from discoagent.cli.watch import replace_file
    from discoagent.doors import page

    printer = options.printer()
    if not Path(out).parent.is_dir():
        usage(f"--out: there is no directory {Path(out).parent}", "out")
    with options.disco() as disco:
        text = page.saved(_data(disco))
        if out == "-":
            sys.stdout.buffer.write(text.encode())
        else:
            replace_file(Path(out), text, "--out")
            printer.value({"file": out, "bytes": len(text.encode())}, [("", out)])
        return finish(printer, disco)


def _data(disco: "Disco") -> Json:
    """Return what the page needs."""
    members = disco.members()
    why = {}
    for member in sorted(members, key=lambda it: it.state == "alive")[:NODES_MAX]:
        with suppress(NoInstance):  # forgotten since
            why[member.node] = disco.why(member.node)
    return {
        "status": disco.status(),
        "members": [it.to_json() for it in members],
        "why": why,
        "history": [it.to_json() for it in _recent(disco)],
        "instances": [it.to_json() for it in disco.list(all=True)],
        "at": rfc3339(time.time_ns() // 1_000_000),
    }


def _recent(disco: "Disco") -> list[Event]:
    """Return the events of ten minutes in a busy cluster, of more time in a quiet one."""
    for since, enough in (("10m", 1_000), ("1h", 50)):
        events = disco.history(since=since)
        if len(events) >= enough:
            return events
    return disco.history(since="24h")
