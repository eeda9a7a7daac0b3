"""Builds the `Containerfile` with buildah on a debootstrap base, and runs it with podman and runc.

No registry is needed. The base and the layers are kept with the servers' programs until the lock
file changes, so a run repeats only the steps after a change. Runs on one machine take turns.
"""

import os
import re
import shutil
import subprocess
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from servers.server_folder import lock_folder, servers_root
from tests.e2e.deployment import debian_root
from tests.e2e.deployment.confinement import CGROUPS, remove_cgroup
from tests.e2e.deployment.debian_root import BUILD_TIMEOUT_S, NO_SERVICES, ROOT

BASE, IMAGE, HSM_IMAGE = "localhost/debian-base", "localhost/tallystick", "localhost/tallystick-hsm"
SYSTEM = "localhost/tallystick-system"
"""The first stage of the image, which has the dependencies but not this checkout."""
USER_ID = 10001
(RELEASE,) = re.findall(r"BASE=debian:(\w+)-slim", (ROOT / "Containerfile").read_text())
PROGRAMS = "buildah", "debootstrap", "podman", "runc"
ENGINE_SETTINGS = """
[containers]
default_ulimits = ["nofile=16384:16384", "nproc=4096:4096"]
http_proxy = false
log_driver = "k8s-file"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "none"
runtime = "runc"
tmp_dir = "{folder}/libpod"
"""
"""Podman's default limits can exceed the machine's, and crun refuses hybrid cgroups."""
APT_SETTINGS = """
Acquire::Languages "none";
Dir::Cache::srcpkgcache "";
APT::Keep-Downloaded-Packages "false";
"""
DPKG_SETTINGS = "force-unsafe-io\npath-exclude /usr/share/doc/*\npath-exclude /usr/share/locale/*\n"
"""These two skip work that Debian's own slim image also skips."""


@dataclass(frozen=True)
class Engine:
    """buildah and podman, with their own storage and settings."""

    folder: Path

    @property
    def run_folder(self) -> Path:
        """Podman refuses a path of more than 50 characters."""
        return Path(f"/run/tallystick-test-{zlib.crc32(bytes(self.folder)):08x}")

    def build_command(self, program: str, *args: object) -> list[str]:
        settings = "env", f"CONTAINERS_CONF={self.folder}/containers.conf"
        storage = f"--root={self.folder}/root", f"--runroot={self.run_folder}"
        if (program, args[0]) == ("podman", "run"):
            args = "run", f"--cgroup-parent=/{self.run_folder.name}", *args[1:]
        return [*settings, program, *storage, "--storage-driver=overlay", *map(str, args)]

    def call(self, program: str, *args: object) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            self.build_command(program, *args),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
            timeout=BUILD_TIMEOUT_S,
        )

    def run(self, program: str, *args: object) -> str:
        """Return the output of a command that must succeed."""
        result = self.call(program, *args)
        assert result.returncode == 0, f"{program} {args}:\n{result.stdout[-6000:]}"
        return result.stdout.strip()

    def build(self, tag: str, context: Path, *options: str) -> None:
        fixed_options = "--isolation=chroot", "--pull-never", "--layers"
        self.run("buildah", "build", *fixed_options, *options, f"--tag={tag}", context)

    def build_from_text(self, tag: str, instructions: str) -> None:
        context = self.folder / "context"
        context.mkdir(exist_ok=True)
        (context / "Containerfile").write_text(instructions)
        self.build(tag, context)

    def mount(self, image: str) -> Path:
        """Return a writable copy of an image's files, which lasts until the engine closes."""
        container = self.run("buildah", "from", "--pull-never", image).split()[-1]
        return Path(self.run("buildah", "mount", container).split()[-1])

    def create_system(self, name: str, packages: str) -> Path:
        """Return the root folder of a new Debian system with the given packages."""
        install = f"apt-get update && apt-get install -y --no-install-recommends {packages}"
        self.build_from_text(f"localhost/{name}", f"FROM {SYSTEM}\nRUN {NO_SERVICES} && {install}")
        return self.mount(f"localhost/{name}")

    def remove_containers(self) -> None:
        self.call("podman", "rm", "--all", "--force", "--time=0")
        self.call("buildah", "rm", "--all")
        unmount = "umount", "--recursive", self.folder / "root/overlay"
        subprocess.run(unmount, capture_output=True, check=False)  # it may not be mounted
        shutil.rmtree(self.run_folder, ignore_errors=True)
        for hierarchy in (CGROUPS, *CGROUPS.glob("*/")):
            remove_cgroup(hierarchy / self.run_folder.name)

    def create_base(self, mirror_url: str) -> None:
        """Create the Debian release that the `Containerfile` names, with this machine's package
        access settings. Skip the test if the machine cannot run it.
        """
        container = self.call("buildah", "from", "scratch")
        if container.returncode:
            pytest.skip(f"buildah cannot use overlay storage here: {container.stdout.strip()}")
        name = container.stdout.split()[-1]
        root = Path(self.run("buildah", "mount", name).split()[-1])
        if reason := debian_root.bootstrap(RELEASE, root, mirror_url):
            pytest.skip(reason)
        for path in ("var/cache/apt", "usr/share/doc", "usr/share/locale"):
            shutil.rmtree(root / path)
        (root / "etc/apt/apt.conf.d/slim").write_text(APT_SETTINGS)
        (root / "etc/dpkg/dpkg.cfg.d/slim").write_text(DPKG_SETTINGS)
        settings = [f"{key}=/{debian_root.CA_BUNDLE}" for key in ("PIP_CERT", "SSL_CERT_FILE")]
        settings += [f"{key}={os.environ[key]}" for key in debian_root.PIP_ENV if key in os.environ]
        self.run("buildah", "config", *(f"--env={setting}" for setting in settings), name)
        self.run("buildah", "commit", "--rm", name, BASE)


