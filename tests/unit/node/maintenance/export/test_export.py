"""Tests resuming an export, its refusals, and its rows for the scenes of the golden histories."""

import shutil
from pathlib import Path

import pyarrow.parquet as pq
import pytest
from msgspec.structs import replace

from tallystick.cli.audit.query import connect
from tallystick.network.wire.errors import OperationalError
from tallystick.node.core.ledger.block_record import BlockRecord
from tallystick.node.maintenance.export import parquet_files
from tallystick.node.maintenance.export.exporter import Exporter
from tallystick.node.maintenance.export.mismatch import Mismatch
from tallystick.node.maintenance.export.tables import DAY_MS, day_of
from tallystick.node.maintenance.export.verifier import Verifier
from tallystick.node.maintenance.replay.problems import ProblemFound
from tallystick.node.storage.folder_lock import FolderLock
from tests.unit.node.maintenance.export.histories import (
    FIRST,
    SECOND,
    THIRD,
    Source,
    certified,
    export,
    upgrade,
)
from tests.unit.node.maintenance.stage import with_byte
from tests.vectors.levels.play import Play, genesis
from tests.vectors.levels.playing import PLAYS


def contents(folder: Path) -> dict[Path, bytes]:
    return {each.relative_to(folder): each.read_bytes() for each in folder.glob("day=*/*")}


def written(exporter: Exporter) -> list[object]:
    return [each.day for each in exporter.written]


def first_of(records: list[BlockRecord], day: object) -> int:
    return next(each.header.height for each in records if day_of(each.header.time_ms) == day)


@pytest.mark.parametrize("day", [SECOND, THIRD])
def test_a_crash_costs_only_the_unfinished_day(
    folder: Path, records: list[BlockRecord], tmp_path: Path, day: object
) -> None:
    first, new = first_of(records, day), tmp_path / "new"
    with pytest.raises(KeyboardInterrupt):
        export(new, Source(records, crash_at=first + 4))
    (new / ".work/scratch/day").mkdir(parents=True)  # as after SIGKILL
    kept = {each: each.stat().st_mtime_ns for each in new.glob("day=*/*")}
    source = Source(records)
    assert (written(export(new, source))[0], source.starts) == (day, [first])
    assert kept.items() <= {each: each.stat().st_mtime_ns for each in new.glob("day=*/*")}.items()
    assert contents(new) == contents(folder)


def test_a_complete_export_reads_no_blocks(folder: Path) -> None:
    source = Source([])
    assert (written(export(folder, source)), source.starts) == ([], [])


def test_a_deleted_day_is_written_again(folder: Path, records: list[BlockRecord]) -> None:
    before = contents(folder)
    shutil.rmtree(folder / f"day={SECOND}")
    assert written(export(folder, Source(records))) == [SECOND]
    assert contents(folder) == before


@pytest.mark.parametrize("kept_bytes", [None, 0, 100])
def test_a_partly_restored_day_is_not_reported_as_exported(
    folder: Path, kept_bytes: int | None
) -> None:
    file = folder / f"day={SECOND}/entries.parquet"
    content = file.read_bytes()
    file.unlink()
    if kept_bytes is not None:
        file.write_bytes(content[:kept_bytes])
    with pytest.raises(Mismatch, match=f"day={SECOND}/entries.parquet is missing or truncated"):
        export(folder, Source([]))


def test_an_export_continues_in_a_copy_of_only_its_days(
    folder: Path, records: list[BlockRecord], tmp_path: Path
) -> None:
    copy = tmp_path / "copy"
    shutil.copytree(folder / f"day={FIRST}", copy / f"day={FIRST}")
    assert written(export(copy, Source(records))) == [SECOND, THIRD]
    assert contents(copy) == contents(folder)


def test_a_damaged_saved_state_is_ignored(
    folder: Path, records: list[BlockRecord], tmp_path: Path
) -> None:
    new, source = tmp_path / "new", Source(records)
    export(new, source, SECOND)
    (path,) = new.glob(".work/state-*/rows-000000.seg")
    path.write_bytes(with_byte(path.read_bytes(), 100))
    assert (written(export(new, source)), source.starts) == ([THIRD], [1, 1])
    assert contents(new) == contents(folder)


