"""Tests that the memory-resident table behaves like a dict across any sequence of writes and
restarts.
"""

import os
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tallystick.network.wire.errors import OperationalError
from tallystick.node.core.ledger import schema
from tallystick.node.storage import resident_table
from tallystick.node.storage.encrypted_store import SealedStore
from tallystick.node.storage.key_encryption_key import KeyInMemory
from tallystick.node.storage.keyring import Keyring
from tallystick.node.storage.leveldb import LevelStore
from tallystick.node.storage.memory_store import MemoryStore
from tallystick.node.storage.resident_table import JOURNAL, PAGE, ResidentTable
from tallystick.node.storage.store_factory import HEIGHT_TABLES, open_store

KEY = KeyInMemory(bytes(32), "the test's")
NAMES = st.builds(
    lambda first, last: b"a" + first + bytes(16) + last,
    st.sampled_from([b"\x07\x00", b"\x07\x01", b"\x08\x00", b"\xff\xff"]),
    st.binary(min_size=2, max_size=2),
)
WRITES = st.dictionaries(NAMES, st.one_of(st.binary(max_size=300), st.none()), max_size=12)
ACCOUNT = b"a\x07\x00\x01" + b"a" * 17
NEIGHBOUR = ACCOUNT[:-1] + b"b"
"""An account in the same partition as `ACCOUNT`."""


class Disk:
    """A backing store, and a resident table on top of it that can be reopened."""

    def __init__(self, rows: dict[bytes, bytes] | None = None) -> None:
        self.store = MemoryStore(rows)
        self.table = self.opened()

    def opened(self) -> ResidentTable:
        return ResidentTable(b"a", self.store.scan)

    def write(self, pairs: dict[bytes, bytes | None]) -> None:
        self.store.write([self.table.write(pairs)])

    def rows(self, table: bytes) -> int:
        return sum(1 for _ in self.store.scan(table))


@pytest.fixture(autouse=True)
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resident_table, "PAGE_COST_BYTES_MIN", 40)


@settings(max_examples=40, deadline=None)
@given(
    st.dictionaries(NAMES, st.binary(max_size=300), max_size=20),
    st.lists(st.tuples(WRITES, st.booleans()), max_size=40),
    NAMES,
)
def test_any_history_gives_what_a_dictionary_holds(
    singly: dict[bytes, bytes], writes: list[tuple[dict[bytes, bytes | None], bool]], asked: bytes
) -> None:
    """`singly` holds rows in an earlier release's format. Each write has a flag that says whether
    the process restarts after it.
    """
    model, disk = dict(singly), Disk(singly)
    for pairs, ends in writes:
        disk.write(pairs)
        for name, row in pairs.items():
            if row is None:
                model.pop(name, None)
            else:
                model[name] = row
        assert dict(disk.table.frozen()) == dict(disk.opened().frozen()) == model
        if ends:
            disk.table = disk.opened()
        assert disk.table.get(asked) == model.get(asked)
    assert {name: disk.table.get(name) for name in model} == model


def test_the_journal_is_hardly_longer_than_the_table_and_old_rows_leave() -> None:
    draw = Random(3)
    names = [b"a" + draw.randbytes(20) for _ in range(2_000)]
    disk = Disk({name: bytes(90) for name in names})
    for _ in range(600):
        disk.write({draw.choice(names): draw.randbytes(90) for _ in range(20)})
    size = {table: sum(len(row) for _, row in disk.store.scan(table)) for table in (JOURNAL, PAGE)}
    assert (disk.rows(b"a"), disk.rows(PAGE)) == (0, 256)
    assert size[JOURNAL] < 1.2 * size[PAGE]
    assert dict(disk.opened().frozen()).keys() == set(names)


def test_a_row_of_the_journal_stays_until_every_page_holds_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(resident_table, "PAGE_COST_BYTES_MIN", 40)
    draw, disk, model = Random(4), Disk(), dict[bytes, bytes]()
    for number in range(600):
        name = b"a" + bytes([draw.randrange(256)]) + bytes(19)
        model[name] = b"%d" % number
        disk.write({name: model[name]})
        if number % 20 == 0:
            assert dict(disk.opened().frozen()) == model
    assert 200 < disk.rows(JOURNAL) < 600


