"""Tests that comparing two diverged ledgers identifies the block, transaction and key, and shows
both sides.
"""

import json

import pytest
from msgspec.structs import replace

from tallystick.common.errors import OperationalError
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.proofs.receipts import OUTCOME
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import BLOCK_RECORD
from tallystick.node.core.ledger.ledger import Ledger, _encode
from tallystick.node.maintenance.verify.ledger_diff import Difference, StoredLedger, compare
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.replica_network import ReplicaNetwork
from tests.unit.node.maintenance.sample_ledgers import (
    build_populated_cluster,
    flip_byte,
    read_stored_rows,
)


@pytest.fixture(scope="module")
def cluster() -> ReplicaNetwork:
    return build_populated_cluster()


def compare_rows(
    cluster: ReplicaNetwork, rows_a: dict[bytes, bytes], rows_b: dict[bytes, bytes]
) -> Difference:
    sides = (
        StoredLedger("A's folder", MemoryStore(rows_a)),
        StoredLedger("B's folder", MemoryStore(rows_b)),
    )
    return compare(*sides, cluster.genesis)


def execute_block(cluster: ReplicaNetwork, ledger: Ledger, height: int) -> None:
    """Execute the test network's block at `height` with the current code, keeping its original
    certificate.
    """
    record = cluster.get_replica(0).ledger.block(height)
    assert record is not None
    bodies = [cluster.bodies.check(raw) for raw in record.bodies]
    layer = ledger.execute(ledger.link, record.header.time_ms, record.header.proposer, bodies)  # type: ignore[arg-type]
    ledger.apply(layer.link, record.certificate)


def build_rows_at_height(cluster: ReplicaNetwork, height: int) -> dict[bytes, bytes]:
    """Return the ledger's rows as of `height`."""
    store = MemoryStore()
    ledger = Ledger(cluster.genesis, store)
    for block_height in range(1, height + 1):
        execute_block(cluster, ledger, block_height)
    store.write([ledger.rows.drain()])
    return store.snapshot()


def test_identical_and_lagging_ledgers_compare_as_same(cluster: ReplicaNetwork) -> None:
    rows = read_stored_rows(cluster)
    assert compare_rows(cluster, rows, rows).kind == "same"
    difference = compare_rows(cluster, build_rows_at_height(cluster, 4), rows)
    assert (difference.kind, difference.height) == ("same", 4)
    assert difference.message == "the same chain up to block 4; A has 4 blocks and B 7"


def test_other_network_is_reported_as_genesis_difference(cluster: ReplicaNetwork) -> None:
    other_rows = {**read_stored_rows(cluster), schema.height_key(schema.LINK, 0): bytes(32)}
    assert compare_rows(cluster, read_stored_rows(cluster), other_rows).kind == "genesis"


def test_comparison_reports_first_differing_key_on_same_chain(cluster: ReplicaNetwork) -> None:
    rows = read_stored_rows(cluster)
    key = max(key for key in rows if key.startswith(schema.ACCOUNT))
    difference = compare_rows(
        cluster, rows, {**rows, key: flip_byte(rows[key], -1 + len(rows[key]))}
    )
    assert (difference.kind, difference.height) == ("rows", 7)
    assert [key for key, _, _ in difference.keys] == [key]
    assert key[1:].hex() in difference.message


def build_diverged_rows(
    cluster: ReplicaNetwork, monkeypatch: pytest.MonkeyPatch, height: int
) -> dict[bytes, bytes]:
    """Return a ledger from a simulated release that rejects every transfer from `height` on, so
    that it first diverges there.
    """
    from tallystick.contracts import outcomes, state_machine

    rows = build_rows_at_height(cluster, height - 1)
    store = MemoryStore(rows)
    ledger = Ledger(cluster.genesis, store)
    contracts = state_machine._CONTRACTS_BY_LEVEL[NEWEST]
    kind = next(kind for kind in contracts if kind.__name__ == "Transfer")
    with monkeypatch.context() as patch:
        patch.setitem(contracts, kind, lambda *_: outcomes.NOT_PERMITTED)
        execute_block(cluster, ledger, height)
    store.write([ledger.rows.drain()])
    return store.snapshot()


@pytest.mark.parametrize("height", [3, 4, 5])
def test_result_divergence_reports_transaction_and_key(
    cluster: ReplicaNetwork, monkeypatch: pytest.MonkeyPatch, height: int
) -> None:
    other_rows = build_diverged_rows(cluster, monkeypatch, height)
    difference = compare_rows(cluster, build_rows_at_height(cluster, height), other_rows)
    assert (difference.kind, difference.height, difference.transaction) == ("result", height, 0)
    assert set(difference.fields) == {"state_root", "receipts_root"}
    assert difference.agreeing_side == "A"
    first_key, value_a, value_b = difference.keys[0]
    assert first_key[:1] == schema.ACCOUNT
    assert value_a != value_b
    assert "own execution agrees with A" in difference.message
    # Comparing with the longer, complete ledger still identifies the block and the transaction.
    longer_difference = compare_rows(cluster, other_rows, read_stored_rows(cluster))
    assert (
        longer_difference.kind,
        longer_difference.height,
        longer_difference.transaction,
        longer_difference.agreeing_side,
    ) == (
        "result",
        height,
        0,
        "B",
    )


def test_divergence_report_includes_data_from_both_ledgers(
    cluster: ReplicaNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    difference = compare_rows(
        cluster, build_rows_at_height(cluster, 3), build_diverged_rows(cluster, monkeypatch, 3)
    )
    bundle = json.loads(json.dumps(difference.to_document()))
    assert bundle["format"] == "tallystick-divergence/1"
    for name in ("a", "b"):
        side = bundle[name]
        assert side["certificate"]["votes"]
        assert len(side["transactions"]) == len(side["outcomes"]) == 1
        assert OUTCOME.decode(bytes.fromhex(side["outcomes"][0]["bytes"])).height == 3
    assert bundle["a"]["header"] == bundle["b"]["header"]
    assert bundle["a"]["result"] != bundle["b"]["result"]
    assert bundle["own"]["result"] == bundle["a"]["result"]
    assert bundle["keys"][0]["table"] == "accounts"


def test_conflicting_blocks_at_same_height_identify_double_signers(cluster: ReplicaNetwork) -> None:
    rows = read_stored_rows(cluster)
    key = schema.height_key(schema.BLOCK, 6)
    record = BLOCK_RECORD.decode(rows[key])
    header = replace(record.header, time_ms=record.header.time_ms + 1)
    fork_rows = build_rows_at_height(cluster, 6)
    fork_rows[key] = _encode(replace(record, header=header))
    fork_rows[schema.height_key(schema.LINK, 6)] = bytes(32)
    difference = compare_rows(cluster, rows, fork_rows)
    assert (difference.kind, difference.height, difference.fields) == ("order", 6, ("time_ms",))
    signers = [vote.signer for vote in record.certificate.votes]
    assert difference.to_document()["signed_both"] == signers


def test_ledger_with_gap_cannot_be_compared(cluster: ReplicaNetwork) -> None:
    rows = read_stored_rows(cluster)
    rows_with_gap = {key: rows[key] for key in rows if key != schema.height_key(schema.LINK, 7)}
    with pytest.raises(OperationalError, match="the block hash for height 7 is missing"):
        compare_rows(cluster, rows_with_gap, rows)
