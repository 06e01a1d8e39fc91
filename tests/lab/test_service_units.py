"""Units that are registered without a change of their own files, and the examples of that."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.house.project import ROOT
from tests.lab.installed import BIN, Installed, installed, program, python
from tests.lab.registering import (
    CONFIG,
    LEAVE,
    LOSSES,
    RESTART,
    STATE,
    follow_advice,
    instances,
    invocations,
    shell,
    unit_warnings,
    wait_for_jobs,
)
from tests.lab.waiting import until
from tests.manual.documents import MANUAL

pytestmark = pytest.mark.lab

EXAMPLES = ROOT / "examples"
UNITS = "/etc/systemd/system"
SERVER = f"""[Service]
ExecStart={python()} -m http.server 8080
User=app
Restart=always
RestartSec=100ms
"""
SLEEPER = "[Service]\nExecStart=sleep infinity\n"
AS_DESCRIBED = {"web": ("passing", 8080), "one": ("passing", None)}
AS_DESCRIBED |= dict.fromkeys(("cache", "db"), ("passing", None))


def listed(host: Installed, service: str) -> list[int]:
    """Return the pids of the owners of a service's instances."""
    done = host.ctl("list", service, "--all", "-o", "jsonl")
    return [it["owner"]["pid"] for it in host.lines(done)]


def main_pid(host: Installed, unit: str) -> int:
    """Return the pid of a unit's main process."""
    return int(host.property("MainPID", unit))


def ends_and_comes_with(host: Installed, unit: str, service: str) -> None:
    """Demand that a unit's entry is of its main process, over a kill, and gone with a stop."""
    until(lambda: listed(host, service) == [main_pid(host, unit)], f"{service} to be {unit}'s")
    host.check("systemctl", "restart", "discoagent")
    assert listed(host, service) == [main_pid(host, unit)]
    before = main_pid(host, unit)
    host.check("kill", "-KILL", str(before))
    until(lambda: main_pid(host, unit) not in (0, before), f"{unit} to be there again")
    until(lambda: listed(host, service) == [main_pid(host, unit)], f"{service} to be there again")
    host.check("systemctl", "stop", unit)
    until(lambda: listed(host, service) == [], f"{service} to be gone")


SERVICES = {
    f"{UNITS}/web.service": SERVER,
    f"{UNITS}/worker@.service": SLEEPER,
    "/etc/discoagent/units/web.env": "REGISTER=web --port 8080 --tag v2\n",
    "/etc/discoagent/units/worker@1.env": "REGISTER=worker --id one\n",
    **{f"{UNITS}/{it}.service": SLEEPER for it in ("cache", "db")},
}


def test_changes_of_registered_units_outlast_restarts_of_the_agent():
    with installed(tree=SERVICES) as host:
        units = ("web", "worker@1", "cache", "db")
        host.check("systemctl", "start", "discoagent", *units)
        host.check("systemctl", "enable", "--now", *(f"discoagent-register@{it}" for it in units))
        until(lambda: instances(host) == AS_DESCRIBED, "the instances")

        a_complete_state_restarts_no_unit(host)


@pytest.mark.release_only
@pytest.mark.timeout(400)
def test_a_template_binds_an_entry_to_a_unit() -> None:
    """The unit's file has the registration, which is made with each start of the unit, or as soon
    as possible. One story, because each boot takes seconds.
    """
    with installed(tree=SERVICES) as host:
        host.check("systemctl", "start", "discoagent")
        host.check("systemctl", "enable", "discoagent-register@web")
        host.check("systemctl", "start", "web")
        until(lambda: listed(host, "web") != [], "web to be registered")
        (web,) = host.told("list", "web")

        assert (web["id"], web["port"], web["tags"]) == ("web", 8080, ["v2"])
        assert web["owner"]["unit"] == "web.service"
        host.check("systemctl", "restart", "web")
        ends_and_comes_with(host, "web", "web")

        with host.without_agent():
            host.check("systemctl", "start", "web", "discoagent-register@web")
        until(lambda: listed(host, "web") == [main_pid(host, "web")], "web, late")

        host.check("systemctl", "start", "worker@1", "discoagent-register@worker@1")
        assert [it["id"] for it in host.told("list", "worker")] == ["one"]

        doctor_names_each_service_without_an_instance(host)
        a_complete_state_restarts_no_unit(host)
        a_lost_state_restarts_them(host)
        doctor_is_silent_while_units_restart(host)


