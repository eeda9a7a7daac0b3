"""Tests for block validation on a real replica with a malicious leader: each cause of REFUSE and
DISAGREE, and each case in which validation waits.
"""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from tallystick.consensus.engine_api import ValidateBlock
from tallystick.network.proofs.merkle import merkle_root
from tallystick.network.wire.blocks import compute_link
from tallystick.network.wire.ids import BodyId, NodeId, View
from tallystick.network.wire.transactions.codec import body_id
from tallystick.node.core.effect_collector import Step
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger.block_data import BlockData, encode_block
from tallystick.node.core.mempool.pool import UNKNOWN_BANK, PendingTransaction
from tallystick.node.core.messages import BodiesRequest, BodiesResponse
from tallystick.node.core.proposals.validation import REQUEST_DELAY_MS, REQUEST_RETRY_MS
from tests.unit.node.core.proposals.proposal_harness import PARAMETERS, ProposalHarness, check_body
from tests.unit.node.core.replica_network import ReplicaNetwork


@pytest.fixture
def harness() -> ProposalHarness:
    return ProposalHarness()


def test_valid_block_gets_prepare_vote(harness: ProposalHarness) -> None:
    raw = harness.cluster.pay()
    data = harness.block(raw)
    harness.hand_over(raw)
    harness.propose(data)
    assert harness.prepared_links == [compute_link(data.header, data.result)]
    assert harness.verdicts == []


Change = Callable[[BlockData], BlockData]


def change_header(**changes: object) -> Change:
    return lambda data: replace(data, header=replace(data.header, **changes))


def change_result(**changes: object) -> Change:
    return lambda data: replace(data, result=replace(data.result, **changes))


def replace_ids(data: BlockData, ids: list[BodyId]) -> BlockData:
    """Return the block with other transactions, and a header that matches them."""
    return replace(change_header(tx_root=merkle_root(ids))(data), ids=b"".join(ids))


REFUSED: dict[str, Change] = {
    "another version": change_header(version=2),
    "another chain": change_header(chain=5),
    "another lane": change_header(lane=1),
    "another epoch": change_header(epoch=1),
    "a proposer that is no member": change_header(proposer=9),
    "another history": change_header(history_root=b"\x66" * 32),
    "one transaction cited twice": lambda data: replace_ids(data, 2 * data.body_ids()),
}


@pytest.mark.parametrize("why", REFUSED)
def test_malformed_block_is_refused(harness: ProposalHarness, why: str) -> None:
    raw = harness.cluster.pay()
    data = REFUSED[why](harness.block(raw))
    harness.hand_over(raw)
    harness.propose(data)
    assert harness.verdicts == ["refuse"]
    assert harness.prepared_links == []
    assert harness.disagreements == []


DISAGREED: dict[str, Change] = {
    "another state": change_result(state_root=b"\x66" * 32),
    "other outcomes": change_result(receipts_root=b"\x66" * 32),
    "a change of members": change_result(next_epoch=b"\x66" * 32),
}


@pytest.mark.parametrize("why", DISAGREED)
def test_wrong_execution_result_produces_signed_disagreement(
    harness: ProposalHarness, why: str
) -> None:
    raw = harness.cluster.pay()
    valid = harness.block(raw)
    harness.hand_over(raw)
    harness.propose(DISAGREED[why](valid))
    assert harness.verdicts == ["disagree"]
    assert harness.prepared_links == []
    assert [message.own for message in harness.disagreements] == [
        compute_link(valid.header, valid.result)
    ]


def propose_invalid_block(harness: ProposalHarness, *raws: bytes) -> str:
    harness.hand_over(*raws)
    harness.propose(harness.block(*raws))
    assert harness.verdicts == ["refuse"]
    assert harness.prepared_links == []
    (note,) = harness.cluster.get_node(1).find_traces("invalid-block")
    return str(note.facts["reason"])


def test_block_size_limit_is_inclusive(harness: ProposalHarness) -> None:
    raws = tuple(harness.cluster.pay() for _ in range(3))
    harness.hand_over(*raws)
    harness.propose(harness.block(*raws))
    assert len(harness.prepared_links) == 1
    assert (
        propose_invalid_block(ProposalHarness(), *raws, harness.cluster.pay()) == "BLOCK_TOO_LARGE"
    )


