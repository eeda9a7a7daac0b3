"""A cluster of one machine with a real kubelet, in a network namespace with no outside link.

Local volumes, dnsmasq and a patched Service status stand in for a storage class, cluster DNS and a
load balancer.
"""

import json
import shutil
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from localnet.waiting import wait_until
from servers.conda import install_conda_packages
from servers.server_folder import ServerDirectory
from tests.e2e.deployment.confinement import enter_private_network, read_own_cgroups, run_confined
from tests.e2e.deployment.container_engine import BASE, Engine
from tests.e2e.deployment.debian_root import require_programs
from tests.kubernetes.cluster import DEADLINE_S, VERSION, ControlPlane, install_tools

ADDRESS = "10.77.0.1"
"""The address of the worker, of the test's own processes, and of every load balancer."""
PACKAGES = "containerd containernetworking-plugins dnsmasq-base iproute2 nftables runc"
PAUSE_IMAGE = "localhost/pause"
NETWORK = f"""
link set lo up
link add tallystick0 up type bridge
address add {ADDRESS}/24 dev tallystick0
route add default dev tallystick0
"""
"""The default route, which cluster addresses need, leads to a bridge without ports."""
SETTINGS = {
    "containerd.toml": f"""
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{PAUSE_IMAGE}:latest"
restrict_oom_score_adj = true
disable_apparmor = true
disable_hugetlb_controller = true
cni = {{ bin_dir = "/usr/lib/cni", conf_dir = "/worker/cni" }}
""",
    "cni/pods.conflist": """
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "ptp", "ipam":
  {"type": "host-local", "subnet": "10.77.1.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}]}
""",
    "kubelet.yaml": f"""
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {{anonymous: {{enabled: true}}, webhook: {{enabled: false}}}}
authorization: {{mode: AlwaysAllow}}
failCgroupV1: false
failSwapOn: false
protectKernelDefaults: true
oomScoreAdj: 0
maxOpenFiles: 16384
makeIPTablesUtilChains: false
clusterDNS: [{ADDRESS}]
clusterDomain: cluster.local
resolvConf: ""
imageGCHighThresholdPercent: 100
evictionHard: {{memory.available: 100Mi}}
""",
    "hosts/none": "",
}


class WorkerNode:
    """Creating it moves the test into the cluster's network namespace, until `stack` closes."""

    def __init__(self, engine: Engine, image: str, directory: ServerDirectory, stack: ExitStack):
        if "memory" not in read_own_cgroups():
            pytest.skip("the kubelet can be confined only with version 1 of cgroups")
        require_programs(ip="iproute2")
        install_tools()
        self._programs = install_conda_packages(f"kubernetes-node={VERSION}").parent
        self._root = engine.create_system("worker", PACKAGES)
        self._directory, self._stack, self.folder = directory, stack, directory.create() / "worker"
        for name, text in SETTINGS.items():
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / name).write_text(text)
        engine.build_from_text(PAUSE_IMAGE, f'FROM {BASE}\nENTRYPOINT ["/bin/sleep", "infinity"]')
        for index, name in enumerate((PAUSE_IMAGE, image)):
            engine.run("buildah", "push", name, f"docker-archive:{self.folder}/{index}.tar:{name}")
        stack.enter_context(enter_private_network())
        subprocess.run(["ip", "-batch", "-"], input=NETWORK, text=True, check=True)

    def start(self) -> None:
        self.cluster = ControlPlane(self._directory, with_scheduler=True)
        for name in ("kubeconfig", "apiserver.crt"):
            shutil.copy(self._directory.folder / name, self.folder)
        script, log = Path(__file__).with_name("start-worker.sh"), self.folder / "start.log"
        command = ["unshare", "--cgroup", "bash", script, self._root, self.folder, self._programs]
        process = self._stack.enter_context(run_confined([*command, ADDRESS], log))

        def is_ready() -> bool:
            assert process.poll() is None, self.describe()
            return " Ready " in self.cluster.run("kubectl", "get", "nodes")

        wait_until(is_ready, timeout_s=DEADLINE_S, interval_s=1)

    def describe(self) -> str:
        """Return the pods' states and the end of every log."""
        logs = *self.folder.glob("*.log"), *self.folder.glob("pod-logs/*/*/*.log")
        tails = (f"{log}:\n{log.read_text()[-1_500:]}" for log in logs)
        return "\n".join([*tails, self.cluster.run("kubectl", "get", "pods", "--all-namespaces")])

    def create_volume(self, namespace: str, claim: str, mode: str = "ReadWriteOnce") -> Path:
        """Create the volume for a claim, and return its folder."""
        name = f"{namespace}-{claim}"
        (self.folder / name).mkdir()
        anywhere = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
        spec = {
            "accessModes": [mode],
            "capacity": {"storage": "100Gi"},
            "claimRef": {"namespace": namespace, "name": claim},
            "local": {"path": f"/worker/{name}"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}},
        }
        self._create("PersistentVolume", {"name": name}, spec)
        return self.folder / name

    def create_claim(self, namespace: str, claim: str) -> Path:
        folder = self.create_volume(namespace, claim)
        spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        self._create("PersistentVolumeClaim", {"namespace": namespace, "name": claim}, spec)
        return folder

    def _create(self, kind: str, metadata: dict, spec: dict) -> None:
        item = {"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec}
        self.cluster.run("kubectl", "create", "--validate=false", "-f-", stdin=json.dumps(item))

    def publish_services(self, namespace: str) -> None:
        """Give each Service its DNS name, and each load balancer its address."""
        status = json.dumps({"status": {"loadBalancer": {"ingress": [{"ip": ADDRESS}]}}})
        for service in self.cluster.list_objects("services", namespace):
            name, spec = service["metadata"]["name"], service["spec"]
            line = f"{spec['clusterIP']} {name}.{namespace}.svc.cluster.local\n"
            (self.folder / "hosts" / name).write_text(line)
            if spec["type"] == "LoadBalancer":
                patch = "patch", "service", name, "--subresource=status", "-p", status
                self.cluster.run("kubectl", "-n", namespace, *patch)