def test_a_source_that_ends_early_closes_only_earlier_days(
    records: list[BlockRecord], tmp_path: Path
) -> None:
    with pytest.raises(ProblemFound, match=f"ends early.*no certified block after {THIRD}"):
        export(tmp_path, Source(records[:-2]))
    assert sorted(each.name for each in tmp_path.glob("day=*")) == [f"day={FIRST}", f"day={SECOND}"]
    with pytest.raises(ProblemFound, match=r"ends early, at block 3: block \d+ is needed"):
        export(tmp_path, Source(records[:3]))


@pytest.mark.parametrize("part", ["bodies", "outcomes", "certificate", "header"])
def test_a_source_that_lies_is_refused(
    records: list[BlockRecord], tmp_path: Path, part: str
) -> None:
    true = records[1]
    lies = {
        "bodies": true.bodies[:1],
        "outcomes": true.outcomes[::-1],
        "certificate": replace(true.certificate, votes=true.certificate.votes[:2]),
        "header": replace(true.header, time_ms=true.header.time_ms + DAY_MS),
    }
    forged = [records[0], replace(true, **{part: lies[part]}), *records[2:]]
    with pytest.raises(ProblemFound, match=r"^block 2 .*\(in memory\)"):
        export(tmp_path, Source(forged))
    assert not contents(tmp_path)


def test_a_folder_that_is_not_ours_is_refused(folder: Path, tmp_path: Path) -> None:
    with pytest.raises(OperationalError, match="is not empty and is not an export"):
        export(tmp_path, Source([]))
    with pytest.raises(OperationalError, match="belongs to a different network"):
        Exporter(folder, replace(genesis(), name="other"), Source([]), THIRD).run()
    lock = FolderLock(folder / ".work")
    with pytest.raises(OperationalError, match="another export"):
        export(folder, Source([]))
    lock.release()


def test_rows_leave_memory_in_row_groups(
    records: list[BlockRecord], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(parquet_files, "BATCH_ROWS", 2)
    monkeypatch.setattr(parquet_files, "ROW_GROUP_BYTES", 1_000)
    export(tmp_path, Source(records), FIRST)
    assert pq.read_metadata(tmp_path / f"day={FIRST}/blocks.parquet").num_row_groups > 2
    Verifier(tmp_path, genesis()).run()


@pytest.mark.slow
@pytest.mark.parametrize("level", sorted(PLAYS))
def test_entries_balances_and_supply_agree_in_every_golden_scene(
    level: int, tmp_path: Path
) -> None:
    play = Play(1)
    upgrade(play, *range(2, level + 1))
    for scene in PLAYS[level]:
        scene(play)
    last, accounts = day_of(play.time_ms), dict(play.ledger.accounts)
    play.wait(DAY_MS)
    play.block()
    export(tmp_path, Source(certified(play)), last)
    Verifier(tmp_path, genesis(), last).run()
    with connect(tmp_path) as database:

        def rows(sql: str) -> set[tuple]:
            return {each for each in database.execute(sql).fetchall() if any(each[2:])}

        database.execute("CREATE TABLE final AS FROM balances WHERE day = ?", [last])
        assert rows("SELECT account, asset, available_minor FROM final") == {
            (name.hex(), *held)
            for name, each in accounts.items()
            for held in each.balances
            if held[1]
        }
        assert rows("SELECT account, asset, available_minor, reserved_minor FROM final") == rows(
            "SELECT account, asset, sum(in_minor - out_minor), sum(reserved_change_minor) "
            "FROM entries GROUP BY ALL"
        )
        assert rows("SELECT account, asset, available_minor + reserved_minor FROM final") == rows(
            "SELECT account, asset, sum(minor) FROM (SELECT payee AS account, asset, moved_minor "
            "AS minor FROM payments UNION ALL SELECT payer, asset, -moved_minor FROM payments) "
            "WHERE account IS NOT NULL GROUP BY ALL"
        )
        assert rows("SELECT day, asset, supply_minor FROM assets") == rows(
            "SELECT day, asset, sum(available_minor + reserved_minor) FROM balances GROUP BY ALL"
        )
