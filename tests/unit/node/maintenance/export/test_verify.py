"""Tests that verification names what a forger changed, although the manifest was updated too."""

import shutil
from collections.abc import Callable
from datetime import date, timedelta
from hashlib import sha256
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from msgspec.structs import replace

from tallystick.network.wire.blocks import RESULT, link_of
from tallystick.network.wire.errors import OperationalError
from tallystick.node.core.ledger.block_record import BlockRecord
from tallystick.node.maintenance.export.block_rows import CERTIFICATE
from tallystick.node.maintenance.export.duckdb_check import _same_rows
from tallystick.node.maintenance.export.manifest import CLOSING, Closing
from tallystick.node.maintenance.export.mismatch import Kind, Mismatch
from tallystick.node.maintenance.export.tables import TABLES, day_of
from tallystick.node.maintenance.export.verifier import Verifier
from tests.unit.node.maintenance.export.histories import (
    FIRST,
    FOURTH,
    SECOND,
    THIRD,
    forge,
    forge_manifest,
)
from tests.unit.node.maintenance.stage import with_byte
from tests.vectors.levels.play import genesis

EDITED = {
    "blocks": "proposer",
    "transactions": "status",
    "payments": "moved_minor",
    "entries": "in_minor",
    "findings": "observed",
    "accounts": "tier",
    "balances": "available_minor",
    "assets": "supply_minor",
    "limits": "threshold",
    "restrictions": "since_height",
}


def mismatch(folder: Path, through: date | None = None) -> Mismatch:
    with pytest.raises(Mismatch) as caught:
        Verifier(folder, genesis(), through).run()
    return caught.value


def test_an_untouched_export_is_sound(folder: Path) -> None:
    verifier = Verifier(folder, genesis(), THIRD)
    verifier.run()
    assert [each.day for each in verifier.verified] == [FIRST, SECOND, THIRD]


@pytest.mark.parametrize("kind", [Kind.CHANGED, Kind.DROPPED, Kind.ADDED])
@pytest.mark.parametrize("table", [each.name for each in TABLES])
def test_the_edited_row_is_named(folder: Path, table: str, kind: Kind) -> None:
    column, day = EDITED[table], THIRD if table == "restrictions" else FIRST

    def edit(rows: list[dict]) -> None:
        value = rows[1][column]
        other = rows[1] | {column: value + (1 if isinstance(value, int) else "x")}
        rows[1:2] = {Kind.CHANGED: [other], Kind.DROPPED: [], Kind.ADDED: [rows[0], rows[1]]}[kind]

    forge(folder, day, table, edit)
    found = mismatch(folder)
    assert (found.kind, found.day, found.table, found.row) == (kind, day, table, 2), found
    assert kind != Kind.CHANGED or f"{column} is " in str(found)


@pytest.mark.parametrize("table", ["blocks", "transactions", "payments", "restrictions"])
def test_a_row_appended_from_another_day_is_named(folder: Path, table: str) -> None:
    other = SECOND if table != "restrictions" else THIRD
    extra = pq.ParquetFile(folder / f"day={other}/{table}.parquet").read().to_pylist()[0]
    count = pq.read_metadata(folder / f"day={FIRST}/{table}.parquet").num_rows
    forge(folder, FIRST, table, lambda rows: rows.append(extra))
    found = mismatch(folder)
    assert (found.kind, found.table, found.row) == (Kind.ADDED, table, count + 1)


def test_a_changed_signed_transaction_is_named(folder: Path) -> None:
    def edit(rows: list[dict]) -> None:
        rows[2]["raw"] = with_byte(rows[2]["raw"], 50)

    forge(folder, FIRST, "transactions", edit)
    assert "row 3 (height 2, outcome_index 1) was changed: raw is not" in str(mismatch(folder))


@pytest.mark.parametrize(
    ("signed", "message"),
    [(False, "not the block that its certificate is for"), (True, "certificate is invalid")],
)
def test_a_forged_state_root_needs_a_quorum(
    folder: Path, records: list[BlockRecord], signed: bool, message: str
) -> None:
    record = records[1]
    result = replace(record.result, state_root=bytes(32))
    link = link_of(record.header, result)
    forged = {"result": RESULT.encode(result), "block_hash": link.hex(), "state_root": "00" * 32}
    if signed:
        forged["certificate"] = CERTIFICATE.encode(replace(record.certificate, link=link))
    forge(folder, FIRST, "blocks", lambda rows: rows[1].update(forged))
    found = mismatch(folder)
    assert (found.table, found.row, message in str(found)) == ("blocks", 2, True)


def test_a_day_that_was_cut_short_is_detected(folder: Path, records: list[BlockRecord]) -> None:
    last = max(each.header.height for each in records if day_of(each.header.time_ms) == THIRD)
    for table in ("blocks", "transactions", "payments", "entries"):
        forge(
            folder,
            THIRD,
            table,
            lambda rows: [rows.remove(r) for r in rows[:] if r["height"] == last],
        )
    forge_manifest(folder, THIRD, lambda manifest: manifest.update(last_height=last - 1))
    assert f"is not proven to end at block {last - 1}" in str(mismatch(folder))
    rest = records[last - 1 :]
    genuine = Closing(tuple((each.header, each.result) for each in rest), rest[-1].certificate)
    forge_manifest(folder, THIRD, lambda each: each.update(closing=CLOSING.encode(genuine).hex()))
    assert f"(height {last}) was dropped" in str(mismatch(folder))