def doctor_names_each_service_without_an_instance(host):
    """The link of a whole template hides none of them."""
    host.write("/etc/discoagent/units/db.env", "REGISTER=db --prot 1\n")
    host.check("mkdir", f"{UNITS}/worker@.service.wants")
    link = f"{UNITS}/worker@.service.wants/discoagent-register@worker@.service"
    host.check("ln", "-s", f"{UNITS}/discoagent-register@.service", link)
    shell(host, "systemctl start cache db; systemctl enable discoagent-register@cache")
    assert host.run("systemctl", "enable", "--now", "discoagent-register@db").returncode

    cache, db = unit_warnings(host)
    assert cache == (
        "cache.service runs, but has no instance; run `systemctl restart discoagent-register@cache`"
    )
    assert "see `journalctl -u discoagent-register@db`, check /etc/discoagent/units/db.env" in db
    host.path("/etc/discoagent/units/db.env").unlink()
    for warning in (cache, db):
        follow_advice(host, warning)
    assert (instances(host), unit_warnings(host)) == (AS_DESCRIBED, [])


NEW_NODE = f"""echo 'node = "other"' > {CONFIG}/node.toml"""


def a_complete_state_restarts_no_unit(host):
    """So each change of an instance lasts."""
    shell(host, "discoctl update web --port 81; discoctl drain one; discoctl maint on cache")
    shell(host, "discoctl deregister db")
    changed = {"web": ("passing", 81), "one": ("draining", None), "cache": ("maint", None)}
    before = invocations(host)

    def assert_nothing_is_undone():
        until(lambda: instances(host), "the instances")
        assert (invocations(host), instances(host)) == (before, changed)

    for script in (RESTART, f"hostname renamed; {RESTART}", f"{NEW_NODE}; {RESTART}"):
        shell(host, script)
        assert_nothing_is_undone()

    killed = main_pid(host, "discoagent")
    host.check("kill", "-KILL", str(killed))
    until(lambda: main_pid(host, "discoagent") not in (0, killed), "another agent")
    assert_nothing_is_undone()

    shell(host, f"systemctl stop discoagent; chmod 0 {STATE}/agent.db; {RESTART}")
    assert host.told("status")["state_unread"]
    assert "has no instance" not in host.ctl("doctor").stdout
    host.check("chmod", "600", f"{STATE}/agent.db")
    assert_nothing_is_undone()


def a_lost_state_restarts_them(host):
    shell(host, LEAVE)
    wait_for_jobs(host)
    assert instances(host) == AS_DESCRIBED | {"cache": ("maint", None)}
    shell(host, "discoctl maint off cache")

    for loss, script in LOSSES.items():
        before = invocations(host)
        shell(host, script)
        assert invocations(host) != before, loss
        assert instances(host) == AS_DESCRIBED, loss

    # The first agent has written a complete state, but is killed before the hook.
    drop_in = f"{UNITS}/discoagent.service.d"
    host.check("mkdir", drop_in)
    host.write(f"{drop_in}/no-hook.conf", "[Service]\nExecStartPost=\n")
    shell(host, f"systemctl daemon-reload; {LEAVE}; rm -r {drop_in}; systemctl daemon-reload")
    assert instances(host) == {}
    host.check("kill", "-KILL", str(main_pid(host, "discoagent")))
    until(lambda: instances(host) == AS_DESCRIBED, "the instances after a crash")

    # An agent outside our unit leaves nothing for the next start of that unit.
    before = invocations(host)
    by_hand = "--socket /run/other.sock --bind 127.0.0.1:0 --state-dir /run/other"
    shell(host, f"systemd-run -q --unit=other -p Type=notify {BIN}/discoagent {by_hand}; {RESTART}")
    assert invocations(host) == before


def doctor_is_silent_while_units_restart(host):
    host.write("/etc/discoagent/units/cache.env", "DRAIN=500ms\n")
    restarts = "for it in 1 2 3; do systemctl restart web cache db; systemctl kill web; done"
    with ThreadPoolExecutor() as pool:
        restarting = pool.submit(shell, host, restarts)
        while not restarting.done():
            assert unit_warnings(host) == []
        restarting.result()


# What is typed after --meta, and the value that it gives.
METAS = {
    'double="1.4"': "1.4",
    "single='a  \"b\" c'": 'a  "b" c',
    '"whole=it\'s so"': "it's so",
    'empty=""': "",
    "lone='90s": "'90s",
    "owner=o'brien": "o'brien",
    'cfg={"a":1}': '{"a":1}',
    'two="a","b"': '"a","b"',
    'later=a="b"': 'a="b"',
    "shell=a&b;$HOME$(id)`id`%i|>#~": "a&b;$HOME$(id)`id`%i|>#~",
    "pattern='[a-z]* ?'": "[a-z]* ?",
    'last="ö': '"ö',
}


