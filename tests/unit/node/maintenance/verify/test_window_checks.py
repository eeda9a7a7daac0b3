"""Tests that verification reports rows of open and closed expiry windows that do not match the
state record.
"""

import pytest
from msgspec.structs import replace

from tallystick.network.proofs.expiry_windows import (
    ENTRY_BYTES,
    decode_window_record,
    window_key,
    window_start,
)
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.schema import window_row_key
from tallystick.node.maintenance.verify.findings import Depth
from tests.unit.node.core.replica_network import STEADY, ReplicaNetwork
from tests.unit.node.maintenance.sample_ledgers import flip_byte, read_stored_rows, verify_rows

WINDOW_MS = 5_000


@pytest.fixture(scope="module")
def cluster() -> ReplicaNetwork:
    """Return a network with one open window, and one closed window that has three entries from two
    blocks.
    """
    cluster = ReplicaNetwork(parameters=replace(STEADY, window_ms=WINDOW_MS, idle_block_ms=1_000))
    soon_ms = cluster.now_ms + 10_000
    cluster.submit_one(0, cluster.issue())
    cluster.submit(0, *[cluster.pay(valid_until_ms=soon_ms) for _ in range(2)])
    cluster.run_until_idle()
    cluster.submit_one(0, cluster.pay(valid_until_ms=soon_ms))
    cluster.advance_time(20_000)
    cluster.submit_one(0, cluster.pay())
    return cluster


@pytest.fixture
def rows(cluster: ReplicaNetwork) -> dict[bytes, bytes]:
    return read_stored_rows(cluster)


def list_window_starts(rows: dict[bytes, bytes]) -> list[int]:
    """Return the start times of the non-empty windows, with the closed one first."""
    return sorted({int.from_bytes(key[1:9], "big") for key in rows if key[:1] == schema.CONSUMED})


def test_healthy_ledger_windows_verify(cluster: ReplicaNetwork, rows: dict[bytes, bytes]) -> None:
    assert verify_rows(cluster, rows, Depth.EXECUTE).findings == ()
    records = [
        decode_window_record(rows[schema.RECORD + window_key(start)])
        for start in list_window_starts(rows)
    ]
    kinds = [type(record).__name__ for record in records]
    assert (kinds[0], set(kinds[1:])) == ("ClosedWindow", {"OpenWindow"})
    assert records[0].count == 3
    assert list_window_starts(rows)[0] == window_start(list_window_starts(rows)[0], WINDOW_MS)


@pytest.mark.parametrize("which", [0, 1], ids=["closed", "open"])
@pytest.mark.parametrize("harm", ["a changed byte", "missing", "cut", "one entry less"])
def test_damaged_window_row_is_reported_by_window(
    cluster: ReplicaNetwork, rows: dict[bytes, bytes], which: int, harm: str
) -> None:
    start_ms = list_window_starts(rows)[which]
    key = window_row_key(start_ms, 0)
    value = rows.pop(key)
    if harm == "a changed byte":
        rows[key] = flip_byte(value, len(value) // 2)
    elif harm == "cut":
        rows[key] = value[:-1]
    elif harm == "one entry less" and len(value) > ENTRY_BYTES:
        rows[key] = value[ENTRY_BYTES:]
    findings = verify_rows(cluster, rows, Depth.MERKLE).findings
    assert any(finding.key == schema.RECORD + window_key(start_ms) for finding in findings), (
        findings
    )


def test_row_outside_any_window_is_reported(
    cluster: ReplicaNetwork, rows: dict[bytes, bytes]
) -> None:
    rows[window_row_key(list_window_starts(rows)[0], 9)] = bytes(ENTRY_BYTES)
    (finding,) = verify_rows(cluster, rows, Depth.MERKLE).findings
    assert "1 rows that belong to no expiry window" in finding.describe()
