"""Tests the cache of state records: absent records cost no read, and memory stays bounded."""

from hashlib import sha256

import pytest

from tallystick.network.proofs.hold_records import attestation_key
from tallystick.network.proofs.state_map import StateMap
from tallystick.node.core.ledger import records as module
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.records import Records

PREFIXES = b"controls/", b"customer/", b"pending/", b"deal/", b"due/"


@pytest.mark.parametrize("count", [0, 3, 400])
def test_absent_records_need_no_disk_read_and_cache_is_bounded(
    count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "RECENT_BYTES_MAX", 16 * module.ENTRY_BYTES)
    values = {
        prefix + b"%d" % index: b"v%d" % index for prefix in PREFIXES for index in range(count)
    }
    reads, state_map = [], StateMap()
    state_map.load((sha256(key).digest(), bytes(32)) for key in values)

    def read_row(key: bytes) -> bytes:
        reads.append(key)
        return values[key.removeprefix(schema.RECORD)]

    records = Records(read_row, state_map)
    records.update(values)
    for prefix in (*PREFIXES, b"limits/", b"bank-limits/"):
        assert all(records.get(prefix + b"x%d" % index) is None for index in range(100))
    assert reads == []
    assert {key: records.get(key) for key in values} == values
    assert len(values) - len(reads) <= 16

    deletions = dict.fromkeys(values)
    state_map.commit(
        state_map.create_layer(None, {sha256(key).digest(): None for key in deletions})
    )
    records.update(deletions)
    assert not any(map(records.get, values))


def test_repeated_lookup_reads_once_and_sees_updates() -> None:
    key, stored, reads, state_map = b"due/1", {}, [], StateMap()

    def read_row(name: bytes) -> bytes:
        reads.append(name)
        return stored[name]

    records = Records(read_row, state_map)
    assert records.get(key) is None
    for value in (b"first", b"second", None, b"third"):
        stored[schema.RECORD + key] = value
        leaf = None if value is None else sha256(value).digest()
        state_map.commit(state_map.create_layer(None, {sha256(key).digest(): leaf}))
        records.update({key: value})
        assert [records.get(key), records.get(key)] == [value, value]
    assert len(reads) == 3

    for number in range(module.LOOKUPS_CACHED_MAX):
        records.get(b"absent/%d" % number)
    assert records.get(key) == b"third"
    assert len(reads) == 4


def test_latest_attestations_need_no_disk_read(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "ATTESTATIONS_CACHED_MAX", 3)
    values = {attestation_key(b"service", b"%d" % index): b"v%d" % index for index in range(5)}
    reads, state_map = [], StateMap()
    state_map.load((sha256(key).digest(), bytes(32)) for key in values)

    def read_row(key: bytes) -> bytes:
        reads.append(key.removeprefix(schema.RECORD))
        return values[reads[-1]]

    records = Records(read_row, state_map)
    records.update(values)
    assert {key: records.get(key) for key in values} == values
    assert reads == list(values)[:2]

    *_, replaced, deleted = values
    state_map.commit(state_map.create_layer(None, {sha256(deleted).digest(): None}))
    records.update({replaced: b"new", deleted: None})
    assert (records.get(replaced), records.get(deleted)) == (b"new", None)
