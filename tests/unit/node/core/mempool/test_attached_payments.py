"""An attached payment shares a block with its attestation, and is never ordered before it."""

from random import Random

import pytest
from msgspec.structs import replace

from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.frames import Channel
from tallystick.network.wire.transactions import Attest, Subject
from tallystick.network.wire.transactions.codec import body_id
from tallystick.node.core.events import HandOver, PeerFrame, Wait
from tallystick.node.core.ledger import schema
from tallystick.node.core.mempool import pool
from tallystick.node.core.messages import ATTACHED_PER_FRAME_MAX, AttachedPayments, Forward
from tallystick.node.maintenance.verify.row_checks import find_row_error
from tests.selection import mark_long_after
from tests.unit.node.core.upgrade_cluster import BUSY, UpgradeCluster


class PairNetwork(UpgradeCluster):
    """Attestations come from another bank than their payments, so arrival orders nothing."""

    loses_frame = staticmethod(lambda sender, receiver, frame: False)

    def __init__(self, level=NEWEST, engine="pbft", **parameters):
        super().__init__(engine=engine, parameters=replace(BUSY, **parameters))
        for number in range(2, level + 1):
            upgrade = self.build_upgrade(level=number, valid_for_ms=60_000)
            assert self.measure_finality_ms(self.submit(0, upgrade)) is not None

    def post(self, node, event):
        if not (
            isinstance(event, PeerFrame) and self.loses_frame(event.peer, node.node, event.frame)
        ):
            super().post(node, event)

    def make_pair(self, valid_for_ms=200_000):
        payment = self.pay(amount_minor=1, valid_until_ms=self.now_ms + 300_000)
        fields = {
            "id": self.bodies.check(payment).digest,
            "valid_until_ms": self.now_ms + valid_for_ms,
            "subject": int(Subject.ASSESSMENT),
        }
        return self.sign(Attest(**self._common_fields(2) | fields, value=0, basis=ZERO), 2), payment

    def submit_pairs(self, node, *pairs):
        attestations, payments = zip(*pairs, strict=True)
        return self.submit(node, *attestations, *payments, attached_count=len(pairs))

    def find_positions(self, node=0):
        ledger = self.get_replica(node).ledger
        return {
            raw: (height, index)
            for height in range(1, ledger.height + 1)
            for index, raw in enumerate(ledger.block(height).bodies)
        }

    def find_leader(self):
        running = (node for node in self.nodes.values() if node.replica is not None)
        return next((node.node for node in running if node.core.is_leader), None)

    def assert_nothing_pending(self):
        for node in self.nodes.values():
            assert (node.halted, node.find_traces("peer-garbage")) == (None, [])
            assert (len(node.core.pool), node.core.pool.attached) == (0, {})
            assert list(node.store.scan(schema.BATCH)) == []


@pytest.fixture(scope="module")
def shared_network():
    return PairNetwork()


@pytest.fixture
def network(shared_network):
    yield shared_network
    shared_network.advance_time(3_000)
    shared_network.assert_nothing_pending()


@pytest.mark.parametrize("node", [0, 1], ids=["leader", "follower"])
def test_payments_follow_their_attestations_in_one_block(network, node):
    token = network.submit_pairs(node, *(network.make_pair() for _ in range(3)))
    network.advance_time(100)
    answers = network.replies[token]
    assert [(item.height, item.index) for item in answers] == [
        (answers[0].height, index) for index in range(6)
    ]


def test_more_payments_than_fit_in_one_message_keep_their_order(network):
    pairs = [network.make_pair() for _ in range(ATTACHED_PER_FRAME_MAX + 1)]
    network.submit_pairs(1, *pairs)
    network.advance_time(500)
    positions = network.find_positions()
    assert all(positions[first][0] == positions[second][0] for first, second in pairs)
    assert sorted(pairs, key=lambda pair: positions[pair[1]]) == pairs


def test_leader_that_ignores_attached_payments_orders_them_in_the_next_block(network, monkeypatch):
    monkeypatch.setattr(network, "loses_frame", lambda _, to, frame: to == 0 and is_attached(frame))
    token = network.submit_pairs(1, network.make_pair())
    network.advance_time(100)
    attestation, payment = network.replies[token]
    assert payment.height == attestation.height + 1


def is_attached(frame):
    return (frame[0], frame[2]) == (Channel.BODIES, AttachedPayments.__struct_config__.tag)


def test_payment_is_refused_with_its_attestation(network):
    token = network.submit_pairs(1, network.make_pair(valid_for_ms=-60_000))
    assert [answer.state for answer in network.replies[token]] == ["refused", "refused"]


@pytest.mark.parametrize("source", ["client", "validator"])
def test_ordinary_copy_detaches_payment_after_a_restart(network, source, monkeypatch):
    monkeypatch.setattr(pool.Mempool, "find_orphans", lambda *_: set())
    attestation, payment = network.make_pair()
    for node in (0, 1, 2):
        network.deliver_bodies(3, node, AttachedPayments(((body_id(attestation), payment),)))
    network.advance_time(5_000)
    ((key, row),) = network.get_node(0).store.scan(schema.BATCH)
    assert find_row_error(key, row, "pbft") is None
    network.crash(1)
    network.start(1)
    network.advance_time(3_000)
    assert network.get_replica(1).pool.attached == {body_id(payment): body_id(attestation)}
    assert (payment in network.find_positions(), network.find_leader()) == (False, 0)
    if source == "client":
        assert network.submit_one(1, payment, Wait.ACCEPTED).state in ("accepted", "final")
    else:
        network.deliver_bodies(3, 1, Forward((payment,), sign=False))
    network.advance_time(100)
    assert payment in network.find_positions()


