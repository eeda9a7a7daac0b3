"""Divides the tests and checks of `./scripts/test` into stages, for a machine with two cores.

Each stage has its own test files, because pytest-xdist's workers would each import all of them.
See docs/internals/testing.md.
"""

import os
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path

from recorded_costs import ROOT
from stage_runner import Plan, Stage

BIN = Path(sys.executable).parent
RELEASED = ROOT.parent / "shared/released"
"""The interfaces and data of earlier releases, with the programs that check a checkout against
them.
"""
LOW_PRIORITY = ("nice", "-n", "10")
IDLE_PRIORITY = ("chrt", "--idle", "0", *LOW_PRIORITY)
"""Linux treats a core with only such processes as free, so a server that wakes gets it first."""
BACKGROUND_TIMEOUT_S = 1_800
"""A test's timeout counts elapsed time, and at low priority it can get a twentieth of a core."""
SLOTS = 4
"""Tests with servers wait about half of the time. More slots would make their timeouts expire."""
LONG_SLOTS = 3
"""The long run has several production networks in its queue."""

MYPY_CACHES = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "tallystick/mypy"
"""Shared by a user's checkouts. mypy checks each entry against its file."""
STATIC_CHECKS = {
    "style": ("ruff", "check", "--quiet", "."),
    "format": ("ruff", "format", "--check", "--quiet", "."),
    "layers": ("lint-imports",),
    "types": ("mypy", f"--cache-dir={MYPY_CACHES}/source"),
}

SIMULATOR_TESTS = "tests/sim"
MODEL_TESTS = (
    "tests/spec",
    "tests/explorer",
    "tests/scenarios",
    "tests/properties",
    "tests/unit/consensus",
    "tests/unit/node/core",
)
CPU_BOUND_TESTS = (SIMULATOR_TESTS, *MODEL_TESTS)
"""Tests that use no clocks or waits. They run at low priority, whenever other tests wait."""
E2E_TESTS = ("tests/e2e", "tests/lifecycle")
"""Tests with networks of real nodes."""
PRODUCTION_TESTS = "tests/production"
"""Tests that share one costly network per form. Only unit tests run beside them, because a
payment is held if screening takes more than two seconds.
"""
PRODUCTION_FORMS = ("ordinary", "confidential")
OPERATIONS_TESTS = "tests/operations"
CHAOS_TESTS = "tests/chaos"
"""These two folders also start a production network each."""
SERVICES = "tests/services"
"""Tests that need brokers, identity providers and other servers, which the first run installs."""
KUBERNETES_TESTS = "tests/kubernetes"
"""Tests that share one container image."""
SANDBOX_TESTS = "tests/sandbox"
"""Tests that share one sandbox: its own, the tutorials and hub certification."""
APPLICATION_TESTS = (
    "tests/unit/services",
    "tests/unit/cli",
    "tests/unit/deploy",
    "tests/unit/wallet",
)
"""About half of the quick unit tests."""
_NOT_UNIT_TESTS = (
    *CPU_BOUND_TESTS,
    *E2E_TESTS,
    PRODUCTION_TESTS,
    OPERATIONS_TESTS,
    CHAOS_TESTS,
    SERVICES,
    KUBERNETES_TESTS,
    SANDBOX_TESTS,
)

BACKGROUND_STAGES = {
    "simulator": (SIMULATOR_TESTS,),
    "models": (*MODEL_TESTS, "tests/unit/contracts", "tests/vectors"),
}
E2E_STAGES = {
    "production": (PRODUCTION_TESTS,),
    "operations": (OPERATIONS_TESTS,),
    "services": (SERVICES,),
    "containers": (KUBERNETES_TESTS,),
    "e2e-deployment": ("tests/e2e/deployment",),
    # The demos also put their network under load, and only one such test may run at a time.
    "e2e-consensus": ("tests/e2e/consensus", "tests/e2e/tools"),
    "e2e-books": ("tests/e2e/books",),
    "e2e-gateway": ("tests/e2e/gateway",),
    "sandbox": (SANDBOX_TESTS,),
    "lifecycle": ("tests/lifecycle",),
    "e2e-ledger": ("tests/e2e/ledger",),
    "e2e-payments": ("tests/e2e/payments",),
    "e2e-releases": ("tests/e2e/releases",),
    "e2e-governance": ("tests/e2e/governance",),
    "e2e-compliance": ("tests/e2e/compliance",),
    "e2e-web3": ("tests/e2e/web3",),
    "e2e-confidentiality": ("tests/e2e/confidentiality",),
    "chaos": (CHAOS_TESTS,),
    "screening": (
        "tests/e2e/compliance/test_screening.py",
        "tests/unit/scripts/test_end_to_end_bench.py",
    ),
}
UNIT_STAGES = {
    "pages": ("tests/unit/services/books/web",),
    "books": tuple(f"tests/unit/services/{name}" for name in ("books", "compliance", "database")),
    "other-services": ("tests/unit/services",),
    "wallet": ("tests/unit/wallet", "tests/unit/public_api"),
    "node": ("tests/unit/node", "tests/shell", "tests/security"),
    "other-units": ("tests/unit",),
    "other": ("tests",),
}
"""The stages of a full run, in starting order, with their files or folders. A file belongs to
its most specific path. Stages that install servers start first, then the longest.
"""
CI_FORMS = {"production": "confidential", "chaos": "ordinary", "operations": "ordinary"}
"""The form of each production network in CI. The long run uses both forms."""


