"""Fixtures shared by the archive tests."""

import pytest

from tallystick.node.maintenance.prune import pruner


@pytest.fixture
def small_archive_files(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lower the segment size so that a few blocks fill several archive files."""
    monkeypatch.setattr(pruner, "SEGMENT_BYTES", 1_000)
