"""On a minimal Debian oldstable and stable, the README's first command installs everything and
settles payments.
"""

import json
import shutil
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.e2e.deployment import debian_root
from tests.e2e.deployment.booted_system import boot_system
from tests.e2e.deployment.debian_root import BUILD_TIMEOUT_S, NO_SERVICES, find_apt_mirror

SYSTEMS = {"bookworm": "3.11", "trixie": "3.13"}
"""Maps Debian release names to their Python versions."""
CLONE = Path("srv/tallystick")

pytestmark = pytest.mark.timeout(2 * BUILD_TIMEOUT_S)


def bootstrap_system(release: str, folder: Path, mirror_url: str) -> str:
    """Build a minimal system that contains this checkout. Return the reason if the environment
    prevents it.
    """
    reason = debian_root.bootstrap(release, folder, mirror_url)
    if not reason:
        debian_root.copy_files(debian_root.list_checkout_files(), folder / CLONE)
    return reason


def run_in_system(folder: Path, command: str) -> subprocess.CompletedProcess[str]:
    return debian_root.run_as_root(folder, f"cd /{CLONE} && {command}")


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


def test_operator_guide_turns_bare_machine_into_validator(
    systems: dict[str, Path],
) -> None:
    """Runs on the newer system, where the database binding is compiled.
    `tests/kubernetes/test_systemd.py` runs the guide on the older one.
    """
    system = systems["trixie"]
    script = f"tests/e2e/deployment/first_member.py /{CLONE}"
    for command in (
        f"{NO_SERVICES} && apt-get update && apt-get install -y dbus systemd systemd-sysv",
        f"python3 {script} install",
    ):
        result = run_in_system(system, command)
        assert result.returncode == 0, result.stdout + result.stderr
    with boot_system(system) as machine:
        machine.run(f"/opt/tallystick/bin/python /{CLONE}/{script}")


def test_storage_tests_pass_with_compiled_leveldb(systems: dict[str, Path]) -> None:
    """Debian 13 uses the distribution's LevelDB instead of the one in plyvel's wheels."""
    result = run_in_system(
        systems["trixie"], ".venv/bin/python -m pytest -q tests/unit/node/storage"
    )
    assert result.returncode == 0, result.stdout + result.stderr
