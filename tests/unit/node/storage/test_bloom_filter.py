"""Tests for the Bloom filter that answers most lookups of absent keys from memory. It must never
hide an existing row.
"""

from collections.abc import Iterable
from pathlib import Path

import pytest

from tallystick.network.wire.errors import OperationalError
from tallystick.node.storage import bloom_filter
from tallystick.node.storage.bloom_filter import NameFilter
from tallystick.node.storage.leveldb import LevelStore
from tallystick.node.storage.row_crypto import mark, unmarked
from tests.unit.node.storage import sealed_folder

TABLE = b"t"


def names(begin: int, end: int) -> dict[bytes, bytes | None]:
    return {TABLE + number.to_bytes(16, "big"): b"row" for number in range(begin, end)}


def opened(folder: Path) -> LevelStore:
    return LevelStore(folder, mostly_absent=TABLE)


def has(store: LevelStore, rows: Iterable[bytes]) -> bool:
    """Return True if all `rows` are readable and none is reported as absent."""
    rows = set(rows)
    return not store.lacking(rows) and all(store.get(name) == b"row" for name in rows)


def test_no_row_of_an_earlier_life_is_taken_for_absent(tmp_path: Path) -> None:
    """There are more existing keys than one write loads into the filter. All rows must be found
    throughout.
    """
    old = names(0, 2 * bloom_filter.NAMES_PER_WRITE_MAX + 10)
    before = opened(tmp_path)
    before.write([old])
    before.close()
    store = opened(tmp_path)
    for number in range(5):
        assert has(store, old), f"after {number} writes"
        store.write([{b"other": b"%d" % number}])
    store.close()


def test_a_row_is_found_from_its_write_on(tmp_path: Path) -> None:
    store = opened(tmp_path)
    store.write([{b"first": b""}])  # finishes loading the existing keys
    for number in range(50):
        new = names(number, number + 1)
        store.stage(new)
        staged = store.mark
        assert has(store, new)
        store.write([new])
        assert has(store, new)
        store.release(staged)
        assert has(store, new)
    unheard = {TABLE + b"\xff" * 16}
    assert store.lacking(unheard) == unheard
    store.close()


def test_a_sealed_store_answers_with_the_names_that_it_was_asked_for(tmp_path: Path) -> None:
    store = sealed_folder.opened(tmp_path)
    store.write([names(0, 100)])
    store.write([{b"other": b""}])
    new, staged = names(100, 200).keys(), names(200, 210)
    store.stage(staged)
    assert len(store.lacking(new)) >= 99
    for known in (names(0, 100), staged):
        assert not store.lacking(known.keys())
        assert store.lacking(new | known.keys()) == store.lacking(new)
    assert store.lacking(set()) == set()
    store.close()


def test_nothing_is_said_while_old_names_are_left(tmp_path: Path) -> None:
    before, old = opened(tmp_path), names(0, bloom_filter.NAMES_PER_WRITE_MAX)
    before.write([old])
    before.close()
    store = opened(tmp_path)
    # Hashes vary between processes. In about 1 of 300, an absent key collides with an existing one.
    bits = bytearray(bloom_filter.FILTER_BYTES)
    mark(old, bits)
    strangers = unmarked(names(10_000, 10_100), bits)
    assert len(strangers) > 90
    for writes in range(3):
        # The first write loads all existing keys, and the second detects that none are left.
        assert store.lacking(strangers) == (set() if writes < 2 else strangers)
        store.write([{}])
    store.close()


def test_a_rotten_name_stops_the_node_and_is_never_taken_for_absent(tmp_path: Path) -> None:
    """If a key were missing from the filter, an earlier payment could be ordered again."""
    before = LevelStore(tmp_path, write_buffer_bytes=64 * 1024)
    for begin in range(0, 4_000, 500):
        before.write([names(begin, begin + 500)])
    before.close()
    for table in (tmp_path / "ledger").glob("*.ldb"):
        damaged = bytearray(table.read_bytes())
        damaged[len(damaged) // 3] ^= 0x40
        table.write_bytes(damaged)
    store = opened(tmp_path)
    with pytest.raises(OperationalError, match="damaged after key"):
        store.write([{b"other": b""}])
    assert store._filter is not None
    assert not store._filter.lacking({TABLE + b"unheard of"})
    store.close()


def test_names_that_were_deleted_leave_the_filter_while_it_answers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bloom_filter, "DELETED_KEYS_MIN", 10)
    monkeypatch.setattr(bloom_filter, "RENEWED_PER_WRITE", 30)
    store = opened(tmp_path)
    store.write([names(100, 300)])
    names_of = store._filter
    assert names_of is not None
    gone, kept = names(100, 210), names(210, 300)
    for number, lost in enumerate([names(100, 199), names(199, 210), *[{}] * 6]):
        # The row written with the last deletions sorts before all keys that are scanned at that
        # point.
        new = names(number, number + 1)
        store.write([new | dict.fromkeys(lost)])
        kept |= new
        assert has(store, kept)
        assert names_of.cursor is None or not names_of.lacking(gone)
    assert len(names_of.lacking(gone)) >= 109
    store.close()


def test_it_lacks_what_it_never_heard_of_and_nothing_else() -> None:
    few = NameFilter(TABLE)
    heard, unheard = list(names(0, 500)), list(names(500, 1_000))
    few.add(heard)
    assert not few.lacking(unheard), "before the old names are read"
    few.read_on(iter(()))
    assert not few.lacking(heard)
    assert len(few.lacking(unheard)) >= 490, "128 million bits hold 500 names apart"