def test_block_over_execution_cost_budget_is_refused() -> None:
    harness = ProposalHarness(replace(PARAMETERS, block_work_max=28))
    raws = harness.cluster.issue(), harness.cluster.issue()
    covered = harness.block(*raws)
    assert covered.body_ids() == [body_id(raws[0])]
    harness.hand_over(*raws)
    harness.propose(replace_ids(covered, [body_id(raw) for raw in raws]))
    assert (harness.verdicts, harness.prepared_links) == (["refuse"], [])


def test_block_with_expired_payment_is_refused(harness: ProposalHarness) -> None:
    raw = harness.cluster.pay(valid_until_ms=harness.cluster.now_ms + 10)
    harness.hand_over(raw)
    data = harness.block(raw, at_ms=harness.cluster.now_ms + 11)
    harness.propose(data)
    assert harness.verdicts == ["refuse"]
    (note,) = harness.cluster.get_node(1).find_traces("invalid-block")
    assert note.facts["reason"] == "PAST_DEADLINE"


def test_block_at_exact_payment_deadline_gets_prepare_vote(harness: ProposalHarness) -> None:
    raw = harness.cluster.pay(valid_until_ms=harness.cluster.now_ms + 10)
    harness.hand_over(raw)
    harness.propose(harness.block(raw, at_ms=harness.cluster.now_ms + 10))
    assert len(harness.prepared_links) == 1


def test_block_with_too_distant_deadline_is_refused(harness: ProposalHarness) -> None:
    far_ms = harness.cluster.now_ms + PARAMETERS.max_validity_ms + 1
    assert (
        propose_invalid_block(harness, harness.cluster.pay(valid_until_ms=far_ms))
        == "TOO_FAR_DEADLINE"
    )


def test_block_repeating_ordered_transaction_is_refused(harness: ProposalHarness) -> None:
    """The first block consumed the digest, so even the leader's own ledger would not execute the
    second block.
    """
    cluster = ReplicaNetwork(parameters=PARAMETERS)
    raw = cluster.issue()
    cluster.submit_one(0, raw)
    fresh_harness = ProposalHarness()
    fresh_harness.cluster = cluster
    for other in (1, 2, 3):
        cluster.cut |= {(0, other), (other, 0)}
    cluster.sent.clear()
    ledger = cluster.get_replica(0).ledger
    body = check_body(cluster, raw)
    empty = ledger.execute(ledger.link, cluster.now_ms, NodeId(0), []).to_block_data()
    repeated = replace(empty, ids=body.body_id, header=replace(empty.header, tx_root=body.body_id))
    cluster.get_replica(1).pool.add(as_pending(body))
    fresh_harness.propose(repeated)
    reasons = [note.facts["reason"] for note in cluster.get_node(1).find_traces("invalid-block")]
    assert reasons == ["ALREADY_ORDERED"]
    assert fresh_harness.prepared_links == []


def as_pending(body: CheckedBody) -> PendingTransaction:
    return PendingTransaction(body, UNKNOWN_BANK, NodeId(0), b"")


# -- block time --


def test_block_time_may_equal_but_not_precede_parent(harness: ProposalHarness) -> None:
    parent_ms = harness.cluster.get_replica(1).ledger.time_ms
    harness.propose(harness.block(at_ms=parent_ms - 1))
    assert harness.verdicts == ["refuse"]
    other = ProposalHarness()
    other.propose(other.block(at_ms=other.cluster.get_replica(1).ledger.time_ms))
    assert len(other.prepared_links) == 1


def test_block_time_slightly_ahead_waits_for_clock(harness: ProposalHarness) -> None:
    harness.propose(harness.block(at_ms=harness.cluster.now_ms + PARAMETERS.precision_ms + 20))
    assert harness.prepared_links == []
    assert harness.verdicts == []
    harness.cluster.advance_time(19)
    assert harness.prepared_links == []
    harness.cluster.advance_time(1)
    assert len(harness.prepared_links) == 1


def test_block_time_within_clock_tolerance_is_accepted_immediately(
    harness: ProposalHarness,
) -> None:
    harness.propose(harness.block(at_ms=harness.cluster.now_ms + PARAMETERS.precision_ms))
    assert len(harness.prepared_links) == 1


def test_leader_with_clock_far_ahead_gets_no_vote_and_is_replaced(harness: ProposalHarness) -> None:
    harness.propose(harness.block(at_ms=harness.cluster.now_ms + 315_360_000_000))
    assert harness.prepared_links == []
    assert harness.verdicts == [], "it may come true"
    cluster = harness.cluster
    cluster.cut = {pair for pair in cluster.cut if 0 in pair}
    token = cluster.submit(1, cluster.pay())
    cluster.advance_time(3_000)
    assert cluster.replies[token][0].state == "final"
    assert cluster.get_replica(1).status().view >= 1
    assert cluster.get_replica(1).ledger.time_ms <= cluster.now_ms + PARAMETERS.precision_ms


