"""Tests that instructions survive pruning, restoring, joining, repair and backups."""

import asyncio
from pathlib import Path
from typing import NamedTuple

import msgspec
import pytest
from msgspec.structs import replace

from tallystick.contracts.deadlines import id_reservation_ms
from tallystick.network.proofs.receipts import Outcome, Receipt, Status
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import body_id
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import BLOCK_RECORD, get_ended_payments
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.mempool.prechecks import find_existing_outcome
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.prune.block_completion import fill_missing_transactions
from tallystick.node.maintenance.prune.pruner import prune
from tallystick.node.maintenance.prune.unarchive import restore_blocks
from tallystick.node.maintenance.repair.rebuild import LedgerRebuilder
from tallystick.node.maintenance.verify.findings import Depth
from tallystick.node.maintenance.verify.row_checks import find_row_error
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.controls_network import ControlsNetwork
from tests.unit.node.core.review_network import SHORT, ReviewNetwork
from tests.unit.node.maintenance.backup.backups import verify_backup, write_backup
from tests.unit.node.maintenance.join.joiners import (
    FakeSnapshotSources,
    assert_matches_executed_ledger,
    run_join,
    select_table,
)
from tests.unit.node.maintenance.sample_ledgers import FakePeer, read_stored_rows, verify_rows


class InstructionScenario(NamedTuple):
    """Two authorizations that outlived their ids' reservation. One was then captured in part."""

    replicas: ControlsNetwork
    open: Outcome
    captured: Outcome
    captured_raw: bytes
    end_height: int


@pytest.fixture(scope="module")
def scenario() -> InstructionScenario:
    cluster = ControlsNetwork()
    cluster.waits()  # held at level 5 or later, so its window entry is not flagged
    raw = cluster.authorization()
    open_outcome, captured_outcome = cluster.outcome(cluster.authorization()), cluster.outcome(raw)
    cluster.advance_time(100_000)
    cluster.now_ms = resume_ms = cluster.now_ms + 2 * id_reservation_ms(SHORT)
    while cluster.get_replica(0).ledger.time_ms < resume_ms:
        cluster.advance_time(100)
    cluster.advance_time(SHORT.max_validity_ms + 5_000)
    capture_outcome = cluster.outcome(
        cluster.capture(captured_outcome.id, captured_outcome.digest, 60)
    )
    assert capture_outcome.reason == 0
    cluster.advance_time(2_000)
    return InstructionScenario(cluster, open_outcome, captured_outcome, raw, capture_outcome.height)


def read_latest_receipt(ledger: Ledger, initial_outcome: Outcome) -> Receipt:
    reader = LedgerReader(ledger)
    location = reader.locate(initial_outcome.account, initial_outcome.id)
    assert location is not None
    receipt = reader.receipt(location.height, location.index)
    assert body_id(receipt.transaction) == initial_outcome.body_id
    return receipt


def test_pruning_past_pending_instruction_is_reversible(
    scenario: InstructionScenario, tmp_path: Path
) -> None:
    cluster, store, archive = (
        scenario.replicas,
        MemoryStore(read_stored_rows(scenario.replicas)),
        Archive(tmp_path),
    )
    assert prune(store, cluster.genesis, archive).first > scenario.captured.height
    assert verify_rows(cluster, store.snapshot(), Depth.MERKLE).findings == ()
    ledger = Ledger(cluster.genesis, store)
    final_outcome = read_latest_receipt(ledger, scenario.captured).outcome
    assert (final_outcome.status, final_outcome.moved_minor) == (Status.SETTLED, (60,))
    body = cluster.bodies.check(scenario.captured_raw)
    assert isinstance(body, CheckedBody)
    known = find_existing_outcome(ledger, body)
    assert (known.height, known.index) == (final_outcome.height, final_outcome.index)
    reader = LedgerReader(ledger)
    assert reader.locate(scenario.open.account, scenario.open.id) is None
    assert reader.pending(scenario.open.account, scenario.open.id).digest == scenario.open.digest

    restore_blocks(store, cluster.genesis, archive, check_vote=cluster.keys.verify)
    assert verify_rows(cluster, store.snapshot(), Depth.EXECUTE).findings == ()
    assert (
        read_latest_receipt(Ledger(cluster.genesis, store), scenario.open).outcome == scenario.open
    )


