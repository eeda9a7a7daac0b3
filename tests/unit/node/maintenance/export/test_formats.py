"""Tests time zones and checksums in both export formats, and in a folder that mixes them."""

import json
import os
import subprocess
import sys
from hashlib import sha256
from pathlib import Path

import msgspec
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from msgspec.structs import replace

from tallystick.cli.audit.query import connect
from tallystick.node.core.ledger.block_record import BlockRecord
from tallystick.node.maintenance.export.manifest import read_manifest
from tallystick.node.maintenance.export.mismatch import Mismatch
from tallystick.node.maintenance.export.tables import FORMAT, FORMAT_1, TABLES, views_sql
from tallystick.node.maintenance.export.verifier import Verifier
from tests.unit.node.maintenance.export.histories import (
    FIRST,
    FORMAT_1_EXPORT,
    THIRD,
    Source,
    export,
    forge_manifest,
)
from tests.vectors.levels.play import genesis


def verified_formats(folder: Path) -> list[str]:
    verifier = Verifier(folder, genesis())
    verifier.run()
    return [manifest.format for manifest in verifier.verified]


def test_timestamps_are_marked_as_utc(original: Path) -> None:
    schema = pq.read_metadata(original / f"day={THIRD}/payments.parquet").schema
    for name in ("block_time", "settle_by"):
        column = schema.column(schema.names.index(name))
        assert json.loads(column.logical_type.to_json())["isAdjustedToUTC"] is True


def test_format_1_export_verifies() -> None:
    assert verified_formats(FORMAT_1_EXPORT) == [FORMAT_1]


def test_continued_format_1_export_verifies_and_gets_new_views(mixed_export: Path) -> None:
    assert verified_formats(mixed_export) == [FORMAT_1, FORMAT, FORMAT]
    assert (mixed_export / "views.sql").read_text() == views_sql()


def test_views_have_the_same_rows_and_types_in_both_formats(
    original: Path, mixed_export: Path
) -> None:
    with connect(original) as new, connect(mixed_export) as both:
        for table in TABLES:
            types = [column.type.upper() for column in table.columns] + ["DATE"]
            views = [database.sql(f"FROM {table.name} ORDER BY ALL") for database in (new, both)]
            assert [list(map(str, view.types)) for view in views] == [types, types]
            assert views[0].fetchall() == views[1].fetchall()


@pytest.mark.slow
def test_query_ignores_the_time_zone_of_the_machine(
    mixed_export: Path, records: list[BlockRecord]
) -> None:
    sql = "SELECT epoch_ms(block_time::TIMESTAMPTZ) FROM blocks ORDER BY height"
    command = [sys.executable, "-m", "tallystick", "audit", "query", mixed_export, sql, "--json"]
    output = subprocess.check_output(command, env=os.environ | {"TZ": "America/New_York"})
    assert json.loads(output)["rows"] == [[record.header.time_ms] for record in records[:-2]]


def test_row_checksums_do_not_depend_on_the_stored_quorum(
    original: Path, records: list[BlockRecord], tmp_path: Path
) -> None:
    other_quorum = [
        replace(record, certificate=replace(record.certificate, votes=record.certificate.votes[1:]))
        for record in records
    ]
    export(tmp_path, Source(other_quorum), FIRST)
    first_node, second_node = (
        read_manifest(path, FIRST, genesis()).tables for path in (original, tmp_path)
    )
    assert first_node["blocks"].sha256 != second_node["blocks"].sha256
    for name, summary in first_node.items():
        assert summary.rows_sha256 == second_node[name].rows_sha256


def test_row_checksums_follow_the_documented_encoding(original: Path) -> None:
    as_number = {pa.timestamp("ms", "UTC"): pa.int64(), pa.date32(): pa.int32()}
    for name, summary in read_manifest(original, THIRD, genesis()).tables.items():
        table = pq.ParquetFile(original / f"day={THIRD}/{name}.parquet").read()
        columns = [
            table[field.name].cast(as_number.get(field.type, field.type)).to_pylist()
            for field in table.schema
            if field.name != "certificate"
        ]
        encoded = b"".join(map(msgspec.msgpack.encode, zip(*columns, strict=True)))
        assert summary.rows_sha256 == sha256(encoded).hexdigest(), name


@pytest.mark.parametrize("checksum", ["00" * 32, None])
def test_false_row_checksum_fails_verification(folder: Path, checksum: str | None) -> None:
    forge_manifest(
        folder, FIRST, lambda manifest: manifest["tables"]["assets"].update(rows_sha256=checksum)
    )
    with pytest.raises(Mismatch, match="`tables` in its manifest does not match"):
        verified_formats(folder)


def test_files_must_have_the_format_of_their_manifest(folder: Path) -> None:
    forge_manifest(folder, FIRST, lambda manifest: manifest.update(format=FORMAT_1))
    with pytest.raises(Mismatch, match=f"does not have the columns of {FORMAT_1}"):
        verified_formats(folder)
