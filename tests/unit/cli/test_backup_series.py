"""Tests that backup rotation keeps the newest backups and never deletes files that it did not
create.
"""

from datetime import UTC, datetime, timedelta
from pathlib import Path

from tallystick.cli.ledger.backup_retention import delete_old_backups, next_backup_folder

MONDAY = datetime(2026, 12, 21, 3, 0, tzinfo=UTC)


def make_backup(series: Path, day: int, is_complete: bool = True) -> Path:
    folder = next_backup_folder(series, MONDAY + timedelta(days=day))
    folder.mkdir(parents=True)
    if is_complete:
        (folder / "manifest.json").touch()
    return folder


def test_newest_backups_are_kept(tmp_path: Path) -> None:
    backups = [make_backup(tmp_path, day) for day in range(4)]
    assert delete_old_backups(tmp_path, 2) == backups[:2]
    assert sorted(tmp_path.iterdir()) == backups[2:]


def test_incomplete_backup_is_dropped_and_not_counted(tmp_path: Path) -> None:
    complete, incomplete = make_backup(tmp_path, 0), make_backup(tmp_path, 1, is_complete=False)
    assert delete_old_backups(tmp_path, 1) == [incomplete]
    assert list(tmp_path.iterdir()) == [complete]


def test_unrelated_files_are_kept(tmp_path: Path) -> None:
    (tmp_path / "before-the-merger").mkdir()
    (tmp_path / "notes.txt").touch()
    make_backup(tmp_path, 0)
    make_backup(tmp_path, 1)
    delete_old_backups(tmp_path, 1)
    assert {"before-the-merger", "notes.txt"} <= {path.name for path in tmp_path.iterdir()}
