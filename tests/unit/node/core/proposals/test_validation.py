"""Tests for block validation on a real replica with a malicious leader: each cause of REFUSE and
DISAGREE, and each case in which validation waits.
"""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from tallystick.consensus.engine_api import ValidateBlock
from tallystick.consensus.pbft.messages import Disagree, Proposal, Vote
from tallystick.network.proofs.merkle import merkle_root
from tallystick.network.wire.blocks import compute_link
from tallystick.network.wire.ids import BodyId, Epoch, Height, Link, NodeId, View
from tallystick.network.wire.transactions.codec import body_id
from tallystick.network.wire.vote_signing import build_proposal_message
from tallystick.node.core.effect_collector import Step
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger.block_data import BLOCK_DATA, BlockData, encode_block
from tallystick.node.core.mempool.pool import UNKNOWN_BANK, PendingTransaction
from tallystick.node.core.messages import BodiesRequest, BodiesResponse, Forward
from tallystick.node.core.proposals.validation import REQUEST_DELAY_MS, REQUEST_RETRY_MS
from tests.sim.strict_day import StrictDayWorkload
from tests.unit.node.core.lab import STEADY, ReplicaNetwork

PARAMETERS = replace(STEADY, precision_ms=500, late_ms=5_000, block_transactions_max=3)


class ProposalHarness:
    """A fixture in which validator 1 receives arbitrary proposals from the leader, validator 0."""

    def __init__(self, parameters=PARAMETERS) -> None:
        self.cluster = ReplicaNetwork(parameters=parameters)
        self.cluster.submit_one(0, self.cluster.issue())
        for other in (1, 2, 3):
            self.cluster.cut |= {(0, other), (other, 0)}
        for other in (2, 3):
            self.cluster.cut |= {(1, other), (other, 1)}
        self.cluster.sent.clear()
        self.cluster.get_node(1).trace.clear()

    @property
    def height(self) -> int:
        return self.cluster.get_replica(1).ledger.height + 1

    def block(self, *raws: bytes, at_ms: int | None = None, proposer: int = 0) -> BlockData:
        """Execute a block, valid or not, on top of the last final block and return it."""
        ledger = self.cluster.get_replica(0).ledger
        bodies = [check_body(self.cluster, raw) for raw in raws]
        time_ms = self.cluster.now_ms if at_ms is None else at_ms
        return ledger.execute(ledger.link, time_ms, NodeId(proposer), bodies).to_block_data()

    def propose(self, data: BlockData) -> None:
        link = compute_link(data.header, data.result)
        message = build_proposal_message(
            self.cluster.purse.chain,
            0,
            Epoch(0),
            View(0),
            Height(data.header.height),
            link,
            Link(data.header.parent_link),
        )
        signature = self.cluster.keys.sign(0, message)
        proposal = Proposal(Epoch(0), View(0), BLOCK_DATA.encode(data), signature)
        self.cluster.deliver_consensus(0, 1, proposal)

    def hand_over(self, *raws: bytes) -> None:
        self.cluster.deliver_bodies(0, 1, Forward(raws))

    @property
    def prepared_links(self) -> list[Link]:
        return [
            message.link
            for message in self.cluster.sent_consensus_messages(1)
            if isinstance(message, Vote) and message.phase == 1
        ]

    @property
    def disagreements(self) -> list[Disagree]:
        return [
            message
            for message in self.cluster.sent_consensus_messages(1)
            if isinstance(message, Disagree)
        ]

    @property
    def verdicts(self) -> list[str]:
        return [
            str(event.facts["verdict"]) for event in self.cluster.get_node(1).find_traces("refused")
        ]


def check_body(cluster: ReplicaNetwork, raw: bytes) -> CheckedBody:
    verdict = cluster.bodies.check(raw)
    if not isinstance(verdict, CheckedBody):
        raise TypeError(verdict)
    return verdict


@pytest.fixture
def stage() -> ProposalHarness:
    return ProposalHarness()


def test_valid_block_gets_prepare_vote(stage: ProposalHarness) -> None:
    raw = stage.cluster.pay()
    data = stage.block(raw)
    stage.hand_over(raw)
    stage.propose(data)
    assert stage.prepared_links == [compute_link(data.header, data.result)]
    assert stage.verdicts == []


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
def test_malformed_block_is_refused(stage: ProposalHarness, why: str) -> None:
    raw = stage.cluster.pay()
    data = REFUSED[why](stage.block(raw))
    stage.hand_over(raw)
    stage.propose(data)
    assert stage.verdicts == ["refuse"]
    assert stage.prepared_links == []
    assert stage.disagreements == []


