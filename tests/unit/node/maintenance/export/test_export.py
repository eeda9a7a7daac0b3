"""Tests resuming an export, its refusals, and its rows for the scenes of the golden histories."""

import shutil
from pathlib import Path

import pyarrow.parquet as pq
import pytest
from msgspec.structs import replace

from tallystick.common.errors import OperationalError
from tallystick.common.time_units import DAY_MS
from tallystick.network.wire.ids import ParticipantId
from tallystick.node.core.ledger.block_record import BlockRecord
from tallystick.node.maintenance.export import parquet_files
from tallystick.node.maintenance.export.exporter import Exporter
from tallystick.node.maintenance.export.mismatch import Mismatch
from tallystick.node.maintenance.export.sql_views import connect_to_export
from tallystick.node.maintenance.export.tables import utc_date
from tallystick.node.maintenance.export.verifier import ExportVerifier
from tallystick.node.maintenance.replay.problems import ReplayError
from tallystick.node.storage.folder_lock import FolderLock
from tests.unit.node.maintenance.export.histories import (
    FIRST,
    SECOND,
    THIRD,
    MemoryBlockSource,
    certify_blocks,
    run_export,
    upgrade_to,
)
from tests.unit.node.maintenance.sample_ledgers import flip_byte
from tests.vectors.levels.banks import BankScenario
from tests.vectors.levels.generate import SCENARIOS
from tests.vectors.levels.history_builder import HistoryBuilder, genesis


def read_export_files(folder: Path) -> dict[Path, bytes]:
    return {path.relative_to(folder): path.read_bytes() for path in folder.glob("day=*/*")}


def written_days(exporter: Exporter) -> list[object]:
    return [manifest.day for manifest in exporter.written]


def first_height_of_day(records: list[BlockRecord], day: object) -> int:
    return next(
        record.header.height for record in records if utc_date(record.header.time_ms) == day
    )


@pytest.mark.parametrize("day", [SECOND, THIRD])
def test_resume_after_crash_redoes_only_unfinished_day(
    folder: Path, records: list[BlockRecord], tmp_path: Path, day: object
) -> None:
    first_height, new_folder = first_height_of_day(records, day), tmp_path / "new"
    with pytest.raises(KeyboardInterrupt):
        run_export(new_folder, MemoryBlockSource(records, crash_at=first_height + 4))
    (new_folder / ".work/scratch/day").mkdir(parents=True)  # as after SIGKILL
    mtimes = {path: path.stat().st_mtime_ns for path in new_folder.glob("day=*/*")}
    source = MemoryBlockSource(records)
    assert (written_days(run_export(new_folder, source))[0], source.starts) == (day, [first_height])
    assert (
        mtimes.items()
        <= {path: path.stat().st_mtime_ns for path in new_folder.glob("day=*/*")}.items()
    )
    assert read_export_files(new_folder) == read_export_files(folder)


def test_rerunning_complete_export_reads_no_blocks(folder: Path) -> None:
    source = MemoryBlockSource([])
    assert (written_days(run_export(folder, source)), source.starts) == ([], [])


def test_deleted_day_is_rewritten(folder: Path, records: list[BlockRecord]) -> None:
    before = read_export_files(folder)
    shutil.rmtree(folder / f"day={SECOND}")
    assert written_days(run_export(folder, MemoryBlockSource(records))) == [SECOND]
    assert read_export_files(folder) == before


@pytest.mark.parametrize("kept_bytes", [None, 0, 100])
def test_missing_or_truncated_file_fails_export(folder: Path, kept_bytes: int | None) -> None:
    file = folder / f"day={SECOND}/entries.parquet"
    content = file.read_bytes()
    file.unlink()
    if kept_bytes is not None:
        file.write_bytes(content[:kept_bytes])
    with pytest.raises(Mismatch, match=f"day={SECOND}/entries.parquet is missing or truncated"):
        run_export(folder, MemoryBlockSource([]))


def test_export_resumes_from_day_folders_alone(
    folder: Path, records: list[BlockRecord], tmp_path: Path
) -> None:
    copy = tmp_path / "copy"
    shutil.copytree(folder / f"day={FIRST}", copy / f"day={FIRST}")
    assert written_days(run_export(copy, MemoryBlockSource(records))) == [SECOND, THIRD]
    assert read_export_files(copy) == read_export_files(folder)


def test_corrupt_saved_state_is_ignored(
    folder: Path, records: list[BlockRecord], tmp_path: Path
) -> None:
    new_folder, source = tmp_path / "new", MemoryBlockSource(records)
    run_export(new_folder, source, SECOND)
    (path,) = new_folder.glob(".work/state-*/rows-000000.seg")
    path.write_bytes(flip_byte(path.read_bytes(), 100))
    assert (written_days(run_export(new_folder, source)), source.starts) == ([THIRD], [1, 1])
    assert read_export_files(new_folder) == read_export_files(folder)


def test_only_complete_days_are_exported_from_incomplete_source(
    records: list[BlockRecord], tmp_path: Path
) -> None:
    with pytest.raises(ReplayError, match=f"ends early.*no certified block after {THIRD}"):
        run_export(tmp_path, MemoryBlockSource(records[:-2]))
    assert sorted(path.name for path in tmp_path.glob("day=*")) == [f"day={FIRST}", f"day={SECOND}"]
    with pytest.raises(ReplayError, match=r"ends early, at block 3: block \d+ is needed"):
        run_export(tmp_path, MemoryBlockSource(records[:3]))


