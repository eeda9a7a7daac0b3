"""Tests that instructions survive pruning, restoring, joining, repair and backups."""

import asyncio
from pathlib import Path
from typing import NamedTuple

import msgspec
import pytest
from msgspec.structs import replace

from tallystick.contracts import id_reserved_ms
from tallystick.network.proofs.receipts import Outcome, Receipt, Status
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import body_id
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import BLOCK_RECORD, ended_in
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.mempool.prechecks import known_outcome
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.prune.block_completion import fill
from tallystick.node.maintenance.prune.pruner import prune
from tallystick.node.maintenance.prune.unarchive import restore_blocks
from tallystick.node.maintenance.repair.rebuild import LedgerRebuilder
from tallystick.node.maintenance.verify.findings import Depth
from tallystick.node.maintenance.verify.row_checks import row_fault
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.controlled import Controlled
from tests.unit.node.core.waiting import SHORT, Waiting
from tests.unit.node.maintenance.backup.test_backup import made, taken
from tests.unit.node.maintenance.join.joiners import Members, equals_executed, joined, table
from tests.unit.node.maintenance.stage import Peer, looked, stored


class Story(NamedTuple):
    """Two authorizations that outlived their ids' reservation. One was then captured in part."""

    lab: Controlled
    open: Outcome
    captured: Outcome
    captured_raw: bytes
    end_height: int


@pytest.fixture(scope="module")
def story() -> Story:
    lab = Controlled()
    lab.waits()  # held at level 5, so its window entry is not flagged
    raw = lab.authorization()
    open_, captured = lab.outcome(lab.authorization()), lab.outcome(raw)
    lab.pass_time(100_000)
    lab.now_ms = back_ms = lab.now_ms + 2 * id_reserved_ms(SHORT)
    while lab.core(0).ledger.time_ms < back_ms:
        lab.pass_time(100)
    lab.pass_time(SHORT.max_validity_ms + 5_000)
    end = lab.outcome(lab.capture(captured.id, captured.digest, 60))
    assert end.reason == 0
    lab.pass_time(2_000)
    return Story(lab, open_, captured, raw, end.height)


def latest(ledger: Ledger, began: Outcome) -> Receipt:
    reader = LedgerReader(ledger)
    place = reader.locate(began.account, began.id)
    assert place is not None
    receipt = reader.receipt(place.height, place.index)
    assert body_id(receipt.transaction) == began.body_id
    return receipt


def test_pruning_passes_a_pending_instruction_and_can_be_undone(
    story: Story, tmp_path: Path
) -> None:
    lab, store, archive = story.lab, MemoryStore(stored(story.lab)), Archive(tmp_path)
    assert prune(store, lab.genesis, archive).first > story.captured.height
    assert looked(lab, store.snapshot(), Depth.MERKLE).findings == ()
    ledger = Ledger(lab.genesis, store)
    end = latest(ledger, story.captured).outcome
    assert (end.status, end.moved_minor) == (Status.SETTLED, (60,))
    body = lab.bodies.check(story.captured_raw)
    assert isinstance(body, CheckedBody)
    answer = known_outcome(ledger, body)
    assert (answer.height, answer.index) == (end.height, end.index)
    reader = LedgerReader(ledger)
    assert reader.locate(story.open.account, story.open.id) is None
    assert reader.pending(story.open.account, story.open.id).digest == story.open.digest

    restore_blocks(store, lab.genesis, archive, check_vote=lab.keys.verify)
    assert looked(lab, store.snapshot(), Depth.EXECUTE).findings == ()
    assert latest(Ledger(lab.genesis, store), story.open).outcome == story.open


def test_a_joined_node_has_the_receipt_of_a_pending_instruction(story: Story) -> None:
    store, _ = joined(story.lab, Members(story.lab))
    equals_executed(story.lab, store)
    ledger = Ledger(story.lab.genesis, store)
    assert latest(ledger, story.open).outcome == story.open
    with pytest.raises(Refused) as refused:
        latest(ledger, story.captured)
    assert refused.value.reason is RejectReason.BELOW_SNAPSHOT

    source = story.lab.core(1).ledger
    assert fill(store, lambda height: [source.block(height)]) == []
    assert ended_in(ledger.block(story.end_height)) == (story.captured_raw,)


def test_a_repair_and_a_backup_keep_what_is_pending(story: Story, tmp_path: Path) -> None:
    lab, rows, target = story.lab, stored(story.lab), MemoryStore()
    source = MemoryStore({key: row for key, row in rows.items() if key[:1] == schema.LINK})
    work = LedgerRebuilder(lab.genesis, source, target, Peer(lab).ask, lab.keys.verify)
    asyncio.run(work.run(lab.core(0).ledger.height))
    assert table(target.snapshot(), schema.RECORD) == table(rows, schema.RECORD)
    assert ended_in(Ledger(lab.genesis, target).block(story.end_height)) == (story.captured_raw,)
    taken(lab, made(lab, tmp_path / "backup", rows))


def test_verification_finds_a_changed_copy_of_an_ended_instruction(story: Story) -> None:
    rows, key = stored(story.lab), schema.at_height(schema.BLOCK, story.end_height)
    rows[key] = msgspec.msgpack.encode(replace(BLOCK_RECORD.decode(rows[key]), ended=(b"other",)))
    assert [each.key for each in looked(story.lab, rows, Depth.MERKLE).findings] == [key]


def test_below_level_4_a_block_keeps_the_format_that_older_releases_read() -> None:
    lab = Waiting()
    record = lab.core(0).ledger.block(lab.decides(lab.waits().digest).height)
    assert len(record.outcomes) == 2
    assert ended_in(record) == ()


def test_a_client_gets_the_final_outcome_of_an_instruction_that_ends_in_its_own_block() -> None:
    lab = Controlled()
    raw = lab.authorization()
    body = lab.bodies.check(raw)
    capture = lab.bodies.check(lab.capture(body.transaction.id, body.digest, 100))
    token = lab.submit(0, raw, capture.raw)
    assert lab.answered(token) is not None
    first, second = lab.told[token]
    outcomes = lab.outcomes(first.height)
    assert (first.height, len(outcomes)) == (second.height, 3)
    assert outcomes[first.index].status == Status.SETTLED
    assert latest(lab.core(1).ledger, outcomes[0]).outcome == outcomes[first.index]


@pytest.mark.parametrize("name", [b"pending/x", b"queue/x", b"netting/USD", b"calendar/USD"])
def test_the_first_depth_of_verification_decodes_the_records_of_later_levels(name: bytes) -> None:
    assert row_fault(schema.RECORD + name, b"damaged", "pbft") is not None
