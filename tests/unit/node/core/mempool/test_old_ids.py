"""A node refuses a client's transaction whose id the ledger would accept for a second time."""

from contextlib import closing
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from tallystick.common.errors import OperationalError
from tallystick.contracts.deadlines import id_reservation_ms
from tallystick.network.proofs.receipts import OUTCOME
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.maintenance.id_history.lookup import IdLookup
from tallystick.node.maintenance.id_history.store import IdStore
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.prune.pruner import prune
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.controls_network import ControlsNetwork
from tests.unit.node.core.replica_network import STEADY, ReplicaNetwork
from tests.unit.node.maintenance.sample_ledgers import read_stored_rows

SHORT = replace(STEADY, max_validity_ms=70_000)
RESERVED_MS = id_reservation_ms(SHORT)
WITHOUT_HISTORY = 3


@pytest.fixture
def network():
    replicas = ReplicaNetwork(parameters=SHORT)
    for node in range(WITHOUT_HISTORY):
        replica = replicas.get_replica(node)
        replica.intake.clients.id_history = IdLookup(replica.ledger, None, Mock())
    replicas.submit_one(0, replicas.issue())
    return replicas


@pytest.fixture
def payment(network):
    transfer = network.transfer()
    assert network.submit_one(0, network.sign(transfer, 0)).state == "final"
    return transfer


def retry(network, payment, valid_for_ms=5_000, node=0, signer=0):
    copy = replace(payment, valid_until_ms=network.now_ms + valid_for_ms)
    return network.submit_one(node, network.sign(copy, signer))


def test_old_id_is_refused_and_only_its_owner_learns_why(network, payment):
    network.advance_time(RESERVED_MS + 30_000)
    answer = retry(network, payment)
    assert (answer.state, answer.reason) == ("refused", RejectReason.ID_ALREADY_USED)
    assert retry(network, payment, signer=1).reason is RejectReason.WRONG_KEYS
    assert network.balance(0, 1) == payment.amount_minor


def test_reserved_id_gets_a_receipt_unless_the_deadline_outlasts_the_reservation(network, payment):
    network.advance_time(RESERVED_MS - 40_000)
    assert retry(network, payment, 60_000).reason is RejectReason.ID_ALREADY_USED
    answer = retry(network, payment)
    outcomes = network.get_replica(0).ledger.block(answer.height).outcomes
    assert OUTCOME.decode(outcomes[answer.index]).reason == RejectReason.ID_TAKEN.number


def test_pending_instruction_keeps_its_id_reserved():
    network = ControlsNetwork()
    pending = network.outcome(network.authorization())
    ledger = network.get_replica(0).ledger
    parameters = network.genesis.parameters
    network.now_ms = target_ms = network.now_ms + 2 * id_reservation_ms(parameters)
    while ledger.time_ms < target_ms:
        network.advance_time(100)
    key = pending.account + pending.id
    ends = IdLookup(ledger, None, Mock()).find_reservation_ends({key})
    assert ends[key] > network.now_ms + parameters.max_validity_ms


def test_validators_vote_for_an_old_id_that_a_node_without_history_has_admitted(network, payment):
    network.advance_time(RESERVED_MS + 30_000)
    assert retry(network, payment, node=WITHOUT_HISTORY).state == "final"
    network.advance_time(10_000)
    assert {network.balance(node, 1) for node in range(4)} == {2 * payment.amount_minor}


def test_pruned_id_is_found_in_the_id_history(network, payment, tmp_path):
    network.advance_time(4 * RESERVED_MS)
    rows, key = MemoryStore(read_stored_rows(network)), payment.account + payment.id
    with closing(IdStore(tmp_path, [], b"genesis")) as store:
        prune(rows, network.genesis, Archive(tmp_path / "archive"), record_ids=store.record_blocks)
        ledger = Ledger(network.genesis, rows)
        assert IdLookup(ledger, None, Mock()).find_reservation_ends({key}) == {}
        assert IdLookup(ledger, store, Mock()).find_reservation_ends({key, bytes(52)}) == {key: 0}


def test_unreadable_id_history_stops_no_payment(network):
    replica = network.get_replica(0)
    store = Mock(find_uses=Mock(side_effect=OperationalError("damaged")))
    replica.intake.clients.id_history = IdLookup(replica.ledger, store, Mock())
    assert network.submit_one(0, network.sign(network.transfer(), 0)).state == "final"
