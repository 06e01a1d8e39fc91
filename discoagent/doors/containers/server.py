"""The tasks of `discoagent-containers`, and what it tells about itself: `/metrics`, `/health`."""

import asyncio
import logging
import os
from collections.abc import Iterator
from contextlib import AsyncExitStack
from functools import partial

from aiohttp import web

from discoagent import endpoints
from discoagent.aio import AsyncDisco
from discoagent.client import prometheus
from discoagent.client.prometheus import Family
from discoagent.config.config import DoorConfig
from discoagent.config.settings import ContainersSettings, SettingError, engine_socket
from discoagent.doors import program
from discoagent.doors.containers.engine import SOCKETS, Engine
from discoagent.doors.containers.reconciler import Reconciler
from discoagent.doors.reporting import report_troubles
from discoagent.errors import InvalidRequest
from discoagent.system.systemd import Manager
from discoagent.system.troubles import UNTIL_ENDED, Troubles

DOOR = {"door": "containers"}
SERVER = {"Server": "discoagent-containers"}

_log = logging.getLogger("discoagent")
_no_port = Troubles("metrics", lasts=UNTIL_ENDED)


def check_start(settings: ContainersSettings) -> list[str]:
    """Raise DiscoError if `run` would refuse the address of the engine; there are no warnings."""
    _sockets(settings)
    return []


def run(loaded: DoorConfig) -> int:
    """Run the door until SIGTERM or SIGINT; return the exit code."""
    return program.run_work(loaded, partial(_work, loaded))


async def _work(loaded: DoorConfig, manager: Manager, stopped: asyncio.Event) -> None:
    assert isinstance(loaded.door, ContainersSettings)
    engine = Engine(_sockets(loaded.door))
    async with AsyncExitStack() as stack:
        stack.push_async_callback(engine.close)
        disco = await stack.enter_async_context(AsyncDisco(loaded.socket))
        reconciler = Reconciler(engine, disco)
        address = await _listen(stack, reconciler, loaded.door.listen)
        await program.until_first(
            manager,
            reconciler.run(),
            reconciler.follow_events(),
            _attend(reconciler, manager, engine, address),
            report_troubles(disco, "containers"),
            stopped.wait(),
        )


def _sockets(door: ContainersSettings) -> tuple[str, ...]:
    """Return the sockets at which to look for the engine. Raises InvalidRequest."""
    if door.engine:
        return (door.engine,)
    if not (named := os.environ.get("DOCKER_HOST")):
        return SOCKETS
    try:
        return (engine_socket(named),)
    except SettingError as error:
        raise InvalidRequest(f"DOCKER_HOST {error}") from None


async def _listen(stack: AsyncExitStack, reconciler: Reconciler, listen: str) -> str:
    """Answer requests until the stack is closed; return the address, or `none`."""

    async def metrics(_: web.Request) -> web.Response:
        text = prometheus.exposition(_families(reconciler))
        headers = SERVER | {"Content-Type": prometheus.TEXT_TYPE}
        return web.Response(body=text.encode(), headers=headers)

    async def health(_: web.Request) -> web.Response:
        waits_for = list(reconciler.waits_for.values())
        body = {"waits_for": waits_for, **reconciler.counts()}
        return web.json_response(body, status=503 if waits_for else 200, headers=SERVER)

    logging.getLogger("aiohttp.server").setLevel(logging.CRITICAL)  # it would log port probes
    app = web.Application()
    app.add_routes([web.get("/metrics", metrics), web.get("/health", health)])
    runner = web.AppRunner(app, access_log=None, shutdown_timeout=1.0)
    await runner.setup()
    stack.push_async_callback(runner.cleanup)
    try:
        await web.TCPSite(runner, *endpoints.parse(listen, any_port=True, port_max=65_535)).start()
    except OSError as error:  # the containers matter more
        text = f"no metrics: cannot listen on {listen}: {error.strerror}"
        _no_port.report(None, text, "set another `listen` in [containers], and restart the door")
        return "none"
    return str(endpoints.Endpoint(*runner.addresses[0][:2]))


def _families(reconciler: Reconciler) -> Iterator[Family]:
    counts, waits_for = reconciler.counts(), reconciler.waits_for
    for name, text, value in (
        ("door_following", "1 if the agent answers.", int("agent" not in waits_for)),
        ("containers_engine_up", "1 if the engine answers.", int("engine" not in waits_for)),
        ("containers_running", "Containers that have a process.", counts["containers"]),
        ("containers_instances", "Instances of these containers.", counts["instances"]),
        ("containers_problems", "Containers with a problem in the log.", counts["problems"]),
    ):
        yield Family(f"discoagent_{name}", "gauge", text, [(DOOR, value)])


async def _attend(reconciler: Reconciler, manager: Manager, engine: Engine, address: str) -> None:
    """Log the first complete round, and report to the service manager."""

    def status() -> str:
        waits_for = " and ".join(reconciler.waits_for.values())
        return f"waiting for {waits_for}" if waits_for else f"following {engine}"

    manager.ready(status())  # at once: a host without an engine must finish booting
    ready = False
    while True:
        if reconciler.synced and not ready:
            ready = True
            _log.info("ready engine=%s listen=%s", engine, address)
        manager.tick(status)
        await asyncio.sleep(program.SIGN_SECONDS)
