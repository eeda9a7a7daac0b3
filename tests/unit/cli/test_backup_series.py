"""Tests that backup rotation keeps the newest backups and never deletes files that it did not
create.
"""

from datetime import UTC, datetime, timedelta
from pathlib import Path

from tallystick.cli.ledger.backup_retention import drop_old, next_folder

MONDAY = datetime(2026, 12, 21, 3, 0, tzinfo=UTC)


def backup(series: Path, day: int, whole: bool = True) -> Path:
    folder = next_folder(series, MONDAY + timedelta(days=day))
    folder.mkdir(parents=True)
    if whole:
        (folder / "manifest.json").touch()
    return folder


def test_the_newest_stay(tmp_path: Path) -> None:
    made = [backup(tmp_path, day) for day in range(4)]
    assert drop_old(tmp_path, 2) == made[:2]
    assert sorted(tmp_path.iterdir()) == made[2:]


def test_one_that_was_cut_off_counts_for_none_and_goes(tmp_path: Path) -> None:
    whole, cut = backup(tmp_path, 0), backup(tmp_path, 1, whole=False)
    assert drop_old(tmp_path, 1) == [cut]
    assert list(tmp_path.iterdir()) == [whole]


def test_what_people_have_put_there_stays(tmp_path: Path) -> None:
    (tmp_path / "before-the-merger").mkdir()
    (tmp_path / "notes.txt").touch()
    backup(tmp_path, 0)
    backup(tmp_path, 1)
    drop_old(tmp_path, 1)
    assert {"before-the-merger", "notes.txt"} <= {path.name for path in tmp_path.iterdir()}
