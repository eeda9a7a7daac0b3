"""Contract tests for all stores: reads see both staged and durable writes, and only durable writes
survive a crash.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tallystick.network.wire.errors import InvariantError, OperationalError
from tallystick.node.storage.encrypted_store import SealedStore
from tallystick.node.storage.key_encryption_key import KeyInMemory
from tallystick.node.storage.leveldb import LevelStore
from tallystick.node.storage.memory_store import MemoryStore
from tallystick.node.storage.resident_table import INTERNAL_TABLES
from tallystick.node.storage.store_factory import open_store
from tests.unit.node.maintenance.disk import flip

Store = LevelStore | MemoryStore | SealedStore

KEY = KeyInMemory(bytes(range(32)), "test")


def sealed(folder: Path) -> Store:
    return open_store(folder, [KEY])


@pytest.fixture(params=["leveldb", "memory", "sealed"])
def store(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Store]:
    made: Store
    match request.param:
        case "leveldb":
            made = LevelStore(tmp_path / "data")
        case "sealed":
            made = sealed(tmp_path / "data")
        case _:
            made = MemoryStore()
    yield made
    made.close()


def test_a_staged_pair_is_readable_before_it_is_durable(store: Store) -> None:
    store.stage({b"a": b"1"})
    assert store.get(b"a") == b"1"
    assert list(store.scan(b"")) == [(b"a", b"1")]


def test_a_staged_deletion_hides_the_durable_pair(store: Store) -> None:
    store.write([{b"a": b"1", b"b": b"2"}])
    store.stage({b"a": None})
    assert store.get(b"a") is None
    assert list(store.scan(b"")) == [(b"b", b"2")]


def test_releasing_an_older_batch_keeps_the_newer_value_of_the_same_key(store: Store) -> None:
    store.stage({b"a": b"old"})
    first = store.mark
    store.stage({b"a": b"new"})
    second = store.mark
    store.write([{b"a": b"old"}])
    store.release(first)
    assert store.get(b"a") == b"new"
    store.write([{b"a": b"new"}])
    store.release(second)
    assert store.get(b"a") == b"new"


def test_delete_put_delete_of_one_key_never_shows_a_middle_value(store: Store) -> None:
    store.write([{b"a": b"0"}])
    batches: list[dict[bytes, bytes | None]] = [{b"a": None}, {b"a": b"1"}, {b"a": None}]
    marks = []
    for batch in batches:
        store.stage(batch)
        marks.append(store.mark)
    for batch, mark in zip(batches, marks, strict=True):
        store.write([batch])
        store.release(mark)
        assert store.get(b"a") is None


def test_several_batches_in_one_write_keep_their_order(store: Store) -> None:
    store.write([{b"a": b"1", b"b": b"1"}, {b"a": b"2", b"b": None}])
    assert store.get(b"a") == b"2"
    assert store.get(b"b") is None


def test_a_scan_is_of_its_moment_and_of_its_prefix(store: Store) -> None:
    store.write([{b"p/1": b"durable", b"q/1": b"other", b"p": b"short"}])
    store.stage({b"p/0": b"staged", b"p/1": b"newer"})
    scan = store.scan(b"p/")
    store.stage({b"p/2": b"late"})
    assert sorted(scan) == [(b"p/0", b"staged"), (b"p/1", b"newer")]


def test_tables_named_by_height_come_in_order_whatever_is_staged_among_them(store: Store) -> None:
    heights = {b"H" + height.to_bytes(8, "big"): b"%d" % height for height in range(0, 600, 3)}
    store.write([dict(reversed(heights.items()))])
    store.stage({b"H" + bytes(7) + b"\1": b"1", b"H" + bytes(7) + b"\3": None})
    expected = {**heights, b"H" + bytes(7) + b"\1": b"1"}
    del expected[b"H" + bytes(7) + b"\3"]
    assert list(store.scan(b"H")) == sorted(expected.items())


def test_releasing_what_was_never_staged_is_our_own_mistake(store: Store) -> None:
    with pytest.raises(InvariantError, match="never staged"):
        store.release(store.mark + 1)


def test_memory_forgets_what_was_not_written_when_it_crashes() -> None:
    store = MemoryStore()
    store.write([{b"a": b"1"}])
    store.stage({b"a": b"2", b"b": b"2"})
    store.lose_unsynced()
    assert (store.get(b"a"), store.get(b"b")) == (b"1", None)
    assert MemoryStore(store.snapshot()).get(b"a") == b"1"


_KEYS = st.binary(min_size=1, max_size=3).filter(lambda key: key[:1] not in INTERNAL_TABLES)
_BATCHES = st.lists(
    st.dictionaries(_KEYS, st.none() | st.binary(max_size=4), max_size=5), max_size=6
)


@settings(
    max_examples=60, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture]
)
@given(batches=_BATCHES, durable=st.integers(0, 6), prefix=st.binary(max_size=1))
def test_any_split_into_durable_and_staged_reads_like_a_plain_dictionary(
    tmp_path_factory: pytest.TempPathFactory,
    batches: list[dict[bytes, bytes | None]],
    durable: int,
    prefix: bytes,
) -> None:
    plain: dict[bytes, bytes] = {}
    folder = tmp_path_factory.mktemp("property")
    stores: list[Store] = [MemoryStore(), LevelStore(folder / "data"), sealed(folder / "sealed")]
    for number, batch in enumerate(batches):
        for key, value in batch.items():
            if value is None:
                plain.pop(key, None)
            else:
                plain[key] = value
        for store in stores:
            store.stage(batch)
            if number < durable:
                store.write([batch])
                store.release(store.mark)
    for store in stores:
        expected = sorted(pair for pair in plain.items() if pair[0].startswith(prefix))
        found = list(store.scan(prefix))
        # An encrypted store returns each row once, in no meaningful order.
        assert (sorted(found) if isinstance(store, SealedStore) else found) == expected
        assert all(store.get(key) == plain.get(key) for batch in batches for key in batch)
        store.close()


def test_a_second_opening_of_the_folder_is_refused_with_the_holder_named(tmp_path: Path) -> None:
    first = LevelStore(tmp_path / "data")
    with pytest.raises(OperationalError, match=r"in use by process [0-9]+"):
        LevelStore(tmp_path / "data")
    first.close()
    LevelStore(tmp_path / "data").close()


def test_a_flipped_byte_in_a_table_surfaces_at_the_read_and_in_the_audit(tmp_path: Path) -> None:
    store = LevelStore(tmp_path / "data", write_buffer_bytes=64 * 1024)
    for number in range(20):
        store.write([{b"k%05d" % (100 * number + i): bytes([i]) * 500 for i in range(100)}])
    store.close()
    for table in (tmp_path / "data" / "ledger").glob("*.ldb"):
        damaged = bytearray(table.read_bytes())
        damaged[len(damaged) // 3] ^= 0x40
        table.write_bytes(damaged)

    again = LevelStore(tmp_path / "data", write_buffer_bytes=64 * 1024)
    with pytest.raises(OperationalError, match="damaged after key"):
        again.verify()
    with pytest.raises(OperationalError, match="damaged after key"):
        list(again.scan(b"k"))
    with pytest.raises(OperationalError, match="cannot read key"):
        [again.get(b"k%05d" % number) for number in range(2_000)]
    again.close()


def test_a_database_that_cannot_be_opened_says_which(tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "ledger").write_bytes(b"a file where a folder belongs")
    with pytest.raises(OperationalError, match="cannot open the database"):
        LevelStore(tmp_path / "data")


def test_a_flipped_bit_in_the_log_is_not_a_torn_tail(tmp_path: Path) -> None:
    """Only an unacknowledged write at the end of the log may be missing."""
    store = LevelStore(tmp_path)
    for number in range(50):
        store.write([{b"%d" % number: bytes(400)}])
    store.close()
    [log] = (tmp_path / "ledger").glob("*.log")
    flip(log, log.stat().st_size // 2)
    with pytest.raises(OperationalError, match="files are damaged"):
        LevelStore(tmp_path)


def test_a_database_without_its_current_file_is_not_begun_anew(tmp_path: Path) -> None:
    """LevelDB would create an empty database and delete the tables, so one lost rename would
    destroy the ledger.
    """
    store = LevelStore(tmp_path, write_buffer_bytes=64 * 1024)
    for number in range(3):
        store.write([{b"%d %d" % (number, i): bytes(500) for i in range(100)}])
    store.close()
    files = tmp_path / "ledger"
    current = (files / "CURRENT").read_bytes()
    (files / "CURRENT").unlink()
    with pytest.raises(OperationalError, match="files are damaged"):
        LevelStore(tmp_path)
    (files / "CURRENT").write_bytes(current)
    again = LevelStore(tmp_path)
    assert again.verify() == 300
    again.close()


def test_a_database_whose_making_was_cut_short_is_made_then(tmp_path: Path) -> None:
    (tmp_path / "ledger").mkdir()
    (tmp_path / "ledger" / "MANIFEST-000001").write_bytes(b"cut")
    LevelStore(tmp_path).close()


def test_an_audit_counts_every_pair(tmp_path: Path) -> None:
    store = LevelStore(tmp_path / "data")
    store.write([{b"%d" % number: b"" for number in range(1_000)}])
    assert store.verify() == 1_000
    store.close()
