"""The proxy of `dev`: the two programs that systemd runs on a host."""

import signal
import socket
import subprocess
from collections.abc import Sequence
from pathlib import Path

from discoagent.cli.child import Child, Signals
from discoagent.cli.command import usage
from discoagent.cli.commands.dev.doors import DoorPort, reserve_door
from discoagent.cli.commands.proxy import requirements
from discoagent.cli.commands.proxy.haproxy import FILE, MASTER_SOCKET
from discoagent.errors import DiscoError
from discoagent.paths import exists
from discoagent.system.interpreter import module_command


def reserve_proxy_port(port: int) -> DoorPort:
    """No other port will do: the URLs of the applications would reach another cluster's proxy."""
    if problem := requirements.haproxy_problem():
        usage(f"--proxy: {problem}", "proxy")
    if problem := requirements.port_problem(port):
        usage(f"--proxy: {problem} with --proxy-port", "proxy-port")
    return reserve_door("proxy", port)


class DevProxy:
    """The feeder and haproxy. `children` has those that have been started."""

    def __init__(self, port: DoorPort, directory: Path, signals: Signals) -> None:
        self.children: list[Child] = []
        self._port = port
        self._directory = directory
        self._signals = signals
        self._log = directory / "proxy.log"

    def advance(self, agent_socket: str) -> bool:
        """Start the next program if it is due; return whether the proxy answers.

        Raises DiscoError if a program has ended.
        """
        if ended := self.newly_ended():
            raise DiscoError(ended)
        file = self._directory / FILE
        if not self.children:
            options = ["--port", str(self._port.port), "--socket", agent_socket]
            self._start([*module_command("discoagent.cli"), "proxy", self._directory, *options])
        elif len(self.children) == 1 and exists(file):
            program = requirements.haproxy_program() or "haproxy"
            self._start([program, "-W", "-S", self._directory / MASTER_SOCKET, "-f", file])
        return len(self.children) == 2 and self._serves()

    def _serves(self) -> bool:
        """Return whether haproxy has opened its port, which it does with the first list."""
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self._port.port)) == 0

    def newly_ended(self) -> str | None:
        """Return a message with the end of the log, once for each program that has ended."""
        if not [it for it in self.children if it.ending is None and it.poll() is not None]:
            return None
        lines = self._log.read_text(errors="replace").splitlines()[-3:]
        return "; ".join(["a program of the proxy has ended", *lines])

    def _start(self, argv: Sequence[str | Path]) -> None:
        with self._log.open("ab") as log:
            child = Child(
                [*map(str, argv)],
                self._signals,
                at_our_death=signal.SIGKILL,
                apart=True,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        self.children.append(child)