def test_joined_node_has_receipt_of_pending_instruction(scenario: InstructionScenario) -> None:
    store, _ = run_join(scenario.replicas, FakeSnapshotSources(scenario.replicas))
    assert_matches_executed_ledger(scenario.replicas, store)
    ledger = Ledger(scenario.replicas.genesis, store)
    assert read_latest_receipt(ledger, scenario.open).outcome == scenario.open
    with pytest.raises(Refused) as raised:
        read_latest_receipt(ledger, scenario.captured)
    assert raised.value.reason is RejectReason.BELOW_SNAPSHOT

    source = scenario.replicas.get_replica(1).ledger
    assert fill_missing_transactions(store, lambda height: [source.block(height)]) == set()
    assert get_ended_payments(ledger.block(scenario.end_height)) == (scenario.captured_raw,)


def test_repair_and_backup_keep_pending_instructions(
    scenario: InstructionScenario, tmp_path: Path
) -> None:
    cluster, rows, target = scenario.replicas, read_stored_rows(scenario.replicas), MemoryStore()
    source = MemoryStore({key: row for key, row in rows.items() if key[:1] == schema.LINK})
    rebuilder = LedgerRebuilder(
        cluster.genesis, source, target, FakePeer(cluster).request_blocks, cluster.keys.verify
    )
    asyncio.run(rebuilder.run(cluster.get_replica(0).ledger.height))
    assert select_table(target.snapshot(), schema.RECORD) == select_table(rows, schema.RECORD)
    assert get_ended_payments(Ledger(cluster.genesis, target).block(scenario.end_height)) == (
        scenario.captured_raw,
    )
    verify_backup(cluster, write_backup(cluster, tmp_path / "backup", rows))


def test_verify_reports_modified_copy_of_completed_instruction(
    scenario: InstructionScenario,
) -> None:
    rows, key = (
        read_stored_rows(scenario.replicas),
        schema.height_key(schema.BLOCK, scenario.end_height),
    )
    rows[key] = msgspec.msgpack.encode(replace(BLOCK_RECORD.decode(rows[key]), ended=(b"other",)))
    assert [
        finding.key for finding in verify_rows(scenario.replicas, rows, Depth.MERKLE).findings
    ] == [key]


def test_block_below_level_4_keeps_old_format() -> None:
    cluster = ReviewNetwork(level=3)
    record = cluster.get_replica(0).ledger.block(
        cluster.decide_payment(cluster.waits().digest).height
    )
    assert len(record.outcomes) == 2
    assert get_ended_payments(record) == ()


def test_instruction_completed_in_same_block_returns_final_outcome() -> None:
    cluster = ControlsNetwork()
    raw = cluster.authorization()
    body = cluster.bodies.check(raw)
    capture = cluster.bodies.check(cluster.capture(body.transaction.id, body.digest, 100))
    token = cluster.submit(0, raw, capture.raw)
    assert cluster.measure_finality_ms(token) is not None
    first, second = cluster.replies[token]
    outcomes = cluster.outcomes_at(first.height)
    assert (first.height, len(outcomes)) == (second.height, 3)
    assert outcomes[first.index].status == Status.SETTLED
    assert (
        read_latest_receipt(cluster.get_replica(1).ledger, outcomes[0]).outcome
        == outcomes[first.index]
    )


@pytest.mark.parametrize("name", [b"pending/x", b"queue/x", b"netting/USD", b"calendar/USD"])
def test_shallowest_verification_decodes_records_of_newer_protocol_levels(name: bytes) -> None:
    assert find_row_error(schema.RECORD + name, b"damaged", "pbft") is not None
