"""Runs everything that must be true before a change lands: style, types, layers, and the tests.

Tests run in two lanes at once. In front, one stage after the other, are those with clocks, sockets and processes, which often wait. Behind
them, at a low priority, those that only compute take the processor time that is left.

`--services` runs nothing but the tests with real servers beside the network (`tests/services`, `tests/lifecycle`), and installs these. `--all` runs them and the campaigns as well, as
many as begin within `--minutes`; the files of those that are left out are named. `--long` adds the campaigns that are marked `long`.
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
"""Two cores are the machine that the budgets are made for."""
CAMPAIGNS_UNTIL = "TALLYSTICK_CAMPAIGNS_UNTIL"
"""Variable of the environment for `tests/conftest.py`: seconds since 1970 after which no campaign begins."""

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
    "tests/unit/raft",
    "tests/unit/core",
)
"""Tests that read no clock and wait for nothing, so that it changes nothing how slowly they run."""
COMPUTING_SECONDS_MAX = 1_800
"""For one of them, which may get a tenth of a core."""
PROCESSES = "tests/e2e"
"""Networks of real nodes. Most of these tests wait much, so two modules run side by side."""
LOADED = tuple(
    f"{PROCESSES}/test_{name}.py"
    for name in ("amlsim", "kill", "faults", "members", "accidents", "demos", "leader_kills")
)
"""They settle as much as the machine can, so they run one by one."""
LIFECYCLE = "tests/lifecycle"
"""One network for the whole folder, so one worker runs it. With services it uses a real Kafka."""
SERVICES = "tests/services"
"""Brokers, databases, issuers and the like beside the network, which the first run installs."""


@dataclass(frozen=True, slots=True)
class Stage:
    """One run of pytest."""

    name: str
    arguments: tuple[str, ...]

    def command(self, more: list[str]) -> list[str]:
        """Return its command line. The output ends with the slowest tests, so that whoever adds to them sees it."""
        options = ["-q", "-rsfE", "-p", "no:cacheprovider", "--durations=15", "--durations-min=5"]
        return [sys.executable, "-m", "pytest", *options, *self.arguments, *more]


def _without(*paths: str) -> list[str]:
    return [f"--ignore={path}" for path in paths]


_IN_ORDER = ("-n", WORKERS, "--dist", "load", "--maxschedchunk", "1")
_BY_MODULE = ("-n", WORKERS, "--dist", "loadfile", "--no-loadscope-reorder")
BEHIND = Stage("computing", (*COMPUTING, *_IN_ORDER, f"--timeout={COMPUTING_SECONDS_MAX}"))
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
        epilog="Other options are handed to pytest.",
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    parser.add_argument("--fast", action="store_true", help="leave the end-to-end tests out")
    which = parser.add_mutually_exclusive_group()
    which.add_argument("--all", action="store_true", help="add real servers and the campaigns")
    which.add_argument("--services", action="store_true", help="only the tests with real servers")
    which.add_argument("--long", action="store_true", help="as --all, with the long campaigns")
    parser.add_argument(
        "--minutes", type=int, default=35, help="for how long campaigns may begin (default: 35)"
    )
    return parser


def stages(options: argparse.Namespace) -> list[Stage]:
    """Return the stages in front. The servers come first, since later tests use their programs where they are installed; the stages with the
    most campaigns come last, since they are cut short when time is over."""
    if options.fast:
        return [PARALLEL]
    services, long = [WITH_SERVICES] * (options.all or options.long), [LONG] * options.long
    return [*services, PARALLEL, SIDE_BY_SIDE, UNDER_LOAD, *long]


def chosen(stage: Stage, options: argparse.Namespace) -> list[str]:
    """Return the options of pytest that say which campaigns belong to this stage."""
    if not (options.all or options.long):
        return ["-m", "not campaign"]
    if options.long and stage not in (SIDE_BY_SIDE, UNDER_LOAD):
        return []
    return ["-m", "not campaign(long=True)"]


def main() -> int:
    options, rest = _parser().parse_known_args()
    os.chdir(ROOT)
    # The tests begin hundreds of processes, and without this each would compile all of our modules anew.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    os.environ[CAMPAIGNS_UNTIL] = str(time.time() + 60 * options.minutes)
    if options.services or options.all or options.long:
        os.environ["TALLYSTICK_SERVICES"] = "yes"
    if options.services:
        return 0 if in_front(WITH_SERVICES, [LIFECYCLE, *rest]) else 1
    started = time.monotonic()
    failed = [name for name, passed in everything(options, rest).items() if not passed]
    took = f"{(time.monotonic() - started) / 60:.1f} minutes"
    print(f"FAILED: {'; '.join(failed)} ({took})" if failed else f"everything passed ({took})")
    return 1 if failed else 0


def everything(options: argparse.Namespace, rest: list[str]) -> dict[str, bool]:
    """Run the checkers and both lanes. Returns for each checker and stage whether it passed."""
    passed: dict[str, bool] = {}
    command = ["nice", "-n", "10", *BEHIND.command([*chosen(BEHIND, options), *rest])]
    with (
        ThreadPoolExecutor(len(CHECKS)) as together,
        tempfile.TemporaryFile("w+", errors="replace") as output,
        subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output) as behind,
    ):
        try:
            checks = {name: together.submit(check, name, words) for name, words in CHECKS}
            for stage in stages(options):
                passed[stage.name] = in_front(stage, [*chosen(stage, options), *rest])
            print(f"pytest, {BEHIND.name}", flush=True)
            passed[BEHIND.name] = behind.wait() == 0
        finally:
            behind.send_signal(signal.SIGINT)
        output.seek(0)
        print(output.read(), end="")
    return {name: done.result() for name, done in checks.items()} | passed


def check(name: str, command: tuple[str, ...]) -> bool:
    """Run one checker, and return whether it is content. Its output is shown only if it complains."""
    started = time.monotonic()
    run = subprocess.run(
        [str(BIN / command[0]), *command[1:]], capture_output=True, text=True, check=False
    )
    said = "ok" if run.returncode == 0 else "FAILED"
    print(f"\n{name:8} {said} ({time.monotonic() - started:.1f} s)", flush=True)
    if run.returncode != 0:
        print(run.stdout + run.stderr, flush=True)
    return run.returncode == 0


def in_front(stage: Stage, more: list[str]) -> bool:
    """Run a stage with its output shown as it comes, and return whether it passed."""
    print(f"pytest, {stage.name}", flush=True)
    return subprocess.run(stage.command(more), check=False).returncode == 0


if __name__ == "__main__":
    sys.exit(main())
