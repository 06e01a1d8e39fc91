"""A host that the README has set up with pip: what its users cannot do, and verdicts on its faults.

The verdict of `--check-config` and of `doctor` on each broken set-up is compared with what systemd
and `reload` then do. The tests share the host, and each leaves it running.
"""

import json
import re
from typing import NamedTuple

import pytest

from tests.lab import booted, netlab
from tests.lab.documented import CLONES, INSTALL_WITH_PIP, STRICT_UMASK, bare_host
from tests.lab.local_users import KEYS, readable_secrets
from tests.lab.waiting import until
from tests.lab.xds import XDS, add_xds
from tests.soak import in_soak

pytestmark = [pytest.mark.lab, pytest.mark.timeout(600)]

ETC, UNITS = "/etc/discoagent", "/etc/systemd/system"
AGENT, HTTP, DNS, RELOAD = "discoagent", "discoagent-http", "discoagent-dns", "reload"
VALID = "the configuration is valid\n"
# This host forwards no DNS, is a lone gateway, and is overloaded if other tests starve it.
UNRELATED = (DNS, "gateways", "load")
MORE = f"""
useradd --no-create-home --groups discoagent app
useradd --no-create-home --groups discoagent eve
discoctl keygen wan.key
echo secret > token; chown discoagent-door token; chmod 400 token
echo 'gateway = {{ key_file = "{ETC}/wan.key", listen = "127.0.0.1:7802" }}
http.token_file = "{ETC}/token"' > agent.d/more.toml
printf '[[service]]\\nname = "web"\\n' > services.d/web.toml
discoctl install-units --door http --door dns
systemctl restart discoagent
systemctl enable --now discoagent-http discoagent-dns
tar -cf /run/healthy.tar {ETC} {UNITS}/discoagent* /etc/tmpfiles.d/discoagent.conf
"""
RESTORE = (
    f"rm -r {ETC} {UNITS}/discoagent*; tar -xpf /run/healthy.tar -C /; systemctl daemon-reload"
)
SECRET_CHECK = """check = [{ http = "http://user:secret@127.0.0.1:1/" }]"""


def drop_in(text):
    file = f"{UNITS}/discoagent.service.d/mine.conf"
    write = f"mkdir -p $(dirname {file}); printf '[Service]\\n{text}\\n' > {file}"
    return f"{write}; systemctl daemon-reload"


class Fault(NamedTuple):
    """`fails` is what it breaks, `said` in the verdict, and `mend` for advice without a command."""

    commands: str
    fails: str | None
    said: str
    mend: str = ""


