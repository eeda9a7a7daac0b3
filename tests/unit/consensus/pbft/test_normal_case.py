"""Tests for PBFT's normal case: proposals, quorum certificates, pipelining and malicious behavior
within a view.
"""

import pytest

from tallystick.consensus import engine_api
from tallystick.consensus.engine_api import ValidateBlock, ValidationResult
from tallystick.consensus.pbft.messages import MESSAGE, Proposal, StatusReport, Vote
from tallystick.consensus.pbft.normal_case import EMPTY_AFTER_FAILED_VIEWS
from tallystick.consensus.pbft.state import HEIGHTS_AHEAD_MAX, VIEWS_AHEAD_MAX
from tallystick.network.wire.ids import Epoch, Height, Link, NodeId, View
from tallystick.network.wire.vote_signing import Phase, build_proposal_message
from tests.unit.consensus.pbft.cluster import (
    CHAIN,
    GENESIS,
    TIMING,
    Keys,
    PbftCluster,
    build_signed_vote,
    excluding_nodes,
    is_commit,
    make_block,
    message_event,
)


def build_proposal(leader: int, view: int, block: engine_api.Block) -> Proposal:
    message = build_proposal_message(
        CHAIN, 0, Epoch(0), View(view), block.height, block.link, block.parent_link
    )
    return Proposal(Epoch(0), View(view), block.data, Keys(NodeId(leader)).sign(message))


@pytest.mark.parametrize("members", [1, 2, 3, 4, 5, 7])
def test_block_is_finalized_on_all_validators(members: int) -> None:
    cluster = PbftCluster(members)
    cluster.announce_work()
    cluster.deliver()
    assert cluster.heights() == [len(cluster.validators[NodeId(0)].chain)] * members
    assert min(cluster.heights()) >= 1
    assert cluster.chains_agree()


def test_four_validators_tolerate_one_failure_but_not_two() -> None:
    cluster = PbftCluster(4)
    cluster.announce_work()
    cluster.deliver(excluding_nodes(3))
    assert cluster.heights() == [1, 1, 1, 0]
    cluster.announce_work(2)
    cluster.deliver(excluding_nodes(2, 3))
    assert cluster.heights() == [1, 1, 1, 0]


def test_three_of_five_votes_are_not_a_quorum() -> None:
    """{a,b,c} and {c,d,e} overlap only in c, so with a quorum of 2f+1 both groups could decide."""
    cluster = PbftCluster(5)
    cluster.announce_work()
    cluster.deliver(excluding_nodes(3, 4))
    assert cluster.heights() == [0] * 5
    cluster = PbftCluster(5)
    cluster.announce_work()
    cluster.deliver(excluding_nodes(4))
    assert cluster.heights() == [1, 1, 1, 1, 0]


def test_pipeline_limits_blocks_in_flight() -> None:
    cluster = PbftCluster(4, pipeline=3, block_max=1)
    cluster.handle_event(0, engine_api.WorkWaiting(9, 9, 9))
    assert len({proposed.block for proposed in cluster.queued_messages(Proposal)}) == 3
    assert cluster.engine(0).status().in_flight == 3


def test_certificate_of_child_block_commits_its_ancestors() -> None:
    """The COMMIT votes for height 1 are lost. The votes for height 2 commit both blocks."""
    cluster = PbftCluster(4, pipeline=2, block_max=1)
    cluster.handle_event(0, engine_api.WorkWaiting(2, 2, 2))
    cluster.deliver(
        lambda _, __, message: (
            not (isinstance(message, Vote) and is_commit(message) and message.height == 1)
        )
    )
    assert cluster.heights() == [2, 2, 2, 2]
    assert all(
        validator.disk.final is not None and validator.disk.final.height == 2
        for validator in cluster.validators.values()
    )


def test_proposal_waits_until_parent_is_prepared() -> None:
    cluster = PbftCluster(4)
    first = make_block(1, GENESIS, "a")
    second = make_block(2, first.link, "b")
    cluster.handle_event(1, message_event(0, build_proposal(0, 0, second)))
    assert cluster.queued_messages(Vote, 1) == []
    cluster.handle_event(1, message_event(0, build_proposal(0, 0, first)))
    votes = cluster.queued_messages(Vote, 1)
    assert [(vote.height, vote.link) for vote in votes] == [(1, first.link), (2, second.link)]


