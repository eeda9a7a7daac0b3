"""A pytest plugin that copies a failed test's logs to `build/test/logs`.

It keeps the log files in the temporary folders of all live fixtures, whatever their scope, and the
latest lines of the nodes and services that run in the test's own process.
"""

import os
import re
from collections import deque
from collections.abc import Generator, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from recorded_costs import ROOT

LOGS_FOLDER = ROOT / "build/test/logs"
FAILURES_MAX = 20
"""Failures per process whose logs are kept. One broken fixture can fail hundreds of tests."""
FILE_BYTES_MAX = 2 << 20
LINES_MAX = 5_000

_recent_lines: deque[object] = deque(maxlen=LINES_MAX)


class MemoryLogger:
    """A structlog logger that prints nothing, and keeps its lines in case a test fails."""

    def __init__(self, *_names: object) -> None:
        pass

    def msg(self, line: object) -> None:
        _recent_lines.append(line)

    debug = info = warning = error = critical = exception = msg


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(FailureLogs(LOGS_FOLDER))


class FailureLogs:
    def __init__(self, destination: Path) -> None:
        self._destination = destination
        self._folders: dict[pytest.FixtureDef, set[Path]] = {}
        self._failure_count = 0

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self) -> None:
        """Forget finished fixtures only now, because their teardown may have failed."""
        for fixture in list(self._folders):
            if fixture.cached_result is None:
                del self._folders[fixture]

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(
        self, fixturedef: pytest.FixtureDef, request: pytest.FixtureRequest
    ) -> Generator[None, Any, Any]:
        if fixturedef.argname == "tmp_path":
            folder = yield
            self._folders[fixturedef] = {folder}
            return folder
        if "tmp_path_factory" not in fixturedef.argnames:
            return (yield)
        base = request.getfixturevalue("tmp_path_factory").getbasetemp()
        earlier_folders = set(base.iterdir())
        try:
            return (yield)
        finally:
            new_folders = set(base.iterdir()) - earlier_folders
            self._folders[fixturedef] = {path for path in new_folders if not path.is_symlink()}

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self) -> Generator[None, Any, pytest.TestReport]:
        report = yield
        if report.failed and self._failure_count < FAILURES_MAX:
            self._failure_count += 1
            folder = self._destination / re.sub(r"[^\w.-]+", "-", report.nodeid)[:200]
            for name, content in self._read_logs():
                (folder / name).parent.mkdir(parents=True, exist_ok=True)
                (folder / name).write_bytes(content)
            if folder.exists():
                report.sections.append(("Kept logs", str(folder)))
        return report

    def _read_logs(self) -> Iterator[tuple[Path, bytes]]:
        if lines := list(_recent_lines):
            yield Path("in-process.log"), "\n".join(map(str, lines)).encode(errors="replace")
        for folder in set().union(*self._folders.values()):
            for path in _find_logs(folder):
                with suppress(OSError), path.open("rb") as log:  # a service may just rotate it
                    log.seek(max(0, path.stat().st_size - FILE_BYTES_MAX))
                    yield path.relative_to(folder.parent), log.read(FILE_BYTES_MAX)


def _find_logs(folder: Path) -> Iterator[Path]:
    for parent, _, names in os.walk(folder):
        for name in names:
            path = Path(parent, name)
            # LevelDB and Kafka keep their data in numbered files with the same suffix.
            if path.suffix == ".log" and not path.stem.isdecimal() and path.is_file():
                yield path
