"""Makes the man pages out of the texts of `--help` and the commented configuration.

    python -m tests.tools.man_pages    # after a change of one of these texts

`discoctl install-units` installs them. The macros are those of man(7).
"""

import re
from collections.abc import Iterator
from inspect import cleandoc

import click

from discoagent.agent.command import main as agent
from discoagent.cli import main as discoctl
from discoagent.cli.app import GROUPS
from discoagent.cli.command import EXITS, Subcommand
from discoagent.doors.containers.__main__ import main as containers
from tests.house.project import ROOT

PAGES = ROOT / "discoagent" / "manual" / "man"
CONFIGURATION = ROOT / "discoagent" / "cli" / "agent.toml"

AGENT_SIGNALS = {
    "SIGTERM": "Stop. Peers show the instances of this host for restart_grace, then hide them. "
    "With leave_on_stop, leave the cluster.",
    "SIGINT": "On a terminal leave the cluster and stop; otherwise stop.",
    "SIGHUP": "Read the configuration and the service files again.",
}
AGENT_VARIABLES = {
    "DISCO_TRUST_MOUNTS": "If it is 1, files of any mode and owner are accepted, as the volumes of "
    "a container need. An agent that runs as root or has CAP_SETUID ignores it.",
}
AGENT_EXITS = {
    "0": "The agent has stopped, or left the cluster.",
    "2": "The configuration is invalid.",
    "4": "A permission is missing, or the key is invalid.",
    "6": "A port, the socket, the state directory or the name of the node is in use.",
    "7": "Internal error.",
}
AGENT_FILES = {
    "/etc/discoagent/agent.toml": "The configuration: see agent.toml(5).",
    "/etc/discoagent/agent.d/*.toml": "Further settings, which take precedence.",
    "/etc/discoagent/services.d": "Services that cannot register themselves: TOML, JSON or HCL.",
    "/run/discoagent/agent.sock": "The socket for the applications of this host.",
    "/var/lib/discoagent": "The state across restarts.",
}
CONTAINERS_EXITS = {
    "0": "It was stopped. The instances stay until their containers end.",
    "2": "The configuration is invalid, or the engine is not on this host.",
    "4": "It may not use the socket of the engine or of the agent.",
    "7": "Internal error.",
}
CTL_VARIABLES = {
    "DISCO_SOCKET": "The agent's socket, like --socket.",
    "DISCO_TIMEOUT": "The longest wait for an answer, like --timeout.",
    "DISCO_OUTPUT": "The format of the output, like -o.",
    "NO_COLOR": "If it is set, the output has no colours.",
}


def pages() -> dict[str, str]:
    """Return the text of each man page by its file name."""
    return {
        "discoctl.1": _page("discoctl", 1, "find and register services", _discoctl()),
        "discoagent.8": _page("discoagent", 8, "service discovery without servers", _agent()),
        "discoagent-containers.8": _page(
            "discoagent-containers", 8, "register containers as services", _containers()
        ),
        "agent.toml.5": _page("agent.toml", 5, "configuration of discoagent", _configuration()),
    }


def _page(name: str, section: int, purpose: str, body: Iterator[str]) -> str:
    head = [f'.TH {name} {section} "" discoagent', ".SH NAME", rf"{_text(name)} \- {purpose}"]
    return "\n".join([*head, *body, ""])


def _discoctl() -> Iterator[str]:
    context = click.Context(discoctl, info_name="discoctl")
    yield from (".SH SYNOPSIS", r".B discoctl", r"[\fIOPTIONS\fR] \fICOMMAND\fR [\fIARGS\fR]...")
    yield from (".SH DESCRIPTION", *_paragraphs(discoctl.help or ""))
    yield from (".SH OPTIONS", "They may stand before or after the command.")
    yield from _options(discoctl, context)
    for title, names in GROUPS.items():
        yield f".SH {_text(title.upper())} COMMANDS"
        for name in names:
            command = discoctl.get_command(context, name)
            assert isinstance(command, Subcommand | click.Group)
            yield from _command(command, click.Context(command, context, name))
    yield from (".SH EXIT STATUS", *_list({str(code): text for code, text in EXITS.items()}))
    yield from (".SH ENVIRONMENT", *_list(CTL_VARIABLES))
    yield from (".SH SEE ALSO", ".BR discoagent (8),", ".BR agent.toml (5),", "discoctl manual")


