"""Run all checks that a change must pass: lint, formatting, types, import layers and tests.

By default, only the quick tests run. `--all` runs every test function, with a share of the rotating
cases that depends on the commit. `--long` runs every case. Both include the tests that need
third-party servers, and install those servers. See docs/internals/testing.md.
"""

import argparse
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Any

import recorded_costs
from recorded_costs import ROOT

BIN = Path(sys.executable).parent
RELEASED = ROOT.parent / "shared/released"
"""The interfaces and data of earlier releases, with the programs that check a checkout against
them.
"""
LOW_PRIORITY = ("nice", "-n", "10")
NO_TESTS_SELECTED = 5
"""An exit status of pytest. `-k` can leave a stage without tests."""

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
CPU_BOUND_TIMEOUT = "--timeout=1800"
"""A CPU-bound test may get only a tenth of a core."""
E2E_TESTS = ("tests/lifecycle", "tests/e2e")
"""Tests with networks of real nodes. The tests of a file share a network, and thus a worker."""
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
"""End-to-end tests that put their network under load, and therefore run only two at a time."""
SERVICES = "tests/services"
"""Tests that need brokers, identity providers and other servers, which the first run installs."""
APPLICATION_TESTS = ("tests/unit/services", "tests/unit/cli", "tests/unit/wallet")
"""About half of the quick unit tests."""


@dataclass(frozen=True, slots=True)
class Stage:
    """One pytest invocation."""

    name: str
    paths: tuple[str, ...]
    ignored: tuple[str, ...] = ()
    options: tuple[str, ...] = ()
    launcher: tuple[str, ...] = ()
    """The command that pytest runs under."""

    def build_command(self, pytest_args: Sequence[str]) -> list[str]:
        """Return the command line. The output ends with the slowest tests."""
        return [
            *self.launcher,
            *(sys.executable, "-m", "pytest", "-q", "-rsfE", "-p", "no:cacheprovider"),
            *("--durations=15", "--durations-min=5"),
            *self.paths,
            *(f"--ignore={path}" for path in self.ignored),
            *self.options,
            *pytest_args,
        ]


@dataclass(frozen=True, slots=True)
class Plan:
    """The foreground stages run in order, with live output. The others run alongside them."""

    foreground: tuple[Stage, ...]
    background: tuple[Stage, ...] = ()


def plan_quick_run(with_e2e: bool) -> Plan:
    """Give each process its own files, because pytest-xdist's workers each import all of them."""
    others = (*CPU_BOUND_TESTS, *E2E_TESTS, SERVICES, *APPLICATION_TESTS)
    own_ports = ("env", "TALLYSTICK_FIRST_PORT=11600")
    return Plan(
        foreground=(Stage("core", ("tests",), others),),
        background=(
            Stage("applications", APPLICATION_TESTS),
            *[Stage("end to end", E2E_TESTS, launcher=own_ports)] * with_e2e,
            Stage("computing", CPU_BOUND_TESTS, (), (CPU_BOUND_TIMEOUT,), LOW_PRIORITY),
        ),
    )


def plan_full_run(with_e2e: bool) -> Plan:
    """Plan for two cores. End-to-end tests get three workers, because they often wait.

    The server tests come first, because later tests use the programs that they install.
    """
    others = (*CPU_BOUND_TESTS, *E2E_TESTS, SERVICES)
    parallel = Stage("parallel", ("tests",), others, ("-n", "2", "--dist", "worksteal"))
    by_file = ("--dist", "loadfile", "--no-loadscope-reorder")
    stages = (
        Stage("services", (SERVICES,)),
        parallel,
        Stage("end to end, side by side", E2E_TESTS, HEAVY_E2E_TESTS, ("-n", "3", *by_file)),
        Stage("end to end, under load", HEAVY_E2E_TESTS, (), ("-n", "2", *by_file)),
    )
    in_order = ("-n", "2", "--dist", "load", "--maxschedchunk", "1", CPU_BOUND_TIMEOUT)
    computing = Stage("computing", CPU_BOUND_TESTS, (), in_order, LOW_PRIORITY)
    return Plan(stages if with_e2e else (parallel,), (computing,))


