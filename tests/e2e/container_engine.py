"""Builds the `Containerfile` with buildah on a debootstrap base, and runs it with podman and runc.

No registry is needed. `TALLYSTICK_TEST_IMAGES` names a folder that keeps the base and the layers
between runs, so that only the steps after a change are repeated.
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

from servers.server_folder import install_packages
from tests.e2e import debian_root
from tests.e2e.debian_root import ROOT, TIMEOUT_S

BASE, IMAGE, HSM_IMAGE = "localhost/debian-base", "localhost/tallystick", "localhost/tallystick-hsm"
USER_ID = 10001
STORAGE_VARIABLE = "TALLYSTICK_TEST_IMAGES"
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
        return [*settings, program, *storage, "--storage-driver=overlay", *map(str, args)]

    def call(self, program: str, *args: object) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            self.build_command(program, *args),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
            timeout=TIMEOUT_S,
        )

    def run(self, program: str, *args: object) -> str:
        """Return the output of a command that must succeed."""
        result = self.call(program, *args)
        assert result.returncode == 0, f"{program} {args}:\n{result.stdout[-6000:]}"
        return result.stdout.strip()

    def build(self, tag: str, context: Path, *options: str) -> None:
        layers = f"--layers={STORAGE_VARIABLE in os.environ}"
        fixed_options = "--isolation=chroot", "--pull-never", layers
        self.run("buildah", "build", *fixed_options, *options, f"--tag={tag}", context)

    def create_base(self, mirror_url: str) -> None:
        """Create the Debian release that the `Containerfile` names, with this machine's package
        access settings. Skip the test if the machine cannot run it.
        """
        (release,) = re.findall(r"BASE=debian:(\w+)-slim", (ROOT / "Containerfile").read_text())
        container = self.call("buildah", "from", "scratch")
        if container.returncode:
            pytest.skip(f"buildah cannot use overlay storage here: {container.stdout.strip()}")
        name = container.stdout.split()[-1]
        root = Path(self.run("buildah", "mount", name).split()[-1])
        if reason := debian_root.bootstrap(release, root, mirror_url):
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
def open_engine(scratch: Path) -> Iterator[Engine]:
    """Yield an engine that has the image of this checkout, or skip the test with the reason."""
    mirror_url = debian_root.find_apt_mirror()
    if missing := [name for name in ("buildah", "podman", "runc") if shutil.which(name) is None]:
        if "TALLYSTICK_SERVICES" not in os.environ:
            pytest.skip(f"{missing[0]} is not installed; ./scripts/test --all installs it")
        install_packages("--no-install-recommends", *missing)
    engine = Engine(Path(os.environ.get(STORAGE_VARIABLE, scratch)).resolve())
    engine.folder.mkdir(parents=True, exist_ok=True)
    settings = ENGINE_SETTINGS.format(folder=engine.run_folder)
    (engine.folder / "containers.conf").write_text(settings)
    try:
        if engine.call("buildah", "inspect", "--type=image", BASE).returncode:
            engine.create_base(mirror_url)
        probe = engine.call("podman", "run", "--rm", "--network=none", BASE, "/bin/true")
        if probe.returncode:
            pytest.skip(f"podman cannot run a container here: {probe.stdout.strip()}")
        engine.build(IMAGE, ROOT, f"--build-arg=BASE={BASE}")
        yield engine
    finally:
        engine.call("podman", "rm", "--all", "--force", "--time=0")
        unmount = "umount", "--recursive", engine.folder / "root/overlay"
        subprocess.run(unmount, capture_output=True, check=False)  # it may not be mounted
        for folder in (scratch, engine.run_folder):
            shutil.rmtree(folder, ignore_errors=True)


def build_hsm_image(engine: Engine) -> None:
    """Build the manual's example of a derived image."""
    page, context = ROOT / "docs/operations/install.md", engine.folder / "hsm-context"
    (instructions,) = re.findall(r"(?s)```dockerfile\n(.*?)```", page.read_text())
    context.mkdir(exist_ok=True)
    (context / "Containerfile").write_text(instructions)
    engine.build(HSM_IMAGE, context)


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