def _command(command: click.Command, context: click.Context) -> Iterator[str]:
    usage = " ".join(it for it in command.collect_usage_pieces(context) if it != "[OPTIONS]")
    yield from (f'.SS "discoctl {_text(f"{context.info_name} {usage}").strip()}"',)
    yield from _paragraphs(command.help or "")
    yield from _options(command, context)
    exits = getattr(command, "exits", {})
    if exits:
        yield from (".PP", "Exit status:")
        yield from _list({str(code): text for code, text in exits.items()})
    if example := getattr(command, "example", ""):
        yield from (".PP", "Examples:", *_example(example))


def _agent() -> Iterator[str]:
    context = click.Context(agent, info_name="discoagent")
    yield from (".SH SYNOPSIS", ".B discoagent", r"[\fIOPTIONS\fR]")
    yield from (".SH DESCRIPTION", *_paragraphs(agent.help or ""), *_paragraphs(agent.epilog or ""))
    yield from (".SH OPTIONS", *_options(agent, context))
    yield from (".SH SIGNALS", *_list(AGENT_SIGNALS))
    yield from (".SH EXIT STATUS", *_list(AGENT_EXITS))
    yield from (".SH ENVIRONMENT", *_list(AGENT_VARIABLES))
    yield from (".SH FILES", *_list(AGENT_FILES))
    yield from (".SH SEE ALSO", ".BR discoctl (1),", ".BR agent.toml (5)")


def _containers() -> Iterator[str]:
    context = click.Context(containers, info_name=containers.name)
    yield from (".SH SYNOPSIS", r".B discoagent\-containers", r"[\fIOPTIONS\fR]")
    yield from (".SH DESCRIPTION", *_paragraphs(containers.help or ""))
    yield from (".SH OPTIONS", *_options(containers, context))
    yield from (".SH EXIT STATUS", *_list(CONTAINERS_EXITS))
    yield from (".SH SEE ALSO", ".BR discoagent (8),", ".BR agent.toml (5)")


def _configuration() -> Iterator[str]:
    yield from (".SH DESCRIPTION", "All settings, as `discoctl init` writes them:")
    yield from _example(CONFIGURATION.read_text(encoding="utf-8").rstrip())
    yield from (".SH SEE ALSO", ".BR discoagent (8)")


def _options(command: click.Command, context: click.Context) -> Iterator[str]:
    shared = getattr(command, "shared", ()) if context.parent else ()
    own = [it for it in command.params if isinstance(it, click.Option) and it not in shared]
    records = [it.get_help_record(context) for it in own]
    return _list(dict(filter(None, records)))


def _list(rows: dict[str, str]) -> Iterator[str]:
    for term, text in rows.items():
        yield from (".TP", rf"\fB{_text(term)}\fR", _text(" ".join(text.split())))


def _paragraphs(text: str) -> Iterator[str]:
    for paragraph in re.split(r"\n{2,}", cleandoc(text)):
        if paragraph.startswith("\b"):  # click leaves the lines of such a paragraph as they are
            yield from _example(paragraph.removeprefix("\b\n"))
        else:
            yield from (".PP", _text(" ".join(paragraph.split())))


def _example(text: str) -> Iterator[str]:
    yield from (".PP", ".RS 4", ".nf", *map(_text, text.splitlines()), ".fi", ".RE")


def _text(text: str) -> str:
    """Return a text without characters that the macros would read as marks."""
    text = text.replace("\\", r"\e").replace("-", r"\-").replace('"', r"\(dq")
    return rf"\&{text}" if text[:1] in (".", "'") else text


if __name__ == "__main__":
    PAGES.mkdir(exist_ok=True)
    for name, text in pages().items():
        (PAGES / name).write_text(text, encoding="utf-8")
