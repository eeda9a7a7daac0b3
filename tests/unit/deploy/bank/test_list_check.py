"""The daily routine checks a bank just after it has imported its lists."""

from types import SimpleNamespace

import pytest

from tallystick.deploy.compliance import checks
from tallystick.services.compliance.screening.lists import (
    SILENT_MS,
    ListVersion,
    Progress,
    compute_lists_digest,
)
from tallystick.services.fraud.screening.administration import BankStatus

BANK = 1
IMPORTED_MS = 1_800_000_000_000
LISTS = [ListVersion(BANK, "own", 2, b"new", 1, 1, "", IMPORTED_MS, IMPORTED_MS)]
NEW, OLD = compute_lists_digest(LISTS), b"old"


@pytest.mark.parametrize(
    ("age_ms", "silence_ms", "loaded", "completed_ms", "severity"),
    [
        pytest.param(SILENT_MS, 0, OLD, 1, "warning", id="loading"),
        pytest.param(SILENT_MS + 1, 0, OLD, 1, "error", id="not-loaded"),
        pytest.param(600_000, 0, NEW, None, "warning", id="rescreening"),
        pytest.param(600_000, SILENT_MS + 1, NEW, None, "error", id="stopped-while-rescreening"),
        pytest.param(0, SILENT_MS + 1, OLD, 1, "error", id="stopped-before-the-import"),
        pytest.param(600_000, 0, NEW, 1, "ok", id="complete"),
    ],
)
def test_work_after_an_import_is_an_error_only_if_it_has_stopped(
    monkeypatch, age_ms, silence_ms, loaded, completed_ms, severity
):
    now_ms = IMPORTED_MS + age_ms
    monkeypatch.setattr(checks, "unix_ms", lambda: now_ms)
    progress = Progress(BANK, now_ms - silence_ms, loaded, 0, completed_ms)
    status = BankStatus(LISTS, progress, {"open": 0}, has_log=True)
    bank_checks = checks._BankChecks(None, "", BANK, "alder", SimpleNamespace(genesis=None))
    assert next(bank_checks.check_sanctions_lists(status)).severity.name.lower() == severity
    assert bool(status.describe_problem(now_ms)) == (severity != "ok")
