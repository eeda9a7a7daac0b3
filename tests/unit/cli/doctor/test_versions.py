"""Tests for the doctor's checks of the installed software."""

import sys

import pytest

from tallystick.cli.doctor import versions
from tallystick.cli.doctor.findings import Verdict


def test_this_installation_runs_a_node() -> None:
    found = {finding.about: finding for finding in versions.diagnose_software()}
    assert found["libraries"].verdict is Verdict.OK


def test_a_library_that_cannot_be_loaded_is_named_with_what_it_needs(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Simulate a Python version for which the database library has no wheel."""
    monkeypatch.setitem(sys.modules, "plyvel", None)
    found = {finding.about: finding for finding in versions.diagnose_software()}
    assert found["libraries"].verdict is Verdict.MEND
    assert "libleveldb-dev" in found["libraries"].do


def test_functions_that_were_not_compiled_cost_time_and_nothing_else(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(versions, "COMPILED", ("tallystick.not_there",))
    found = {finding.about: finding for finding in versions.diagnose_software()}
    assert found["compiled functions"].verdict is Verdict.LOOK
