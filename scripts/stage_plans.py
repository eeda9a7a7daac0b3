"""Divides the tests and checks of `./scripts/test` into stages, for a machine with two cores.

Each stage has its own test files, because pytest-xdist's workers would each import all of them.
See docs/internals/testing.md.
"""

import sys
import zlib
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

import recorded_costs
from recorded_costs import ROOT
from stage_runner import Plan, Stage

BIN = Path(sys.executable).parent
RELEASED = ROOT.parent / "shared/released"
"""The interfaces and data of earlier releases, with the programs that check a checkout against
them.
"""
LOW_PRIORITY = ("nice", "-n", "10")
SLOTS = 3
"""Tests with servers wait about half of the time. More slots would make their timeouts expire."""
STAGE_COST_S = 250.0
"""The recorded cost of a stage. Smaller stages end closer together, but repeat more imports."""
UNRECORDED_FILE_COST_S = 3.0
FIRST_DEADLINE_SHARE = 0.3
"""The share of a full run that has passed when its first queued stage ends."""

STATIC_CHECKS = {
    "style": ("ruff", "check", "--quiet", "."),
    "format": ("ruff", "format", "--check", "--quiet", "."),
    "layers": ("lint-imports",),
    "types": ("mypy",),
}

CPU_BOUND_TESTS = (
    "tests/spec",
    "tests/sim",
    "tests/explorer",
    "tests/scenarios",
    "tests/properties",
    "tests/unit/consensus",
    "tests/unit/node/core",
)
"""Tests that use no clocks or waits. They run at low priority, whenever other tests wait."""
E2E_TESTS = ("tests/e2e", "tests/lifecycle")
"""Tests with networks of real nodes."""
HEAVY_E2E_TESTS = tuple(
    f"tests/e2e/test_{name}.py"
    for name in (
        "amlsim",
        "kill",
        "faults",
        "members",
        "failure_injection",
        "demos",
        "leader_kills",
    )
)
"""End-to-end tests that put their network under load, and therefore run one at a time."""
PRODUCTION_TESTS = "tests/production"
"""Tests that share one costly network per form. No other servers run beside them, because a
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
APPLICATION_TESTS = ("tests/unit/services", "tests/unit/cli", "tests/unit/wallet")
"""About half of the quick unit tests."""
_NOT_UNIT_TESTS = (
    *CPU_BOUND_TESTS,
    *E2E_TESTS,
    PRODUCTION_TESTS,
    OPERATIONS_TESTS,
    CHAOS_TESTS,
    SERVICES,
    KUBERNETES_TESTS,
)


def build_pytest_stage(name: str, *arguments: str, launcher: Sequence[str] = ()) -> Stage:
    """Return a stage whose output ends with its slowest tests."""
    pytest = (sys.executable, "-m", "pytest", "-q", "-rsfE", "-p", "no:cacheprovider")
    durations = ("--durations=15", "--durations-min=5")
    cleanup = ("-o", "tmp_path_retention_policy=failed")
    return Stage(name, (*launcher, *pytest, *durations, *cleanup, *arguments), is_pytest=True)


def plan_quick_run(pytest_args: Sequence[str], with_e2e: bool) -> Plan:
    ignored = (f"--ignore={path}" for path in (*_NOT_UNIT_TESTS, *APPLICATION_TESTS))
    return Plan(
        queue=(build_pytest_stage("core", "tests", *ignored, *pytest_args),),
        background=(
            build_pytest_stage("applications", *APPLICATION_TESTS, *pytest_args),
            *[build_pytest_stage("end to end", *E2E_TESTS, *pytest_args)] * with_e2e,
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


def plan_full_run(pytest_args: Sequence[str], with_e2e: bool, rotation: str | None) -> Plan:
    """Start the longest stages early, and keep the stages with the heaviest load apart.

    Unit tests come last, because they are short and keep both cores busy. The commit hash
    `rotation` selects the form of the production networks. Without it, both forms run.
    """
    unit = list(_split_into_stages(list_test_files(["tests"], _NOT_UNIT_TESTS), pytest_args))
    in_order = ("-n", "2", "--dist", "load", "--maxschedchunk", "1")
    computing = build_pytest_stage(
        "computing", *CPU_BOUND_TESTS, *in_order, *pytest_args, launcher=LOW_PRIORITY
    )
    background: tuple[Stage, ...] = (computing, *_list_static_checks(LOW_PRIORITY))
    if not with_e2e:
        return Plan(tuple(unit), background, SLOTS)
    queue = (
        build_pytest_stage("services", SERVICES, *pytest_args),
        *unit[:1],
        build_pytest_stage("kubernetes", KUBERNETES_TESTS, *pytest_args),
        *unit[1:2],
        build_pytest_stage("end to end, under load", *HEAVY_E2E_TESTS, *pytest_args),
        *_split_into_stages(list_test_files(E2E_TESTS, HEAVY_E2E_TESTS), pytest_args),
        *unit[2:][:-2],
        *_list_form_stages(CHAOS_TESTS, pytest_args, rotation),
        *unit[2:][-2:],
        *_list_form_stages(OPERATIONS_TESTS, pytest_args, rotation),
    )
    production = _list_form_stages(PRODUCTION_TESTS, pytest_args, rotation)
    return Plan(queue, background, SLOTS, before_queue=tuple(production))


def add_deadlines(plan: Plan, start_s: float, duration_s: float) -> Plan:
    """Give each test stage a Unix time after which it skips optional rotating cases.

    The deadlines follow the order of the queue, so that a slow machine starts to save time early.
    """

    def add_deadline(stage: Stage, share: float = 1.0) -> Stage:
        option = f"--rotate-until={start_s + share * duration_s:.0f}"
        return replace(stage, command=(*stage.command, option)) if stage.is_pytest else stage

    tests = [stage for stage in plan.queue if stage.is_pytest]
    step = (1 - FIRST_DEADLINE_SHARE) / max(len(tests) - 1, 1)
    shares = {stage: 1 - step * index for index, stage in enumerate(reversed(tests))}
    return replace(
        plan,
        queue=tuple(add_deadline(stage, shares.get(stage, 1.0)) for stage in plan.queue),
        background=tuple(map(add_deadline, plan.background)),
        before_queue=tuple(map(add_deadline, plan.before_queue)),
    )


def _list_form_stages(folder: str, pytest_args: Sequence[str], rotation: str | None) -> list[Stage]:
    forms: Sequence[str] = PRODUCTION_FORMS
    if rotation is not None:
        forms = [forms[zlib.crc32(rotation.encode()) % len(forms)]]
    return [
        build_pytest_stage(
            f"{folder.removeprefix('tests/')}, {form}",
            folder,
            *pytest_args,
            launcher=("env", f"TALLYSTICK_TEST_FORM={form}"),
        )
        for form in forms
    ]


def list_compatibility_checks() -> list[Stage]:
    """Return no stages if the releases are missing.

    `surface` builds its table from the names that a release promised, so each release needs its
    own run.
    """
    surface, opens = RELEASED / "surface", RELEASED / "opens"
    if not (surface.is_file() and opens.is_file()):
        return []
    return [
        Stage("compatibility of released data", (str(opens), ".")),
        *(
            Stage(
                f"compatibility with {table.parent.name}",
                (str(surface), "--compare", str(table), "."),
            )
            for table in sorted(RELEASED.glob("*/surface.json"))
        ),
    ]


def list_test_files(folders: Sequence[str], ignored: Sequence[str] = ()) -> list[str]:
    """Return the test files in the folders, without the ignored files and folders."""
    files = (
        path.relative_to(ROOT) for folder in folders for path in (ROOT / folder).rglob("test_*.py")
    )
    return [
        str(file)
        for file in sorted(files)
        if "node_modules" not in file.parts and not any(map(file.is_relative_to, ignored))
    ]


def _split_into_stages(files: Sequence[str], pytest_args: Sequence[str]) -> Iterator[Stage]:
    """Yield stages of similar cost. Neighbouring files stay together, because they share imports
    and session fixtures.
    """
    recorded_s: dict[str, float] = defaultdict(float)
    for name, cost in recorded_costs.read_costs().items():
        recorded_s[name.partition("::")[0]] += cost.seconds
    costs_s = [recorded_s.get(file, UNRECORDED_FILE_COST_S) for file in files]
    share_s = sum(costs_s) / max(round(sum(costs_s) / STAGE_COST_S), 1)
    groups: dict[int, list[str]] = defaultdict(list)
    spent_s = 0.0
    for file, cost_s in zip(files, costs_s, strict=True):
        groups[int((spent_s + cost_s / 2) / share_s)].append(file)
        spent_s += cost_s
    for group in groups.values():
        first, last = (file.removeprefix("tests/") for file in (group[0], group[-1]))
        yield build_pytest_stage(f"{first} to {last}", *group, *pytest_args)


def _list_static_checks(launcher: Sequence[str] = ()) -> list[Stage]:
    return [
        Stage(name, (*launcher, str(BIN / program), *arguments))
        for name, (program, *arguments) in STATIC_CHECKS.items()
    ]
