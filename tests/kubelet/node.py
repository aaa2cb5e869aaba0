"""A Kubernetes cluster with one node. The fixed paths and addresses are private to `isolate`."""

import contextlib
import json
import os
import subprocess
import time
from pathlib import Path

from support.chart import NAMESPACE
from support.control_plane import ControlPlane
from support.network import ip
from support.tools import attempt, program, run
from timeouts import bound

import images

ADDRESS = "10.244.0.1"
PODS = "10.244.0.0/24"
VOLUMES = 12
# Seconds. A rollout restarts every pod in turn.
TIMEOUT = bound(300)

CONTAINERD = """
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{pause}"
# No profile is loaded into the kernel, and no pod is favored over the machine's other processes.
disable_apparmor = true
restrict_oom_score_adj = true
cni = {{ bin_dir = "{plugins}", conf_dir = "/run/cni" }}
"""
BRIDGE = {
    "type": "bridge",
    "bridge": "pods",
    "hairpinMode": True,
    "ipam": {"type": "host-local", "subnet": PODS, "gateway": ADDRESS, "routes": [{"dst": "0.0.0.0/0"}]},
}
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "clusterDNS": [ADDRESS],
    "clusterDomain": "cluster.local",
    "resolvConf": "",
    "protectKernelDefaults": True,
    "oomScoreAdj": 0,
    "failSwapOn": False,
    "volumePluginDir": "/var/lib/kubelet/volume-plugins",
    # The defaults are percentages of a disk that other programs fill.
    "evictionHard": {"nodefs.available": "1Gi"},
    "imageGCHighThresholdPercent": 100,
}
# With this cache, a recreated pod's name resolves to its old address for up to 30 s, as in many real clusters.
COREFILE = """
cluster.local {{
    errors
    kubernetes {{
        kubeconfig {kubeconfig} test
        ttl 30
    }}
    cache 30
}}
"""


def kubectl(*arguments, **options):
    return run("kubectl", "--namespace", NAMESPACE, *arguments, **options)


def eventually(condition):
    """Polls until the condition returns a true value, and returns that."""
    deadline = time.monotonic() + TIMEOUT
    while not (value := condition()):
        assert time.monotonic() < deadline, f"the condition did not hold within {TIMEOUT} s"
        time.sleep(0.5)
    return value


def write(path, text):
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).write_text(text)
    return path


class Node(contextlib.ExitStack):
    """Also serves ControlPlane as its network."""

    def __init__(self, directory):
        super().__init__()
        assert os.environ.get("LOCKGATE_KUBELET_ISOLATED"), "start these tests with tests/kubelet/run"
        self.directory = directory
        self.servers = {}

    def gateway(self, _side):
        return ADDRESS

    def spawn(self, name, *arguments):
        with (self.directory / f"{name}.log").open("w") as log:
            process = self.enter_context(subprocess.Popen([program(name), *arguments], stdout=log, stderr=log))
        self.callback(process.kill)
        self.servers[name] = process

    def are_servers_running(self):
        for name, process in self.servers.items():
            assert process.poll() is None, f"{name} exited:\n{(self.directory / f'{name}.log').read_text()[-3000:]}"
        return True

    def start(self):
        ip(
            "link add pods address 02:00:00:00:00:01 type bridge",
            f"address add {ADDRESS}/24 dev pods",
            "link set pods up",
            "route add 10.96.0.0/24 dev pods",
        )
        self.start_containerd()
        self.api = ControlPlane(self, controllers="*")
        os.environ.update(KUBECONFIG=str(self.api.config), KUBECACHEDIR="/run/kubectl")
        kubeconfig = f"--kubeconfig={self.api.config}"
        self.spawn("kube-scheduler", kubeconfig, "--leader-elect=false", "--secure-port=0")
        config = write("/run/kubelet.json", json.dumps(KUBELET))
        self.spawn("kubelet", kubeconfig, f"--config={config}", f"--node-ip={ADDRESS}")
        self.spawn("coredns", "-conf", write("/run/Corefile", COREFILE.format(kubeconfig=self.api.config)))
        write("/etc/resolv.conf", f"nameserver {ADDRESS}\nsearch {NAMESPACE}.svc.cluster.local\n")
        eventually(lambda: self.are_servers_running() and " Ready " in kubectl("get", "nodes"))
        self.spawn(
            "kube-proxy",
            *(kubeconfig, f"--cluster-cidr={PODS}", "--oom-score-adj=0"),
            # With these values, it leaves the kernel settings alone.
            *("--conntrack-max-per-core=0", "--iptables-localhost-nodeports=false"),
            *("--conntrack-tcp-timeout-established=0", "--conntrack-tcp-timeout-close-wait=0"),
        )
        self.create_volumes()
        eventually(lambda: self.are_servers_running() and "KUBE-SVC" in run("iptables-save"))

    def start_containerd(self):
        write("/run/cni/pods.conflist", json.dumps({"cniVersion": "1.0.0", "name": "pods", "plugins": [BRIDGE]}))
        config = CONTAINERD.format(pause=images.PAUSE, plugins=os.environ["CNI_PATH"])
        self.spawn("containerd", "--config", write("/run/containerd.toml", config))
        eventually(lambda: self.are_servers_running() and attempt("ctr", "version").returncode == 0)
        images.import_pause()

    def create_volumes(self):
        """Like a new disk, each belongs to root until the kubelet applies the pod's fsGroup."""
        anywhere = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
        for number in range(VOLUMES):
            path = Path(f"/var/lib/volumes/volume-{number}")
            (path / "lost+found").mkdir(parents=True)
            spec = {
                "capacity": {"storage": "20Gi"},
                "accessModes": ["ReadWriteOnce"],
                "local": {"path": str(path)},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}},
            }
            self.api.request("POST", "api/v1/persistentvolumes", {"metadata": {"name": path.name}, "spec": spec})
