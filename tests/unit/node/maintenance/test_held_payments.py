"""Tests that verify, re-execute, join, prune, restore, backup and repair work on a ledger with held
payments.
"""

import asyncio
from pathlib import Path

import msgspec
import pytest

from tallystick.contracts.deadlines import id_reservation_ms
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.proofs.receipts import Outcome, Status
from tallystick.network.proofs.state_records import parse_record_name
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.transactions.codec import body_id
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.sync.block_outlines import strip_block_transactions
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tallystick.node.maintenance.backup_segments import BACKED_UP
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.prune.pruner import prune
from tallystick.node.maintenance.prune.unarchive import restore_blocks
from tallystick.node.maintenance.repair.rebuild import LedgerRebuilder
from tallystick.node.maintenance.verify.findings import Depth
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.review_network import (
    SHORT,
    ReviewNetwork,
    make_network_with_all_hold_outcomes,
)
from tests.unit.node.maintenance.backup.backups import verify_backup, write_backup
from tests.unit.node.maintenance.join.joiners import (
    FakeSnapshotSources,
    assert_matches_executed_ledger,
    run_join,
    select_table,
)
from tests.unit.node.maintenance.sample_ledgers import FakePeer, read_stored_rows, verify_rows

EXPECTED_STATUSES = {
    "released": Status.SETTLED,
    "denied": Status.REJECTED,
    "lapsed": Status.EXPIRED,
    "waits": Status.HELD,
}


@pytest.fixture(scope="module")
def scenario() -> tuple[ReviewNetwork, dict[str, Outcome]]:
    return make_network_with_all_hold_outcomes()


@pytest.mark.parametrize("level", list(Depth))
def test_ledger_with_held_payments_verifies_at_every_depth(
    scenario: tuple[ReviewNetwork, dict[str, Outcome]], level: Depth
) -> None:
    assert verify_rows(scenario[0], read_stored_rows(scenario[0]), level).findings == ()


def test_records_of_decided_and_expired_holds_are_deleted(
    scenario: tuple[ReviewNetwork, dict[str, Outcome]],
) -> None:
    cluster, initial_outcomes = scenario
    prefixes = schema.RECORD + b"waiting/", schema.RECORD + b"attested/"
    assert [key[-32:] for key in read_stored_rows(cluster) if key.startswith(prefixes)] == [
        initial_outcomes["waits"].digest
    ] * 2


def test_corrupt_or_missing_final_outcome_index_row_is_reported(
    scenario: tuple[ReviewNetwork, dict[str, Outcome]],
) -> None:
    cluster, _ = scenario
    rows = read_stored_rows(cluster)
    ended_rows = select_table(rows, schema.ENDED)
    assert len(ended_rows) == 3
    for key in ended_rows:
        rows_without_key = {name: row for name, row in rows.items() if name != key}
        for damaged_rows in ({**rows, key: bytes(20)}, rows_without_key):
            assert key in {
                finding.key for finding in verify_rows(cluster, damaged_rows, Depth.MERKLE).findings
            }


def read_payment_statuses(
    ledger: Ledger, initial_outcomes: dict[str, Outcome]
) -> dict[str, Status]:
    """Return each payment's status, checking that its receipt contains the signed transaction."""
    reader, statuses = LedgerReader(ledger), {}
    for name, outcome in initial_outcomes.items():
        location = reader.locate(AccountId(outcome.account), PaymentId(outcome.id))
        assert location is not None
        receipt = reader.receipt(location.height, location.index)
        assert body_id(receipt.transaction) == outcome.body_id
        statuses[name] = Status(receipt.outcome.status)
    return statuses


def test_reader_reports_final_status_of_each_payment(
    scenario: tuple[ReviewNetwork, dict[str, Outcome]],
) -> None:
    cluster, initial_outcomes = scenario
    assert (
        read_payment_statuses(cluster.get_replica(1).ledger, initial_outcomes) == EXPECTED_STATUSES
    )


def test_joined_node_has_same_state(scenario: tuple[ReviewNetwork, dict[str, Outcome]]) -> None:
    store, _ = run_join(scenario[0], FakeSnapshotSources(scenario[0]))
    assert_matches_executed_ledger(scenario[0], store)
    assert select_table(store.snapshot(), schema.ENDED) == select_table(
        read_stored_rows(scenario[0]), schema.ENDED
    )


