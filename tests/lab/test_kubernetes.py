"""The manifest under a real Kubernetes at the level `restricted`, by the commands of the guide."""

import json
import os
import re
import shlex
import signal
import sys
from ipaddress import ip_network
from pathlib import Path

import pytest
import yaml

from discoagent.model.cluster_key import parse_keys
from tests.agent.harness import Raw
from tests.house.project import PACKAGE, ROOT
from tests.lab import images, kubernetes, netlab
from tests.lab.documented import block, blocks
from tests.lab.engine import Beside
from tests.lab.waiting import until
from tests.processes import command_line

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1800)]

GUIDE = PACKAGE / "manual" / "kubernetes.md"
UPDATE, DOCTOR = blocks(GUIDE, "Update the pods")
(HOOK,) = re.findall(r"(?ms)^```yaml\n(.*?)^```", GUIDE.read_text())
KEY_STEPS = blocks(GUIDE, "Replace the cluster key")
DOCKER = 'docker() { image=$3; shift 3; ctr -n k8s.io run --rm "$image:latest" once "$@"; }\n'
READ_SECRET = r"kubectl get secret disco-key -o 'jsonpath={.data.cluster\.key}' | base64 -d"
# Like a server with a slow request in flight, it closes its port seconds before it exits.
SERVER = """
import signal, socket, sys, time
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
try:
    with socket.create_server(("", 8000)) as listener:
        if "--register" in sys.argv:
            from discoagent import Disco
            registration = Disco().register("web", port=8000)
        while True:
            listener.accept()[0].close()
finally:
    time.sleep(3)
"""
CALLER = """
import socket, sys, time
from discoagent import Disco, DiscoError
disco = Disco(sys.argv[1])
while True:
    try:
        web = disco.resolve("web")
        socket.create_connection((web.address, web.port), timeout=10).close()
        print("served by", web.node, flush=True)
    except (DiscoError, OSError) as error:
        print("failed:", repr(error), flush=True)
    time.sleep(0.05)
"""


class Example(kubernetes.Kubernetes):
    """A node on which the manifest runs."""

    def pods(self):
        """Return the status of each pod by its name, the oldest first."""
        found = self.do("kubectl get pods -o json --sort-by=.metadata.creationTimestamp")
        return {it["metadata"]["name"]: it["status"] for it in json.loads(found)["items"]}

    def settled(self, replicas):
        """Wait until there are just so many pods, all of them ready; return their names."""
        self.do("kubectl rollout status deployment/web")
        until(lambda: len(self.pods()) == replicas, "the end of the old pods")
        return list(self.pods())

    def scale(self, replicas):
        self.do(f"kubectl scale deployment/web --replicas={replicas}")
        return self.settled(replicas)

    def replace(self, pod):
        """Delete a pod, and return the name of its successor."""
        before = self.pods()
        self.do(f"kubectl delete pod {pod}")
        (new,) = self.settled(len(before)) - before.keys()
        return new

    def patch(self, pod_spec):
        change = json.dumps({"spec": {"template": {"spec": pod_spec}}})
        self.do(f"kubectl patch deployment/web --patch {shlex.quote(change)}")

    def run_one(self, web):
        """Replace all pods by one whose container `web` has these fields; return its name."""
        self.do("kubectl scale deployment/web --replicas=0")
        self.patch({"containers": [{"name": "web", **web}]})
        (pod,) = self.scale(1)
        return pod

    def join(self, host, pod, *flags):
        """Start an agent outside Kubernetes that joins a pod."""
        self.do(f"umask 077; {READ_SECRET} > host.key")
        flags += ("--bind", f"{kubernetes.ADDRESS}:7800", "--key-file", "/run/kube/host.key")
        return host.agent("host", 7800, *flags, "--join", f"{self.pods()[pod]['podIP']}:7800")

    def ask(self, pod, words):
        """Return the rows that `discoctl` prints in a pod, also if they are only a part."""
        command = f"kubectl exec {pod} -c agent -- discoctl {words} -o jsonl || [ $? = 5 ]"
        return [json.loads(it) for it in self.do(command).splitlines()]

    def states(self, pod):
        return {it["node"]: it["state"] for it in self.ask(pod, "members")}

    def await_one_cluster(self):
        """Wait until each pod lists the instances of all pods."""
        pods = self.pods().keys()
        until(
            lambda: all({it["node"] for it in self.ask(pod, "list web")} == pods for pod in pods),
            "all pods to find each other",
        )

    def agent_pid(self, pod):
        """Return the pid that a pod's agent has on the machine."""
        container = self.pods()[pod]["initContainerStatuses"][0]["containerID"].rpartition("/")[2]
        members = next(it for own in self.groups for it in own.rglob(f"{container}/cgroup.procs"))
        pids = map(int, members.read_text().split())
        return next(it for it in pids if command_line(it).endswith("/discoagent"))