DISAGREED: dict[str, Change] = {
    "another state": change_result(state_root=b"\x66" * 32),
    "other outcomes": change_result(receipts_root=b"\x66" * 32),
    "a change of members": change_result(next_epoch=b"\x66" * 32),
}


@pytest.mark.parametrize("why", DISAGREED)
def test_wrong_execution_result_produces_signed_disagreement(
    stage: ProposalHarness, why: str
) -> None:
    raw = stage.cluster.pay()
    valid = stage.block(raw)
    stage.hand_over(raw)
    stage.propose(DISAGREED[why](valid))
    assert stage.verdicts == ["disagree"]
    assert stage.prepared_links == []
    assert [message.own for message in stage.disagreements] == [
        compute_link(valid.header, valid.result)
    ]


def propose_invalid_block(harness: ProposalHarness, *raws: bytes) -> str:
    harness.hand_over(*raws)
    harness.propose(harness.block(*raws))
    assert harness.verdicts == ["refuse"]
    assert harness.prepared_links == []
    (note,) = harness.cluster.get_node(1).find_traces("invalid-block")
    return str(note.facts["reason"])


def test_block_size_limit_is_inclusive(stage: ProposalHarness) -> None:
    raws = tuple(stage.cluster.pay() for _ in range(3))
    stage.hand_over(*raws)
    stage.propose(stage.block(*raws))
    assert len(stage.prepared_links) == 1
    assert propose_invalid_block(ProposalHarness(), *raws, stage.cluster.pay()) == "BLOCK_TOO_LARGE"


def test_block_over_execution_cost_budget_is_refused() -> None:
    with StrictDayWorkload.network(seed=2):
        harness = ProposalHarness(replace(PARAMETERS, block_work_max=28))
        raws = harness.cluster.issue(), harness.cluster.issue()
        covered = harness.block(*raws)
        assert covered.body_ids() == [body_id(raws[0])]
        harness.hand_over(*raws)
        harness.propose(replace_ids(covered, [body_id(raw) for raw in raws]))
    assert (harness.verdicts, harness.prepared_links) == (["refuse"], [])


def test_block_with_expired_payment_is_refused(stage: ProposalHarness) -> None:
    raw = stage.cluster.pay(valid_until_ms=stage.cluster.now_ms + 10)
    stage.hand_over(raw)
    data = stage.block(raw, at_ms=stage.cluster.now_ms + 11)
    stage.propose(data)
    assert stage.verdicts == ["refuse"]
    (note,) = stage.cluster.get_node(1).find_traces("invalid-block")
    assert note.facts["reason"] == "PAST_DEADLINE"


def test_block_at_exact_payment_deadline_gets_prepare_vote(stage: ProposalHarness) -> None:
    raw = stage.cluster.pay(valid_until_ms=stage.cluster.now_ms + 10)
    stage.hand_over(raw)
    stage.propose(stage.block(raw, at_ms=stage.cluster.now_ms + 10))
    assert len(stage.prepared_links) == 1


def test_block_with_too_distant_deadline_is_refused(stage: ProposalHarness) -> None:
    far_ms = stage.cluster.now_ms + PARAMETERS.max_validity_ms + 1
    assert (
        propose_invalid_block(stage, stage.cluster.pay(valid_until_ms=far_ms)) == "TOO_FAR_DEADLINE"
    )


def test_block_repeating_ordered_transaction_is_refused(stage: ProposalHarness) -> None:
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


def test_block_time_may_equal_but_not_precede_parent(stage: ProposalHarness) -> None:
    parent_ms = stage.cluster.get_replica(1).ledger.time_ms
    stage.propose(stage.block(at_ms=parent_ms - 1))
    assert stage.verdicts == ["refuse"]
    other = ProposalHarness()
    other.propose(other.block(at_ms=other.cluster.get_replica(1).ledger.time_ms))
    assert len(other.prepared_links) == 1


def test_block_time_slightly_ahead_waits_for_clock(stage: ProposalHarness) -> None:
    stage.propose(stage.block(at_ms=stage.cluster.now_ms + PARAMETERS.precision_ms + 20))
    assert stage.prepared_links == []
    assert stage.verdicts == []
    stage.cluster.advance_time(19)
    assert stage.prepared_links == []
    stage.cluster.advance_time(1)
    assert len(stage.prepared_links) == 1


def test_block_time_within_clock_tolerance_is_accepted_immediately(stage: ProposalHarness) -> None:
    stage.propose(stage.block(at_ms=stage.cluster.now_ms + PARAMETERS.precision_ms))
    assert len(stage.prepared_links) == 1


