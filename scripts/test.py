"""Run all checks that a change must pass: lint, formatting, types, import layers and tests.

Tests run in two parallel groups. Tests that use clocks, sockets or processes spend much of their
time waiting, and run in the foreground, one stage at a time. CPU-bound tests run in the background
at low priority.

`--services` runs only the tests that need third-party servers (`tests/services`,
`tests/lifecycle`), and installs those servers. `--all` adds these tests, the slow tests
(`tests/slow.txt`) and the campaigns to a normal run. Campaigns start only within `--minutes`, and
the files of skipped campaigns are listed. `--long` also adds the campaigns marked `long`.
"""

import argparse
import os
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
BIN = Path(sys.executable).parent
WORKERS = "2"
"""The number of pytest workers. The time budgets assume a machine with two cores."""
E2E_WORKERS = "3"
"""End-to-end tests spend part of their time waiting, so two workers would leave the cores idle."""
CAMPAIGNS_UNTIL = "TALLYSTICK_CAMPAIGNS_UNTIL"
"""The environment variable that gives `tests/conftest.py` the Unix time after which no campaign may
start.
"""
FAILURE_LOG = "TALLYSTICK_FAILURE_LOG"
"""The environment variable that gives `tests/conftest.py` a file in which to list failed tests."""

CHECKS: tuple[tuple[str, tuple[str, ...]], ...] = (
    ("style", ("ruff", "check", "--quiet", ".")),
    ("format", ("ruff", "format", "--check", "--quiet", ".")),
    ("layers", ("lint-imports",)),
    ("types", ("mypy",)),
)