@pytest.fixture(scope="module")
def archive(tmp_path_factory):
    if missing := netlab.missing() + images.missing() + kubernetes.missing():
        pytest.skip(f"missing: {', '.join(missing)}")
    return images.example_archive(tmp_path_factory.mktemp("image"))


@pytest.fixture
def node(archive):
    """A new Kubernetes after the guide's first block. Its end checks the machine's settings."""
    with Example(archive) as node:
        node.callback(lambda: print(node.logs()))
        node.do("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")
        refusal = node.do(f"! kubectl run plain --image={images.EXAMPLE} 2>&1")
        assert 'violates PodSecurity "restricted' in refusal

        printed = node.do(f"{DOCKER}cd {ROOT}\n{block(GUIDE, 'Start the example')}")

        assert printed.count("passing") == 3, printed
        yield node


def start_caller(host, agent):
    """Start a client that connects to `web` in a loop, without retries."""
    with Raw(agent.socket) as client:
        until(lambda: any(it.state == "passing" for it in client.list()), "a usable instance")
    caller = host.start([sys.executable, "-c", CALLER, agent.socket])
    caller.line("^served")
    return caller


def assert_no_call_failed(caller, pod):
    caller.line(f"^served by {pod}", after=len(caller.lines))  # so no earlier call is in flight
    failures = [it for it in caller.lines if it.startswith("failed")]
    assert not failures, f"{len(failures)} of {len(caller.lines)} calls failed"


def test_a_rolling_update_of_one_replica_leaves_a_usable_instance_and_fails_no_call(node):
    pod = node.run_one({"args": ["python3", "-c", SERVER]})
    with Beside(node) as host:
        agent = node.join(host, pod)
        caller = start_caller(host, agent)
        discoctl = [str(Path(sys.executable).with_name("discoctl")), f"--socket={agent.socket}"]
        watcher = host.start([*discoctl, "watch", "web", "--usable", "-o", "jsonl"])
        watcher.line(pod)
        watcher.line('"synced"')

        for _ in range(3):
            old, before = pod, len(watcher.lines)
            node.do(UPDATE)
            (pod,) = node.settled(1)

            watcher.line(f'"added".*{pod}', after=before)
            watcher.line(f'"removed".*{old}', after=before)
            events = "\n".join(watcher.lines[before:])
            assert re.findall('"(added|removed)"', events) == ["added", "removed"], events
            assert_no_call_failed(caller, pod)

        assert node.states(pod)[old] == "left"
        until(lambda: node.states(pod).keys() == {pod, "host"}, "the old pods to be forgotten")
        with Raw(agent.socket) as asker:
            assert asker.states()[old] == "left"


def test_the_hook_drains_an_application_that_registers_itself(node):
    web = {"command": ["python3", "-c", SERVER], "args": ["--register"]}
    pod = node.run_one(web | yaml.safe_load(HOOK))
    with Beside(node) as host:
        caller = start_caller(host, node.join(host, pod))

        node.do(UPDATE)

        (pod,) = node.settled(1)
        assert_no_call_failed(caller, pod)


def test_the_pods_of_a_drained_node_leave_and_need_none_of_their_volumes(node):
    pods = list(node.pods())
    drain = block(GUIDE, "When a pod stops").strip().replace("NODE", node.name)
    assert "local storage" in node.do(f"! {drain.replace('--delete-emptydir-data', '')} 2>&1")
    with Beside(node) as host, Raw(node.join(host, pods[0]).socket) as client:
        until(lambda: len(client.list()) == 3, "the instances of all pods")

        node.do(drain)

        until(lambda: all(client.states()[it] == "left" for it in pods), "the pods to leave")
    node.do(f"kubectl uncordon {node.name}")
    node.settled(3)
    node.await_one_cluster()