def test_the_journal_stays_short_however_short_the_lives_are(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(resident_table, "PAGE_COST_BYTES_MIN", 150)
    disk = Disk()
    for _ in range(700):  # a page is due on every second restart
        disk.write({ACCOUNT: bytes(76)})
        disk.table = disk.opened()
    assert 256 < disk.rows(JOURNAL) < 600


def test_an_account_that_stands_in_anothers_row_is_not_there() -> None:
    """An account's creator chooses its keys, and can therefore embed a complete fake entry in its
    row.
    """
    forged = NEIGHBOUR[1:] + (5).to_bytes(4, "big") + b"false"
    disk = Disk()
    disk.write({ACCOUNT: forged})
    assert disk.table.get(NEIGHBOUR) is None
    disk.write({NEIGHBOUR: b"true"})
    assert (disk.table.get(ACCOUNT), disk.table.get(NEIGHBOUR)) == (forged, b"true")


def test_what_is_being_read_stands_still() -> None:
    disk = Disk()
    disk.write({ACCOUNT: b"old", NEIGHBOUR: b"old"})
    rows = disk.table.frozen()
    disk.write({ACCOUNT: b"new", NEIGHBOUR: None})
    assert dict(rows) == {ACCOUNT: b"old", NEIGHBOUR: b"old"}


def test_a_journal_or_page_that_lost_something_is_not_read() -> None:
    disk = Disk()
    for number in range(3):
        disk.write({ACCOUNT: b"%d" % number})
    journal = list(disk.store.scan(JOURNAL))
    for name, row in journal[:2]:
        disk.store.write([{name: None}])
        with pytest.raises(OperationalError, match="missing"):
            disk.opened()
        disk.store.write([{name: row[:-1]}])
        with pytest.raises(OperationalError, match="cut"):
            disk.opened()
        disk.store.write([{name: row}])
    disk.store.write([{PAGE + ACCOUNT[1:2]: bytes(8) + journal[0][1][:-1]}])
    with pytest.raises(OperationalError, match="cut"):
        disk.opened()


def rows_of(count: int) -> dict[bytes, bytes]:
    return {b"a" + os.urandom(20): os.urandom(60) for _ in range(count)}


def singly(folder: Path, rows: dict[bytes, bytes]) -> None:
    """Write an encrypted database in the format of earlier releases."""
    open_store(folder, [KEY]).close()
    store = SealedStore(LevelStore(folder), Keyring.open(folder, [KEY]), HEIGHT_TABLES)
    store.write([rows])
    store.close()


@pytest.fixture
def store(tmp_path: Path) -> Iterator[SealedStore]:
    opened = open_store(tmp_path / "data", [KEY])
    assert isinstance(opened, SealedStore)
    yield opened
    opened.close()


def test_a_ledger_of_an_earlier_release_goes_on(tmp_path: Path) -> None:
    rows = rows_of(300)
    singly(tmp_path, rows)
    for _ in range(4):
        store = open_store(tmp_path, [KEY])
        assert dict(store.scan(b"a")) == dict(store.scan(b"")) == rows
        changed = rows_of(50) | dict.fromkeys(list(rows)[:20], b"changed")
        store.write([changed])
        rows |= changed
        assert store.verify() == len(rows)
        store.close()


def test_a_backup_has_accounts_and_heights_of_one_moment(store: SealedStore) -> None:
    before = rows_of(50)
    store.write([before | {schema.FINAL: b"1"}])
    chunks = store.export([schema.ACCOUNT, schema.FINAL], 400)
    found = dict(next(chunks))
    store.write([dict.fromkeys(before, b"later") | {schema.FINAL: b"2"}])
    for chunk in chunks:
        found |= chunk
    assert found == before | {schema.FINAL: b"1"}


def test_nobody_sees_how_it_lies_on_the_disk(store: SealedStore) -> None:
    store.write([{ACCOUNT: b"row", b"t1": b"1"}])
    found = [row for letter in range(256) for row in store.scan(bytes([letter]))]
    assert found == list(store.scan(b"")) == [(ACCOUNT, b"row"), (b"t1", b"1")]


def test_what_is_staged_hides_the_row_in_memory(store: SealedStore) -> None:
    store.write([{ACCOUNT: b"old", NEIGHBOUR: b"old"}])
    store.stage({ACCOUNT: b"new", NEIGHBOUR: None})
    assert (store.get(ACCOUNT), store.get(NEIGHBOUR)) == (b"new", None)
    assert dict(store.scan(b"a")) == {ACCOUNT: b"new"}


def test_a_damaged_account_hides_no_block(tmp_path: Path) -> None:
    """The ledger still opens and only account reads fail, so it can be inspected and rebuilt from
    its blocks.
    """
    store = open_store(tmp_path, [KEY])
    store.write([{ACCOUNT: b"worth 10.00", b"m/final": b"1"}])
    store.close()
    below = LevelStore(tmp_path)
    ((name, row),) = below.scan(JOURNAL)
    below.write([{name: row[:-1] + bytes([row[-1] ^ 1])}])
    below.close()
    store = open_store(tmp_path, [KEY])
    assert store.get(b"m/final") == b"1"
    for read in (lambda: store.get(ACCOUNT), lambda: list(store.scan(b"a")), store.verify):
        with pytest.raises(OperationalError, match="cannot be decrypted"):
            read()
    store.close()