@contextmanager
def open_engine() -> Iterator[Engine]:
    """Yield an engine that has the image of this checkout, or skip the test with the reason."""
    debian_root.require_programs(**{name: name for name in PROGRAMS})
    mirror_url, cache = debian_root.find_apt_mirror(), servers_root(None) / "packages/images"
    cache.mkdir(parents=True, exist_ok=True)
    with lock_folder(cache):
        engine = Engine(cache / compute_cache_key(mirror_url))
        for outdated in set(cache.iterdir()) - {engine.folder}:
            Engine(outdated).remove_containers()
            shutil.rmtree(outdated)
        engine.folder.mkdir(exist_ok=True)
        settings = ENGINE_SETTINGS.format(folder=engine.run_folder)
        (engine.folder / "containers.conf").write_text(settings)
        engine.remove_containers()  # those of a run that was killed
        try:
            if engine.call("buildah", "inspect", "--type=image", BASE).returncode:
                engine.create_base(mirror_url)
            probe = engine.call("podman", "run", "--rm", "--network=none", BASE, "/bin/true")
            if probe.returncode:
                pytest.skip(f"podman cannot run a container here: {probe.stdout.strip()}")
            engine.build(SYSTEM, ROOT, f"--build-arg=BASE={BASE}", "--target=system")
            engine.build(IMAGE, ROOT, f"--build-arg=BASE={BASE}")
            engine.call("podman", "image", "prune", "--force", "--filter=until=24h")
            yield engine
        finally:
            engine.remove_containers()


def compute_cache_key(mirror_url: str) -> str:
    """Return a checksum of the lock file and of everything that goes into the base."""
    files = ROOT / "requirements/image.lock", *map(Path, debian_root.HOST_FILES)
    inputs = [RELEASE, mirror_url, APT_SETTINGS, DPKG_SETTINGS]
    inputs += map(os.environ.get, debian_root.PIP_ENV)
    inputs += [file.read_bytes() for file in files if file.is_file()]
    return f"{zlib.crc32(repr(inputs).encode()):08x}"


def build_hsm_image(engine: Engine) -> None:
    """Build the manual's example of a derived image."""
    page = (ROOT / "docs/operations/install.md").read_text()
    (instructions,) = re.findall(r"(?s)```dockerfile\n(.*?)```", page)
    engine.build_from_text(HSM_IMAGE, instructions)


def project_secrets(source: Path, volume: Path, version: str, mode: int, group: int) -> None:
    """Publish the files of `source` as the kubelet does: owned by root, in a hidden folder that the
    link `..data` selects. The previous version is deleted.
    """
    previous = list(volume.glob("..[0-9]*"))
    folder = volume / f"..{version}"
    shutil.copytree(source, folder)
    for path in (folder, *folder.rglob("*")):
        os.chown(path, 0, group)
        path.chmod(0o755 if path.is_dir() else mode)
    (volume / "..data_tmp").symlink_to(folder.name)
    (volume / "..data_tmp").replace(volume / "..data")
    for entry in folder.iterdir():
        if not (volume / entry.name).is_symlink():
            (volume / entry.name).symlink_to(f"..data/{entry.name}")
    for path in previous:
        shutil.rmtree(path)