def plan_run(options: argparse.Namespace) -> Plan:
    if options.services:
        return Plan((Stage("services", (SERVICES, "tests/lifecycle")),))
    return (plan_full_run if options.all or options.long else plan_quick_run)(not options.fast)


def build_selection_args(options: argparse.Namespace) -> list[str]:
    """Return the options for the plugin `tests/selection.py`."""
    if options.long:
        args = ["--select=every"]
    elif options.all or options.services:
        args = ["--select=ci", f"--rotation={options.rotation}"]
    else:
        return ["--select=quick"]
    if options.minutes is not None:
        args.append(f"--rotate-until={time.time() + 60 * options.minutes}")
    return args


def build_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="./scripts/test",
        description=__doc__,
        epilog="Other options are passed to pytest.",
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    parser.add_argument("--fast", action="store_true", help="skip the end-to-end tests")
    scope = parser.add_mutually_exclusive_group()
    scope.add_argument("--all", action="store_true", help="run every test function, as CI does")
    scope.add_argument("--services", action="store_true", help="run only tests with real servers")
    scope.add_argument("--long", action="store_true", help="run every case; this takes hours")
    parser.add_argument(
        "--rotation",
        metavar="COMMIT",
        default=read_commit_hash(),
        help="select the rotating cases as for this full commit hash (default: that of HEAD)",
    )
    parser.add_argument(
        "--minutes", type=int, help="start no optional rotating case after this many minutes"
    )
    parser.add_argument(
        "--compatibility",
        action="store_true",
        help="also check that programs and data of earlier releases still work",
    )
    parser.add_argument(
        "--record-costs", action="store_true", help="with --all or --long: update tests/costs.txt"
    )
    return parser


def read_commit_hash() -> str:
    """Return the hash of HEAD, or "0" outside a Git checkout."""
    result = subprocess.run(
        ["sh", "-c", "git rev-parse HEAD"], cwd=ROOT, capture_output=True, text=True, check=False
    )
    return result.stdout.strip() if result.returncode == 0 else "0"


def main() -> int:
    parser = build_parser()
    options, extra_args = parser.parse_known_args()
    if options.record_costs and (not (options.all or options.long) or "-k" in extra_args):
        parser.error("--record-costs measures whole files: use it with --all or --long, without -k")
    os.chdir(ROOT)
    # The tests start hundreds of processes. Without cached bytecode, each would recompile every
    # module.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    if options.services or options.all or options.long:
        os.environ["TALLYSTICK_SERVICES"] = "yes"
    repeat_hint = f"to repeat this selection: ./scripts/test --all --rotation {options.rotation}"
    if options.all:
        print(repeat_hint, flush=True)
    start_s, checks = time.monotonic(), list_checks(options)
    with tempfile.TemporaryDirectory() as folder, ThreadPoolExecutor(len(checks) + 1) as executor:
        futures = {name: executor.submit(run_check, name, check) for name, check in checks.items()}
        pytest_args = [*build_selection_args(options), f"--report-folder={folder}", *extra_args]
        failed = run_stages(plan_run(options), pytest_args)
        errors = {name: error for name, future in futures.items() if (error := future.result())}
        outcomes = read_reports(Path(folder), "outcomes")
        if options.record_costs:
            measured = recorded_costs.summarize_measurements(read_reports(Path(folder), "costs"))
            merged = recorded_costs.merge_costs(recorded_costs.read_costs(), measured)
            recorded_costs.write_costs(merged)
    failed += errors
    if not failed and not any(stage["passed"] + stage["skipped"] for stage in outcomes):
        failed.append("no test was selected")
    # Repeat the failures, because a CI system may keep only the last lines.
    failures = [*errors.values(), *(line for stage in outcomes for line in stage["failures"])]
    verdict = f"FAILED: {'; '.join(failed)}" if failed else "everything passed"
    print(*failures, *[repeat_hint] * options.all, sep="\n")
    print(f"{verdict} ({(time.monotonic() - start_s) / 60:.1f} minutes)")
    print(
        format_totals(
            outcomes, len(failed), options.compatibility and "compatibility" not in checks
        )
    )
    return 1 if failed else 0


