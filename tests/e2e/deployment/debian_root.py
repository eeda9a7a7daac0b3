"""Builds a minimal Debian in a folder, and runs commands in it.

debootstrap uses the mirror that apt uses on this machine. Each command runs in its own process and
mount namespaces, which end with it.
"""

import os
import shutil
import subprocess
from collections.abc import Iterable
from pathlib import Path

import pytest

from localnet.waiting import TIMEOUT_S
from servers.server_folder import install_packages

ROOT = Path(__file__).resolve().parents[3]
BUILD_TIMEOUT_S = 10 * TIMEOUT_S
CA_BUNDLE = "etc/packages.crt"
HOST_FILES = {
    "/etc/resolv.conf": "etc/resolv.conf",
    "/etc/hosts": "etc/hosts",
    "/etc/pip.conf": "etc/pip.conf",
    os.environ.get("PIP_CERT", "/etc/ssl/certs/ca-certificates.crt"): CA_BUNDLE,
}
"""This machine's package access settings, and their paths in the new system."""
PIP_ENV = ("PIP_INDEX_URL", "PIP_PROXY")
FORWARDED_ENV = ("http_proxy", "https_proxy", "no_proxy", *PIP_ENV)
ENTER_SCRIPT = """
mount --bind "$0" "$0" && cd "$0" && mount -t proc proc proc && mount -t tmpfs tmpfs dev/shm && pivot_root . . && umount -l . && exec "$@"
"""
"""Makes the directory the root of a mount namespace. With a plain chroot, services could not create
user namespaces.
"""
NO_SERVICES = "printf '#!/bin/sh\\nexit 101\\n' | install /dev/stdin /usr/sbin/policy-rc.d"
"""Prevents packages from starting their services."""


def require_programs(**packages: str) -> None:
    """Install the Debian package of each missing program, or skip the test."""
    if os.geteuid() != 0:
        pytest.skip("only root can run a system in a folder")
    if missing := [package for name, package in packages.items() if shutil.which(name) is None]:
        if "TALLYSTICK_SERVICES" not in os.environ or shutil.which("apt-get") is None:
            pytest.skip(f"{missing[0]} is missing; on Debian, ./scripts/test --all installs it")
        install_packages("--no-install-recommends", *missing)


def find_apt_mirror() -> str:
    """Return the apt mirror for this system's own packages, or skip the test if there is none."""
    if os.geteuid() != 0:
        pytest.skip("only root can make a system in a folder")
    for program in ("debootstrap", "unshare", "apt-get", "git"):
        if shutil.which(program) is None:
            pytest.skip(f"there is no {program} here")
    os_release = dict(
        line.split("=", 1) for line in Path("/etc/os-release").read_text().splitlines() if line
    )
    command = ("apt-get", "indextargets", "--format", "$(REPO_URI) $(RELEASE) $(COMPONENT)")
    output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    for line in output.splitlines():
        mirror_url, _, rest = line.partition(" ")
        if os_release["ID"] == "debian" and rest == f"{os_release['VERSION_CODENAME']} main":
            return mirror_url
    pytest.skip("apt here knows no mirror of Debian")


def bootstrap(release: str, folder: Path, mirror_url: str) -> str:
    """Build a minimal system. Return the reason if the environment prevents it."""
    command = ["debootstrap", "--variant=minbase", release, str(folder), mirror_url]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    output = result.stdout + result.stderr
    if "Failed getting release file" in output or "noexec or nodev" in output:
        return output.strip().splitlines()[-1]
    assert result.returncode == 0, output[-2000:]
    for source, target in HOST_FILES.items():
        if Path(source).is_file():
            shutil.copyfile(source, folder / target)
    return ""


def list_checkout_files() -> list[str]:
    """Return the paths of this checkout's files, without those that git ignores."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout
    return [name for name in names.split("\0") if name and os.path.lexists(ROOT / name)]


def copy_files(names: Iterable[str], target: Path) -> None:
    for name in names:
        (target / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(ROOT / name, target / name, follow_symlinks=False)


def run_as_root(folder: Path, command: str) -> subprocess.CompletedProcess[str]:
    """Run a shell command in the system, passing on only the package access settings."""
    enter = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "sh", "-c", ENTER_SCRIPT]
    settings = [f"{name}={os.environ[name]}" for name in FORWARDED_ENV if name in os.environ]
    base_env = ["HOME=/root", "LANG=C.UTF-8", "PATH=/usr/sbin:/usr/bin:/sbin:/bin"]
    if (folder / CA_BUNDLE).is_file():
        settings.append(f"PIP_CERT=/{CA_BUNDLE}")
    return subprocess.run(
        [*enter, str(folder), "env", "-i", *base_env, *settings, "sh", "-c", command],
        capture_output=True,
        text=True,
        check=False,
        timeout=BUILD_TIMEOUT_S,
    )