@pytest.mark.parametrize(
    ("day", "message"),
    [
        (FIRST, f"the days up to {FIRST} are missing"),
        (SECOND, f"the day {SECOND} is missing"),
        (THIRD, f"the day {THIRD} is missing"),
    ],
)
def test_a_missing_day_is_named(folder: Path, day: date, message: str) -> None:
    shutil.rmtree(folder / f"day={day}")
    assert str(mismatch(folder, THIRD)) == message


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        (lambda day: (day / "entries.parquet").unlink(), "entries.parquet is missing"),
        (lambda day: (day / "entries.parquet").write_bytes(b"PAR1"), "not a readable Parquet"),
        (lambda day: shutil.copy(day / "assets.parquet", day / "limits.parquet"), "the columns"),
        (lambda day: (day / "more.parquet").touch(), "does not belong to the export"),
        (lambda day: shutil.copytree(day, f"{day} copy"), "does not belong to the export"),
        (lambda day: shutil.copytree(day, day.with_name("more")), "does not belong to the export"),
        (lambda day: shutil.copytree(day, day / "more"), "does not belong to the export"),
        (lambda day: shutil.copytree(day, day.with_name(f"day={FOURTH}")), "is the manifest of"),
        (lambda day: (day / "manifest.json").write_text("{"), "manifest.json is malformed"),
        (lambda day: (day.parent / "views.sql").write_text("SELECT 1"), "views.sql was changed"),
        (lambda day: forge_manifest(day.parent, FIRST, lambda m: m.update(state_root="")), "state_root"),
        (lambda day: forge_manifest(day.parent, FIRST, lambda m: m.update(closing="z")), "closing"),
    ],
)  # fmt: skip
def test_a_damaged_file_is_named(
    folder: Path, damage: Callable[[Path], object], message: str
) -> None:
    damage(folder / f"day={FIRST}")
    found = mismatch(folder)
    assert (found.kind, message in str(found)) == (Kind.BAD_FILE, True), found


def test_statistics_that_would_hide_rows_from_a_query_are_refused(folder: Path) -> None:
    path = folder / f"day={FIRST}/payments.parquet"
    data, days = path.read_bytes(), FIRST - date(1970, 1, 1)
    footer = len(data) - 8 - int.from_bytes(data[-8:-4], "little")
    true, false = (each.days.to_bytes(4, "little") for each in (days, days - timedelta(days=1)))
    path.write_bytes(data[:footer] + data[footer:].replace(true, false))
    assert "has false statistics for business_date" in str(mismatch(folder))


def test_statistics_that_only_duckdb_reads_are_refused(folder: Path) -> None:
    forge(folder, FIRST, "payments", lambda _: None)  # writes statistics for every column
    path = folder / f"day={FIRST}/payments.parquet"
    data, writer = path.read_bytes(), pq.read_metadata(path).created_by.encode()
    footer = len(data) - 8 - int.from_bytes(data[-8:-4], "little")
    distrusted = b"parquet-mr version 1.7.0".ljust(len(writer))  # PyArrow ignores its statistics
    data = data[:footer] + data[footer:].replace(b"settled", b"rettled").replace(writer, distrusted)
    path.write_bytes(data)
    checksum = sha256(data).hexdigest()
    forge_manifest(folder, FIRST, lambda each: each["tables"]["payments"].update(sha256=checksum))
    found = mismatch(folder)
    assert (found.kind, found.table, "statistics" in str(found)) == (
        Kind.BAD_FILE,
        "payments",
        True,
    )


@pytest.mark.parametrize(
    ("theirs", "is_same"),
    [
        ([[1], [], [2, 3, 4], [5]], True),
        ([[1, 2, 3, 4]], False),
        ([[1, 2, 3, 4, 5, 6]], False),
        ([[1, 2, 3, 4, 5], [6]], False),
        ([[1, 2, 3], [0, 5]], False),
    ],
)
def test_two_readers_are_compared_across_batches(theirs: list[list[int]], is_same: bool) -> None:
    streams = (
        (pa.record_batch({"value": pa.array(each, pa.int64())}) for each in batches)
        for batches in ([[1, 2], [3, 4, 5]], theirs)
    )
    assert _same_rows(*streams) == is_same


def test_another_network_and_another_format_are_refused(folder: Path) -> None:
    with pytest.raises(OperationalError, match="belongs to a different network"):
        Verifier(folder, replace(genesis(), name="other")).run()
    forge_manifest(folder, FIRST, lambda manifest: manifest.update(format="tallystick-export/3"))
    with pytest.raises(OperationalError, match="has the format 'tallystick-export/3'"):
        Verifier(folder, genesis()).run()