def list_checks(options: argparse.Namespace) -> dict[str, list[list[str]]]:
    """Return the commands of each check that runs alongside the tests."""
    checks = {
        name: [[str(BIN / program), *args]]
        for name, (program, *args) in STATIC_CHECKS.items()
        if not options.services
    }
    surface, opens = RELEASED / "surface", RELEASED / "opens"
    if options.compatibility and surface.is_file() and opens.is_file():
        tables = sorted(RELEASED.glob("*/surface.json"))
        comparisons = [[str(surface), "--compare", str(table), "."] for table in tables]
        checks["compatibility"] = [*comparisons, [str(opens), "."]]
    return checks


def run_check(name: str, commands: list[list[str]]) -> str:
    """Run a check's commands. Return the end of their output if any fails, or else ""."""
    start_s = time.monotonic()
    results = [
        subprocess.run(command, capture_output=True, text=True, check=False) for command in commands
    ]
    outputs = [result.stdout + result.stderr for result in results if result.returncode != 0]
    status = f"{'FAILED' if outputs else 'ok'} ({time.monotonic() - start_s:.1f} s)"
    print(f"\n{name:8} {status}", *outputs, sep="\n", flush=True)
    return "\n".join([f"{name}:", *"".join(outputs).splitlines()[-10:]]) if outputs else ""


def run_stages(plan: Plan, pytest_args: Sequence[str]) -> list[str]:
    """Run all stages, and return the names of those that failed."""
    statuses = {}
    with ExitStack() as stack:
        background = [
            (stage, *stack.enter_context(start_in_background(stage.build_command(pytest_args))))
            for stage in plan.background
        ]
        for stage in plan.foreground:
            print(f"pytest, {stage.name}", flush=True)
            statuses[stage.name] = subprocess.call(stage.build_command(pytest_args))
        for stage, process, output in background:
            print(f"pytest, {stage.name}", flush=True)
            statuses[stage.name] = process.wait()
            output.seek(0)
            print(output.read(), end="")
    return [name for name, status in statuses.items() if status not in (0, NO_TESTS_SELECTED)]


@contextmanager
def start_in_background(command: list[str]) -> Iterator[tuple[subprocess.Popen[bytes], IO[str]]]:
    """Yield the process and the file with its output. Interrupt the process if it outlasts the
    block.
    """
    with (
        tempfile.TemporaryFile("w+", errors="replace") as output,
        subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=output, stderr=output
        ) as process,
    ):
        try:
            yield process, output
        finally:
            process.send_signal(signal.SIGINT)


def read_reports(folder: Path, kind: str) -> list[dict[str, Any]]:
    """Return what the plugin `tests/run_report.py` wrote in each pytest process."""
    return [json.loads(path.read_text()) for path in sorted(folder.glob(f"*.{kind}"))]


def format_totals(
    outcomes: Sequence[dict[str, Any]], failed_steps: int, skipped_compatibility: bool
) -> str:
    """Return the last line of a run: the totals, and what was skipped for lack of `../shared`.

    A check or stage can fail without a failed test, so at least `failed_steps` are reported.
    """
    passed, skipped, skipped_without_shared = (
        sum(stage[key] for stage in outcomes)
        for key in ("passed", "skipped", "skipped_without_shared")
    )
    failed = max(failed_steps, sum(len(stage["failures"]) for stage in outcomes))
    totals = f"{passed} passed, {failed} failed, {skipped} skipped"
    omitted = ["the compatibility check"] * skipped_compatibility
    if skipped_without_shared:
        omitted.append(f"{skipped_without_shared} tests of published vectors or released data")
    if omitted:
        return f"{totals}; SKIPPED because ../shared is missing: {', and '.join(omitted)}"
    return totals


if __name__ == "__main__":
    sys.exit(main())
