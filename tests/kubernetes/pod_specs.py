"""Translates a pod spec into the arguments of `podman run`, and prepares its volumes.

A field that this module does not know is an error, so the chart cannot rely on one that no test
applies. Only the fields in `SCHEDULING_FIELDS` and the request for memory have no effect.
"""

import json
import os
import stat
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import mkdtemp
from types import SimpleNamespace

from tests.e2e.container_engine import project_secrets

SCHEDULING_FIELDS = ("affinity", "tolerations", "imagePullSecrets")
PROBES = ("startupProbe", "livenessProbe", "readinessProbe")


def read_fields(source: Mapping, *required: str, **defaults: object) -> SimpleNamespace:
    """Return the fields of an object, which must have no others."""
    unknown, missing = source.keys() - {*required, *defaults}, {*required} - source.keys()
    assert not unknown, f"the pod runner does not know the fields {sorted(unknown)}"
    assert not missing, f"the pod runner requires the fields {sorted(missing)}"
    return SimpleNamespace(**{**defaults, **source})


@dataclass
class Storage:
    """The Secrets, ConfigMaps and claims of a namespace. A claim is a folder with its name."""

    folder: Path
    secrets: dict[str, dict[str, bytes]] = field(default_factory=dict)
    config_maps: dict[str, dict[str, bytes]] = field(default_factory=dict)

    def prepare_volume(self, volume: Mapping, group: int) -> tuple[Path, bool]:
        """Return the folder of a volume for the given `fsGroup`, and whether it is read-only."""
        kinds = read_fields(
            volume, "name", secret=None, configMap=None, emptyDir=None, persistentVolumeClaim=None
        )
        if kinds.persistentVolumeClaim:
            path = self.folder / read_fields(kinds.persistentVolumeClaim, "claimName").claimName
            _apply_group(path, group)
            return path, False
        path = Path(mkdtemp(prefix=f"{kinds.name}-", dir=self.folder))
        os.chown(path, 0, group)
        path.chmod(0o2777)
        if kinds.emptyDir is not None:
            read_fields(kinds.emptyDir)
            return path, False
        if kinds.secret:
            source = read_fields(kinds.secret, "secretName", defaultMode=0o644)
            files = self.secrets[source.secretName]
        else:
            source = read_fields(kinds.configMap, "name", defaultMode=0o644)
            files = self.config_maps[source.name]
        originals = Path(mkdtemp(dir=self.folder))
        for name, content in files.items():
            (originals / name).write_bytes(content)
        project_secrets(originals, path, "1", source.defaultMode | 0o440, group)
        return path, True

    def resolve_variable(self, variable: Mapping) -> str:
        fields = read_fields(variable, "name", value="", valueFrom=None)
        if fields.valueFrom:
            key = read_fields(
                read_fields(fields.valueFrom, "secretKeyRef").secretKeyRef, "name", "key"
            )
            fields.value = self.secrets[key.name][key.key].decode()
        return f"{fields.name}={fields.value}"


@dataclass(frozen=True)
class PodPlan:
    """How to run a pod's only container."""

    arguments: list[str]
    ports: dict[str, int]
    probes: dict[str, SimpleNamespace]
    grace_period_s: int


def translate_pod(spec: Mapping, storage: Storage) -> PodPlan:
    """Return the plan for a pod. The caller adds its name and its network."""
    pod = read_fields(
        spec,
        *("containers", "volumes", "securityContext", "terminationGracePeriodSeconds"),
        *("automountServiceAccountToken", "enableServiceLinks", "restartPolicy"),
        **dict.fromkeys(SCHEDULING_FIELDS),
    )
    assert (pod.automountServiceAccountToken, pod.enableServiceLinks) == (False, False)
    (container_spec,) = pod.containers
    container = read_fields(
        container_spec,
        *("name", "image", "imagePullPolicy", "args", "env", "resources", "securityContext"),
        "volumeMounts",
        command=None,
        ports=(),
        **dict.fromkeys(PROBES),
    )
    assert "$(" not in json.dumps(container_spec), "the pod runner expands no variables"
    options = _translate_security(pod.securityContext, container.securityContext)
    options += _translate_resources(container.resources)
    options += [f"--env={storage.resolve_variable(variable)}" for variable in container.env]
    group = pod.securityContext["fsGroup"]
    volumes = {volume["name"]: storage.prepare_volume(volume, group) for volume in pod.volumes}
    for mount_spec in container.volumeMounts:
        mount = read_fields(mount_spec, "name", "mountPath", readOnly=False)
        path, is_read_only = volumes[mount.name]
        mode = "ro" if is_read_only or mount.readOnly else "rw"
        options.append(f"--volume={path}:{mount.mountPath}:{mode}")
    if container.command:
        options.append(f"--entrypoint={json.dumps(container.command)}")
    ports = [read_fields(port, "name", "containerPort") for port in container.ports]
    return PodPlan(
        [*options, container.image, *container.args],
        {port.name: port.containerPort for port in ports},
        {name: _read_probe(container_spec[name]) for name in PROBES if name in container_spec},
        pod.terminationGracePeriodSeconds,
    )


def _translate_security(pod_context: Mapping, container_context: Mapping) -> list[str]:
    pod = read_fields(
        pod_context,
        *("runAsNonRoot", "runAsUser", "runAsGroup", "fsGroup", "fsGroupChangePolicy"),
        "seccompProfile",
    )
    container = read_fields(
        container_context, "allowPrivilegeEscalation", "readOnlyRootFilesystem", "capabilities"
    )
    assert pod.runAsUser or not pod.runAsNonRoot
    assert pod.fsGroupChangePolicy == "OnRootMismatch"
    assert pod.seccompProfile == {"type": "RuntimeDefault"}  # as podman's default
    return [
        f"--user={pod.runAsUser}:{pod.runAsGroup}",
        f"--group-add={pod.fsGroup}",
        f"--read-only={container.readOnlyRootFilesystem}",
        "--read-only-tmpfs=false",
        *["--security-opt=no-new-privileges"] * (not container.allowPrivilegeEscalation),
        *(f"--cap-drop={name}" for name in read_fields(container.capabilities, "drop").drop),
    ]


def _translate_resources(resources: Mapping) -> list[str]:
    fields = read_fields(resources, "requests", "limits")
    cpu = read_fields(fields.requests, "cpu", "memory").cpu
    millicores = int(cpu[:-1]) if cpu.endswith("m") else int(cpu) * 1000
    memory = read_fields(fields.limits, "memory").memory.removesuffix("i")
    return [f"--cpu-shares={millicores * 1024 // 1000}", f"--memory={memory}"]


def _read_probe(spec: Mapping) -> SimpleNamespace:
    probe = read_fields(spec, "httpGet", periodSeconds=10, timeoutSeconds=1, failureThreshold=3)
    probe.httpGet = read_fields(probe.httpGet, "path", "port", scheme="HTTP")
    return probe


def _apply_group(volume: Path, group: int) -> None:
    """Give the group access to everything, unless the volume's root shows that it has."""
    if volume.stat().st_gid != group:
        for path in (volume, *volume.rglob("*")):
            os.chown(path, -1, group)
            path.chmod(stat.S_IMODE(path.stat().st_mode) | (0o2770 if path.is_dir() else 0o660))
