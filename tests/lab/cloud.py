"""A cloud whose hosts boot an image that follows the page "Autoscaling", with the real cloud-init.

cloud-init is unpacked in each host. It has NoCloud as its only data source, and only the modules
that write files and run scripts. The cloud's API is a directory that all hosts see.
"""

import re
from contextlib import ExitStack, contextmanager

from tests.house.project import ROOT
from tests.lab.documented import ENVIRONMENT, block
from tests.lab.installed import installed, program
from tests.lab.netlab import NetLab
from tests.lab.packages import download, unpack_in
from tests.lab.waiting import DEADLINE, until
from tests.manual.documents import MANUAL

PAGE = MANUAL / "autoscaling.md"
USER_DATA = re.search(r"(?ms)^## Start a host$.*?^```\w+\n(.*?)^```", PAGE.read_text("utf-8"))[1]
READY = "/run/ready"
REPORT_READY = f"      touch {READY}\n"
API, SEED = "/srv/cloud", "/var/lib/cloud/seed/nocloud"
EXISTING = "pending,running,stopping,stopped"
CLOUD_CFG = """
datasource_list: [ NoCloud ]
datasource: {NoCloud: {fs_label: null}}
network: {config: disabled}
cloud_init_modules: [write-files]
cloud_config_modules: []
cloud_final_modules: [scripts-per-boot, scripts-user]
system_info: {distro: debian}
"""
STAGES = ("cloud-init-local", "cloud-init", "cloud-config", "cloud-final")
SERVER = """
import http.server, pathlib
NAME = pathlib.Path("/srv/instance_id").read_bytes()
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(200)
        self.end_headers()
        self.wfile.write(NAME)
    def log_message(self, *_):
        pass
http.server.ThreadingHTTPServer(("", 8080), Handler).serve_forever()
"""
# `describe-instances`, as far as the two scripts use it. A row is: id, address, cluster, state.
AWS = f"""#!/bin/sh
for word; do case $word in
    Name=tag:cluster,Values=*) cluster=${{word#*Values=}} ;;
    Name=instance-state-name,Values=*) states=${{word#*Values=}} ;;
    *.InstanceId) column=1 ;;
    *.PrivateIpAddress) column=2 ;;
esac; done
while [ -e /srv/slow ]; do sleep 1; done
grep -E " $cluster ($(echo "$states" | tr , '|'))$" {API}/instances | cut -d' ' -f$column
"""
LIST_INSTANCES = f"""#!/bin/sh -e
test -s "$HOME/.cloud-token"
aws ec2 describe-instances --filters Name=tag:cluster,Values=prod \\
    "Name=instance-state-name,Values=$(cat {API}/listed-states)" --query Instances.InstanceId
cat {API}/outside-names
"""
LIST_HOSTS = block(MANUAL / "operating.md", "Anywhere: a command")
WEB = (ROOT / "examples/systemd/web.service").read_text(encoding="utf-8")
IMAGE = dict(re.findall(r"(?ms)^```\w+\n# (/etc/\S+)\n(.*?)^```", PAGE.read_text("utf-8"))) | {
    # Without a drain of its own, so that only the page's unit protects the requests.
    "/etc/systemd/system/web.service": WEB.replace(" --drain 2s", "")
    .replace("python3 -m http.server 8080", "/srv/server")
    .replace("WantedBy=multi-user.target", "WantedBy=default.target"),
    "/srv/server": program(SERVER),
    "/root/.cloud-token": "token",
    "/usr/local/bin/aws": AWS,
    "/usr/local/bin/fetch-cluster-key": f"#!/bin/sh\ncat {API}/secret\n",
    "/usr/local/bin/list-hosts": LIST_HOSTS.replace("exec ", f"cat {API}/outside-addresses\nexec "),
    "/usr/local/bin/list-instances": LIST_INSTANCES,
    "/usr/local/bin/patch": "#!/bin/sh\nuntil [ -e /run/go ]; do sleep 1; done; touch /srv/done\n",
}
PUBLIC_ADDRESS = "203.0.113.9"
# Both ends are in the host, so this route leads nowhere.
ADD_PUBLIC_CARD = f"""
ip link add public type veth peer name nowhere
ip address add {PUBLIC_ADDRESS}/24 dev public
ip link set public up; ip link set nowhere up
ip route add default via 203.0.113.1
"""


def name(number):
    return f"i-{number:04x}"


def shell(host, script):
    return host.run(*ENVIRONMENT, "HOME=/root", "sh", "-ec", script, timeout=3 * DEADLINE)