FAULTS = {
    "key of root": Fault("chown root: cluster.key; chmod 600 cluster.key", AGENT, "cluster.key"),
    "key for all": Fault("chmod 644 cluster.key", AGENT, "may be read by other users"),
    "key of a user": Fault("chown app cluster.key; chmod 440 cluster.key", AGENT, "belongs to uid"),
    "WAN key of root": Fault("rm wan.key; discoctl keygen wan.key", AGENT, "gateway.key_file"),
    "key of another name": Fault(
        f"""discoctl keygen my.key; echo 'key_file = "{ETC}/my.key"' > agent.d/key.toml""",
        AGENT,
        "my.key cannot be read",
    ),
    "key that the unit cannot see": Fault(
        "cp -p cluster.key /var/tmp; "
        + drop_in("Environment=DISCOAGENT_KEY_FILE=/var/tmp/cluster.key"),
        AGENT,
        "the units cannot see home directories or /tmp",
        mend=drop_in(""),
    ),
    "token of root": Fault("chown root token", HTTP, "http.token_file"),
    "empty token": Fault(": > token", HTTP, "must contain a token", mend="echo secret > token"),
    "settings under umask 077": Fault("chmod 600 agent.d/more.toml", AGENT, "more.toml"),
    "settings of the agent's user": Fault("chown discoagent agent.d/more.toml", HTTP, "more.toml"),
    "settings that all may write": Fault("chmod 666 agent.d/more.toml", AGENT, "more.toml"),
    "closed directory": Fault("chmod 700 agent.d", AGENT, "agent.d"),
    "service under umask 077": Fault("chmod 600 services.d/web.toml", RELOAD, "web.toml"),
    "command of another user": Fault(
        """echo 'user = "app"\ncheck = [{ exec = "true" }]' >> services.d/web.toml""",
        RELOAD,
        "must run as its owner",
    ),
    "missing extra": Fault("/opt/discoagent/bin/pip uninstall -qy dnspython", DNS, "dnspython"),
    "port 53": Fault(
        """echo 'dns.listen = "127.0.0.1:53"' > agent.d/dns.toml""", DNS, "CAP_NET_BIND_SERVICE"
    ),
    "port of another program": Fault(
        "systemd-run -q --unit=other --uid=app --socket-property=ListenStream=127.0.0.1:7901 true;"
        """echo 'bind = "127.0.0.1:7900"' > agent.d/bind.toml""",
        AGENT,
        "cannot listen on 127.0.0.1:7901",
        mend="systemctl stop other.socket",
    ),
    "socket where the unit cannot write": Fault(
        """install -d -o discoagent /srv/s; echo 'socket = "/srv/s/s"' > agent.d/socket.toml""",
        AGENT,
        "Read-only file system",
        mend="rm agent.d/socket.toml",
    ),
    "another user": Fault("useradd --system mesh; " + drop_in("User=mesh"), AGENT, "runs as mesh"),
    "keys of 0.4.0": Fault(
        "chown root:discoagent *.key; chmod 640 *.key", None, "may be read by the group discoagent"
    ),
    "token for all": Fault("chmod 644 token", None, "token may be read by all users"),
    "password for all": Fault(
        f"echo '{SECRET_CHECK}' >> services.d/web.toml", None, "web.toml: has a password"
    ),
}
# Another fault of the same kind, with the same consequence, runs in their place.
REPEATED = {
    "key for all",
    "key of a user",
    "key of another name",
    "WAN key of root",
    "empty token",
    "settings of the agent's user",
    "settings that all may write",
    "closed directory",
    "keys of 0.4.0",
    "token for all",
}


@pytest.fixture(scope="module")
def host(tmp_path_factory):
    if lacking := netlab.missing() + booted.missing():
        pytest.skip(f"missing: {', '.join(lacking)}")
    with bare_host(tmp_path_factory.mktemp("t")) as host:
        host.do(STRICT_UMASK + INSTALL_WITH_PIP, f"{CLONES}/today")
        host.do(MORE, ETC)
        yield host


@pytest.fixture
def restored(host):
    yield host
    host.do(RESTORE)
    host.do("test -d /opt/discoagent/lib/*/*/dns || /opt/discoagent/bin/pip install dnspython")
    runs = f"systemctl is-active {AGENT} {HTTP} {DNS} | uniq; discoctl reload > /dev/null; echo ok"
    if host.sh(runs).stdout != "active\nok\n":
        assert what_fails(host) is None


def what_fails(host):
    """Restart and reload; return the first that fails."""
    for unit in (AGENT, HTTP, DNS):
        if host.sh(f"systemctl restart {unit}").returncode:
            return unit
    return RELOAD if host.sh("discoctl reload").returncode else None


def restart(host):
    """Restart the agent, and the doors: `doctor` would find their data stale for a moment."""
    host.do(f"systemctl restart {AGENT}; systemctl restart {HTTP} {DNS}")


def findings(host, user="root"):
    """Return the warnings and problems that a fault of the set-up can cause."""
    found = json.loads(host.sh(f"runuser -u {user} -- discoctl doctor -o json").stdout)
    assert "restart" in {it["subject"] for it in found}
    return [it for it in found if it["state"] != "ok" and it["subject"] not in UNRELATED]


