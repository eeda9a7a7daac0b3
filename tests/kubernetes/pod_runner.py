"""Runs rendered objects under podman, in place of a kubelet, the controllers and kube-proxy.

The test moves into a network namespace with a bridge, and each pod gets a namespace on that bridge.
Every Service has the bridge's address, where a relay passes each connection to a ready pod. A
server that exits or fails its liveness probe is an error, and is not restarted.
"""

import ctypes
import http.client
import os
import socket
import ssl
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from pathlib import Path
from types import SimpleNamespace

from localnet.network import ChildProcess, tail_log
from tests.e2e.container_engine import Engine
from tests.kubernetes.pod_specs import PodPlan, Storage, read_fields, translate_pod

SUBNET = "192.0.2"
ADDRESS = f"{SUBNET}.1"
"""The address of the test's own processes, and of every Service."""
DEADLINE_S = 600
_CLONE_NEWNET = 0x40000000


@contextmanager
def enter_private_network() -> Iterator[None]:
    """Move this thread, and the threads and processes that it starts, into a new namespace."""
    libc = ctypes.CDLL(None)
    with Path("/proc/thread-self/ns/net").open("rb") as original:
        assert libc.unshare(_CLONE_NEWNET) == 0
        try:
            _run_ip(
                "link set lo up",
                "link add bridge0 address 02:00:00:00:00:01 up type bridge",
                f"address add {ADDRESS}/24 dev bridge0",
            )
            yield
        finally:
            assert libc.setns(original.fileno(), _CLONE_NEWNET) == 0


@dataclass
class Pod:
    """A running container, and the results of its probes."""

    child: ChildProcess
    template: Mapping
    plan: PodPlan
    address: str
    is_ready: bool = False
    problem: str = ""
    is_deleted: threading.Event = field(default_factory=threading.Event)

    def probe(self, name: str) -> bool:
        """Send one probe's request. Like a kubelet, verify no certificate."""
        probe = self.plan.probes[name]
        target = self.address, self.plan.ports[probe.httpGet.port]
        connect = http.client.HTTPConnection
        if probe.httpGet.scheme == "HTTPS":
            connect = partial(http.client.HTTPSConnection, context=ssl._create_unverified_context())
        with (
            suppress(OSError, http.client.HTTPException),
            closing(connect(*target, timeout=probe.timeoutSeconds)) as connection,
        ):
            connection.request("GET", probe.httpGet.path)
            return 200 <= connection.getresponse().status < 400
        return False

    def start_probes(self) -> None:
        if next(self._iter_verdicts("startupProbe"), True):
            _start_thread(self._watch_readiness)
            if all(self._iter_verdicts("livenessProbe")):
                return
        self.problem = "failed its startup or liveness probe"

    def _watch_readiness(self) -> None:
        for verdict in self._iter_verdicts("readinessProbe"):
            self.is_ready = verdict

    def _iter_verdicts(self, name: str) -> Iterator[bool]:
        """Yield True for each success, and False for each failure from the threshold on."""
        probe, failures = self.plan.probes[name], 0
        while not self.is_deleted.is_set():
            failures = 0 if self.probe(name) else failures + 1
            if not 0 < failures < probe.failureThreshold:
                yield not failures
            self.is_deleted.wait(probe.periodSeconds)


