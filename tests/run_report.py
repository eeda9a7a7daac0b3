"""A pytest plugin that reports outcomes and costs to `./scripts/test`.

Each pytest process writes JSON files into the folder that `--report-folder` names.
"""

import json
import os
import resource
from collections import defaultdict
from collections.abc import Generator
from pathlib import Path
from time import monotonic, process_time
from typing import Any

import pytest

from recorded_costs import ROOT
from tests.selection import get_function_name, get_rotation

SHARED = ROOT.parent / "shared"
"""A test that skips because it needs this folder names the missing path in its reason."""
WAITING_WEIGHT = 0.5
"""A test that waits occupies a worker, but leaves its core to other tests."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.getgroup("selection").addoption(
        "--report-folder", type=Path, help="write outcomes and costs into this folder"
    )


def pytest_configure(config: pytest.Config) -> None:
    if folder := config.option.report_folder:
        config.pluginmanager.register(RunReport(folder))


class RunReport:
    """Charges the time of a process to test functions, and shared fixtures to their files."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._costs_s: dict[str, float] = defaultdict(float)
        self._account: str | None = None
        """The function or file that is being charged. Rotating cases are never quick, so they are
        not measured.
        """
        self._file_account: str | None = None
        """The file that pays for shared fixtures. Those of a rotating group are not measured."""
        self._clocks_s = _read_clocks()
        # At low priority, the elapsed time depends on the other processes.
        self._waiting_weight = WAITING_WEIGHT if os.nice(0) < 10 else 0.0

    def _switch_account(self, account: str | None) -> None:
        (cpu_before_s, before_s), self._clocks_s = self._clocks_s, _read_clocks()
        if self._account:
            cpu_s, elapsed_s = self._clocks_s[0] - cpu_before_s, self._clocks_s[1] - before_s
            self._costs_s[self._account] += max(cpu_s, elapsed_s * self._waiting_weight)
        self._account = account

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, Any, Any]:
        function, rotation = get_function_name(item), get_rotation(item)
        self._file_account = None if rotation and rotation.group else function.partition("::")[0]
        self._switch_account(None if rotation else function)
        try:
            return (yield)
        finally:
            self._switch_account(None)

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef: pytest.FixtureDef) -> Generator[None, Any, Any]:
        account = self._account
        self._switch_account(account if fixturedef.scope == "function" else self._file_account)
        try:
            return (yield)
        finally:
            self._switch_account(account)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_teardown(self, item: pytest.Item, nextitem: pytest.Item | None) -> None:
        """The CPU time of a shared fixture's servers becomes known when they are stopped."""
        if nextitem is None or nextitem.parent is not item.parent:
            self._switch_account(self._file_account)

    def pytest_sessionfinish(self) -> None:
        (self._folder / f"{os.getpid()}.costs").write_text(json.dumps(self._costs_s))

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if hasattr(terminalreporter.config, "workerinput"):
            return
        stats = terminalreporter.stats
        skipped = stats.get("skipped", ())
        outcomes = {
            "passed": len(stats.get("passed", ())),
            "skipped": len(skipped),
            "skipped_without_shared": sum(str(SHARED) in report.longreprtext for report in skipped),
            "failures": [
                _describe_failure(report)
                for report in (*stats.get("failed", ()), *stats.get("error", ()))
            ],
        }
        (self._folder / f"{os.getpid()}.outcomes").write_text(json.dumps(outcomes))


def _describe_failure(report: pytest.TestReport) -> str:
    errors = [line for line in report.longreprtext.splitlines() if line.startswith("E ")]
    return f"FAILED {report.nodeid} {''.join(errors[:1])[:200]}"


def _read_clocks() -> tuple[float, float]:
    """Return the CPU seconds of this process and its ended children, and the monotonic time."""
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return process_time() + children.ru_utime + children.ru_stime, monotonic()