def test_a_new_pod_finds_its_peers_after_each_step_of_a_change_of_the_key(node):
    """The oldest of two pods goes each time, so no pod sees the whole change."""

    def replace_oldest():
        node.replace(next(iter(node.pods())))
        node.await_one_cluster()

    node.scale(2)
    both, change, only_new, remove = KEY_STEPS
    install, use = change.splitlines()
    printed = node.do(both)
    old, new = (it.fingerprint for it in parse_keys(node.do(READ_SECRET), "the Secret"))
    assert old in printed
    replace_oldest()
    assert new in node.do(install)
    replace_oldest()
    for step in (use, only_new, remove):
        node.do(step.replace("NEW", new).replace("OLD", old))
        replace_oldest()

    keys = {it["node"]: it["installed"] for it in node.ask("deployment/web", "keys status")}
    assert keys == {pod: [new] for pod in node.pods()}


def test_merged_clusters_are_separated_even_if_they_share_an_installed_key(node):
    """A host stands for the other environment. It keeps dialling the addresses of the next pods."""
    old = list(node.pods())
    seeds = [f"--join={it}:7800" for it in list(ip_network(kubernetes.POD_NETWORK))[2:10]]
    with Beside(node) as host:
        agent = node.join(host, old[0], *seeds)
        client = host.enter_context(Raw(agent.socket))
        until(lambda: len(client.list()) == 3, "the merge")
        node.do(KEY_STEPS[0] + KEY_STEPS[1].splitlines()[0])

        node.do(DOCKER + block(GUIDE, "Separate two merged clusters"))

        node.await_one_cluster()
        until(lambda: any("accepts none of our keys" in it for it in agent.lines), "a refusal")
        for pod in node.pods():
            assert node.states(pod).keys() == node.pods().keys()
        assert client.states() == {"host": "alive"} | dict.fromkeys(old, "left")
        assert client.list() == []


def test_a_pod_with_a_wrong_secret_is_ready_and_alone_until_it_is_replaced(node):
    store = KEY_STEPS[2]
    node.do(f"{READ_SECRET} > right.key")
    node.do(f"kubectl exec deployment/web -c agent -- discoctl keygen > new.key\n{store}")

    pod = node.replace(next(iter(node.pods())))

    assert node.states(pod) == {pod: "alive"}
    findings = node.do(DOCTOR.replace("POD", pod), check=False)
    assert re.search(r"(?m)^problem +key .*accepts none of our keys", findings), findings
    node.do(f"cp right.key new.key\n{store}")
    node.replace(pod)
    node.await_one_cluster()


def test_the_advice_for_an_unreadable_secret_works(node):
    def volumes(mode):
        return {"volumes": [{"name": "key", "secret": {"defaultMode": mode}}]}

    node.scale(0)
    node.patch(volumes(0o400))
    node.do("kubectl scale deployment/web --replicas=2")
    log = until(lambda: node.do("kubectl logs deployment/web -c agent", check=False), "the error")
    advice = re.search(r"defaultMode: (\d+).*fsGroup: (\d+)", log)
    assert advice, log

    node.patch(volumes(int(advice[1], 8)) | {"securityContext": {"fsGroup": int(advice[2])}})

    node.settled(2)
    node.await_one_cluster()


def test_a_pod_whose_agent_hangs_is_ready_and_down_until_it_is_replaced(node):
    hung, other, _ = node.pods()

    os.kill(node.agent_pid(hung), signal.SIGSTOP)

    until(lambda: node.states(other)[hung] == "down", "the silence to be noticed")
    assert re.search("2/2 +Running +0 ", node.do(f"kubectl get pod {hung}"))
    node.replace(hung)
    node.await_one_cluster()
    until(lambda: hung not in node.states(other), "the pod to be forgotten")


def test_the_node_is_kept_from_the_settings_and_control_groups_of_the_machine(node):
    pid = str(node.agent_pid(next(iter(node.pods()))))

    for own in node.groups:
        assert any(pid in it.read_text().split() for it in own.rglob("cgroup.procs")), own
    for space in ("net", "mnt", "pid", "uts", "ipc", "cgroup"):
        assert not Path(f"/proc/{node.holder}/ns/{space}").samefile(f"/proc/self/ns/{space}")
    writable = node.do("find /proc/sys -path /proc/sys/net -prune -o -type f -writable -print")
    assert {*writable.split()} == {f"/proc/sys/{it.replace('.', '/')}" for it in kubernetes.KERNEL}