def test_ordinary_copy_detaches_payment_that_is_being_verified(network):
    payment = network.make_pair()[1]
    network.get_node(1).delayed_checks = []
    network.deliver_bodies(3, 1, AttachedPayments(((ZERO, payment),)))
    network.deliver_bodies(2, 1, Forward((payment,), sign=False))
    network.resume_checks(1)
    network.advance_time(100)
    assert payment in network.find_positions()


@pytest.mark.parametrize("attestation", ["unknown", "itself"])
def test_orphaned_payment_frees_its_slot_and_can_be_submitted_again(network, attestation):
    payment = network.make_pair()[1]
    attached = ((ZERO if attestation == "unknown" else body_id(payment), payment),)
    for node in (0, 1, 2):
        network.deliver_bodies(3, node, AttachedPayments(attached))
    network.advance_time(3_000)
    network.assert_nothing_pending()
    assert payment not in network.find_positions()
    assert network.measure_finality_ms(network.submit(3, payment)) is not None


def test_orphaned_payments_do_not_block_a_restarted_nodes_clients(network, monkeypatch):
    monkeypatch.setattr(pool, "OWN_WAITING_MAX", 1)
    network.deliver_bodies(3, 1, AttachedPayments(((ZERO, network.make_pair()[1]),)))
    network.submit_one(1, network.make_pair()[1])  # a write, which also stores the orphan
    network.crash(1)
    network.start(1)
    network.run_until_idle()
    assert network.get_replica(1).pool.attached
    network.advance_time(3_000)
    assert network.submit_one(1, network.make_pair()[1], Wait.RECEIVED).state != "refused"


def test_orphaned_payment_is_kept_while_a_proposal_needs_it():
    network = PairNetwork()
    payment = network.make_pair()[1]
    for node in (1, 2, 3):
        network.deliver_bodies(0, node, AttachedPayments(((ZERO, payment),)))
    network.loses_frame = lambda sender, _, frame: sender != 0 or frame[0] != Channel.CONSENSUS
    network.submit(0, payment)
    network.advance_time(100)
    network.crash(1)
    network.start(1)
    network.advance_time(3_000)
    assert all(body_id(payment) in network.get_replica(node).pool.attached for node in (1, 2, 3))


def test_attached_payments_count_against_the_senders_limit(network, monkeypatch):
    monkeypatch.setattr(pool, "PEER_PENDING_MAX", 1)
    payments = tuple((ZERO, network.make_pair()[1]) for _ in range(2))
    network.deliver_bodies(3, 0, AttachedPayments(payments))
    assert not network.get_replica(0).pool.attached


@pytest.mark.parametrize("limit", [{"block_transactions_max": 3}, {"block_work_max": 70}], ids=str)
def test_full_block_leaves_payments_for_later_blocks(limit):
    network = PairNetwork(**limit)
    pairs = [network.make_pair() for _ in range(8)]
    network.submit_pairs(1, *pairs)
    network.advance_time(3_000)
    positions = network.find_positions()
    assert all(positions[first] < positions[second] for first, second in pairs)
    assert any(positions[first][0] < positions[second][0] for first, second in pairs)
    assert not any(node.find_traces("invalid-block") for node in network.nodes.values())
    network.assert_nothing_pending()


@pytest.mark.parametrize("engine", ["pbft", "raft"])
@pytest.mark.parametrize("seed", mark_long_after(range(8), 1))
def test_no_payment_precedes_its_attestation_under_losses_and_leader_changes(engine, seed):
    rng = Random(seed)
    network = PairNetwork(engine=engine, block_transactions_max=5)
    first_height = network.heights()[0] + 1
    pairs = []
    for _ in range(40):
        losses = {Channel.BODIES: rng.choice((0, 0.5)), Channel.CONSENSUS: rng.choice((0, 0, 0.4))}
        network.loses_frame = lambda _, __, frame, at=losses: rng.random() < at.get(frame[0], 0)
        retries = rng.sample(pairs, min(len(pairs), rng.randrange(2)))
        pairs += (new_pairs := [network.make_pair() for _ in range(rng.randint(1, 3))])
        network.submit_pairs(rng.randrange(4), *new_pairs, *retries)
        network.advance_time(rng.choice((0, 40, 400)))
        leader = network.find_leader()
        if rng.random() < 0.3:
            network.crash(victim := rng.choice((leader or 0, rng.randrange(4))))
            network.advance_time(rng.choice((0, 2_500)))
            network.start(victim)
        elif leader is not None and rng.random() < 0.3:
            network.deliver_event(leader, HandOver())
    network.loses_frame = lambda *_: False
    network.advance_time(20_000)
    positions = network.find_positions()
    unordered = [pair for pair in pairs if pair[1] not in positions]
    for attestation, payment in unordered:  # the client's retry, in two blocks
        assert network.measure_finality_ms(network.submit(0, attestation)) is not None
        assert network.measure_finality_ms(network.submit(0, payment)) is not None
    network.advance_time(5_000)
    positions = network.find_positions()
    assert all(positions[first] < positions[second] for first, second in pairs)
    assert {positions[first][0] == positions[second][0] for first, second in pairs} == {True, False}
    ledger = network.get_replica(0).ledger
    heights = range(first_height, ledger.height + 1)
    assert len({ledger.block(height).header.proposer for height in heights}) > 1
    network.assert_nothing_pending()