def advice(said):
    """Return the commands that a verdict advises."""
    of_it = re.findall(r"(/\S+) may be .*[:;] (chmod \S+) it$", said, re.MULTILINE)
    commands = re.findall(r"run `(.*?)`", said) + re.findall(r"run (/\S+ -m pip .*)", said)
    return list(dict.fromkeys([*commands, *(f"{command} {path}" for path, command in of_it)]))


def test_a_new_host_is_valid(host):
    assert host.do("discoagent --check-config") == VALID
    assert findings(host) == findings(host, "app") == []


def test_root_checks_a_candidate_that_names_the_files_of_the_unit(restored):
    host, check = restored, "discoagent --check-config --config /root/c.toml"
    paths = f'key_file = "{ETC}/cluster.key"\nstate_dir = "/var/lib/discoagent"\n'
    paths += 'socket = "/run/discoagent/agent.sock"'
    host.do("install -D -o discoagent -m 400 -t /root/services.d services.d/web.toml", ETC)
    host.do(f"echo '{paths}' | cat - agent.d/more.toml > /root/c.toml", ETC)

    assert host.do(check) == VALID
    assert host.do("find /var/lib/discoagent /run/discoagent ! -user discoagent") == ""
    own = "--config /root/c.toml --state-dir /root/s --socket /root/s.sock"
    for command in (f"timeout 20 discoagent {own}", f"chown app {ETC}/cluster.key; {check}"):
        done = host.sh(command)
        assert (done.returncode, "cluster.key belongs to uid" in done.stderr) == (4, True), done


def test_a_node_key_of_root_gets_a_warning(host):
    key = "/var/lib/discoagent/node.key"
    checked = host.sh(f"chown root {key}; discoagent --check-config")
    host.do(f"chown discoagent {key}")

    assert (checked.returncode, "lacks access to node.key in" in checked.stderr) == (0, True)


def test_a_local_user_can_read_no_secret(host):
    assert readable_secrets(host) == set()


def test_a_local_user_cannot_read_a_key_through_a_check(restored):
    """Without the drop-in the check is refused; with it, it runs without the agent's rights."""
    host = restored
    register = f"runuser -u eve -- discoctl register spy --static --check 'exec:cat {KEYS[0]}'"
    assert host.sh(register).returncode == 4

    said = host.do("discoctl install-units --drop-in 10-owners.conf")
    (advised,) = re.findall(r"^ +(systemctl restart [^#]*?) +#", said, re.MULTILINE)
    assert advised == "systemctl restart discoagent"
    host.do(f"{advised}; {register}")

    def output():
        return json.loads(host.do("discoctl get spy -o json"))["checks"][0]["output"]

    assert until(output, "the check to run").endswith("cluster.key: Permission denied")
    assert "systemctl restart" not in host.do("discoctl install-units")
    host.do("discoctl deregister spy")


@pytest.mark.parametrize("user", ["eve", "discoagent-door"])
def test_a_local_user_can_neither_change_services_of_others_nor_operate(host, user):
    host.do("runuser -u app -- discoctl register mine --id one --static --check ttl:1h")
    before = host.do("discoctl list --all -o json; discoctl keys status")
    commands = [
        *("deregister one", "update one --tag x", "register mine --id one --static --replace"),
        *("ttl fail one", "drain one", "deregister web"),
        *("reload", "leave", "forget other", "join 127.0.0.1:1", "log-level debug", "monitor"),
        *("keys status", "keys use abcd", "keys remove abcd"),
        *(["maint on", "maint on one"] if user == "eve" else []),  # the door does these for root
        "maint on --wait-turn --timeout 5s",
    ]

    codes = {it: host.sh(f"runuser -u {user} -- discoctl {it}").returncode for it in commands}

    assert codes == dict.fromkeys(commands, 4)
    assert host.do("discoctl list --all -o json; discoctl keys status") == before
    assert "requests" in {it["subject"] for it in findings(host)}
    host.do("discoctl deregister one")
    restart(host)  # that ends the findings


