"""What the tests of archives share."""

import pytest

from tallystick.node.maintenance.prune import pruner


@pytest.fixture
def small_archive_files(monkeypatch: pytest.MonkeyPatch) -> None:
    """A ledger of a few blocks fills several files of an archive."""
    monkeypatch.setattr(pruner, "SEGMENT_BYTES", 1_000)
