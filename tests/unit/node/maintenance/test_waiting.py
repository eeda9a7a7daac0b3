"""Tests that verify, re-execute, join, prune, restore, backup and repair work on a ledger with held
payments.
"""

import asyncio
from pathlib import Path

import pytest

from tallystick.contracts import id_reserved_ms
from tallystick.network.proofs.receipts import Outcome, Status
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.transactions.codec import body_id
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.sync.ledger_reader import LedgerReader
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


def test_after_a_long_outage_a_block_stays_until_its_payer_could_learn_the_end(
    tmp_path: Path,
) -> None:
    lab = Waiting(parameters=SHORT)
    began = {"it": lab.waits()}
    height, ledger = began["it"].height, lab.core(0).ledger

    def pruned() -> Ledger:
        store = MemoryStore(stored(lab))
        assert prune(store, lab.genesis, Archive(tmp_path / str(ledger.height))).blocks
        assert looked(lab, store.snapshot(), Depth.MERKLE).findings == ()
        return Ledger(lab.genesis, store)

    lab.now_ms = back_ms = lab.now_ms + 2 * id_reserved_ms(SHORT)
    while ledger.time_ms < back_ms:
        lab.pass_time(100)
    assert ends_in(pruned(), began) == {"it": Status.HELD}
    lab.pass_time(5_000)
    assert ends_in(pruned(), began) == {"it": Status.EXPIRED}
    lab.pass_time(SHORT.max_validity_ms - 10_000)
    assert ends_in(pruned(), began) == {"it": Status.EXPIRED}
    lab.pass_time(15_000)
    assert pruned().first > height
