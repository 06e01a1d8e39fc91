"""A real Kubernetes of one node, in an enclosure. README.md says how to get its programs."""

import hashlib
import io
import json
import platform
import secrets
import shutil
import tarfile
from contextlib import ExitStack
from pathlib import Path

from tests.lab.enclosure import Enclosure
from tests.lab.engine import SYSTEM_PATH, lacking
from tests.lab.waiting import until

PACKAGES = {
    **dict.fromkeys(
        ("kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet"),
        "kubernetes-server of conda-forge",
    ),
    "kubectl": "kubernetes-client of conda-forge",
    "etcd": "etcd of conda-forge",
    "coredns": "coredns of conda-forge",
    "containerd": "containerd",
    "runc": "runc",
    "catatonit": "catatonit",
    "openssl": "openssl",
    "host-local": "containernetworking-plugins, with its usr/lib/cni on the PATH",
}
ADDRESS, POD_NETWORK = "10.88.0.1", "10.88.0.0/24"  # the node has no route to anywhere else
PAUSE = "localhost/pause:1"
# The kubelet would write these, unless it finds them so.
KERNEL = {
    "vm.overcommit_memory": 1,
    "vm.panic_on_oom": 0,
    "kernel.panic": 10,
    "kernel.panic_on_oops": 1,
    "kernel.keys.root_maxkeys": 1_000_000,
    "kernel.keys.root_maxbytes": 25_000_000,
}
CONTAINERD = """version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{pause}"
restrict_oom_score_adj = true
disable_apparmor = true
disable_hugetlb_controller = true
cni = {{ bin_dir = "{plugins}", conf_dir = "/run/kube/cni" }}
"""
NETWORK = {
    "cniVersion": "0.4.0",
    "name": "pods",
    "type": "bridge",
    "bridge": "pods",
    "ipam": {"type": "host-local", "subnet": POD_NETWORK, "gateway": ADDRESS},
}
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "cgroupDriver": "cgroupfs",
    "clusterDNS": [ADDRESS],
    "clusterDomain": "cluster.local",
    "evictionHard": {"memory.available": "1Mi"},
    "failCgroupV1": False,
    "failSwapOn": False,
    "imageGCHighThresholdPercent": 100,
    "makeIPTablesUtilChains": False,
    "oomScoreAdj": 0,
    "protectKernelDefaults": True,
    "resolvConf": "",
    "volumePluginDir": "/run/kube/volumes",
}
COREFILE = ".:53 {\nkubernetes cluster.local {\nkubeconfig /run/kube/config\n}\n}\n"
KUBECONFIG = """apiVersion: v1
kind: Config
clusters: [{name: lab, cluster: {server: "https://127.0.0.1:6443", insecure-skip-tls-verify: true}}]
users: [{name: lab, user: {token: "TOKEN"}}]
contexts: [{name: lab, context: {cluster: lab, user: lab}}]
current-context: lab
"""
# The watch cache would need a newer etcd than 3.4.16.
API_SERVER = f"""kube-apiserver --etcd-servers=http://127.0.0.1:2379 --cert-dir=certificates \
    --advertise-address={ADDRESS} --service-cluster-ip-range=10.89.0.0/24 --token-auth-file=tokens \
    --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key \
    --service-account-issuer=lab --kubelet-preferred-address-types=InternalIP --watch-cache=false"""
CONTROLLER = "--kubeconfig=config --leader-elect=false --secure-port=0"
SECONDS_MAX = 240


def missing():
    """Name all that is needed and not here."""
    return lacking(PACKAGES)


class Kubernetes(Enclosure):
    """A node with the image of a tar file. It has no kube-proxy, so only headless Services work."""

    def __init__(self, archive):
        super().__init__()
        self._archive = archive

    def __enter__(self):
        super().__enter__()
        with ExitStack() as undo:
            undo.push(super().__exit__)
            undo.callback(lambda: print(self.logs()))
            self._configure()
            self._boot()
            undo.pop_all()
        return self

    def _configure(self):
        token, plugins = secrets.token_hex(), Path(shutil.which("host-local")).parent
        files = {
            "tokens": f"{token},lab,lab,system:masters\n",
            "config": KUBECONFIG.replace("TOKEN", token),
            "containerd.toml": CONTAINERD.format(pause=PAUSE, plugins=plugins),
            "cni/pods.conf": json.dumps(NETWORK),
            "kubelet.json": json.dumps(KUBELET),
            "Corefile": COREFILE,
        }
        self.path("/run/kube/cni").mkdir(parents=True)
        for name, text in files.items():
            self.path(f"/run/kube/{name}").write_text(text)
        self.path("/run/kube/pause.tar").write_bytes(_pause_image())
        for setting, value in KERNEL.items():
            self.pretend(setting, value)
        # Without a fixed MAC address, the bridge would change its own whenever a pod ends.
        self.do("ip link add pods address 02:00:00:00:00:01 up type bridge")
        self.do(f"ip address add {ADDRESS}/24 dev pods; openssl genrsa -out accounts.key 2048")

    def _boot(self):
        self._start("containerd --config containerd.toml")
        self._start("etcd --data-dir /var/lib/etcd")
        self._start(API_SERVER)
        self._await("ctr version")
        for archive in ("pause.tar", self._archive):
            self.do(f"ctr -n k8s.io images import {archive}")
        self._await("kubectl get --raw /readyz")
        self._start(f"kube-controller-manager {CONTROLLER} --flex-volume-plugin-dir=volumes")
        self._start(f"kube-scheduler {CONTROLLER}")
        self._start(f"kubelet --kubeconfig=config --config=kubelet.json --node-ip={ADDRESS}")
        self._start("coredns")
        self._await("kubectl get serviceaccount default")
        self._await(f"kubectl wait --for=condition=Ready node/{self.name}")

    def _start(self, command):
        self.do(f"{command} >/var/log/{command.split()[0]}.txt 2>&1 &")

    def _await(self, command):
        until(lambda: self.do(f"{command} >/dev/null && echo yes || sleep 0.5"), command)

    def do(self, script, *, check=True):
        """Run commands under `sh -e` in /run/kube, and return their output."""
        places = dict.fromkeys(str(Path(shutil.which(it)).parent) for it in PACKAGES)
        argv = ["env", "-i", "-C", "/run/kube", f"PATH={':'.join(places)}:{SYSTEM_PATH}"]
        argv += ["HOME=/run/kube", "KUBECONFIG=/run/kube/config"]
        return self.execute(*argv, "sh", "-ec", script, check=check, timeout=SECONDS_MAX)

    def logs(self):
        """Return the last lines of each part of Kubernetes, and of each container."""
        script = "tail -n 15 /var/log/*.txt /var/log/containers/*"
        return self.execute("sh", "-c", script, check=False)


def _pause_image():
    """Return the image of a pod's first process, which only reaps orphans, as a tar file."""
    layer = _tar({"pause": Path(shutil.which("catatonit")).read_bytes()})
    config = {
        "os": "linux",
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
        "config": {"Entrypoint": ["/pause", "-P"]},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [PAUSE], "Layers": ["layer.tar"]}]
    texts = {"config.json": json.dumps(config), "manifest.json": json.dumps(manifest)}
    return _tar({"layer.tar": layer} | {name: text.encode() for name, text in texts.items()})


def _tar(files):
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(content), 0o755
            tar.addfile(entry, io.BytesIO(content))
    return archive.getvalue()
