"""Copies of one payment take a few blocks at most, and none displaces the real payment."""

import pytest
from coincurve._libsecp256k1 import ffi
from msgspec.structs import replace

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import body_id, decode, encode
from tallystick.node.core.mempool.copy_limit import COPIES_MAX
from tallystick.node.core.messages import AttachedPayments, Forward, Held
from tests.sim.crypto import derive_spend_key
from tests.unit.node.core.replica_network import ReplicaNetwork

LEADER, FOLLOWER, HOSTILE = 0, 1, 3


@pytest.fixture
def network():
    replicas = ReplicaNetwork()
    replicas.submit_one(LEADER, replicas.issue())
    return replicas


def sign_copies(network, draft, count, key=0):
    """Sign a transaction with several nonces, as an HSM does."""
    signed, digest = decode(network.sign(draft, key)), network.purse.digest(draft)
    copies = []
    for number in range(count):
        nonce = ffi.NULL, ffi.new("unsigned char[32]", number.to_bytes(32, "big"))
        signature = derive_spend_key(key).sign_recoverable(digest, None, nonce)[:64]
        witness = replace(signed.witnesses[0], signature=signature)
        copies.append(encode(replace(signed, witnesses=(witness,))))
    return copies


def isolate_follower(network):
    """Stop the follower's messages, so that its mempool keeps what it admits. Return that pool."""
    network.cut = {(FOLLOWER, node) for node in range(4)}
    return network.get_replica(FOLLOWER).pool


@pytest.mark.parametrize("is_id_used", [True, False])
def test_copies_that_lose_their_id_take_a_limited_number_of_blocks(network, is_id_used):
    draft = network.transfer()
    first = network.sign(draft, 0)
    if is_id_used:
        network.submit_one(FOLLOWER, first)
    copies = sign_copies(network, replace(draft, amount_minor=2), 20)
    token = network.submit(FOLLOWER, first, *copies)
    network.advance_time(500)
    answers = network.replies[token][1:]
    assert [answer.state for answer in answers[:COPIES_MAX]] == ["final"] * COPIES_MAX
    assert {answer.reason for answer in answers[COPIES_MAX:]} == {RejectReason.QUOTA_SPENT}
    assert network.submit_one(FOLLOWER, copies[-1]).state == "final", "a retry gets its receipt"


def test_forwarded_surplus_is_neither_stored_nor_acknowledged(network):
    pool = isolate_follower(network)
    copies = sign_copies(network, network.transfer(), COPIES_MAX + 2)
    for raw in copies:
        network.deliver_bodies(HOSTILE, FOLLOWER, Forward((raw,)))
    assert list(pool) == [body_id(raw) for raw in copies[:COPIES_MAX]]
    sent_messages = network.sent_body_messages(FOLLOWER)
    assert sum(isinstance(message, Held) for message in sent_messages) == COPIES_MAX


@pytest.mark.parametrize("source", ["client", "peer"])
@pytest.mark.parametrize("defect", ["wrong key", "attached"])
def test_copies_that_may_not_settle_never_displace_the_payment(network, defect, source):
    pool, draft = isolate_follower(network), network.transfer()
    if defect == "attached":
        junk = AttachedPayments(tuple((bytes(32), raw) for raw in sign_copies(network, draft, 9)))
    else:
        junk = Forward(tuple(network.sign(draft, key) for key in range(90, 99)))
    network.deliver_bodies(HOSTILE, FOLLOWER, junk)
    payment = network.sign(draft, 0)
    if source == "client":
        network.submit(FOLLOWER, payment)
    else:
        network.deliver_bodies(2, FOLLOWER, Forward((payment,)))
    assert list(pool)[COPIES_MAX:] == [body_id(payment)]


def test_follower_votes_for_a_block_with_a_copy_beyond_its_limit(network):
    network.crash(HOSTILE)
    draft = network.transfer()
    payment, *copies = sign_copies(network, draft, 1 + COPIES_MAX)
    network.deliver_bodies(HOSTILE, FOLLOWER, Forward(tuple(copies)))
    token = network.submit(LEADER, payment)
    network.advance_time(500)
    assert network.replies[token][0].state == "final"
    assert not network.get_replica(FOLLOWER).pool.has_any_digest([network.purse.digest(draft)])