class Cloud:
    """`hosts` are those that run, by number, also outside the cloud. `monitored` are ready."""

    def __init__(self, lab, stack, directory):
        self.lab, self._stack, self._api = lab, stack, directory / "api"
        self._api.mkdir()
        self._archives = download(directory / "archives", "cloud-init")
        self.hosts, self.monitored = {}, set()
        self._stopped, self._states, self._outside = {}, {}, []
        self.store("listed-states", EXISTING)

    def store(self, file, text):
        """Change an answer of the API."""
        (new := self._api / "new").write_text(text)
        new.replace(self._api / file)

    def _set_state(self, number, state):
        self._states[number] = state
        rows = (f"{name(it)} {NetLab.ipv4(it)} prod {each}\n" for it, each in self._states.items())
        self.store("instances", "".join(rows))
        self._list_outside_members()

    def _list_outside_members(self):
        self.store("outside-names", "".join(f"{name(it)}\n" for it in self._outside))
        self.store("outside-addresses", "".join(f"{NetLab.ipv4(it)}\n" for it in self._outside))

    def _build(self, number, tree):
        within, shown = self.lab.command(number, []), [f"{self._api}:{API}"]
        tree = IMAGE | {"/srv/instance_id": name(number)} | tree
        host = self._stack.enter_context(installed(tree=tree, within=within, shown=shown))
        assert shell(host, block(PAGE, "Build the image")).returncode == 0
        self.hosts[number] = host
        return host

    def add_outside(self, number):
        """Start a member that has the image's files, but no cloud-init and no `web`."""
        host = self._build(
            number, {"/etc/discoagent/agent.d/node.toml": f'node = "{name(number)}"'}
        )
        self._outside.append(number)
        self._list_outside_members()
        host.check(
            "install", "-m400", "-odiscoagent", f"{API}/secret", "/etc/discoagent/cluster.key"
        )
        host.check("systemctl", "start", "discoagent", "discoagent-http", "forget.timer")
        self.monitored.add(number)
        return host

    def launch(self, number, *, user_data=USER_DATA, tree=frozendict(), is_public=False):
        """Boot a new host. Its script may still be running afterwards."""
        seed = {
            f"{SEED}/meta-data": f"instance-id: {name(number)}\n",
            f"{SEED}/user-data": user_data + REPORT_READY,
        }
        host = self._build(number, seed | tree)
        unpack_in(host, self._archives)
        host.write("/etc/cloud/cloud.cfg", CLOUD_CFG)
        host.check("systemctl", "enable", *(f"/lib/systemd/system/{it}.service" for it in STAGES))
        host.check("systemctl", "set-default", "graphical.target")
        if is_public:
            host.check("sh", "-ec", f"{ADD_PUBLIC_CARD}touch /srv/slow")
        self._set_state(number, "pending" if is_public else "running")  # or a peer might call first
        host.reboot()
        if is_public:  # `list-hosts` answers only when the gate has asked the agent
            until(lambda: host.has_process("converged"), "the gate")
            assert host.told("status")["advertise"] == f"{PUBLIC_ADDRESS}:7800"
            self._set_state(number, "running")
            host.path("/srv/slow").unlink()
        return host

    def passes_gate(self, number):
        """Wait until cloud-init has ended; return whether the script has reported the host."""
        host = self.hosts[number]
        host.run("systemctl", "start", "cloud-final", timeout=3 * DEADLINE)  # joins the boot's job
        return host.path(READY).exists()

    def admit(self, *numbers):
        """Demand that hosts pass their gate, and monitor them."""
        for number in numbers:
            host = self.hosts[number]
            assert self.passes_gate(number), host.check("journalctl", "--unit=cloud-final")
            host.check("systemctl", "start", "discoagent-http")
            self.monitored.add(number)

    def stop(self, number):
        self.monitored.discard(number)
        self._stopped[number] = host = self.hosts.pop(number)
        host.halt()
        self._set_state(number, "stopped")

    def start(self, number):
        self._set_state(number, "running")
        self.hosts[number] = host = self._stopped.pop(number)
        host.switch_on()

    def terminate(self, number, *, has_power=True):
        self.monitored.discard(number)
        if not has_power:
            self.lab.link(number, up=False)
        self.hosts.pop(number).halt()
        self._set_state(number, "terminated")

    def names(self):
        return set(map(name, self.hosts))

    def servers(self):
        return self.hosts.keys() - self._outside


@contextmanager
def new_cloud(size, directory, key):
    """Yield a cloud with room for so many hosts, and with a cluster key in its secret store."""
    with NetLab(size) as lab, ExitStack() as stack:
        cloud = Cloud(lab, stack, directory)
        cloud.store("secret", key.to_text())
        yield cloud
