"""Tests that verify, re-execute, join, prune, restore, backup and repair work on a ledger with held
payments.
"""

import asyncio
from pathlib import Path

import msgspec
import pytest

from tallystick.contracts import id_reserved_ms
from tallystick.network.proofs.receipts import Outcome, Status
from tallystick.network.proofs.state_records import key_of
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.transactions.codec import body_id
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.sync.block_outlines import blanked
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tallystick.node.maintenance.backup_segments import BACKED_UP
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.prune.pruner import prune
from tallystick.node.maintenance.prune.unarchive import restore_blocks
from tallystick.node.maintenance.repair.rebuild import LedgerRebuilder
from tallystick.node.maintenance.verify.findings import Depth
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.waiting import SHORT, Waiting, with_every_end
from tests.unit.node.maintenance.backup.test_backup import made, taken
from tests.unit.node.maintenance.join.joiners import Members, equals_executed, joined, table
from tests.unit.node.maintenance.stage import Peer, looked, stored

ENDS = {
    "released": Status.SETTLED,
    "denied": Status.REJECTED,
    "lapsed": Status.EXPIRED,
    "waits": Status.HELD,
}


@pytest.fixture(scope="module")
def stage() -> tuple[Waiting, dict[str, Outcome]]:
    return with_every_end()


@pytest.mark.parametrize("level", list(Depth))
def test_it_is_sound_and_executes_to_the_same_bytes_again(
    stage: tuple[Waiting, dict[str, Outcome]], level: Depth
) -> None:
    assert looked(stage[0], stored(stage[0]), level).findings == ()


def test_what_has_ended_or_run_out_is_stored_no_more(
    stage: tuple[Waiting, dict[str, Outcome]],
) -> None:
    lab, began = stage
    many = schema.RECORD + b"waiting/", schema.RECORD + b"attested/"
    assert [key[-32:] for key in stored(lab) if key.startswith(many)] == [began["waits"].digest] * 2


def test_a_changed_place_of_an_end_is_found(stage: tuple[Waiting, dict[str, Outcome]]) -> None:
    lab, _ = stage
    rows = stored(lab)
    ends = table(rows, schema.ENDED)
    assert len(ends) == 3
    for key in ends:
        without = {name: row for name, row in rows.items() if name != key}
        for damaged in ({**rows, key: bytes(20)}, without):
            assert key in {each.key for each in looked(lab, damaged, Depth.MERKLE).findings}


def ends_in(ledger: Ledger, began: dict[str, Outcome]) -> dict[str, Status]:
    """Return each payment's status, checking that its receipt contains the signed transaction."""
    reader, found = LedgerReader(ledger), {}
    for name, outcome in began.items():
        place = reader.locate(AccountId(outcome.account), PaymentId(outcome.id))
        assert place is not None
        receipt = reader.receipt(place.height, place.index)
        assert body_id(receipt.transaction) == outcome.body_id
        found[name] = Status(receipt.outcome.status)
    return found


def test_readers_are_told_how_each_ended(stage: tuple[Waiting, dict[str, Outcome]]) -> None:
    lab, began = stage
    assert ends_in(lab.core(1).ledger, began) == ENDS


def test_whoever_joins_has_the_same_state(stage: tuple[Waiting, dict[str, Outcome]]) -> None:
    store, _ = joined(stage[0], Members(stage[0]))
    equals_executed(stage[0], store)
    assert table(store.snapshot(), schema.ENDED) == table(stored(stage[0]), schema.ENDED)


def test_it_is_rebuilt_from_a_peer(stage: tuple[Waiting, dict[str, Outcome]]) -> None:
    lab, _ = stage
    rows, target = stored(lab), MemoryStore()
    source = MemoryStore({key: row for key, row in rows.items() if key[:1] == schema.LINK})
    work = LedgerRebuilder(lab.genesis, source, target, Peer(lab).ask, lab.keys.verify)
    assert asyncio.run(work.run(lab.core(0).ledger.height)).link == lab.core(0).ledger.link
    for letter in (schema.RECORD, schema.ENDED, schema.ACCOUNT):
        assert table(target.snapshot(), letter) == table(rows, letter)


def test_a_backup_holds_what_waits(
    stage: tuple[Waiting, dict[str, Outcome]], tmp_path: Path
) -> None:
    taken(stage[0], made(stage[0], tmp_path / "backup", stored(stage[0])))


def test_old_blocks_go_with_their_ends_and_come_back(tmp_path: Path) -> None:
    lab, began = with_every_end()
    lab.pass_time(430_000)
    store, whole = MemoryStore(stored(lab)), stored(lab)
    archive = Archive(tmp_path)
    assert prune(store, lab.genesis, archive).blocks > 7
    assert looked(lab, store.snapshot(), Depth.MERKLE).findings == ()
    assert len(table(store.snapshot(), schema.ENDED)) < len(table(whole, schema.ENDED)) == 4
    restore_blocks(store, lab.genesis, archive, check_vote=lab.keys.verify)
    assert looked(lab, store.snapshot(), Depth.EXECUTE).findings == ()
    assert ends_in(Ledger(lab.genesis, store), began) == ENDS | {"waits": Status.EXPIRED}


@pytest.mark.parametrize("has_bytes", [True, False], ids=["whole block", "outline"])
def test_after_an_outage_a_held_payment_does_not_delay_pruning(
    tmp_path: Path, has_bytes: bool
) -> None:
    lab = Waiting(parameters=SHORT)
    held, ledger, archive = lab.waits(), lab.core(0).ledger, Archive(tmp_path)
    store, known = MemoryStore(), dict[bytes, bytes]()

    def pruned() -> LedgerReader:
        """Apply the node's new writes to the pruned copy of its ledger, and prune that again."""
        rows, first = stored(lab), not known
        store.write([{key: rows.get(key) for key, _ in rows.items() ^ known.items()}])
        known.clear()
        known.update(rows)
        if first and not has_bytes:
            outline = msgspec.msgpack.encode(blanked(ledger.block(held.height)))
            store.write([{schema.at_height(schema.BLOCK, held.height): outline}])
        prune(store, lab.genesis, archive)
        assert looked(lab, store.snapshot(), Depth.MERKLE).findings == ()
        reopened = Ledger(lab.genesis, store)
        assert reopened.first > held.height
        return LedgerReader(reopened)

    lab.now_ms = back_ms = lab.now_ms + 2 * id_reserved_ms(SHORT)
    while ledger.time_ms < back_ms:
        lab.pass_time(100)
    reader = pruned()
    record = reader.pending(held.account, held.id)
    assert (record.digest, body_id(record.instruction)) == (held.digest, held.body_id)
    assert reader.locate(held.account, held.id) is None
    bank = reader.account(held.account).participant
    assert reader.proven(key_of(f"waiting/{bank}/{held.digest.hex()}")).value is not None
    assert schema.CARRIED in BACKED_UP

    lab.pass_time(5_000)
    reader = pruned()
    place = reader.locate(held.account, held.id)
    if has_bytes:
        receipt = reader.receipt(place.height, place.index)
        assert receipt.outcome.status == Status.EXPIRED
        assert body_id(receipt.transaction) == held.body_id
    else:  # a level 3 block does not store the payments that it ends
        with pytest.raises(Refused, match="BELOW_SNAPSHOT"):
            reader.receipt(place.height, place.index)

    lab.now_ms += 2 * id_reserved_ms(SHORT)
    lab.pass_time(2_000)
    assert pruned().pending(held.account, held.id) is None
    assert not table(store.snapshot(), schema.CARRIED)
