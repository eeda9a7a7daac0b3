"""A validator's junk costs its peers limited work, and does not hold up other banks' payments."""

import asyncio
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from tallystick.network.peer_rate_limits import Rate
from tallystick.network.wire.transactions.codec import body_id
from tallystick.network.wire.vote_signing import batch_digest
from tallystick.node.core.effects import CheckBodies
from tallystick.node.core.events import Wait
from tallystick.node.core.mempool import forward_filter, peer_intake, pool
from tallystick.node.core.mempool.admission import BodyChecker
from tallystick.node.core.messages import (
    AttachedPayments,
    Blocks,
    BodiesResponse,
    Forward,
    Held,
    Outlines,
)
from tallystick.node.runtime.check_queue import SLICE_BYTES, CheckQueue
from tallystick.node.surveyor import Surveyor
from tests.sim.crypto import VoteKeys
from tests.unit.node.core.replica_network import ReplicaNetwork

LEADER, FOLLOWER, HONEST, HOSTILE = range(4)


def start_network(monkeypatch):
    """Return a network in which a few transactions exhaust each allowance."""
    monkeypatch.setattr(forward_filter, "WASTED_BYTES", Rate(1_000, 1_000))
    monkeypatch.setattr(forward_filter, "DOUBTFUL_BYTES", Rate(1_000, 1))
    monkeypatch.setattr(peer_intake, "ATTACHED_BYTES", Rate(1_000, 1))
    monkeypatch.setattr(peer_intake, "REPEATS", Rate(1, 2))
    network = ReplicaNetwork()
    network.submit_one(LEADER, network.issue())
    return network


def list_verified(network, message, sender=HOSTILE, receiver=LEADER):
    """Deliver a message, and return the transactions whose signatures the receiver checks."""
    checks = network.get_node(receiver).delayed_checks = []
    network.deliver_bodies(sender, receiver, message)
    network.resume_checks(receiver)
    return [raw for check in checks for raw in check.bodies]


def forward(*bodies):
    return Forward(bodies, sign=False)


def make_replay(network, key):
    """Return a transaction that was ordered so long ago that the mempool has forgotten it."""
    raw = network.sign(network.transfer(), key)
    network.deliver_bodies(HONEST, LEADER, forward(raw))
    network.advance_time(3_000)
    assert not network.get_replica(LEADER).pool
    network.get_replica(LEADER).pool.forget([body_id(raw)])
    return raw


USELESS = {
    "expired": lambda network: network.pay(valid_until_ms=1),
    "too far ahead": lambda network: network.pay(valid_until_ms=2**50),
    "settled": lambda network: make_replay(network, key=0),
    "rejected": lambda network: make_replay(network, key=99),
}


@pytest.mark.parametrize("kind", USELESS)
def test_replays_stop_costing_signature_checks(kind, monkeypatch):
    network = start_network(monkeypatch)
    junk, payment = USELESS[kind](network), network.pay()
    check_count = sum(len(list_verified(network, forward(junk))) for _ in range(20))
    assert check_count == 1 + 1_000 // len(junk)
    assert list_verified(network, forward(junk, payment)) == [payment]
    assert list_verified(network, forward(junk), FOLLOWER) == [junk], "the limit is per peer"
    assert not network.get_node(LEADER).find_traces("peer-garbage"), "it may be an honest relay"


def test_unauthorized_transactions_enter_the_ledger_at_a_limited_rate(monkeypatch):
    network = start_network(monkeypatch)
    check_counts = []
    for _ in range(3):
        junk = [network.sign(network.transfer(), 99) for _ in range(20)]
        check_counts.append(len(list_verified(network, forward(*junk))))
        network.advance_time(800)
    assert check_counts == [20, 1, 1]


def test_filtered_transaction_still_needs_a_valid_signature(monkeypatch):
    monkeypatch.setattr(pool, "PEER_PENDING_MAX", 1)
    network = start_network(monkeypatch)
    forged = [network.pay()[:-8] + bytes(8) for _ in range(2)]
    assert list_verified(network, forward(*forged), receiver=FOLLOWER) == forged
    assert not network.get_replica(FOLLOWER).pool


def test_decoding_of_dropped_transactions_is_limited(monkeypatch):
    monkeypatch.setattr(forward_filter, "DISCARDED_BYTES", Rate(1, 1_000))
    network, decoded = start_network(monkeypatch), []
    monkeypatch.setattr(BodyChecker, "decode_unverified", lambda _, raw: decoded.extend(raw) or [])
    junk = network.pay(valid_until_ms=1)
    for _ in range(30):
        network.deliver_bodies(HOSTILE, LEADER, forward(junk))
    assert len(decoded) == 4


def test_bank_that_fills_a_validators_quota_shuts_out_no_other(monkeypatch):
    monkeypatch.setattr(pool, "PEER_PENDING_MAX", 4)
    monkeypatch.setattr(forward_filter, "BANK_RESERVE_MAX", 2)
    network = start_network(monkeypatch)
    for _ in range(2):  # the reserve is free again once its transactions are final
        junk, payment = [network.pay(2, 1) for _ in range(10)], network.pay()
        assert list_verified(network, forward(*junk), HONEST, FOLLOWER) == junk[:6]
        assert list_verified(network, forward(*junk, payment), HONEST, FOLLOWER) == [payment]
        network.submit(LEADER, *junk, payment)
        network.advance_time(500)


def test_fetched_transactions_use_no_quota(monkeypatch):
    network = start_network(monkeypatch)
    junk = (network.pay(2, 1),)
    network.get_replica(FOLLOWER).proposal_validator.missing_bodies[body_id(junk[0])] = 0
    network.deliver_bodies(HONEST, FOLLOWER, BodiesResponse(junk))
    mempool = network.get_replica(FOLLOWER).pool
    assert (len(mempool), mempool.remaining_capacity(HONEST)) == (1, pool.PEER_PENDING_MAX)