def test_child_of_unprepared_block_gets_no_prepare_vote() -> None:
    """The leader certifies b1, then proposes b2' on a different parent b1'. Preparing b2' would
    imply a parent that was never prepared.
    """
    cluster = PbftCluster(4)
    first, other = make_block(1, GENESIS, "a"), make_block(1, GENESIS, "other")
    cluster.handle_event(1, message_event(0, build_proposal(0, 0, first)))
    cluster.handle_event(1, message_event(0, build_proposal(0, 0, other)))
    cluster.handle_event(1, message_event(0, build_proposal(0, 0, make_block(2, other.link, "b"))))
    votes = cluster.queued_messages(Vote, 1)
    assert [vote.link for vote in votes] == [first.link]
    assert "equivocation" in cluster.validators[NodeId(1)].traces


def test_restarted_validator_refuses_conflicting_proposal() -> None:
    """A restart loses the validator's in-memory state but not its double-sign guard."""
    cluster = PbftCluster(4)
    first, other = make_block(1, GENESIS, "a"), make_block(1, GENESIS, "other")
    cluster.handle_event(1, message_event(0, build_proposal(0, 0, first)))
    assert [vote.link for vote in cluster.queued_messages(Vote, 1)] == [first.link]
    cluster.crash(1)
    cluster.drop_messages()
    cluster.restart(1)
    cluster.handle_event(1, message_event(0, build_proposal(0, 0, other)))
    assert cluster.queued_messages(Vote, 1) == []


@pytest.mark.parametrize(
    ("why", "message"),
    [
        ("not the leader", lambda b: (2, build_proposal(2, 0, b))),
        ("the leader of another view", lambda b: (1, build_proposal(1, 1, b))),
        ("signed by another", lambda b: (0, build_proposal(2, 0, b))),
        ("another epoch", lambda b: (0, Proposal(Epoch(1), View(0), b.data, bytes(64)))),
        ("no block", lambda _: (0, Proposal(Epoch(0), View(0), b"junk", bytes(64)))),
    ],
)
def test_invalid_proposal_gets_no_vote(why: str, message: object) -> None:
    cluster = PbftCluster(4)
    sender, invalid_proposal = message(make_block(1, GENESIS, "a"))  # type: ignore[operator]
    cluster.handle_event(3, message_event(sender, invalid_proposal))
    assert cluster.queued_messages(Vote, 3) == [], why


def test_proposal_beyond_height_limit_is_dropped() -> None:
    cluster = PbftCluster(4)
    at_limit = make_block(HEIGHTS_AHEAD_MAX, GENESIS, "at the bound")
    over_limit = make_block(HEIGHTS_AHEAD_MAX + 1, GENESIS, "over")
    for block in (at_limit, over_limit):
        cluster.handle_event(1, message_event(0, build_proposal(0, 0, block)))
    state = cluster.engine(1)._state
    assert at_limit.link in state.blocks
    assert over_limit.link not in state.blocks


def test_messages_for_distant_views_are_not_stored() -> None:
    """A malicious validator can use any view number, so such messages must not consume memory."""
    cluster = PbftCluster(4)
    for view in range(VIEWS_AHEAD_MAX + 1, 5_000, 7):
        block = make_block(1, GENESIS, f"{view}")
        cluster.handle_event(1, message_event(view % 4, build_proposal(view % 4, view, block)))
        cluster.handle_event(
            1, message_event(2, build_signed_vote(2, Phase.PREPARE, view, 1, block.link, GENESIS))
        )
    state = cluster.engine(1)._state
    assert not state.buffered_proposals
    assert not state.ballots


def test_proposal_buffer_is_bounded_and_accepts_only_leader() -> None:
    cluster = PbftCluster(4, pipeline=2)
    for n in range(10):
        block = make_block(1, GENESIS, f"{n}")
        cluster.handle_event(3, message_event(2, build_proposal(2, 1, block)))
        cluster.handle_event(3, message_event(1, build_proposal(1, 1, block)))
    assert [len(stashed) for stashed in cluster.engine(3)._state.buffered_proposals.values()] == [4]


def test_unknown_sender_is_ignored() -> None:
    cluster = PbftCluster(4)
    effects = cluster.handle_event(
        1, message_event(9, build_proposal(0, 0, make_block(1, GENESIS, "a")))
    )
    assert [effect.name for effect in effects if isinstance(effect, engine_api.Trace)] == [
        "stranger"
    ]
    assert cluster.queued_messages(Vote, 1) == []


def test_malformed_message_is_logged_and_ignored() -> None:
    cluster = PbftCluster(4)
    valid = MESSAGE.encode(StatusReport(Epoch(0), View(0), True, Height(0)))
    for junk in (b"", b"\x90", b"\xff" * 40, valid[:-1], valid + b"\x00"):
        effects = cluster.handle_event(1, engine_api.MessageReceived(NodeId(2), junk))
        assert [
            (effect.name, effect.facts["sender"])
            for effect in effects
            if isinstance(effect, engine_api.Trace)
        ] == [("garbage", 2)]
    cluster.announce_work()
    cluster.deliver()
    assert min(cluster.heights()) >= 1


