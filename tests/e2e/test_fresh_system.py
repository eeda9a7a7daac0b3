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
SECONDS_MAX = 1200
AUTHORITIES = "etc/packages.crt"
FROM_HERE = {
    "/etc/resolv.conf": "etc/resolv.conf",
    "/etc/hosts": "etc/hosts",
    "/etc/pip.conf": "etc/pip.conf",
    os.environ.get("PIP_CERT", "/etc/ssl/certs/ca-certificates.crt"): AUTHORITIES,
}
"""This machine's package access settings, and their paths in the new system."""
PASSED_ON = ("http_proxy", "https_proxy", "no_proxy", "PIP_INDEX_URL", "PIP_PROXY")
ENTER = """
mount --bind "$0" "$0" && cd "$0" && mount -t proc proc proc && mount -t tmpfs tmpfs dev/shm && pivot_root . . && umount -l . && exec "$@"
"""
"""Makes the directory the root of a mount namespace. With a plain chroot, services could not create
user namespaces.
"""

pytestmark = [pytest.mark.campaign(long=True), pytest.mark.timeout(2 * SECONDS_MAX)]


def mirror() -> str:
    """Return the apt mirror for this system's own packages, or skip the test if there is none."""
    if os.geteuid() != 0:
        pytest.skip("only root can make a system in a folder")
    for program in ("debootstrap", "unshare", "apt-get", "git"):
        if shutil.which(program) is None:
            pytest.skip(f"there is no {program} here")
    about = dict(
        line.split("=", 1) for line in Path("/etc/os-release").read_text().splitlines() if line
    )
    command = ("apt-get", "indextargets", "--format", "$(REPO_URI) $(RELEASE) $(COMPONENT)")
    told = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    for line in told.splitlines():
        place, _, rest = line.partition(" ")
        if about["ID"] == "debian" and rest == f"{about['VERSION_CODENAME']} main":
            return place
    pytest.skip("apt here knows no mirror of Debian")


def made(release: str, folder: Path, place: str) -> str:
    """Build a minimal system that contains this checkout. Return the reason if the environment
    prevents it.
    """
    command = ["debootstrap", "--variant=minbase", release, str(folder), place]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    said = done.stdout + done.stderr
    if "Failed getting release file" in said or "noexec or nodev" in said:
        return said.strip().splitlines()[-1]
    assert done.returncode == 0, said[-2000:]
    for here, there in FROM_HERE.items():
        if Path(here).is_file():
            shutil.copyfile(here, folder / there)
    listed = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.run(listed, cwd=ROOT, capture_output=True, text=True, check=True).stdout
    for name in filter(None, names.split("\0")):
        if os.path.lexists(ROOT / name):
            (folder / CLONE / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(ROOT / name, folder / CLONE / name, follow_symlinks=False)
    return ""


def inside(folder: Path, command: str) -> subprocess.CompletedProcess[str]:
    """Run a shell command as root in the system's clone, passing on only the package access
    settings.
    """
    enter = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "sh", "-c", ENTER]
    settings = [f"{name}={os.environ[name]}" for name in PASSED_ON if name in os.environ]
    plain = ["HOME=/root", "LANG=C.UTF-8", "PATH=/usr/sbin:/usr/bin:/sbin:/bin"]
    if (folder / AUTHORITIES).is_file():
        settings.append(f"PIP_CERT=/{AUTHORITIES}")
    shell = ["env", "-i", *plain, *settings, "sh", "-c", f"cd /{CLONE} && {command}"]
    return subprocess.run(
        [*enter, str(folder), *shell],
        capture_output=True,
        text=True,
        check=False,
        timeout=SECONDS_MAX,
    )


@pytest.fixture(scope="module")
def systems(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Path]]:
    """Both Debian systems, set up in parallel."""
    place, folder = mirror(), tmp_path_factory.mktemp("systems")
    try:
        with ThreadPoolExecutor() as pool:
            lacking = pool.map(lambda name: made(name, folder / name, place), SYSTEMS)
            if why := next(filter(None, lacking), ""):
                pytest.skip(why)
            ready = pool.map(lambda name: inside(folder / name, "./scripts/setup"), SYSTEMS)
            for name, done in zip(SYSTEMS, ready, strict=True):
                assert done.returncode == 0, f"{name}: {done.stdout}{done.stderr}"
        yield {name: folder / name for name in SYSTEMS}
    finally:
        shutil.rmtree(folder)


@pytest.mark.parametrize("name", SYSTEMS)
def test_the_first_command_of_the_readme_settles_a_day(systems: dict[str, Path], name: str) -> None:
    version = inside(systems[name], ".venv/bin/python --version")
    assert version.stdout.startswith(f"Python {SYSTEMS[name]}.")
    played = inside(systems[name], "./scripts/demo --json facts.json")
    assert played.returncode == 0, played.stdout + played.stderr
    roots = json.loads((systems[name] / CLONE / "facts.json").read_text())["state_roots"]
    assert (len(roots), len(set(roots.values()))) == (5, 1)


SERVER = """
printf '#!/bin/sh\\nexit 101\\n' > /usr/sbin/policy-rc.d && chmod 755 /usr/sbin/policy-rc.d && apt-get update && apt-get install -y systemd &&
install -m 755 tests/services/systemctl.py /usr/local/bin/systemctl && install -m 755 tests/services/systemctl.py /usr/local/bin/journalctl
"""
"""Provides systemd as on a real machine, and prevents installed packages from starting services."""


def test_the_first_page_for_operators_makes_a_bare_machine_a_member(
    systems: dict[str, Path],
) -> None:
    """Runs on the newer system, where the database binding is compiled.
    `tests/services/test_installing.py` covers everything except the installation.
    """
    system = systems["trixie"]
    play = f"tests/e2e/first_member.py /{CLONE}"
    for command in (
        SERVER,
        f"python3 {play} install",
        f"unshare --net /opt/tallystick/bin/python {play}",
    ):
        done = inside(system, command)
        assert done.returncode == 0, done.stdout + done.stderr


def test_a_ledger_is_kept_by_the_database_that_was_compiled(systems: dict[str, Path]) -> None:
    """Debian 13 uses the distribution's LevelDB instead of the one in plyvel's wheels."""
    tested = inside(systems["trixie"], ".venv/bin/python -m pytest -q tests/unit/node/storage")
    assert tested.returncode == 0, tested.stdout + tested.stderr
