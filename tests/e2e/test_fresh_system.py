"""On a minimal Debian oldstable and stable, the README's first command installs everything and
settles payments.

debootstrap builds each system in a temporary directory, from the mirror that apt uses on this
machine. Each command runs in its own process and mount namespaces, which end with it.
"""

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parent.parent.parent
SYSTEMS = {"bookworm": "3.11", "trixie": "3.13"}
"""Maps Debian release names to their Python versions."""
CLONE = Path("srv/tallystick")
TIMEOUT_S = 1200
CA_BUNDLE = "etc/packages.crt"
HOST_FILES = {
    "/etc/resolv.conf": "etc/resolv.conf",
    "/etc/hosts": "etc/hosts",
    "/etc/pip.conf": "etc/pip.conf",
    os.environ.get("PIP_CERT", "/etc/ssl/certs/ca-certificates.crt"): CA_BUNDLE,
}
"""This machine's package access settings, and their paths in the new system."""
FORWARDED_ENV = ("http_proxy", "https_proxy", "no_proxy", "PIP_INDEX_URL", "PIP_PROXY")
ENTER_SCRIPT = """
mount --bind "$0" "$0" && cd "$0" && mount -t proc proc proc && mount -t tmpfs tmpfs dev/shm && pivot_root . . && umount -l . && exec "$@"
"""
"""Makes the directory the root of a mount namespace. With a plain chroot, services could not create
user namespaces.
"""

pytestmark = [pytest.mark.campaign(long=True), pytest.mark.timeout(2 * TIMEOUT_S)]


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


def bootstrap_system(release: str, folder: Path, place: str) -> str:
    """Build a minimal system that contains this checkout. Return the reason if the environment
    prevents it.
    """
    command = ["debootstrap", "--variant=minbase", release, str(folder), place]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    output = result.stdout + result.stderr
    if "Failed getting release file" in output or "noexec or nodev" in output:
        return output.strip().splitlines()[-1]
    assert result.returncode == 0, output[-2000:]
    for source, target in HOST_FILES.items():
        if Path(source).is_file():
            shutil.copyfile(source, folder / target)
    list_command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.run(
        list_command, cwd=ROOT, capture_output=True, text=True, check=True
    ).stdout
    for name in filter(None, names.split("\0")):
        if os.path.lexists(ROOT / name):
            (folder / CLONE / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(ROOT / name, folder / CLONE / name, follow_symlinks=False)
    return ""


def run_in_system(folder: Path, command: str) -> subprocess.CompletedProcess[str]:
    """Run a shell command as root in the system's clone, passing on only the package access
    settings.
    """
    enter = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "sh", "-c", ENTER_SCRIPT]
    settings = [f"{name}={os.environ[name]}" for name in FORWARDED_ENV if name in os.environ]
    base_env = ["HOME=/root", "LANG=C.UTF-8", "PATH=/usr/sbin:/usr/bin:/sbin:/bin"]
    if (folder / CA_BUNDLE).is_file():
        settings.append(f"PIP_CERT=/{CA_BUNDLE}")
    shell = ["env", "-i", *base_env, *settings, "sh", "-c", f"cd /{CLONE} && {command}"]
    return subprocess.run(
        [*enter, str(folder), *shell],
        capture_output=True,
        text=True,
        check=False,
        timeout=TIMEOUT_S,
    )


@pytest.fixture(scope="module")
def systems(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Path]]:
    """Both Debian systems, set up in parallel."""
    mirror_url, folder = find_apt_mirror(), tmp_path_factory.mktemp("systems")
    try:
        with ThreadPoolExecutor() as pool:
            skip_reasons = pool.map(
                lambda name: bootstrap_system(name, folder / name, mirror_url), SYSTEMS
            )
            if reason := next(filter(None, skip_reasons), ""):
                pytest.skip(reason)
            setup_results = pool.map(
                lambda name: run_in_system(folder / name, "./scripts/setup"), SYSTEMS
            )
            for name, result in zip(SYSTEMS, setup_results, strict=True):
                assert result.returncode == 0, f"{name}: {result.stdout}{result.stderr}"
        yield {name: folder / name for name in SYSTEMS}
    finally:
        shutil.rmtree(folder)


@pytest.mark.parametrize("name", SYSTEMS)
def test_readme_quickstart_settles_on_fresh_debian(systems: dict[str, Path], name: str) -> None:
    version = run_in_system(systems[name], ".venv/bin/python --version")
    assert version.stdout.startswith(f"Python {SYSTEMS[name]}.")
    demo_result = run_in_system(systems[name], "./scripts/demo --json facts.json")
    assert demo_result.returncode == 0, demo_result.stdout + demo_result.stderr
    roots = json.loads((systems[name] / CLONE / "facts.json").read_text())["state_roots"]
    assert (len(roots), len(set(roots.values()))) == (5, 1)


SERVER_SETUP_SCRIPT = """
printf '#!/bin/sh\\nexit 101\\n' > /usr/sbin/policy-rc.d && chmod 755 /usr/sbin/policy-rc.d && apt-get update && apt-get install -y systemd &&
install -m 755 tests/services/systemctl.py /usr/local/bin/systemctl && install -m 755 tests/services/systemctl.py /usr/local/bin/journalctl
"""
"""Provides systemd as on a real machine, and prevents installed packages from starting services."""


def test_operator_guide_turns_bare_machine_into_validator(
    systems: dict[str, Path],
) -> None:
    """Runs on the newer system, where the database binding is compiled.
    `tests/services/test_installing.py` covers everything except the installation.
    """
    system = systems["trixie"]
    script = f"tests/e2e/first_member.py /{CLONE}"
    for command in (
        SERVER_SETUP_SCRIPT,
        f"python3 {script} install",
        f"unshare --net /opt/tallystick/bin/python {script}",
    ):
        result = run_in_system(system, command)
        assert result.returncode == 0, result.stdout + result.stderr


def test_storage_tests_pass_with_compiled_leveldb(systems: dict[str, Path]) -> None:
    """Debian 13 uses the distribution's LevelDB instead of the one in plyvel's wheels."""
    result = run_in_system(
        systems["trixie"], ".venv/bin/python -m pytest -q tests/unit/node/storage"
    )
    assert result.returncode == 0, result.stdout + result.stderr
