"""Tests for the Bloom filter that answers most lookups of absent keys from memory. It must never
hide an existing row.
"""

from collections.abc import Iterable
from pathlib import Path

import pytest

from tallystick.common.errors import OperationalError
from tallystick.node.storage import bloom_filter
from tallystick.node.storage.bloom_filter import TableKeyFilter
from tallystick.node.storage.leveldb import LevelStore
from tallystick.node.storage.row_crypto import mark, unmarked
from tests.unit.node.storage import sealed_folder

TABLE = b"t"


def make_rows(begin: int, end: int) -> dict[bytes, bytes | None]:
    return {TABLE + number.to_bytes(16, "big"): b"row" for number in range(begin, end)}


def open_filtered_store(folder: Path) -> LevelStore:
    return LevelStore(folder, filtered_table=TABLE)


def has_rows(store: LevelStore, rows: Iterable[bytes]) -> bool:
    """Return True if all `rows` are readable and none is reported as absent."""
    rows = set(rows)
    return not store.find_missing_keys(rows) and all(store.get(name) == b"row" for name in rows)


def test_existing_rows_are_never_reported_absent(tmp_path: Path) -> None:
    """There are more existing keys than one write loads into the filter. All rows must be found
    throughout.
    """
    old_rows = make_rows(0, 2 * bloom_filter.KEYS_PER_WRITE_MAX + 10)
    previous_store = open_filtered_store(tmp_path)
    previous_store.write([old_rows])
    previous_store.close()
    store = open_filtered_store(tmp_path)
    for number in range(5):
        assert has_rows(store, old_rows), f"after {number} writes"
        store.write([{b"other": b"%d" % number}])
    store.close()


def test_row_is_found_immediately_after_write(tmp_path: Path) -> None:
    store = open_filtered_store(tmp_path)
    store.write([{b"first": b""}])  # finishes loading the existing keys
    for number in range(50):
        new_rows = make_rows(number, number + 1)
        store.stage(new_rows)
        mark_after_stage = store.mark
        assert has_rows(store, new_rows)
        store.write([new_rows])
        assert has_rows(store, new_rows)
        store.release(mark_after_stage)
        assert has_rows(store, new_rows)
    absent_keys = {TABLE + b"\xff" * 16}
    assert store.find_missing_keys(absent_keys) == absent_keys
    store.close()


def test_encrypted_store_reports_absent_keys_in_plaintext(tmp_path: Path) -> None:
    store = sealed_folder.opened(tmp_path)
    store.write([make_rows(0, 100)])
    store.write([{b"other": b""}])
    absent_keys, staged = make_rows(100, 200).keys(), make_rows(200, 210)
    store.stage(staged)
    assert len(store.find_missing_keys(absent_keys)) >= 99
    for present_rows in (make_rows(0, 100), staged):
        assert not store.find_missing_keys(present_rows.keys())
        assert store.find_missing_keys(
            absent_keys | present_rows.keys()
        ) == store.find_missing_keys(absent_keys)
    assert store.find_missing_keys(set()) == set()
    store.close()


def test_filter_reports_no_key_as_absent_until_loaded(tmp_path: Path) -> None:
    previous_store, old_rows = (
        open_filtered_store(tmp_path),
        make_rows(0, bloom_filter.KEYS_PER_WRITE_MAX),
    )
    previous_store.write([old_rows])
    previous_store.close()
    store = open_filtered_store(tmp_path)
    # Hashes vary between processes. In about 1 of 600, an absent key collides with an existing one.
    bits = bytearray(bloom_filter.FILTER_BYTES)
    mark(old_rows, bits)
    absent_keys = unmarked(make_rows(10_000, 10_100), bits)
    assert len(absent_keys) > 90
    for writes in range(3):
        # The first write loads all existing keys, and the second detects that none are left.
        assert store.find_missing_keys(absent_keys) == (set() if writes < 2 else absent_keys)
        store.write([{}])
    store.close()


def test_corrupt_table_halts_instead_of_reporting_absent(tmp_path: Path) -> None:
    """If a key were missing from the filter, an earlier payment could be ordered again."""
    previous_store = LevelStore(tmp_path, write_buffer_bytes=64 * 1024)
    for begin in range(0, 4_000, 500):
        previous_store.write([make_rows(begin, begin + 500)])
    previous_store.close()
    for table in (tmp_path / "ledger").glob("*.ldb"):
        damaged = bytearray(table.read_bytes())
        damaged[len(damaged) // 3] ^= 0x40
        table.write_bytes(damaged)
    store = open_filtered_store(tmp_path)
    with pytest.raises(OperationalError, match="damaged after key"):
        store.write([{b"other": b""}])
    assert store._filter is not None
    assert not store._filter.find_missing_keys({TABLE + b"unheard of"})
    store.close()


def test_rebuild_removes_deleted_keys_from_filter(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bloom_filter, "DELETED_KEYS_MIN", 10)
    monkeypatch.setattr(bloom_filter, "REBUILT_PER_WRITE", 30)
    store = open_filtered_store(tmp_path)
    store.write([make_rows(100, 300)])
    key_filter = store._filter
    assert key_filter is not None
    deleted_rows, live_rows = make_rows(100, 210), make_rows(210, 300)
    for number, deletions in enumerate([make_rows(100, 199), make_rows(199, 210), *[{}] * 6]):
        # The row written with the last deletions sorts before all keys that are scanned at that
        # point.
        new_rows = make_rows(number, number + 1)
        store.write([new_rows | dict.fromkeys(deletions)])
        live_rows |= new_rows
        assert has_rows(store, live_rows)
        assert key_filter.cursor is None or not key_filter.find_missing_keys(deleted_rows)
    assert len(key_filter.find_missing_keys(deleted_rows)) >= 109
    store.close()


def test_filter_reports_only_unknown_keys_as_absent() -> None:
    key_filter = TableKeyFilter(TABLE)
    added_keys, absent_keys = list(make_rows(0, 500)), list(make_rows(500, 1_000))
    key_filter.add(added_keys)
    assert not key_filter.find_missing_keys(absent_keys), "before the old names are read"
    key_filter.load_next_keys(iter(()))
    assert not key_filter.find_missing_keys(added_keys)
    assert len(key_filter.find_missing_keys(absent_keys)) >= 490, (
        "128 million bits hold 500 names apart"
    )