def test_forged_vote_does_not_block_valid_vote() -> None:
    cluster = PbftCluster(4)
    cluster.handle_event(0, engine_api.WorkWaiting(1, 1, 1))
    cluster.deliver(lambda _, __, message: isinstance(message, Proposal))
    link = cluster.engine(1)._state.own_prepares[Height(1)]
    forged = Vote(Phase.PREPARE, Epoch(0), View(0), Height(1), link, GENESIS, bytes(64))
    for sender in (0, 2):
        cluster.handle_event(1, message_event(sender, forged))
    assert Height(1) not in cluster.engine(1)._state.prepared_heights
    assert "forged-vote" in cluster.validators[NodeId(1)].traces
    for sender in (0, 2):
        cluster.handle_event(
            1, message_event(sender, build_signed_vote(sender, Phase.PREPARE, 0, 1, link, GENESIS))
        )
    assert Height(1) in cluster.engine(1)._state.prepared_heights


def test_second_vote_is_logged_as_double_vote() -> None:
    cluster = PbftCluster(4)
    for link in (b"\x01" * 32, b"\x02" * 32):
        vote = build_signed_vote(2, Phase.PREPARE, 0, 1, Link(link), GENESIS)
        cluster.handle_event(1, message_event(2, vote))
    assert "double-vote" in cluster.validators[NodeId(1)].traces


def test_votes_from_different_views_do_not_combine() -> None:
    """Two COMMIT votes from view 0 and one from view 1 do not form a certificate, even for the same
    block hash.
    """
    cluster = PbftCluster(4)
    block = make_block(1, GENESIS, "a")
    cluster.handle_event(3, message_event(0, build_proposal(0, 0, block)))
    for signer, view in ((0, 0), (1, 0), (2, 1)):
        cluster.handle_event(
            3,
            message_event(
                signer, build_signed_vote(signer, Phase.COMMIT, view, 1, block.link, GENESIS)
            ),
        )
    assert cluster.heights()[3] == 0
    cluster.handle_event(
        3, message_event(2, build_signed_vote(2, Phase.COMMIT, 0, 1, block.link, GENESIS))
    )
    assert cluster.heights()[3] == 1


def test_prepares_do_not_count_as_commits() -> None:
    cluster = PbftCluster(4)
    block = make_block(1, GENESIS, "a")
    cluster.handle_event(3, message_event(0, build_proposal(0, 0, block)))
    for signer in (0, 1, 2):
        cluster.handle_event(
            3,
            message_event(
                signer, build_signed_vote(signer, Phase.PREPARE, 0, 1, block.link, GENESIS)
            ),
        )
    assert cluster.heights()[3] == 0
    assert any(is_commit(vote) for vote in cluster.queued_messages(Vote, 3))


def test_own_vote_counts_only_after_loopback() -> None:
    """The replica feeds a validator's own vote back once it is durable. Until then, q-1 other votes
    are not a quorum.
    """
    cluster = PbftCluster(4)
    block = make_block(1, GENESIS, "a")
    cluster.handle_event(3, message_event(0, build_proposal(0, 0, block)))
    for signer in (0, 1):
        cluster.handle_event(
            3,
            message_event(
                signer, build_signed_vote(signer, Phase.PREPARE, 0, 1, block.link, GENESIS)
            ),
        )
    assert Height(1) not in cluster.engine(3)._state.prepared_heights
    own_votes = [message for sender, to, message in cluster.wire if sender == to == 3]
    cluster.handle_event(3, engine_api.MessageReceived(NodeId(3), own_votes[0]))
    assert Height(1) in cluster.engine(3)._state.prepared_heights


# -- block validation --


def test_refused_block_triggers_view_change() -> None:
    cluster = PbftCluster(4)
    cluster.get_validation_result = lambda node, _: (
        ValidationResult.REFUSE if node != 0 else ValidationResult.AGREE
    )
    cluster.announce_work()
    cluster.deliver()
    assert cluster.heights() == [0] * 4
    assert cluster.queued_messages(Vote) == []
    cluster.get_validation_result = lambda _, __: ValidationResult.AGREE
    cluster.run(400)
    assert min(cluster.heights()) >= 1
    assert cluster.engine(1).status().view >= 1


