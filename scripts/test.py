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
CAMPAIGNS_UNTIL = "TALLYSTICK_CAMPAIGNS_UNTIL"
"""The environment variable that gives `tests/conftest.py` the Unix time after which no campaign may
start.
"""

CHECKS: tuple[tuple[str, tuple[str, ...]], ...] = (
    ("style", ("ruff", "check", "--quiet", ".")),
    ("format", ("ruff", "format", "--check", "--quiet", ".")),
    ("layers", ("lint-imports",)),
    ("types", ("mypy",)),
)

COMPUTING = (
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
COMPUTING_SECONDS_MAX = 1_800
"""The timeout for one CPU-bound test, which may get only a tenth of a core."""
PROCESSES = "tests/e2e"
"""Tests with networks of real nodes. They mostly wait, so two modules run in parallel."""
LOADED = tuple(
    f"{PROCESSES}/test_{name}.py"
    for name in ("amlsim", "kill", "faults", "members", "accidents", "demos", "leader_kills")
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

    def command(self, more: list[str]) -> list[str]:
        """Return the pytest command line. The output ends with the slowest tests, so that new slow
        tests are noticed.
        """
        options = ["-q", "-rsfE", "-p", "no:cacheprovider", "--durations=15", "--durations-min=5"]
        return [sys.executable, "-m", "pytest", *options, *self.arguments, *more]


def _without(*paths: str) -> list[str]:
    return [f"--ignore={path}" for path in paths]


_IN_ORDER = ("-n", WORKERS, "--dist", "load", "--maxschedchunk", "1")
_BY_MODULE = ("-n", WORKERS, "--dist", "loadfile", "--no-loadscope-reorder")
BACKGROUND = Stage("computing", (*COMPUTING, *_IN_ORDER, f"--timeout={COMPUTING_SECONDS_MAX}"))
PARALLEL = Stage(
    "parallel",
    (
        "tests",
        *_without(*COMPUTING, PROCESSES, LIFECYCLE, SERVICES),
        "-n",
        WORKERS,
        "--dist",
        "worksteal",
    ),
)
SIDE_BY_SIDE = Stage(
    "end to end, side by side", (LIFECYCLE, PROCESSES, *_without(*LOADED), *_BY_MODULE)
)
WITH_SERVICES = Stage("services", (SERVICES,))
UNDER_LOAD = Stage("end to end, under load", LOADED)
LONG = Stage("end to end, long campaigns", (PROCESSES, "-m", "campaign(long=True)"))


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="./scripts/test",
        description=__doc__,
        epilog="Other options are passed to pytest.",
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    parser.add_argument("--fast", action="store_true", help="skip the end-to-end tests")
    which = parser.add_mutually_exclusive_group()
    which.add_argument(
        "--all", action="store_true", help="also run the slow tests, real servers and the campaigns"
    )
    which.add_argument(
        "--services", action="store_true", help="run only the tests with real servers"
    )
    which.add_argument(
        "--long", action="store_true", help="like --all, and also run the long campaigns"
    )
    parser.add_argument(
        "--minutes",
        type=int,
        default=35,
        help="start no campaign after this many minutes (default: 35)",
    )
    return parser


def stages(options: argparse.Namespace) -> list[Stage]:
    """Return the foreground stages in the order in which they run.

    The server tests come first, because later tests use the programs that they install. The stages
    with the most campaigns come last, because they are cut short when time runs out.
    """
    if options.fast:
        return [PARALLEL]
    services, long = [WITH_SERVICES] * (options.all or options.long), [LONG] * options.long
    return [*services, PARALLEL, SIDE_BY_SIDE, UNDER_LOAD, *long]


def chosen(stage: Stage, options: argparse.Namespace) -> list[str]:
    """Return the pytest options that select the slow tests and the campaigns for a stage."""
    if not (options.all or options.long):
        return ["-m", "not campaign and not slow"]
    if options.long and stage not in (SIDE_BY_SIDE, UNDER_LOAD):
        return []
    return ["-m", "not campaign(long=True)"]


def main() -> int:
    options, rest = _parser().parse_known_args()
    os.chdir(ROOT)
    # The tests start hundreds of processes. Without cached bytecode, each would recompile every
    # module.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    os.environ[CAMPAIGNS_UNTIL] = str(time.time() + 60 * options.minutes)
    if options.services or options.all or options.long:
        os.environ["TALLYSTICK_SERVICES"] = "yes"
    if options.services:
        return 0 if run_in_foreground(WITH_SERVICES, [LIFECYCLE, *rest]) else 1
    started = time.monotonic()
    failed = [name for name, passed in everything(options, rest).items() if not passed]
    took = f"{(time.monotonic() - started) / 60:.1f} minutes"
    print(f"FAILED: {'; '.join(failed)} ({took})" if failed else f"everything passed ({took})")
    return 1 if failed else 0


def everything(options: argparse.Namespace, rest: list[str]) -> dict[str, bool]:
    """Run the static checks and both groups of tests. Return whether each check and stage
    passed.
    """
    passed: dict[str, bool] = {}
    command = ["nice", "-n", "10", *BACKGROUND.command([*chosen(BACKGROUND, options), *rest])]
    with (
        ThreadPoolExecutor(len(CHECKS)) as together,
        tempfile.TemporaryFile("w+", errors="replace") as output,
        subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output) as behind,
    ):
        try:
            checks = {name: together.submit(check, name, words) for name, words in CHECKS}
            for stage in stages(options):
                passed[stage.name] = run_in_foreground(stage, [*chosen(stage, options), *rest])
            print(f"pytest, {BACKGROUND.name}", flush=True)
            passed[BACKGROUND.name] = behind.wait() == 0
        finally:
            behind.send_signal(signal.SIGINT)
        output.seek(0)
        print(output.read(), end="")
    return {name: done.result() for name, done in checks.items()} | passed


def check(name: str, command: tuple[str, ...]) -> bool:
    """Run one static check and return whether it passed. Its output is printed only on failure."""
    started = time.monotonic()
    run = subprocess.run(
        [str(BIN / command[0]), *command[1:]], capture_output=True, text=True, check=False
    )
    said = "ok" if run.returncode == 0 else "FAILED"
    print(f"\n{name:8} {said} ({time.monotonic() - started:.1f} s)", flush=True)
    if run.returncode != 0:
        print(run.stdout + run.stderr, flush=True)
    return run.returncode == 0


def run_in_foreground(stage: Stage, more: list[str]) -> bool:
    """Run a stage in the foreground with live output, and return whether it passed."""
    print(f"pytest, {stage.name}", flush=True)
    return subprocess.run(stage.command(more), check=False).returncode == 0


if __name__ == "__main__":
    sys.exit(main())
