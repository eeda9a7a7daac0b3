"""Backup rotation deletes only the job's own earlier backups."""

from datetime import UTC, datetime, timedelta

import pytest

from tallystick.node.maintenance.backup.manifest import MANIFEST, SERIES_LABEL
from tallystick.node.maintenance.backup.retention import BackupSeries

MONDAY = datetime(2026, 12, 21, 3, 0, tzinfo=UTC)


@pytest.fixture
def series(tmp_path):
    return BackupSeries([tmp_path], "alpha")


def make_backup(series, day):
    with series.add_backup(MONDAY + timedelta(days=day)) as folders:
        for folder in folders:
            (folder / MANIFEST).touch()
    return folders[0]


@pytest.mark.parametrize("days", [(0, 1, 2, 3), (900, 901, 2, 3), (0, 1, 2, -900), (0, 0, 0, 0)])
def test_latest_backups_are_kept_whatever_the_clock_says(series, tmp_path, days):
    backups = [make_backup(series, day) for day in days]
    assert series.delete_older(backups[-1], 2) == []
    assert set(tmp_path.iterdir()) == set(backups[2:])


def test_other_owners_backup_of_the_same_second_is_kept(tmp_path):
    other = make_backup(BackupSeries([tmp_path / "keys"], "beta"), 0)
    series = BackupSeries([tmp_path / "data", tmp_path / "keys"], "alpha")
    name = [make_backup(series, 0).name for _ in range(3)][-1]
    for parent in series.parents:
        assert series.delete_older(parent / name, 1) == []
    assert set(tmp_path.glob("*/*")) == {other, *(parent / name for parent in series.parents)}


def test_interrupted_backup_is_deleted_and_running_one_is_kept(series, tmp_path):
    complete, interrupted = make_backup(series, 0), make_backup(series, 1)
    (interrupted / MANIFEST).unlink()
    with series.add_backup(MONDAY) as (running,):
        series.delete_older(latest := make_backup(series, 2), 2)
    assert set(tmp_path.iterdir()) == {complete, running, latest}


def test_failed_backup_leaves_nothing(series, tmp_path):
    with pytest.raises(OSError, match="disk full"), series.add_backup(MONDAY):
        raise OSError("disk full")
    assert not list(tmp_path.iterdir())


def test_unlabelled_backup_is_deleted_only_if_its_owner_is_known(series, tmp_path):
    own, unknown, unrelated = make_backup(series, 0), make_backup(series, 1), tmp_path / "merger"
    unrelated.mkdir()
    for folder in (own, unknown):
        (folder / SERIES_LABEL).unlink()
    series = BackupSeries([tmp_path], "alpha", lambda path: "" if path == unknown else "alpha")
    (warning,) = series.delete_older(latest := make_backup(series, 2), 1)
    assert unknown.name in warning
    assert set(tmp_path.iterdir()) == {unknown, unrelated, latest}