def test_restored_junk_leaves_room_for_own_clients(monkeypatch):
    network = start_network(monkeypatch)
    network.cut = {(FOLLOWER, node) for node in range(4)}
    network.deliver_bodies(HOSTILE, FOLLOWER, Forward((network.pay(2, 1),)))
    network.crash(FOLLOWER)
    network.start(FOLLOWER)
    network.run_until_idle()
    mempool = network.get_replica(FOLLOWER).pool
    assert (len(mempool), mempool.remaining_capacity(FOLLOWER)) == (1, pool.OWN_WAITING_MAX)


@pytest.mark.parametrize("route", ["forward", "response"])
def test_copy_behind_junk_does_not_hold_up_a_payment(route, monkeypatch):
    monkeypatch.setattr(peer_intake, "BACKLOG_BYTES_MAX", 1_000)
    network = start_network(monkeypatch)
    payment = network.pay()
    checks = network.get_node(FOLLOWER).delayed_checks = []
    network.deliver_bodies(HOSTILE, FOLLOWER, forward(*[network.pay(2, 1) for _ in range(5)]))
    for _ in range(2):
        network.deliver_bodies(HOSTILE, FOLLOWER, forward(payment))
    if route == "forward":
        network.submit(HONEST, payment)
    else:
        network.cut = {(HONEST, FOLLOWER)}
        network.crash(HOSTILE)
        network.submit(HONEST, payment)
        network.advance_time(400)
        network.cut.clear()
    assert [check.source for check in checks if payment in check.bodies] == [
        ("forward", HOSTILE),
        (route, HONEST if route == "forward" else LEADER),
    ]
    network.resume_checks(FOLLOWER, newest_first=True)
    network.advance_time(1_000)
    assert network.balance(FOLLOWER, 0) == 40_000 - 10


def test_attached_payments_are_verified_at_a_limited_rate(monkeypatch):
    network = start_network(monkeypatch)
    orphans = [AttachedPayments(((bytes(32), network.pay()),)) for _ in range(3)]
    assert [len(list_verified(network, message)) for message in orphans] == [1, 0, 0]


def test_known_batch_is_acknowledged_at_a_limited_rate(monkeypatch):
    network = start_network(monkeypatch)
    batch = Forward((network.pay(),), sign=True)
    for _ in range(20):
        network.deliver_bodies(HOSTILE, FOLLOWER, batch)
    assert sum(isinstance(sent, Held) for sent in network.sent_body_messages(FOLLOWER)) == 4


def test_forged_acknowledgements_are_verified_at_a_limited_rate(monkeypatch):
    verify, signatures = VoteKeys.verify, []
    monkeypatch.setattr(
        VoteKeys, "verify", lambda *args: signatures.append(args[-1]) or verify(*args)
    )
    network = start_network(monkeypatch)
    network.cut = {(FOLLOWER, node) for node in range(4)}
    payment = network.pay()
    network.submit(FOLLOWER, payment, wait=Wait.ACCEPTED)
    for _ in range(20):
        network.deliver_bodies(HOSTILE, FOLLOWER, Held(batch_digest([body_id(payment)]), bytes(64)))
    assert signatures.count(bytes(64)) == 3


@pytest.mark.parametrize("route", ["client", "peer"])
async def test_payments_wait_for_one_slice_of_another_sources_junk(route):
    network, queue = ReplicaNetwork(), CheckQueue()
    checks = network.get_node(LEADER).delayed_checks = []
    junk = [b"%1300d" % number for number in range(500)]
    if route == "client":
        network.submit(LEADER, *junk, participant=2)
    else:
        network.deliver_bodies(HOSTILE, LEADER, forward(*junk))
    queue.put(checks.pop())
    assert sum(part.size for part in await queue.take_slice()) < SLICE_BYTES + 1_300
    for _ in range(10):
        network.submit(LEADER, network.pay(), participant=0)
        network.deliver_bodies(HONEST, LEADER, forward(network.pay()))
    for check in checks:
        queue.put(check)
    served_tokens = {part.job.request.token for part in await queue.take_slice()}
    assert served_tokens >= {check.token for check in checks}


async def test_split_request_is_answered_once_and_in_order():
    queue, parts = CheckQueue(), []
    bodies = tuple(b"%1300d" % number for number in range(200))
    queue.put(CheckBodies(7, bodies, bodies, ("client", 0)))
    while not queue.is_empty:
        parts += await queue.take_slice()
    *earlier, last = [part.complete(bodies[part.span]) for part in reversed(parts)]
    assert (earlier, last.token, last.verdicts) == ([None, None], 7, bodies)


@pytest.mark.parametrize("response", [Blocks(1, 0, (), None), Outlines(1, 0, (), None, None)])
def test_unrequested_range_is_not_decoded(response, monkeypatch):
    network, codec = ReplicaNetwork(), Mock()
    monkeypatch.setattr("tallystick.node.core.messages.CATCH_UP_MESSAGE", codec)
    network.deliver_catch_up(HOSTILE, LEADER, response, asked=False)
    codec.decode.assert_not_called()


async def test_concurrent_requests_share_one_report():
    ledger, builds = ReplicaNetwork().get_replica(LEADER).ledger, []
    connections = SimpleNamespace(connected_peers=())
    Surveyor(LEADER, ledger, connections, bytes(32), lambda: builds.append(1) or (), bool)
    for count in (1, 2):
        await asyncio.gather(*[connections.build_report(LEADER) for _ in range(10)])
        assert len(builds) == count
