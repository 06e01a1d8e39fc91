"""The runbooks that replace the cluster key, as they are printed, on hosts with a real systemd."""

import contextlib
import json
import re
import shlex
import subprocess

import pytest

from tests.lab.documented import block
from tests.lab.installed import BIN, installed
from tests.lab.netlab import NetLab
from tests.lab.waiting import DEADLINE, until
from tests.manual.documents import MANUAL

pytestmark = pytest.mark.lab

PAGE, HEADING = MANUAL / "security.md", "Replace the cluster key"
ROTATE, COPY = block(PAGE, HEADING), block(PAGE, HEADING, 1)
KEY = "/etc/discoagent/cluster.key"
# Root's shell on h1. This `scp` makes the copy root's, as the real one does with a new file.
SHELL = """
on() {{ host=$1; shift; case $host in {hosts} esac; }}
discoctl() {{ on h1 sh -c 'cd /run/work; exec discoctl "$@"' - "$@"; }}
ssh() {{ on "${{1#root@}}" sh -c "$2"; }}
scp() {{ to=${{3#root@}}; on "${{to%%:*}}" install -m 600 /dev/stdin "${{to#*:}}" < "$2"; }}
used() {{ discoctl keys status --no-headers | awk '$1 == "h1" {{ print $3 }}'; }}
unused() {{ discoctl keys status --no-headers | awk '$1 == "h1" {{ print $4 }}' | tr , '\\n' | grep -v "$(used)"; }}
"""  # noqa: E501


@pytest.fixture
def hosts():
    with contextlib.ExitStack() as stack:
        lab = stack.enter_context(NetLab(3))
        found = {}
        for number in lab.hosts:
            config = f'node = "h{number}"\nbind = "{lab.ipv4(number)}:7800"\nkey_file = "{KEY}"\n'
            config += f'join = ["{lab.ipv4(1)}:7800"]\n' if number > 1 else ""
            within = lab.command(number, [])
            host = found[f"h{number}"] = stack.enter_context(
                installed(config=config, within=within)
            )
            if number == 1:
                host.check("sh", "-ec", f"mkdir /run/work; {BIN}/discoctl keygen {KEY}")
            else:
                host.write(KEY, found["h1"].path(KEY).read_text())
            host.check("systemd-tmpfiles", "--create", "discoagent.conf")
            host.check("systemctl", "start", "discoagent")
        until(lambda: states(found["h1"]) == dict.fromkeys(found, "alive"), "all to join")
        yield found


def states(host):
    return {it["node"]: it["state"] for it in host.told("members")}


def typed(hosts, commands):
    """Run printed commands under `sh -e`; return their output."""
    path = f"PATH={BIN}:/usr/bin:/bin"
    cases = (f'{name}) {shlex.join(it.command("env", path))} "$@";;' for name, it in hosts.items())
    script = SHELL.format(hosts=" ".join(cases)) + commands.replace("FINGERPRINT", '"$(unused)"')
    done = subprocess.run(
        ["sh", "-ec", script],
        cwd=hosts["h1"].path("/run/work"),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=DEADLINE,
        check=False,
    )
    assert done.returncode == 0, f"{commands}\n{done.stdout}{done.stderr}"
    return done.stdout + done.stderr


def about_keys(host):
    """Return the findings on the key files that any user gets."""
    done = host.run("runuser", "-u", "app", "--", f"{BIN}/discoctl", "doctor", "-o", "json")
    found = [it for it in json.loads(done.stdout) if "key_file:" in it["text"]]
    return [(it["state"], it["text"]) for it in found]


def restart_all(hosts):
    for host in hosts.values():
        assert about_keys(host) == []
        assert host.check(f"{BIN}/discoagent", "--check-config") == "the configuration is valid\n"
        host.check("systemctl", "restart", "discoagent")
    until(lambda: states(hosts["h1"]) == dict.fromkeys(hosts, "alive"), "all to be back")


def test_a_rotation_and_then_a_stolen_host(hosts):
    """`doctor` names each step that is left. Afterwards the hosts restart, without h3."""
    typed(hosts, ROTATE)
    second = hosts["h2"]
    until(lambda: len(second.told("keys", "status")[0]["installed"]) == 1, "the old key to go")
    lacks, removed = about_keys(second)
    assert (lacks[0], "lacks the key in use" in lacks[1]) == ("warning", True)
    assert (removed[0], "was removed" in removed[1]) == ("warning", True)
    checked = second.run(f"{BIN}/discoagent", "--check-config")
    assert (checked.returncode, "lacks the key in use" in checked.stderr) == (0, True)

    typed(hosts, COPY.splitlines()[0].replace("HOST", "h2"))
    ((state, text),) = about_keys(second)
    assert (state, f"would not start again: key_file: {KEY} cannot be" in text) == ("problem", True)
    for name in hosts:
        assert "~ key_file" in typed(hosts, COPY.replace("HOST", name))
    restart_all(hosts)

    stolen = PAGE.read_text(encoding="utf-8").partition("**If a host was lost or stolen**")[2]
    quoted = re.findall(r"`((?:discoctl|ssh) .*?)`", stolen.partition("\n**")[0])
    keygen, add, use, remove, members, forget = quoted
    remaining = {name: hosts[name] for name in ("h1", "h2")}
    typed(remaining, f"rm new.key\n{keygen}")
    for name in remaining:
        assert "~ key_file" in typed(remaining, add.replace("HOST", name))
    typed(remaining, f"{use}\n{remove}")
    until(lambda: re.search("h3 +down", typed(remaining, members)), "h3 to be down")
    typed(remaining, forget.replace("NODE", "h3"))
    for name in remaining:
        typed(remaining, COPY.replace("HOST", name))
    restart_all(remaining)
