"""Tests that reading ids and block hashes costs no more in a large database."""

from contextlib import closing
from itertools import count
from unittest.mock import Mock

import plyvel
import pytest

from localnet.aged_ledger import generate_hashes
from tallystick.common.errors import OperationalError
from tallystick.node.core.ledger import schema
from tallystick.node.maintenance.store_factory import create_scratch_store
from tallystick.node.storage import row_scans, seek_reader
from tallystick.node.storage.leveldb import LevelStore

KEYS = [schema.TAKEN + payment_id for payment_id in generate_hashes(1_000)]


@pytest.fixture
def database(monkeypatch):
    """Records the calls to the LevelDB database that the test opens next. Seeks take no time."""
    recorder, open_database = Mock(), plyvel.DB

    def open_recorded_database(*args, **options):
        real_database = open_database(*args, **options)
        for name in ("get", "raw_iterator", "write_batch", "close"):
            getattr(recorder, name).side_effect = getattr(real_database, name)
        return recorder

    monkeypatch.setattr(plyvel, "DB", open_recorded_database)
    monkeypatch.setattr(seek_reader, "thread_time_ns", lambda: 0)
    return recorder


def open_with_ids(folder):
    """Return a store that has every other key in a table file, and has not loaded its filter."""
    with closing(LevelStore(folder)) as store:
        store.write([{key: key for key in KEYS[::2]}])
    return closing(LevelStore(folder, filtered_table=schema.TAKEN))


def test_id_lookups_avoid_the_call_that_causes_compactions(tmp_path, database):
    with open_with_ids(tmp_path) as store:
        assert list(filter(None, map(store.get, KEYS))) == KEYS[::2]
        store.write([{KEYS[0]: None}])  # also loads the filter
        store.stage({KEYS[1]: KEYS[1], KEYS[2]: None})
        database.raw_iterator.reset_mock()
        assert list(filter(None, map(store.get, KEYS))) == [KEYS[1], *KEYS[4::2]]
    assert database.raw_iterator.call_count < 510
    assert database.get.call_count == 0


def test_slow_seeks_stay_within_their_budget(tmp_path, database, monkeypatch):
    seek_ns = 100 * seek_reader.BUDGET_NS_PER_READ
    monkeypatch.setattr(seek_reader, "thread_time_ns", count(step=seek_ns).__next__)
    with open_with_ids(tmp_path) as store:
        assert list(filter(None, map(store.get, KEYS))) == KEYS[::2]
    budget_ns = seek_reader.BUDGET_NS_MAX + len(KEYS) * seek_reader.BUDGET_NS_PER_READ
    assert database.raw_iterator.call_count == budget_ns // seek_ns


@pytest.mark.parametrize("select", [min, max])
def test_damaged_id_is_never_reported_as_unused(tmp_path, select):
    key = select(KEYS[::2])
    with open_with_ids(tmp_path):
        (table,) = tmp_path.glob("ledger/*.ldb")
    table.write_bytes(table.read_bytes().replace(key, bytes(len(key))))
    with (
        closing(LevelStore(tmp_path, filtered_table=schema.TAKEN)) as store,
        pytest.raises(OperationalError, match="cannot read key"),
    ):
        store.get(key)


@pytest.mark.parametrize("later_rows", [{}, {b"w1": bytes(8_192), b"w2": b""}])
def test_scan_reports_damage_in_its_last_rows(tmp_path, later_rows):
    with closing(LevelStore(tmp_path)) as store:
        store.write([{key: key for key in KEYS}, later_rows])
    LevelStore(tmp_path).close()  # moves the rows into a table file
    (table,) = tmp_path.glob("ledger/*.ldb")
    table.write_bytes(table.read_bytes().replace(max(KEYS), min(KEYS)))
    with closing(LevelStore(tmp_path, filtered_table=schema.TAKEN)) as store:
        for scan_rows in (
            store.load_filter_keys,
            store.verify,
            lambda: list(store.scan(schema.TAKEN)),
            lambda: list(store.export([schema.TAKEN], 4_096)),
        ):
            with pytest.raises(OperationalError, match="damaged after key"):
                scan_rows()


def test_encrypted_store_scans_only_the_requested_heights(tmp_path, monkeypatch):
    monkeypatch.setattr(row_scans, "scan_prefix", Mock(wraps=row_scans.scan_prefix))
    keys = [schema.height_key(schema.LINK, height) for height in range(600)]
    prefix = keys[256][:-1]
    with closing(create_scratch_store(tmp_path)) as store:
        store.write([dict.fromkeys(keys, b"hash")])
        assert [key for key, _ in store.scan(prefix)] == keys[256:512]
    assert row_scans.scan_prefix.call_args.args[1] == prefix