@pytest.mark.release_only(
    "another user",
    "key of root",
    "key that the unit cannot see",
    "missing extra",
    "port 53",
    "port of another program",
    "service under umask 077",
    "settings under umask 077",
    "socket where the unit cannot write",
    "token of root",
)
@pytest.mark.parametrize(
    "fault",
    [in_soak(it) if name in REPEATED else it for name, it in FAULTS.items()],
    ids=FAULTS,
)
def test_the_verdict_is_what_happens_and_its_advice_mends(restored, fault):
    host = restored
    host.do(fault.commands, ETC)

    checked, found = host.sh("discoagent --check-config"), findings(host)
    assert fault.said in checked.stderr
    assert bool(checked.returncode) == (fault.fails is not None), checked.stderr
    state = "problem" if fault.fails else "warning"
    assert any(fault.said in f"{it['text']}; {it['advice']}" for it in found), found
    assert {it["state"] for it in found} == {state}, found
    if fault.fails:
        assert what_fails(host) == fault.fails

    for command in [fault.mend] if fault.mend else advice(checked.stderr):
        host.do(command, ETC)
    assert host.do("discoagent --check-config") == VALID
    host.do("systemd-tmpfiles --create discoagent.conf")  # a boot must not undo the advice
    assert what_fails(host) is None


def test_keys_of_0_4_0_start_the_agent_with_a_warning(restored):
    host = restored
    host.do("chown root:discoagent *.key; chmod 640 *.key", ETC)
    restart(host)

    host.do("journalctl --sync")
    run = host.property("InvocationID")
    logged = host.do(f"journalctl -o cat -p warning _SYSTEMD_INVOCATION_ID={run}").splitlines()
    log = [it for it in logged if "overloaded" not in it]
    warned = [it["text"] for it in findings(host, "app")]
    assert len(warned) == len(KEYS), warned
    for key, line, text in zip(KEYS, log, warned, strict=True):
        assert line.startswith(text)
        assert text.startswith(f"{key} may be read by the group discoagent")


@pytest.mark.release_only
def test_the_extra_of_a_door_matters_once_it_is_installed(restored):
    host = restored
    host.do(f"systemctl disable --now {DNS}; rm {UNITS}/{DNS}.service")
    host.do("/opt/discoagent/bin/pip uninstall -qy dnspython")
    assert host.do("discoagent --check-config") == VALID

    said = host.do("discoctl install-units --door dns")

    assert f"{DNS} would not start: dnspython is missing" in said
    host.do(f"{advice(said)[0]}; systemctl enable --now {DNS}")


def test_the_xds_door_serves_once_it_has_its_extra(restored):
    host = restored
    said = host.do("discoctl install-units --door xds")
    assert f"{XDS} would not start: h2 is missing" in said
    assert "h2 is missing" in host.sh("discoagent --check-config").stderr

    host.do(advice(said)[0])
    add_xds(host)

    host.do(f"systemctl disable --now {XDS}")
    assert host.property("Result", XDS) == "success"


def test_without_systemd_the_check_takes_on_the_user(restored):
    """As in an image that is being built, where the drop-in still decides on capabilities."""
    host = restored
    check = "unshare -m sh -c 'mount -t tmpfs tmpfs /run/systemd; discoagent --check-config'"
    assert host.do(check) == VALID

    for name in ("key of root", "token of root", "command of another user"):
        host.do(FAULTS[name].commands, ETC)
        checked = host.sh(check)
        assert checked.returncode
        assert FAULTS[name].said in checked.stderr
        host.do("; ".join(advice(checked.stderr)))
        assert host.do(check) == VALID


def test_an_own_configuration_of_root_is_judged_as_root(host):
    """Its key stays root's, and is refused if the group of the applications may read it."""
    own = "--config /run/own/agent.toml --check-config"
    host.do("mkdir -m 700 /run/own; discoctl init /run/own/agent.toml --keygen")
    assert host.do(f"discoagent {own}") == VALID

    host.do("chgrp discoagent /run/own/cluster.key; chmod 640 /run/own/cluster.key")
    assert host.sh(f"discoagent {own}").returncode == 4