@pytest.mark.parametrize("part", ["bodies", "outcomes", "certificate", "header"])
def test_forged_source_block_is_refused(
    records: list[BlockRecord], tmp_path: Path, part: str
) -> None:
    genuine = records[1]
    forged_parts = {
        "bodies": genuine.bodies[:1],
        "outcomes": genuine.outcomes[::-1],
        "certificate": replace(genuine.certificate, votes=genuine.certificate.votes[:2]),
        "header": replace(genuine.header, time_ms=genuine.header.time_ms + DAY_MS),
    }
    forged = [records[0], replace(genuine, **{part: forged_parts[part]}), *records[2:]]
    with pytest.raises(ReplayError, match=r"^block 2 .*\(in memory\)"):
        run_export(tmp_path, MemoryBlockSource(forged))
    assert not read_export_files(tmp_path)


def test_foreign_or_locked_folder_is_refused(folder: Path, tmp_path: Path) -> None:
    with pytest.raises(OperationalError, match="is not empty and is not an export"):
        run_export(tmp_path, MemoryBlockSource([]))
    with pytest.raises(OperationalError, match="belongs to a different network"):
        Exporter(folder, replace(genesis(), name="other"), MemoryBlockSource([]), THIRD).run()
    lock = FolderLock(folder / ".work")
    with pytest.raises(OperationalError, match="another export"):
        run_export(folder, MemoryBlockSource([]))
    lock.release()


def test_rows_are_flushed_in_row_groups(
    records: list[BlockRecord], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(parquet_files, "BATCH_ROWS", 2)
    monkeypatch.setattr(parquet_files, "ROW_GROUP_BYTES", 1_000)
    run_export(tmp_path, MemoryBlockSource(records), FIRST)
    assert pq.read_metadata(tmp_path / f"day={FIRST}/blocks.parquet").num_row_groups > 2
    ExportVerifier(tmp_path, genesis()).run()


@pytest.mark.long(after=1)
@pytest.mark.parametrize("level", sorted(SCENARIOS, reverse=True))
def test_balances_reconcile_in_every_golden_scenario(level: int, tmp_path: Path) -> None:
    play = HistoryBuilder(1)
    upgrade_to(play, *range(2, level + 1))
    for scene in SCENARIOS[level]:
        scene(play)
    last_day, accounts = utc_date(play.time_ms), dict(play.ledger.accounts)
    play.advance_time(DAY_MS)
    play.block()
    run_export(tmp_path, MemoryBlockSource(certify_blocks(play)), last_day)
    ExportVerifier(tmp_path, genesis(), last_day).run()
    with connect_to_export(tmp_path) as database:

        def query_nonzero_rows(sql: str) -> set[tuple]:
            return {row for row in database.execute(sql).fetchall() if any(row[2:])}

        database.execute("CREATE TABLE final AS FROM balances WHERE day = ?", [last_day])
        assert query_nonzero_rows("SELECT account, asset, available_minor FROM final") == {
            (account_id.hex(), *balance)
            for account_id, account in accounts.items()
            for balance in account.balances
            if balance[1]
        }
        assert query_nonzero_rows(
            "SELECT account, asset, available_minor, reserved_minor FROM final"
        ) == query_nonzero_rows(
            "SELECT account, asset, sum(in_minor - out_minor), sum(reserved_change_minor) "
            "FROM entries GROUP BY ALL"
        )
        assert query_nonzero_rows(
            "SELECT account, asset, available_minor + reserved_minor FROM final"
        ) == query_nonzero_rows(
            "SELECT account, asset, sum(minor) FROM (SELECT payee AS account, asset, moved_minor "
            "AS minor FROM payments UNION ALL SELECT payer, asset, -moved_minor FROM payments) "
            "WHERE account IS NOT NULL GROUP BY ALL"
        )
        assert query_nonzero_rows(
            "SELECT day, asset, supply_minor FROM assets"
        ) == query_nonzero_rows(
            "SELECT day, asset, sum(available_minor + reserved_minor) FROM balances GROUP BY ALL"
        )


def test_admitted_bank_is_named_in_resumed_export(tmp_path: Path) -> None:
    play = HistoryBuilder(1)
    upgrade_to(play, *range(2, 8))
    s = BankScenario(play)
    root = play.root(ParticipantId(10))
    s.expect(s.admission(10, "Cedar"), s.transfer(s.alice, root, 7))
    play.advance_time(DAY_MS)
    s.expect(s.transfer(root, s.bob, 2), s.change_asset(s.governor, "JPY", issuer=10))
    play.advance_time(DAY_MS)
    play.block()
    records = certify_blocks(play)
    for day in (FIRST, SECOND):
        run_export(tmp_path, MemoryBlockSource(records), day)
    ExportVerifier(tmp_path, genesis(), SECOND).run()
    with connect_to_export(tmp_path) as database:
        payments = (
            "SELECT payer_bank, payee_bank FROM payments WHERE moved_minor < 10 ORDER BY height"
        )
        assert database.execute(payments).fetchall() == [("Alder", "Cedar"), ("Cedar", "Birch")]
        balances = "SELECT available_minor FROM balances WHERE bank = 'Cedar' ORDER BY day"
        assert database.execute(balances).fetchall() == [(7,), (5,)]
        issuers = "SELECT issuer FROM assets WHERE asset = 'JPY' ORDER BY day"
        assert database.execute(issuers).fetchall() == [("Birch",), ("Cedar",)]