def test_the_registering_unit_removes_only_quotes_that_enclose_a_value():
    words = """web --tag "v2" --tag * \t--check 'tcp:127.0.0.1:1'"""
    words += "".join(f" --meta {it}" for it in METAS)
    tree = {f"{UNITS}/web.service": SERVER, "/etc/discoagent/units/web.env": f"REGISTER={words}\n"}
    expected = {typed.partition("=")[0].strip('"'): it for typed, it in METAS.items()}
    with installed(tree=tree) as host:
        host.check("systemctl", "start", "web", "discoagent-register@web")
        (web,) = host.told("list", "web", "--all")

        assert (sorted(web["tags"]), web["meta"], len(web["checks"])) == (["*", "v2"], expected, 1)
        assert "nss-user-lookup.target" in host.property("After").split()


def test_an_application_unit() -> None:
    """It is restarted after a crash, and drains before it stops."""
    unit = (EXAMPLES / "systemd" / "web.service").read_text(encoding="utf-8")
    unit = unit.replace(" python3 ", f" {python()} ")
    with installed(tree={f"{UNITS}/web.service": unit}) as host:
        host.check("systemctl", "start", "web")
        until(lambda: listed(host, "web"), "web to be registered")
        host.check("kill", "-SEGV", str(listed(host, "web")[0]))
        until(lambda: host.property("NRestarts", "web") == "1", "web to be restarted")
        until(lambda: host.ctl("resolve", "web").returncode == 0, "web to be passing")
        host.check("systemctl", "stop", "--no-block", "web")
        until(lambda: states(host) == ["draining"], "web to be draining")
        until(lambda: states(host) == [], "web to be gone")
        until(lambda: host.property("MainPID", "web") == "0", "the unit to stop")
        host.check("systemctl", "stop", "web")  # returns when the first stop is complete
        assert host.property("ActiveState", "web") == "inactive"


def test_every_shipped_unit_stops_cleanly() -> None:
    """None is `failed` after `systemctl stop`."""
    tree = {
        f"{UNITS}/web.service": SERVER,
        "/etc/discoagent/render/web.j2": "text",
        "/etc/discoagent/render/web.env": "OUT=/run/web\n",
    }
    units = sorted(path.name.replace("@", "@web") for path in (ROOT / "systemd").glob("*.service"))
    with installed(tree=tree) as host:
        host.check("systemctl", "start", "web", *units)
        until(host.path("/run/web").exists, "the rendered file")
        host.check("systemctl", "stop", *units)

        assert host.run("systemctl", "is-active", *units).stdout.split() == ["inactive"] * len(
            units
        )


# Checks its variables as sd_listen_fds(3) and sd_watchdog_enabled(3) do, and answers with its pid.
ACTIVATED = """
import os, socket
pid = str(os.getpid())
assert (os.environ["LISTEN_PID"], os.environ["WATCHDOG_PID"]) == (pid, pid)
listener = socket.socket(fileno=3)
socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto(b"READY=1", os.environ["NOTIFY_SOCKET"])
while True:
    with listener.accept()[0] as client:
        client.sendall(pid.encode())
"""


@pytest.mark.parametrize("way", ["run", "registering unit"])
def test_a_service_with_a_socket_unit_that_notifies(way: str) -> None:
    """With the settings of the manual it is started by a connection, registered, and stopped."""
    unit = "[Unit]\nWants=discoagent.service\nAfter=discoagent.service\n[Service]\n"
    unit += "Type=notify\nWatchdogSec=1h\nUser=app\n"
    tree = {
        f"{UNITS}/db.socket": "[Socket]\nListenStream=127.0.0.1:5432\n",
        "/opt/db": program(ACTIVATED),
    }
    if way == "run":
        page = (MANUAL / "services.md").read_text()
        advised = re.findall(r"\| add `(\w+=\w+)`", page)
        unit += "\n".join([*advised, f"ExecStart={BIN}/discoctl run db --port 5432 -- /opt/db\n"])
    else:
        unit += "ExecStart=/opt/db\n"
        # It stops accepting first. A check meanwhile would leave a connection that starts it again.
        unit += "ExecStop=sh -c 'kill -STOP $MAINPID; sleep 0.5; kill -KILL $MAINPID'\n"
        unit += "SuccessExitStatus=SIGKILL\n"
        settings = "REGISTER=db --port 5432 --check tcp,interval=100ms\nDRAIN=100ms\n"
        tree["/etc/discoagent/units/db.env"] = settings
    with installed(tree={**tree, f"{UNITS}/db.service": unit}) as host:
        if way != "run":
            host.check("systemctl", "enable", "discoagent-register@db")
        host.check("systemctl", "start", "db.socket")
        pid = int(host.check("bash", "-c", "cat </dev/tcp/127.0.0.1/5432"))
        until(lambda: host.property("ActiveState", "db") == "active", "db to be ready")
        until(lambda: listed(host, "db") == [pid], "db to be registered")
        host.check("systemctl", "stop", "db")

        assert host.property("ActiveState", "db") == "inactive"
        until(lambda: listed(host, "db") == [], "db to be gone")