CPU_BOUND_TESTS = (
    "tests/spec",
    "tests/sim",
    "tests/explorer",
    "tests/scenarios",
    "tests/properties",
    "tests/unit/consensus",
    "tests/unit/node/core",
)
"""CPU-bound tests that use no clocks or waits, so their results do not depend on how slowly they
run.
"""
CPU_BOUND_TIMEOUT_S = 1_800
"""The timeout for one CPU-bound test, which may get only a tenth of a core."""
E2E_TESTS = "tests/e2e"
"""Tests with networks of real nodes. Several modules run in parallel."""
HEAVY_E2E_TESTS = tuple(
    f"{E2E_TESTS}/test_{name}.py"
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
"""End-to-end tests that saturate the machine, and therefore run one at a time."""
LIFECYCLE = "tests/lifecycle"
"""Tests that share one network, and therefore run on one worker. With services enabled, they use a
real Kafka.
"""
SERVICES = "tests/services"
"""Tests that need brokers, databases, identity providers and other servers, which the first run
installs.
"""


@dataclass(frozen=True, slots=True)
class Stage:
    """One pytest invocation."""

    name: str
    arguments: tuple[str, ...]

    def build_command(self, more: list[str]) -> list[str]:
        """Return the pytest command line. The output ends with the slowest tests, so that new slow
        tests are noticed.
        """
        options = ["-q", "-rsfE", "-p", "no:cacheprovider", "--durations=15", "--durations-min=5"]
        return [sys.executable, "-m", "pytest", *options, *self.arguments, *more]


def _ignore_args(*paths: str) -> list[str]:
    return [f"--ignore={path}" for path in paths]


_IN_ORDER = ("-n", WORKERS, "--dist", "load", "--maxschedchunk", "1")
_BY_MODULE = ("-n", E2E_WORKERS, "--dist", "loadfile", "--no-loadscope-reorder")
BACKGROUND = Stage("computing", (*CPU_BOUND_TESTS, *_IN_ORDER, f"--timeout={CPU_BOUND_TIMEOUT_S}"))
PARALLEL = Stage(
    "parallel",
    (
        "tests",
        *_ignore_args(*CPU_BOUND_TESTS, E2E_TESTS, LIFECYCLE, SERVICES),
        "-n",
        WORKERS,
        "--dist",
        "worksteal",
    ),
)
SIDE_BY_SIDE = Stage(
    "end to end, side by side", (LIFECYCLE, E2E_TESTS, *_ignore_args(*HEAVY_E2E_TESTS), *_BY_MODULE)
)
WITH_SERVICES = Stage("services", (SERVICES,))
UNDER_LOAD = Stage("end to end, under load", HEAVY_E2E_TESTS)
LONG = Stage("end to end, long campaigns", (LIFECYCLE, E2E_TESTS, "-m", "campaign(long=True)"))


def _build_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="./scripts/test",
        description=__doc__,
        epilog="Other options are passed to pytest.",
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    parser.add_argument("--fast", action="store_true", help="skip the end-to-end tests")
    scope_group = parser.add_mutually_exclusive_group()
    scope_group.add_argument(
        "--all", action="store_true", help="also run the slow tests, real servers and the campaigns"
    )
    scope_group.add_argument(
        "--services", action="store_true", help="run only the tests with real servers"
    )
    scope_group.add_argument(
        "--long", action="store_true", help="like --all, and also run the long campaigns"
    )
    parser.add_argument(
        "--minutes",
        type=int,
        default=35,
        help="start no campaign after this many minutes (default: 35)",
    )
    return parser


def select_stages(options: argparse.Namespace) -> list[Stage]:
    """Return the foreground stages in the order in which they run.

    The server tests come first, because later tests use the programs that they install. The stages
    with the most campaigns come last, because they are cut short when time runs out.
    """
    if options.fast:
        return [PARALLEL]
    service_stages = [WITH_SERVICES] * (options.all or options.long)
    long_stages = [LONG] * options.long
    return [*service_stages, PARALLEL, SIDE_BY_SIDE, UNDER_LOAD, *long_stages]


def build_marker_args(stage: Stage, options: argparse.Namespace) -> list[str]:
    """Return the pytest options that select the slow tests and the campaigns for a stage."""
    if not (options.all or options.long):
        return ["-m", "not campaign and not slow"]
    if options.long and stage not in (SIDE_BY_SIDE, UNDER_LOAD):
        return []
    return ["-m", "not campaign(long=True)"]


def main() -> int:
    options, extra_args = _build_parser().parse_known_args()
    os.chdir(ROOT)
    # The tests start hundreds of processes. Without cached bytecode, each would recompile every
    # module.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    os.environ[CAMPAIGNS_UNTIL] = str(time.time() + 60 * options.minutes)
    if options.services or options.all or options.long:
        os.environ["TALLYSTICK_SERVICES"] = "yes"
    if options.services:
        return 0 if run_in_foreground(WITH_SERVICES, [LIFECYCLE, *extra_args]) else 1
    start_s = time.monotonic()
    # Repeat the failures at the end, because a CI system may keep only the last lines.
    with tempfile.NamedTemporaryFile("r", errors="replace") as failure_log:
        os.environ[FAILURE_LOG] = failure_log.name
        results = run_all_checks(options, extra_args)
        print(failure_log.read(), end="")
    failed = [name for name, passed in results.items() if not passed]
    duration = f"{(time.monotonic() - start_s) / 60:.1f} minutes"
    print(
        f"FAILED: {'; '.join(failed)} ({duration})" if failed else f"everything passed ({duration})"
    )
    return 1 if failed else 0


def run_all_checks(options: argparse.Namespace, rest: list[str]) -> dict[str, bool]:
    """Run the static checks and both groups of tests. Return whether each check and stage
    passed.
    """
    passed: dict[str, bool] = {}
    command = [
        "nice",
        "-n",
        "10",
        *BACKGROUND.build_command([*build_marker_args(BACKGROUND, options), *rest]),
    ]
    with (
        ThreadPoolExecutor(len(CHECKS)) as executor,
        tempfile.TemporaryFile("w+", errors="replace") as output,
        subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=output, stderr=output
        ) as background,
    ):
        try:
            checks = {name: executor.submit(run_static_check, name, args) for name, args in CHECKS}
            for stage in select_stages(options):
                passed[stage.name] = run_in_foreground(
                    stage, [*build_marker_args(stage, options), *rest]
                )
            print(f"pytest, {BACKGROUND.name}", flush=True)
            passed[BACKGROUND.name] = background.wait() == 0
        finally:
            background.send_signal(signal.SIGINT)
        output.seek(0)
        print(output.read(), end="")
    return {name: future.result() for name, future in checks.items()} | passed


def run_static_check(name: str, command: tuple[str, ...]) -> bool:
    """Run one static check and return whether it passed. Its output is printed only on failure."""
    start_s = time.monotonic()
    result = subprocess.run(
        [str(BIN / command[0]), *command[1:]], capture_output=True, text=True, check=False
    )
    status = "ok" if result.returncode == 0 else "FAILED"
    print(f"\n{name:8} {status} ({time.monotonic() - start_s:.1f} s)", flush=True)
    if result.returncode != 0:
        output = result.stdout + result.stderr
        print(output, flush=True)
        with Path(os.environ[FAILURE_LOG]).open("a") as failure_log:
            print(f"{name}:", *output.splitlines()[-10:], sep="\n", file=failure_log)
    return result.returncode == 0


def run_in_foreground(stage: Stage, extra_args: list[str]) -> bool:
    """Run a stage in the foreground with live output, and return whether it passed."""
    print(f"pytest, {stage.name}", flush=True)
    return subprocess.run(stage.build_command(extra_args), check=False).returncode == 0


if __name__ == "__main__":
    sys.exit(main())