def test_leader_with_clock_far_ahead_gets_no_vote_and_is_replaced(stage: ProposalHarness) -> None:
    stage.propose(stage.block(at_ms=stage.cluster.now_ms + 315_360_000_000))
    assert stage.prepared_links == []
    assert stage.verdicts == [], "it may come true"
    cluster = stage.cluster
    cluster.cut = {pair for pair in cluster.cut if 0 in pair}
    token = cluster.submit(1, cluster.pay())
    cluster.advance_time(3_000)
    assert cluster.replies[token][0].state == "final"
    assert cluster.get_replica(1).status().view >= 1
    assert cluster.get_replica(1).ledger.time_ms <= cluster.now_ms + PARAMETERS.precision_ms


def test_block_time_lateness_limit_is_inclusive(stage: ProposalHarness) -> None:
    late = ProposalHarness()
    for instance in (stage, late):
        instance.cluster.now_ms += 20_000
    stage.propose(stage.block(at_ms=stage.cluster.now_ms - PARAMETERS.late_ms))
    assert len(stage.prepared_links) == 1
    late.propose(late.block(at_ms=late.cluster.now_ms - PARAMETERS.late_ms - 1))
    assert late.verdicts == ["refuse"]


def test_lateness_is_measured_at_header_arrival(stage: ProposalHarness) -> None:
    """Slow delivery of transaction bodies must not make an honest leader's block count as late."""
    raw = stage.cluster.pay()
    stage.propose(stage.block(raw))
    stage.cluster.now_ms += PARAMETERS.late_ms + 1_000
    stage.hand_over(raw)
    assert len(stage.prepared_links) == 1


# -- missing data --


def test_missing_body_is_requested_from_peers_in_turn(
    stage: ProposalHarness,
) -> None:
    raw = stage.cluster.pay()
    stage.propose(stage.block(raw))
    assert stage.prepared_links == []
    stage.cluster.advance_time(REQUEST_DELAY_MS - 1)
    requests = [
        message
        for message in stage.cluster.sent_body_messages(1)
        if isinstance(message, BodiesRequest)
    ]
    assert requests == [], "it is usually on its way already"
    stage.cluster.advance_time(1 + 2 * REQUEST_RETRY_MS)
    targets = [
        to
        for sender, to, frame in stage.cluster.sent
        if sender == 1 and frame[0] == 2 and frame[1:3] == b"\x92\x03"
    ]
    assert len(set(targets)) >= 2
    stage.cluster.deliver_bodies(2, 1, BodiesResponse((raw,)))
    assert len(stage.prepared_links) == 1


def test_unrequested_body_in_response_is_ignored(stage: ProposalHarness) -> None:
    requested, unrequested = stage.cluster.pay(), stage.cluster.pay()
    stage.propose(stage.block(requested))
    stage.cluster.deliver_bodies(2, 1, BodiesResponse((unrequested, requested)))
    pool = stage.cluster.get_replica(1).pool
    assert stage.cluster.bodies.check(unrequested).body_id not in pool
    assert len(stage.prepared_links) == 1


def test_requested_body_bypasses_sender_quota(stage: ProposalHarness) -> None:
    raw = stage.cluster.pay()
    pool = stage.cluster.get_replica(1).pool
    pool._count_by_entry_node[NodeId(2)] = 10**6
    stage.propose(stage.block(raw))
    stage.cluster.deliver_bodies(2, 1, BodiesResponse((raw,)))
    assert len(stage.prepared_links) == 1


def test_known_header_with_wrong_result_does_not_discard_executed_state(
    stage: ProposalHarness,
) -> None:
    """The leader proposes a block and its child. In its next view, it proposes the first header
    again with a wrong result.
    """
    raw = stage.cluster.pay()
    data = stage.block(raw)
    stage.hand_over(raw)
    stage.propose(data)
    link = compute_link(data.header, data.result)
    ledger = stage.cluster.get_replica(1).ledger
    validator = stage.cluster.get_replica(1).proposal_validator
    assert link in ledger.layers
    child = ledger.execute(link, stage.cluster.now_ms, NodeId(0), [])
    forged = replace(data, result=replace(data.result, state_root=b"\x66" * 32))
    validation = validator.validate(
        ValidateBlock(View(4), encode_block(forged), False, 0), stage.cluster.now_ms, Step()
    )
    assert validation is not None
    assert validation.verdict.value == "disagree"
    assert link in ledger.layers
    assert (
        ledger.execute(child.link, stage.cluster.now_ms, NodeId(0), []).header.height
        == data.header.height + 2
    )


def test_block_body_ids_match_checked_bodies(stage: ProposalHarness) -> None:
    raw = stage.cluster.pay()
    body = check_body(stage.cluster, raw)
    assert stage.block(raw).body_ids() == [BodyId(body.body_id)]
    assert replace(body, raw=raw) == body