def build_pytest_stage(name: str, *arguments: str, launcher: Sequence[str] = ()) -> Stage:
    """Return a stage whose output ends with its slowest tests."""
    pytest = (sys.executable, "-m", "pytest", "-q", "-rsfE", "-p", "no:cacheprovider")
    durations = ("--durations=15", "--durations-min=5")
    cleanup = ("-o", "tmp_path_retention_policy=failed")
    return Stage(name, (*launcher, *pytest, *durations, *cleanup, *arguments), is_pytest=True)


def plan_quick_run(pytest_args: Sequence[str], with_e2e: bool) -> Plan:
    ignored = (f"--ignore={path}" for path in (*_NOT_UNIT_TESTS, *APPLICATION_TESTS))
    e2e_stages = [build_pytest_stage("e2e", *E2E_TESTS, *pytest_args)] if with_e2e else []
    return Plan(
        queue=(build_pytest_stage("core", "tests", *ignored, *pytest_args),),
        background=(
            build_pytest_stage("applications", *APPLICATION_TESTS, *pytest_args),
            *e2e_stages,
            build_pytest_stage("computing", *CPU_BOUND_TESTS, *pytest_args, launcher=LOW_PRIORITY),
            *_list_static_checks(),
        ),
    )


def plan_services_run(pytest_args: Sequence[str]) -> Plan:
    return Plan(
        (
            build_pytest_stage(
                "services", SERVICES, "tests/lifecycle", KUBERNETES_TESTS, *pytest_args
            ),
        )
    )


def plan_full_run(pytest_args: Sequence[str], with_e2e: bool, is_long: bool) -> Plan:
    """Plan the cases of CI, or with `is_long` all the others."""
    files = assign_test_files()
    selection = "--select=long" if is_long else "--select=ci"

    def build_stages(names: Iterable[str], launcher: Sequence[str] = ()) -> tuple[Stage, ...]:
        stages = []
        for name in names:
            timeout = [f"--timeout={BACKGROUND_TIMEOUT_S}"] if name in BACKGROUND_STAGES else []
            arguments = (*files[name], *timeout, *pytest_args)
            if name not in CI_FORMS:
                stages.append(build_pytest_stage(name, selection, *arguments, launcher=launcher))
                continue
            for form in PRODUCTION_FORMS if is_long else (CI_FORMS[name],):
                cases = selection if form == CI_FORMS[name] else "--select=every"
                setting = ("env", f"TALLYSTICK_TEST_FORM={form}")
                stages.append(
                    build_pytest_stage(f"{name}-{form}", cases, *arguments, launcher=setting)
                )
        return tuple(stages)

    e2e = list(E2E_STAGES) if with_e2e else []
    checks = [] if is_long else _list_static_checks(LOW_PRIORITY)
    # The chaos network takes half a core while it idles, so it costs less if it ends sooner.
    alone = [name for name in e2e if name in ("production", "chaos", "screening")]
    priority = LOW_PRIORITY if is_long else IDLE_PRIORITY
    return Plan(
        before_queue=build_stages(alone),
        queue=build_stages(name for name in e2e if name not in alone),
        fillers=build_stages(UNIT_STAGES),
        background=(*build_stages(BACKGROUND_STAGES, priority), *checks),
        slots=LONG_SLOTS if is_long else SLOTS,
    )


def assign_test_files() -> dict[str, list[str]]:
    """Return the test files of each stage of a full run."""
    stages = BACKGROUND_STAGES | E2E_STAGES | UNIT_STAGES
    files: dict[str, list[str]] = {name: [] for name in stages}
    for path in sorted((ROOT / "tests").rglob("test_*.py")):
        file = str(path.relative_to(ROOT))
        _, stage = max(
            (len(stage_path), name)
            for name, stage_paths in stages.items()
            for stage_path in stage_paths
            if f"{file}/".startswith(f"{stage_path}/")
        )
        if "/node_modules/" not in file:
            files[stage].append(file)
    return files


def list_compatibility_checks() -> list[Stage]:
    """Return the checks of each release's data and interfaces, or none if they are missing."""
    surface, opens = RELEASED / "surface", RELEASED / "opens"
    if not (surface.is_file() and opens.is_file()):
        return []
    return [
        Stage("released-data", ("env", f"PYTHONPATH={ROOT}/tests/child_startup", str(opens), ".")),
        *(
            Stage(f"interfaces-{table.parent.name}", (str(surface), "--compare", str(table), "."))
            for table in sorted(RELEASED.glob("*/surface.json"))
        ),
    ]


def _list_static_checks(launcher: Sequence[str] = ()) -> list[Stage]:
    return [
        Stage(name, (*launcher, str(BIN / program), *arguments))
        for name, (program, *arguments) in STATIC_CHECKS.items()
    ]
