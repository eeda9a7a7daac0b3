"""Run all checks that a change must pass: lint, formatting, types, import layers and tests.

By default, only the quick tests run. `--all` runs the cases of CI, which cover every test function.
`--long` runs all other cases. Both include the tests that need third-party servers, and install
those servers. See docs/internals/testing.md.
"""

import argparse
import json
import os
import shutil
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import recorded_costs
import stage_plans
from recorded_costs import ROOT, Timing
from stage_progress import StageProgress
from stage_runner import Plan, Stage, StageResult, format_durations, run_plan

MEMORY_FOLDER = "/dev/shm"  # noqa: S108  # only a new, randomly named folder in it is used
MEMORY_BYTES_MIN = 12 * 2**30
OUTPUT_FOLDER = ROOT / "build/test"


def plan_run(
    options: argparse.Namespace, pytest_args: Sequence[str], compatibility: Sequence[Stage]
) -> Plan:
    """The compatibility checks start networks, so they wait for a slot like the tests."""
    if options.services:
        plan = stage_plans.plan_services_run(["--select=ci", *pytest_args])
    elif options.all or options.long:
        plan = stage_plans.plan_full_run(pytest_args, not options.fast, options.long)
    else:
        plan = stage_plans.plan_quick_run(["--select=quick", *pytest_args], not options.fast)
    return replace(plan, queue=(*compatibility[:1], *plan.queue, *compatibility[1:]))


def select_stages(plan: Plan, options: argparse.Namespace, progress: StageProgress) -> Plan:
    """Apply `--stage` and `--resume`. Exit if a stage is unknown, or if none is left to run."""
    names = [stage.name for stage in plan.stages]
    if unknown := [name for name in options.stage if name not in names]:
        sys.exit(f"unknown stage {unknown[0]}; this run has: {', '.join(names)}")
    names = options.stage or names
    if options.resume:
        names = [name for name in names if not progress.has_passed(name)]
    if options.list_stages or not names:
        print("\n".join(names) or "every stage has already passed")
        sys.exit(0)
    return plan.keep_stages(names)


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
    scope.add_argument("--long", action="store_true", help="run the cases that CI omits")
    parser.add_argument(
        "--stage", action="append", default=[], metavar="NAME", help="run this stage; repeatable"
    )
    parser.add_argument("--list-stages", action="store_true", help="print the stages and exit")
    parser.add_argument(
        "--resume", action="store_true", help="skip the stages that have passed on the same files"
    )
    parser.add_argument(
        "--compatibility",
        action="store_true",
        help="also check that programs and data of earlier releases still work",
    )
    parser.add_argument(
        "--record-costs", action="store_true", help="with --all: update tests/costs.txt"
    )
    return parser


@contextmanager
def use_memory_for_temporary_files() -> Iterator[None]:
    """Set TMPDIR to a folder in memory, unless it is set or memory is scarce. On a disk, each of
    the tests' syncs and deletions takes milliseconds.
    """
    status = os.statvfs(MEMORY_FOLDER) if os.access(MEMORY_FOLDER, os.W_OK) else None
    if (
        "TMPDIR" in os.environ
        or status is None
        or status.f_flag & os.ST_NOEXEC
        or status.f_bavail * status.f_frsize < MEMORY_BYTES_MIN
    ):
        yield
        return
    with tempfile.TemporaryDirectory(dir=MEMORY_FOLDER, ignore_cleanup_errors=True) as folder:
        Path(folder).chmod(0o1777)  # some servers run as other users
        os.environ["TMPDIR"] = folder
        yield


def main() -> int:
    parser = build_parser()
    options, extra_args = parser.parse_known_args()
    if options.record_costs and (not options.all or "-k" in extra_args):
        parser.error("--record-costs measures whole files: use it with --all, without -k")
    os.chdir(ROOT)
    # The tests start hundreds of processes. Without cached bytecode, each would recompile every
    # module.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    if options.services or options.all or options.long:
        os.environ["TALLYSTICK_SERVICES"] = "yes"
    start_s = time.monotonic()
    scope = [name for name in ("all", "long", "services") if getattr(options, name)]
    progress = StageProgress(ROOT, OUTPUT_FOLDER / "passed", [*scope, *extra_args])
    compatibility = stage_plans.list_compatibility_checks() if options.compatibility else []
    with tempfile.TemporaryDirectory() as folder, use_memory_for_temporary_files():
        plan = plan_run(options, [f"--report-folder={folder}", *extra_args], compatibility)
        plan = select_stages(plan, options, progress)
        if (options.all or options.long) and not options.fast:
            install_promtool()
        if not (options.stage or options.resume):
            shutil.rmtree(OUTPUT_FOLDER / "logs", ignore_errors=True)
        results = run_plan(plan, progress.record_result)
        outcomes = read_reports(Path(folder), "outcomes")
        save_timings(read_reports(Path(folder), "timings"), options.record_costs)
    failed = [result.stage.name for result in results if result.has_failed]
    has_tests = any(stage["passed"] + stage["skipped"] for stage in outcomes)
    if not (failed or has_tests or options.stage or options.resume):
        failed.append("no test was selected")
    verdict = f"FAILED: {'; '.join(failed)}" if failed else "everything passed"
    print(f"\n{format_durations(results)}")
    print(*list_failures(results, outcomes), sep="\n")
    print(f"{verdict} ({(time.monotonic() - start_s) / 60:.1f} minutes)")
    print(format_totals(outcomes, len(failed), options.compatibility and not compatibility))
    return 1 if failed else 0


def save_timings(reports: Sequence[dict[str, Any]], updates_costs: bool) -> None:
    timings = [{name: Timing(*row) for name, row in report.items()} for report in reports]
    recorded_costs.write_timings(timings, OUTPUT_FOLDER / "timings.csv")
    if updates_costs:
        measured = recorded_costs.summarize_measurements(timings)
        merged = recorded_costs.merge_costs(recorded_costs.read_costs(), measured)
        recorded_costs.write_costs(merged)


def install_promtool() -> None:
    """The tests of the alert rules skip without it, and may start before the server tests."""
    from localnet.errors import ScriptError
    from servers import prometheus

    try:
        prometheus.install_programs()
    except ScriptError as error:
        print(error, flush=True)


def list_failures(results: Sequence[StageResult], outcomes: Sequence[dict[str, Any]]) -> list[str]:
    """Return the failures to repeat, because a CI system may keep only the last lines."""
    failed_checks = (
        result for result in results if result.has_failed and not result.stage.is_pytest
    )
    return [
        *(
            "\n".join([f"{check.stage.name}:", *check.output.splitlines()[-10:]])
            for check in failed_checks
        ),
        *(line for stage in outcomes for line in stage["failures"]),
    ]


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
    omitted = ["the compatibility check"] if skipped_compatibility else []
    if skipped_without_shared:
        omitted.append(f"{skipped_without_shared} tests of published vectors or released data")
    if omitted:
        return f"{totals}; SKIPPED because ../shared is missing: {', and '.join(omitted)}"
    return totals


if __name__ == "__main__":
    sys.exit(main())