def test_a_mounted_directory_outlasts_the_agent() -> None:
    """A container finds the agent again after a stop, and after a crash."""
    with installed() as host:
        host.check("systemctl", "start", "discoagent")
        host.check("mount", "--mkdir", "--bind", "/run/discoagent", "/run/box")
        ping = [f"{BIN}/discoctl", "--socket", "/run/box/agent.sock", "ping"]
        host.check("systemctl", "stop", "discoagent")
        assert host.run(*ping).returncode == 3
        host.check("systemctl", "start", "discoagent")
        host.check(*ping)

        before = main_pid(host, "discoagent")
        host.check("kill", "-KILL", str(before))
        until(lambda: main_pid(host, "discoagent") not in (0, before), "another agent")
        until(lambda: host.run(*ping).returncode == 0, "the agent to answer")


def test_a_container() -> None:
    """The entry script keeps a lease for as long as its container runs."""
    script = (EXAMPLES / "container" / "entrypoint.sh").read_text(encoding="utf-8")
    with installed(tree={"/opt/container/entrypoint.sh": script}) as host:
        host.check("systemctl", "start", "discoagent")
        inside = ["unshare", "--pid", "--fork", "--mount-proc"]
        setting = [f"--setenv=PATH={BIN}:/usr/bin:/bin", "--setenv=SERVICE=web"]
        setting += ["--setenv=PORT=8080", "--setenv=ADDRESS=10.0.0.5", "--setenv=LEASE=2"]
        command = [*inside, "/opt/container/entrypoint.sh", "sleep", "infinity"]
        host.check("systemd-run", "-q", "--unit=box", *setting, *command)
        until(lambda: host.ctl("list", "web").returncode == 0, "web to be registered")
        (web,) = host.told("list", "web")
        assert (web["address"], web["port"]) == ("10.0.0.5", 8080)
        assert web["lifetime"] == {"kind": "lease", "ttl_ms": 2000}

        host.check("systemctl", "restart", "discoagent")
        host.check("systemctl", "kill", "--signal=KILL", "box")
        until(lambda: states(host) == [], "the lease to end")


def test_a_container_ends_with_what_it_runs() -> None:
    """Its instance is gone at once, not with the lease, and its code is that of its command."""
    script = (EXAMPLES / "container" / "entrypoint.sh").read_text(encoding="utf-8")
    with installed(tree={"/opt/container/entrypoint.sh": script}) as host:
        host.check("systemctl", "start", "discoagent")
        setting = [f"--setenv=PATH={BIN}:/usr/bin:/bin", "--setenv=SERVICE=web"]
        setting += ["--setenv=LEASE=600"]
        ends = "trap 'exit 9' TERM; sleep infinity & wait"
        inside = ["unshare", "--pid", "--fork", "--mount-proc"]
        command = [*inside, "/opt/container/entrypoint.sh", "sh", "-c", ends]
        host.check("systemd-run", "-q", "--unit=box", *setting, *command)
        until(lambda: states(host) == ["passing"], "web to be registered")

        box = main_pid(host, "box")
        host.check("sh", "-c", f"kill -TERM $(cat /proc/{box}/task/{box}/children)")
        until(lambda: states(host) == [], "web to be gone")
        until(lambda: host.property("ExecMainStatus", "box") == "9", "the code of its command")


def states(host: Installed) -> list[str]:
    """Return the states of the instances of `web`."""
    return [it["state"] for it in host.lines(host.ctl("list", "web", "--all", "-o", "jsonl"))]