class PodRunner:
    """One Kubernetes namespace. Closing `stack` ends its pods and relays."""

    def __init__(self, engine: Engine, folder: Path, stack: ExitStack) -> None:
        folder.mkdir()
        self.storage = Storage(folder)
        self.pods: dict[str, Pod] = {}
        self._engine, self._stack, self._numbers = engine, stack, count(2)
        self._service_names: list[str] = []

    def install(self, objects: Sequence[Mapping]) -> None:
        """Run the hooks to completion, and then create the other objects, as Helm does."""

        def select(*kinds: str) -> list[tuple[str, Mapping]]:
            return [(item["metadata"]["name"], item) for item in objects if item["kind"] in kinds]

        for name, job in select("Job"):
            assert "pre-install" in job["metadata"]["annotations"]["helm.sh/hook"]
            self.run_job(name, job["spec"])
        for name, config_map in select("ConfigMap"):
            files = {key: text.encode() for key, text in config_map["data"].items()}
            self.storage.config_maps[name] = files
        for name, service in select("Service"):
            self._service_names.append(name)
            spec = read_fields(
                service["spec"], "selector", "ports", type="", publishNotReadyAddresses=False
            )
            for port in spec.ports:
                self._relay(port["port"], partial(self._list_endpoints, spec, port["targetPort"]))
        for name, workload in select("StatefulSet", "Deployment"):
            for pod_name in (f"{name}-{index}" for index in range(workload["spec"]["replicas"])):
                self.create_pod(pod_name, self._add_claims(pod_name, workload["spec"]))

    def run_job(self, name: str, spec: Mapping) -> None:
        """Run a Job's pod, which must succeed at the first attempt."""
        self.create_pod(name, spec["template"])
        child = self.pods.pop(name).child
        assert child.process.wait(DEADLINE_S) == 0, f"{name}:\n{tail_log(child.log)}"

    def create_pod(self, name: str, template: Mapping) -> None:
        plan, number = translate_pod(template["spec"], self.storage), next(self._numbers)
        options = (
            *("--rm", f"--name={name}", f"--hostname={name}"),
            f"--network=ns:{self._create_namespace(number)}",
            *(f"--add-host={service}:{ADDRESS}" for service in self._service_names),
        )
        command = self._engine.build_command("podman", "run", *options, *plan.arguments)
        child = ChildProcess.start(name, command, self.storage.folder / f"{name}.log")
        self.pods[name] = pod = Pod(child, template, plan, f"{SUBNET}.{number}")
        self._stack.callback(self._kill, pod)
        if plan.probes:
            _start_thread(pod.start_probes)

    def delete_pods(self, *names: str) -> None:
        """Send SIGTERM to the pods, and require a clean exit within their grace period."""
        self.require_healthy()
        pods = [self.pods.pop(name) for name in names]
        self._engine.run("podman", "kill", "--signal=TERM", *names)
        for pod in pods:
            pod.is_deleted.set()
            code = pod.child.process.wait(pod.plan.grace_period_s)
            assert code == 0, f"{pod.child.name} exited with {code}:\n{tail_log(pod.child.log)}"

    def execute(self, name: str, *command: str, stdin: Path) -> None:
        """Do what `kubectl exec -i` does."""
        with stdin.open("rb") as file:
            arguments = self._engine.build_command("podman", "exec", "-i", name, *command)
            subprocess.run(arguments, stdin=file, check=True, timeout=DEADLINE_S)

    def require_healthy(self) -> None:
        for name, pod in self.pods.items():
            problem = pod.problem if pod.child.is_running else "has exited"
            assert not problem, f"{name} {problem}:\n{tail_log(pod.child.log)}"

    def wait_for(self, condition: Callable[[], object], message: str) -> None:
        deadline_s = time.monotonic() + DEADLINE_S
        while not condition():
            self.require_healthy()
            assert time.monotonic() < deadline_s, message
            time.sleep(0.5)

    def wait_until_ready(self) -> None:
        for name, pod in self.pods.items():
            self.wait_for(lambda pod=pod: pod.is_ready, f"{name} is not ready; see {pod.child.log}")

    def _relay(self, port: int, list_targets: Callable[[], list[tuple[str, int]]]) -> None:
        """Pass the connections to `ADDRESS:port` to each of the current targets in turn."""
        listener = self._stack.enter_context(socket.create_server((ADDRESS, port)))
        self._stack.callback(listener.shutdown, socket.SHUT_RDWR)

        def accept() -> None:
            with suppress(OSError):
                for turn in count():
                    client, targets = listener.accept()[0], list_targets()
                    if targets:
                        _start_thread(_join, client, targets[turn % len(targets)])
                    else:
                        client.close()

        _start_thread(accept)

    def _list_endpoints(self, service: SimpleNamespace, port: str) -> list[tuple[str, int]]:
        return [
            (pod.address, pod.plan.ports[port])
            for pod in list(self.pods.values())
            if service.selector.items() <= pod.template["metadata"]["labels"].items()
            and (pod.is_ready or service.publishNotReadyAddresses)
        ]

    def _add_claims(self, pod_name: str, workload: Mapping) -> dict:
        """Return a pod's template with a new volume for each of the workload's claim templates."""
        template, volumes = workload["template"], []
        for name in (item["metadata"]["name"] for item in workload.get("volumeClaimTemplates", ())):
            claim = f"{name}-{pod_name}"
            (self.storage.folder / claim).mkdir()
            volumes.append({"name": name, "persistentVolumeClaim": {"claimName": claim}})
        volumes += template["spec"]["volumes"]
        return template | {"spec": template["spec"] | {"volumes": volumes}}

    def _create_namespace(self, number: int) -> str:
        """Return the path of a new network namespace that has the address `SUBNET.number`."""
        command = "unshare", "--net", "sh", "-c", "echo; exec cat"
        holder = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self._stack.enter_context(holder).stdout.readline()
        _run_ip(
            f"link add port{number} type veth peer name eth0 netns {holder.pid}",
            f"link set port{number} master bridge0 up",
        )
        path, address = f"/proc/{holder.pid}/ns/net", f"address add {SUBNET}.{number}/24 dev eth0"
        _run_ip("link set lo up", "link set eth0 up", address, enter=("nsenter", f"--net={path}"))
        return path

    def _kill(self, pod: Pod) -> None:
        pod.is_deleted.set()
        if pod.child.is_running:
            self._engine.call("podman", "kill", pod.child.name)
            pod.child.stop()


def _run_ip(*commands: str, enter: Sequence[str] = ()) -> None:
    environment = {"PATH": f"{os.environ['PATH']}:/usr/sbin"}
    script = "\n".join(commands).encode()
    subprocess.run([*enter, "ip", "-batch", "-"], input=script, env=environment, check=True)


def _start_thread(function: Callable[..., object], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread


def _join(client: socket.socket, target: tuple[str, int]) -> None:
    with client, suppress(OSError), socket.create_connection(target) as server:
        upload = _start_thread(_copy, client, server)
        _copy(server, client)
        upload.join()


def _copy(source: socket.socket, target: socket.socket) -> None:
    with suppress(OSError):
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while chunk := source.recv(1 << 16):
            target.sendall(chunk)
    with suppress(OSError):
        target.shutdown(socket.SHUT_WR)