def test_alert_requires_f_plus_1_disagreements() -> None:
    cluster = PbftCluster(4)
    cluster.get_validation_result = lambda node, _: (
        ValidationResult.DISAGREE if node == 3 else ValidationResult.AGREE
    )
    cluster.announce_work()
    cluster.deliver()
    assert [validator.alerts for validator in cluster.validators.values()] == [[]] * 4
    assert cluster.heights()[:3] == [1, 1, 1]

    cluster = PbftCluster(4)
    cluster.get_validation_result = lambda node, _: (
        ValidationResult.DISAGREE if node > 1 else ValidationResult.AGREE
    )
    cluster.announce_work()
    cluster.deliver()
    assert all(validator.alerts for validator in cluster.validators.values())
    assert cluster.heights() == [0] * 4
    assert not cluster.engine(0)._state.halted, (
        "a proposal that nobody prepared vanishes with its view"
    )


def test_result_mismatch_on_prepared_block_halts_network() -> None:
    """The block may already be committed elsewhere, so it is never dropped. Operators must
    investigate.
    """
    cluster = PbftCluster(4)
    cluster.announce_work()
    cluster.deliver(lambda _, __, message: not is_commit(message))
    cluster.drop_messages()
    cluster.get_validation_result = lambda node, _: (
        ValidationResult.DISAGREE if node > 1 else ValidationResult.AGREE
    )
    cluster.run(600)
    halted = [cluster.engine(node)._state.halted for node in range(4)]
    assert any(halted)
    assert cluster.heights() == [0] * 4


def test_leader_proposes_empty_blocks_after_failed_views() -> None:
    """A block that always fails validation cannot stall the network."""
    cluster = PbftCluster(4)
    empty_flags: list[bool] = []
    original = cluster._apply_effect

    def record_effect(validator: object, effect: engine_api.Effect) -> engine_api.Event | None:
        if isinstance(effect, engine_api.MakeBlock):
            empty_flags.append(effect.empty)
        return original(validator, effect)  # type: ignore[arg-type]

    cluster._apply_effect = record_effect  # type: ignore[method-assign]
    cluster.get_validation_result = lambda _, __: ValidationResult.REFUSE
    cluster.announce_work()
    cluster.run(3_000)
    assert not empty_flags[0]
    assert empty_flags[-1]
    assert empty_flags.index(True) >= EMPTY_AFTER_FAILED_VIEWS - 1


def test_fetch_during_validation_does_not_block_voting() -> None:
    """The validation result never arrives, but the validator must still vote on the next block."""
    cluster = PbftCluster(4)
    deferred: list[ValidateBlock] = []

    def defer_first_validation(node: NodeId, request: ValidateBlock) -> ValidationResult | None:
        if node == 3 and not deferred:
            deferred.append(request)
            return None
        return ValidationResult.AGREE

    cluster.get_validation_result = defer_first_validation
    cluster.auto_fetch = False
    cluster.announce_work()
    cluster.deliver()
    assert cluster.heights() == [1, 1, 1, 0]
    cluster.catch_up(3)
    cluster.announce_work()
    cluster.deliver()
    assert min(cluster.heights()) >= 2
    assert any(
        vote.height == 2
        for vote in cluster.engine(3)._state.ballots[View(0), Height(2), Phase.PREPARE].values()
    )


def test_carried_over_block_is_not_validated_as_new_proposal() -> None:
    """A prepared block never becomes invalid with age, because its timestamp is not checked
    again.
    """
    cluster = PbftCluster(4)
    cluster.announce_work()
    cluster.deliver(lambda _, __, message: not is_commit(message))
    cluster.drop_messages()
    cluster.run(400)
    validations = [
        request for request in cluster.validators[NodeId(2)].judged if request.block.height == 1
    ]
    assert [request.fresh for request in validations] == [True, False]
    assert validations[0].block == validations[1].block
    later_validations = [
        request for request in cluster.validators[NodeId(2)].judged if request.block.height == 2
    ]
    assert all(request.fresh for request in later_validations)


def test_view_age_counts_from_last_certificate() -> None:
    """The tolerance for late blocks grows with the views that failed since then, not with the
    absolute view number.
    """
    cluster = PbftCluster(4)
    cluster.announce_work()
    cluster.deliver()
    cluster.crash(0)
    cluster.run(800, excluding_nodes(0))
    validations = cluster.validators[NodeId(2)].judged
    assert validations[0].view_age == 0
    first_of_view_1 = next(request for request in validations if request.view == 1)
    assert first_of_view_1.view_age == 1
    assert validations[-1].view_age == 0


def test_isolated_leader_stays_in_view_without_busy_looping() -> None:
    cluster = PbftCluster(4)
    for node in (1, 2, 3):
        cluster.handle_event(0, engine_api.PeerDown(NodeId(node)))
    cluster.announce_work()
    cluster.tick(10 * TIMING.view_timeout_ms_max, 0)
    cluster.tick(10 * TIMING.view_timeout_ms_max, 0)
    assert cluster.engine(0).deadline_ms > cluster.now_ms
    assert cluster.engine(0).status().view == 0