def test_ledger_with_held_payments_is_rebuilt_from_peer(
    scenario: tuple[ReviewNetwork, dict[str, Outcome]],
) -> None:
    cluster, _ = scenario
    rows, target = read_stored_rows(cluster), MemoryStore()
    source = MemoryStore({key: row for key, row in rows.items() if key[:1] == schema.LINK})
    rebuilder = LedgerRebuilder(
        cluster.genesis, source, target, FakePeer(cluster).request_blocks, cluster.keys.verify
    )
    assert (
        asyncio.run(rebuilder.run(cluster.get_replica(0).ledger.height)).link
        == cluster.get_replica(0).ledger.link
    )
    for prefix in (schema.RECORD, schema.ENDED, schema.ACCOUNT):
        assert select_table(target.snapshot(), prefix) == select_table(rows, prefix)


def test_backup_with_held_payments_passes_verification(
    scenario: tuple[ReviewNetwork, dict[str, Outcome]], tmp_path: Path
) -> None:
    verify_backup(
        scenario[0], write_backup(scenario[0], tmp_path / "backup", read_stored_rows(scenario[0]))
    )


def test_final_outcome_index_is_pruned_and_restored_with_blocks(tmp_path: Path) -> None:
    cluster, initial_outcomes = make_network_with_all_hold_outcomes()
    cluster.advance_time(430_000)
    store, full_rows = MemoryStore(read_stored_rows(cluster)), read_stored_rows(cluster)
    archive = Archive(tmp_path)
    assert prune(store, cluster.genesis, archive).blocks > 7
    assert verify_rows(cluster, store.snapshot(), Depth.MERKLE).findings == ()
    assert (
        len(select_table(store.snapshot(), schema.ENDED))
        < len(select_table(full_rows, schema.ENDED))
        == 4
    )
    restore_blocks(store, cluster.genesis, archive, check_vote=cluster.keys.verify)
    assert verify_rows(cluster, store.snapshot(), Depth.EXECUTE).findings == ()
    assert read_payment_statuses(
        Ledger(cluster.genesis, store), initial_outcomes
    ) == EXPECTED_STATUSES | {"waits": Status.EXPIRED}


@pytest.mark.parametrize("level", [3, NEWEST])
@pytest.mark.parametrize("has_bytes", [True, False], ids=["whole block", "outline"])
def test_held_payment_does_not_delay_pruning_after_outage(
    tmp_path: Path, has_bytes: bool, level: int
) -> None:
    cluster = ReviewNetwork(parameters=SHORT, level=level)
    held, ledger, archive = cluster.waits(), cluster.get_replica(0).ledger, Archive(tmp_path)
    store, synced_rows = MemoryStore(), dict[bytes, bytes]()

    def sync_and_prune() -> LedgerReader:
        """Apply the node's new writes to the pruned copy of its ledger, and prune that again."""
        rows, is_first_sync = read_stored_rows(cluster), not synced_rows
        store.write([{key: rows.get(key) for key, _ in rows.items() ^ synced_rows.items()}])
        synced_rows.clear()
        synced_rows.update(rows)
        if is_first_sync and not has_bytes:
            outline = msgspec.msgpack.encode(strip_block_transactions(ledger.block(held.height)))
            store.write([{schema.height_key(schema.BLOCK, held.height): outline}])
        prune(store, cluster.genesis, archive)
        assert verify_rows(cluster, store.snapshot(), Depth.MERKLE).findings == ()
        reopened = Ledger(cluster.genesis, store)
        assert reopened.first > held.height
        return LedgerReader(reopened)

    cluster.now_ms = resume_ms = cluster.now_ms + 2 * id_reservation_ms(SHORT)
    while ledger.time_ms < resume_ms:
        cluster.advance_time(100)
    reader = sync_and_prune()
    if level == 3:  # at the newest level, the first block after the outage ends the payment
        record = reader.pending(held.account, held.id)
        assert (record.digest, body_id(record.instruction)) == (held.digest, held.body_id)
        assert reader.locate(held.account, held.id) is None
        bank = reader.account(held.account).participant
        assert (
            reader.prove_record(parse_record_name(f"waiting/{bank}/{held.digest.hex()}")).value
            is not None
        )
    assert schema.CARRIED in BACKED_UP

    cluster.advance_time(5_000)
    reader = sync_and_prune()
    location = reader.locate(held.account, held.id)
    if has_bytes or level > 3:
        receipt = reader.receipt(location.height, location.index)
        assert receipt.outcome.status == Status.EXPIRED
        assert body_id(receipt.transaction) == held.body_id
    else:  # a level 3 block does not store the payments that it ends
        with pytest.raises(Refused, match="BELOW_SNAPSHOT"):
            reader.receipt(location.height, location.index)

    cluster.now_ms += 2 * id_reservation_ms(SHORT)
    cluster.advance_time(2_000)
    assert sync_and_prune().pending(held.account, held.id) is None
    assert not select_table(store.snapshot(), schema.CARRIED)