def test_block_time_lateness_limit_is_inclusive(harness: ProposalHarness) -> None:
    late = ProposalHarness()
    for instance in (harness, late):
        instance.cluster.now_ms += 20_000
    harness.propose(harness.block(at_ms=harness.cluster.now_ms - PARAMETERS.late_ms))
    assert len(harness.prepared_links) == 1
    late.propose(late.block(at_ms=late.cluster.now_ms - PARAMETERS.late_ms - 1))
    assert late.verdicts == ["refuse"]


def test_lateness_is_measured_at_header_arrival(harness: ProposalHarness) -> None:
    """Slow delivery of transaction bodies must not make an honest leader's block count as late."""
    raw = harness.cluster.pay()
    harness.propose(harness.block(raw))
    harness.cluster.now_ms += PARAMETERS.late_ms + 1_000
    harness.hand_over(raw)
    assert len(harness.prepared_links) == 1


# -- missing data --


def test_missing_body_is_requested_from_peers_in_turn(
    harness: ProposalHarness,
) -> None:
    raw = harness.cluster.pay()
    harness.propose(harness.block(raw))
    assert harness.prepared_links == []
    harness.cluster.advance_time(REQUEST_DELAY_MS - 1)
    requests = [
        message
        for message in harness.cluster.sent_body_messages(1)
        if isinstance(message, BodiesRequest)
    ]
    assert requests == [], "it is usually on its way already"
    harness.cluster.advance_time(1 + 2 * REQUEST_RETRY_MS)
    targets = [
        to
        for sender, to, frame in harness.cluster.sent
        if sender == 1 and frame[0] == 2 and frame[1:3] == b"\x92\x03"
    ]
    assert len(set(targets)) >= 2
    harness.cluster.deliver_bodies(2, 1, BodiesResponse((raw,)))
    assert len(harness.prepared_links) == 1


def test_unrequested_body_in_response_is_ignored(harness: ProposalHarness) -> None:
    requested, unrequested = harness.cluster.pay(), harness.cluster.pay()
    harness.propose(harness.block(requested))
    harness.cluster.deliver_bodies(2, 1, BodiesResponse((unrequested, requested)))
    pool = harness.cluster.get_replica(1).pool
    assert harness.cluster.bodies.check(unrequested).body_id not in pool
    assert len(harness.prepared_links) == 1


def test_requested_body_bypasses_sender_quota(harness: ProposalHarness) -> None:
    raw = harness.cluster.pay()
    pool = harness.cluster.get_replica(1).pool
    pool._count_by_entry_node[NodeId(2)] = 10**6
    harness.propose(harness.block(raw))
    harness.cluster.deliver_bodies(2, 1, BodiesResponse((raw,)))
    assert len(harness.prepared_links) == 1


def test_known_header_with_wrong_result_does_not_discard_executed_state(
    harness: ProposalHarness,
) -> None:
    """The leader proposes a block and its child. In its next view, it proposes the first header
    again with a wrong result.
    """
    raw = harness.cluster.pay()
    data = harness.block(raw)
    harness.hand_over(raw)
    harness.propose(data)
    link = compute_link(data.header, data.result)
    ledger = harness.cluster.get_replica(1).ledger
    validator = harness.cluster.get_replica(1).proposal_validator
    assert link in ledger.layers
    child = ledger.execute(link, harness.cluster.now_ms, NodeId(0), [])
    forged = replace(data, result=replace(data.result, state_root=b"\x66" * 32))
    validation = validator.validate(
        ValidateBlock(View(4), encode_block(forged), False, 0), harness.cluster.now_ms, Step()
    )
    assert validation is not None
    assert validation.verdict.value == "disagree"
    assert link in ledger.layers
    assert (
        ledger.execute(child.link, harness.cluster.now_ms, NodeId(0), []).header.height
        == data.header.height + 2
    )


def test_block_body_ids_match_checked_bodies(harness: ProposalHarness) -> None:
    raw = harness.cluster.pay()
    body = check_body(harness.cluster, raw)
    assert harness.block(raw).body_ids() == [BodyId(body.body_id)]
    assert replace(body, raw=raw) == body
