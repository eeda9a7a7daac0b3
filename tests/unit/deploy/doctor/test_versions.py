"""Tests for the doctor's checks of the installed software."""

import sys

import pytest

from tallystick.deploy.doctor import versions
from tallystick.deploy.doctor.findings import Verdict


def test_installed_libraries_pass_version_check() -> None:
    findings = {finding.subject: finding for finding in versions.diagnose_software()}
    assert findings["libraries"].severity is Verdict.OK


def test_missing_library_is_reported_with_its_dependency(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Simulate a Python version for which the database library has no wheel."""
    monkeypatch.setitem(sys.modules, "plyvel", None)
    findings = {finding.subject: finding for finding in versions.diagnose_software()}
    assert findings["libraries"].severity is Verdict.ERROR
    assert "libleveldb-dev" in findings["libraries"].remedy


def test_missing_compiled_functions_give_warning(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(versions, "C_EXTENSIONS", ("tallystick.not_there",))
    findings = {finding.subject: finding for finding in versions.diagnose_software()}
    assert findings["compiled functions"].severity is Verdict.WARNING
