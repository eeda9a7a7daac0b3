"""Tests for PBFT view changes: decided blocks are preserved, unproven claims are rejected, and the
view change terminates.
"""

import pytest
from msgspec.structs import replace

from tallystick.consensus import engine_api
from tallystick.consensus.pbft.messages import (
    MESSAGE,
    Decided,
    Message,
    NewView,
    Proposal,
    StatusReport,
    ViewChange,
    Vote,
    changes_digest,
)
from tallystick.consensus.pbft.state import RETRANSMIT_INTERVAL_MS_MIN
from tallystick.consensus.pbft.view_change import sign_view_change
from tallystick.network.proofs.quorum_certificates import Certificate, CertVote
from tallystick.network.wire.ids import Epoch, Height, Link, NodeId, View
from tallystick.network.wire.vote_signing import Phase, build_new_view_message, vote_message
from tests.unit.consensus.pbft.cluster import (
    CHAIN,
    GENESIS,
    TIMING,
    Keys,
    PbftCluster,
    build_signed_vote,
    decode_block,
    excluding_nodes,
    is_commit,
    message_event,
)

TIMEOUT = TIMING.view_timeout_ms


def make_certificate(
    phase: Phase, view: int, height: int, link: Link, parent: Link, signers: tuple[int, ...]
) -> Certificate:
    message = vote_message(CHAIN, 0, Epoch(0), View(view), Height(height), phase, link, parent)
    votes = tuple(
        CertVote(NodeId(signer), Keys(NodeId(signer)).sign(message)) for signer in signers
    )
    return Certificate(phase, Epoch(0), View(view), Height(height), link, parent, votes)


# -- decided blocks are preserved --


def test_block_finalized_only_by_crashed_leader_is_preserved() -> None:
    """The next leader finalizes the block exactly once. Compare indy-plenum PR 1268, where it was
    lost.
    """
    cluster = PbftCluster(4)
    cluster.announce_work()
    cluster.deliver(lambda _, to, message: not is_commit(message) or to == 0)
    assert cluster.heights() == [1, 0, 0, 0]
    cluster.crash(0)
    cluster.drop_messages()
    cluster.run(600, excluding_nodes(0))
    assert cluster.heights()[1] >= 1
    assert cluster.chains_agree()


def test_view_change_after_restart_has_commit_certificate() -> None:
    """Validator 1 commits height 1 and crashes. After the restart, its view change must include
    that certificate.
    """
    cluster = PbftCluster(4)
    cluster.announce_work()
    cluster.deliver(lambda _, to, message: not is_commit(message) or to == 1)
    assert cluster.heights() == [0, 1, 0, 0]
    cluster.crash(1)
    cluster.restart(1)
    cluster.drop_messages()
    cluster.leave_view(1)
    change = cluster.queued_messages(ViewChange, 1)[0]
    assert change.certificate is not None
    assert change.certificate.height == 1
    assert change.certificate.commits


def test_short_failed_view_preserves_chain_tip() -> None:
    """Height 2 is prepared in view 0. View 1 prepares the tip again and fails. View 2 must still
    build on that tip.
    """
    cluster = PbftCluster(4, pipeline=2, block_max=1)
    cluster.handle_event(0, engine_api.WorkWaiting(2, 2, 2))
    cluster.deliver(lambda _, to, message: not is_commit(message) or to == 3)
    assert cluster.heights() == [0, 0, 0, 2]
    decided = list(cluster.validators[NodeId(3)].chain)
    cluster.crash(3)
    cluster.drop_messages()
    # The proposals of view 1 are all dropped. Validator 2 leads view 2.
    cluster.run(
        1_500,
        lambda sender, to, message: (
            3 not in (sender, to) and not (sender == 1 and isinstance(message, Proposal))
        ),
    )
    cluster.run(1_500, excluding_nodes(3))
    assert cluster.validators[NodeId(2)].chain[:2] == decided


def test_chain_tip_is_highest_certified_block_within_view() -> None:
    """Only one validator knows that heights 1 and 2 are committed. The old leader has a certificate
    for height 1 only.
    """
    cluster = PbftCluster(4, pipeline=2, block_max=1)
    cluster.handle_event(0, engine_api.WorkWaiting(2, 2, 2))

    def should_deliver(_: NodeId, to: NodeId, message: Message) -> bool:
        if isinstance(message, Vote) and message.phase == Phase.PREPARE:
            return to != 0 or message.height == 1
        return not is_commit(message) or to == 3

    cluster.deliver(should_deliver)
    assert cluster.heights() == [0, 0, 0, 2]
    certificates = [cluster.engine(node)._state.high_certificate for node in range(3)]
    assert [certificate and certificate.rank for certificate in certificates] == [
        (0, 1),
        (0, 2),
        (0, 2),
    ]
    cluster.crash(3)
    cluster.drop_messages()
    cluster.run(1_000, excluding_nodes(3))
    assert cluster.heights()[0] >= 2
    assert cluster.chains_agree()


def test_later_view_outranks_greater_height() -> None:
    """One validator holds a view 0 certificate for height 2. View 1 does not see it and commits a
    different block at height 1.
    """
    cluster = PbftCluster(4, pipeline=2, block_max=1)
    cluster.handle_event(0, engine_api.WorkWaiting(2, 2, 2))

    def deliver_in_view_0(_: NodeId, to: NodeId, message: Message) -> bool:
        if isinstance(message, Vote):
            return to == 3 and message.phase == Phase.PREPARE
        return True

    cluster.deliver(deliver_in_view_0)
    stale = cluster.engine(3)._state.high_certificate
    assert stale is not None
    assert stale.rank == (0, 2)
    cluster.drop_messages()
    # Validator 3 is offline while the others decide height 1 in view 1. Only validator 1 learns
    # that it is final.
    cluster.announce_work(1)

    def deliver_in_view_1(sender: NodeId, to: NodeId, message: Message) -> bool:
        return 3 not in (sender, to) and (not is_commit(message) or to == 1)

    while not cluster.heights()[1]:
        cluster.run(10, deliver_in_view_1)
    cluster.crash(1)
    cluster.drop_messages()
    cluster.run(2_500, excluding_nodes(1))
    assert min(cluster.heights()[node] for node in (0, 2, 3)) >= 1
    assert cluster.chains_agree()


def test_new_leader_reproposes_only_the_unchanged_chain_tip() -> None:
    cluster = PbftCluster(4, pipeline=2, block_max=1)
    cluster.handle_event(0, engine_api.WorkWaiting(2, 2, 2))
    cluster.deliver(lambda _, __, message: not is_commit(message))
    cluster.drop_messages()
    known_blocks = {link: block.data for link, block in cluster.blocks.items()}
    proposals: list[Proposal] = []

    def record_proposals(_: NodeId, __: NodeId, message: object) -> bool:
        if isinstance(message, Proposal) and message.view == 1:
            proposals.append(message)
        return True

    cluster.run(400, record_proposals)
    first = proposals[0]
    assert first.block in known_blocks.values()
    heights = [
        block.height
        for proposal in proposals
        if (block := decode_block(proposal.block)) is not None
    ]
    assert min(heights) == 2, "height 1 is implied"
    assert min(cluster.heights()) >= 2


def test_validators_send_chain_tip_to_lagging_peers() -> None:
    cluster = PbftCluster(4)
    cluster.announce_work()
    cluster.deliver(lambda _, to, message: not is_commit(message) or to in (1, 2))
    assert cluster.heights() == [0, 1, 1, 0]
    cluster.crash(0)
    cluster.drop_messages()
    cluster.run(800, excluding_nodes(0))
    assert cluster.heights()[3] >= 1
    assert cluster.chains_agree()


# -- unproven claims are rejected --


@pytest.fixture
def changing_view() -> PbftCluster:
    """Return a cluster in which validator 3 has left view 0 and is waiting for view 1, led by
    validator 1.
    """
    cluster = PbftCluster(4)
    cluster.announce_work()
    cluster.leave_view(3)
    assert cluster.engine(3).status().view == 1
    cluster.drop_messages()
    return cluster


def make_view_change(
    cluster: PbftCluster, signer: int, view: int, high: Certificate | None = None
) -> ViewChange:
    return sign_view_change(cluster.engine(signer)._state, View(view), high)


def make_new_view(cluster: PbftCluster, view: int, changes: tuple[ViewChange, ...]) -> NewView:
    message = build_new_view_message(CHAIN, 0, Epoch(0), View(view), changes_digest(changes))
    return NewView(Epoch(0), View(view), changes, Keys(NodeId(view % 4)).sign(message))


def test_new_view_requires_quorum_of_view_changes(changing_view: PbftCluster) -> None:
    changes = tuple(make_view_change(changing_view, signer, 1) for signer in (0, 1, 2))
    changing_view.handle_event(3, message_event(1, make_new_view(changing_view, 1, changes[:2])))
    assert not changing_view.engine(3).status().active, "two are no quorum of four"
    changing_view.handle_event(
        3, message_event(1, make_new_view(changing_view, 1, (changes[0], changes[1], changes[1])))
    )
    assert not changing_view.engine(3).status().active, "one twice is one"
    changing_view.handle_event(3, message_event(1, make_new_view(changing_view, 1, changes)))
    assert changing_view.engine(3).status().active


def test_forged_new_view_is_refused(changing_view: PbftCluster) -> None:
    changes = tuple(make_view_change(changing_view, signer, 1) for signer in (0, 1, 2))
    valid = make_new_view(changing_view, 1, changes)
    changing_view.handle_event(3, message_event(1, replace(valid, signature=bytes(64))))
    forged = (changes[0], replace(changes[1], signature=bytes(64)), changes[2])
    changing_view.handle_event(3, message_event(1, make_new_view(changing_view, 1, forged)))
    wrong_view = (make_view_change(changing_view, 0, 2), changes[1], changes[2])
    changing_view.handle_event(3, message_event(1, make_new_view(changing_view, 1, wrong_view)))
    assert not changing_view.engine(3).status().active
    assert changing_view.validators[NodeId(3)].traces.count("forged-new-view") == 3
    changing_view.handle_event(3, message_event(2, valid))
    assert changing_view.engine(3).status().active, "any validator may relay it"


def test_view_change_with_invalid_certificate_is_ignored(changing_view: PbftCluster) -> None:
    link = Link(b"\x07" * 32)
    below_quorum = make_certificate(Phase.PREPARE, 0, 1, link, GENESIS, (0, 1))
    later = make_certificate(Phase.PREPARE, 1, 1, link, GENESIS, (0, 1, 2))
    foreign = replace(
        make_certificate(Phase.PREPARE, 0, 1, link, GENESIS, (0, 1, 2)), epoch=Epoch(1)
    )
    mixed = replace(
        make_certificate(Phase.PREPARE, 0, 1, link, GENESIS, (0, 1, 2)),
        votes=(
            *make_certificate(Phase.PREPARE, 0, 1, link, GENESIS, (0, 1)).votes,
            *make_certificate(Phase.PREPARE, 1, 1, link, GENESIS, (2,)).votes,
        ),
    )
    for invalid in (below_quorum, later, foreign, mixed):
        changing_view.handle_event(
            3, message_event(0, make_view_change(changing_view, 0, 1, invalid))
        )
    assert NodeId(0) not in changing_view.engine(3)._state.view_changes
    assert changing_view.validators[NodeId(3)].traces.count("forged-view-change") == 4
    valid = make_certificate(Phase.PREPARE, 0, 1, link, GENESIS, (0, 1, 2))
    changing_view.handle_event(3, message_event(0, make_view_change(changing_view, 0, 1, valid)))
    assert NodeId(0) in changing_view.engine(3)._state.view_changes


def test_view_change_counts_only_from_its_signer(changing_view: PbftCluster) -> None:
    changing_view.handle_event(3, message_event(2, make_view_change(changing_view, 0, 1)))
    assert not changing_view.engine(3)._state.view_changes.keys() - {NodeId(3)}


def test_invalid_decided_certificate_is_ignored(changing_view: PbftCluster) -> None:
    changing_view.auto_fetch = False
    link = Link(b"\x07" * 32)
    below_quorum = make_certificate(Phase.COMMIT, 0, 1, link, GENESIS, (0, 1))
    prepared = make_certificate(Phase.PREPARE, 0, 1, link, GENESIS, (0, 1, 2))
    for invalid in (below_quorum, prepared, replace(prepared, phase=2)):
        changing_view.handle_event(3, message_event(0, Decided(invalid)))
    assert changing_view.validators[NodeId(3)].behind == []
    changing_view.handle_event(
        3, message_event(0, Decided(make_certificate(Phase.COMMIT, 0, 1, link, GENESIS, (0, 1, 2))))
    )
    assert [target.height for target in changing_view.validators[NodeId(3)].behind] == [1]


def test_nothing_is_signed_in_abandoned_view(changing_view: PbftCluster) -> None:
    """A late proposal for view 0 gets no vote after VIEW-CHANGE(1) has been signed."""
    changing_view.handle_event(0, engine_api.WorkWaiting(1, 1, 2))
    changing_view.deliver(lambda _, to, message: isinstance(message, Proposal) and to == 3)
    assert [vote for vote in changing_view.queued_messages(Vote, 3) if vote.view == 0] == []


def test_commit_votes_from_abandoned_view_still_finalize_block() -> None:
    """Learning a decision is always safe. A quorum of view 0 COMMIT votes reaches a validator that
    has already left for view 1.
    """
    cluster = PbftCluster(4)
    cluster.announce_work()
    cluster.deliver(lambda _, __, message: not is_commit(message))
    link = cluster.engine(3)._state.own_prepares[Height(1)]
    cluster.drop_messages()
    cluster.leave_view(3)
    assert cluster.engine(3).status().view == 1
    for signer in (0, 1, 2):
        cluster.handle_event(
            3, message_event(signer, build_signed_vote(signer, Phase.COMMIT, 0, 1, link, GENESIS))
        )
    assert cluster.heights()[3] == 1


# -- termination --


def test_validator_advances_when_f_plus_1_peers_are_in_higher_views() -> None:
    cluster = PbftCluster(4)
    cluster.handle_event(3, message_event(0, make_view_change(cluster, 0, 5)))
    assert cluster.engine(3).status().view == 0
    cluster.handle_event(3, message_event(1, make_view_change(cluster, 1, 7)))
    assert cluster.engine(3).status().view == 5, "the highest view that f+1 have reached"


def test_dead_leader_causes_only_one_view_change() -> None:
    cluster = PbftCluster(4)
    cluster.announce_work()
    cluster.deliver()
    cluster.crash(0)
    cluster.run(1_000, excluding_nodes(0))
    view = cluster.engine(1).status().view
    height = cluster.heights()[1]
    cluster.run(2_000, excluding_nodes(0))
    assert cluster.engine(1).status().view == view
    assert cluster.heights()[1] > height + 5


def test_two_consecutive_dead_leaders_are_skipped() -> None:
    cluster = PbftCluster(7)
    cluster.crash(0)
    cluster.crash(1)
    cluster.run(3_000, excluding_nodes(0, 1))
    assert min(cluster.heights()[2:]) >= 1
    assert cluster.chains_agree()


def test_restarted_leader_starts_view_change() -> None:
    """A restarted leader may not remember its earlier proposals, so it never proposes in that view
    again.
    """
    cluster = PbftCluster(4)
    cluster.announce_work()
    cluster.deliver(lambda _, __, message: isinstance(message, Proposal))
    cluster.crash(0)
    cluster.drop_messages()
    cluster.restart(0)
    cluster.drop_messages()
    cluster.tick(0, 0)
    assert [
        proposal for proposal in cluster.queued_messages(Proposal, 0) if proposal.view == 0
    ] == []
    assert cluster.engine(0).status().view == 1
    cluster.run(600)
    assert min(cluster.heights()) >= 1
    assert cluster.chains_agree()


def test_next_leader_that_restarts_while_it_waits_rejoins_with_one_change():
    cluster = PbftCluster(4)
    cluster.leave_view(1)
    cluster.run(600, excluding_nodes(1))
    assert [cluster.engine(node).status().view for node in range(4)] == [0, 1, 0, 0]
    cluster.crash(1)
    cluster.restart(1)
    cluster.run(6_000)
    statuses = [cluster.engine(node).status() for node in range(4)]
    assert {(status.view, status.active) for status in statuses} == {(1, True)}
    assert cluster.chains_agree()

    # Now it has proposed in this view, and must not lead it after a restart, whatever it hears.
    cluster.crash(1)
    cluster.restart(1)
    cluster.handle_event(1, message_event(3, StatusReport(0, 0, True, 0)))
    cluster.run(30)
    assert cluster.engine(1).status().view == 2


def test_restarted_validator_reenters_view_from_peer() -> None:
    cluster = PbftCluster(4)
    cluster.crash(0)
    cluster.run(600, excluding_nodes(0))
    assert cluster.engine(2).status().view >= 1
    cluster.crash(3)
    cluster.restart(3)
    assert not cluster.engine(3).status().active
    cluster.run(100, excluding_nodes(0))
    assert cluster.engine(3).status().active


@pytest.mark.parametrize("down", [None, 0, 1, 2, 3])
def test_network_recovers_after_total_power_loss(down: int | None) -> None:
    """All validators lose power in view 1, and one may stay down. The network recovers although no
    disk holds a quorum of matching view changes.
    """
    cluster = PbftCluster(4)
    cluster.announce_work()
    cluster.run(100)
    cluster.crash(0)
    cluster.run(800, excluding_nodes(0))
    cluster.restart(0)
    cluster.run(200)
    height_before = max(cluster.heights())
    for node in range(4):
        cluster.crash(node)
    cluster.drop_messages()
    for node in range(4):
        if node != down:
            cluster.start(node)
    for node in range(4):
        if node != down:
            cluster.connect(node)
    alive = [node for node in range(4) if node != down]
    cluster.run(6_000, excluding_nodes(*([] if down is None else [down])))
    assert min(cluster.heights()[node] for node in alive) > height_before
    assert cluster.chains_agree()


def test_view_change_continues_after_a_restart() -> None:
    """A bare quorum has requested view 1. Two of them restart before any request is delivered."""
    cluster = PbftCluster(4)
    cluster.crash(0)
    cluster.announce_work()
    cluster.leave_view(1, 2, 3)
    cluster.drop_messages()
    for node in (2, 3):
        cluster.crash(node)
        cluster.restart(node)
    cluster.run(6_000, excluding_nodes(0))
    assert {cluster.engine(node).status().view for node in (1, 2, 3)} == {1}
    assert min(cluster.heights()[1:]) > 0


def test_validator_in_later_view_counts_towards_quorum() -> None:
    """Two validators wait for view 1, one waits for view 2 and one is down. The two must advance to
    view 2.
    """
    cluster = PbftCluster(4)
    cluster.crash(0)
    cluster.drop_messages()
    cluster.tick(TIMEOUT, 1, 2, 3)
    cluster.drop_messages()
    # Validator 3 has received no messages, but moved to view 2 before a restart.
    change = make_view_change(cluster, 3, 2)
    for node in (1, 2):
        cluster.handle_event(node, message_event(3, change))
        cluster.handle_event(node, message_event(3 - node, make_view_change(cluster, 3 - node, 1)))
        cluster.handle_event(node, message_event(node, make_view_change(cluster, node, 1)))
    deadline = cluster.engine(1)._state.view_timer.deadline_ms
    assert deadline is not None, "q members will not come back, so the timer runs"
    cluster.drop_messages()
    cluster.now_ms = deadline
    cluster.tick(0, 1)
    cluster.deliver()
    assert cluster.engine(1).status().view == 2


def test_view_change_targets_view_after_certificate() -> None:
    """A validator that missed view 1 learns what was decided in it. Its view change must then be
    for view 2.
    """
    cluster = PbftCluster(4)
    link = Link(b"\x07" * 32)
    cluster.handle_event(
        3, message_event(0, Decided(make_certificate(Phase.COMMIT, 1, 1, link, GENESIS, (0, 1, 2))))
    )
    cluster.handle_event(3, engine_api.WorkWaiting(1, 1, 1))
    cluster.leave_view(3)
    changes = cluster.queued_messages(ViewChange, 3)
    assert [change.view for change in changes] == [2]
    assert changes[0].certificate is not None
    assert changes[0].certificate.view == 1


def test_retransmissions_wait_for_disk_sync() -> None:
    """A retransmitted view change or vote must also wait for the disk, because its record may not
    be durable yet.
    """
    cluster = PbftCluster(4)
    cluster.announce_work()
    cluster.leave_view(3)
    effects = cluster.handle_event(3, engine_api.PeerUp(NodeId(1)))
    sends = [effect for effect in effects if isinstance(effect, engine_api.SendMessage)]
    changes = [send for send in sends if isinstance(MESSAGE.decode(send.message), ViewChange)]
    assert changes
    assert all(send.after_sync for send in changes)
    cluster.drop_messages()
    cluster.deliver()
    status_report = MESSAGE.encode(StatusReport(Epoch(0), View(0), True, Height(0)))
    repeated = [
        effect
        for effect in cluster.handle_event(0, engine_api.MessageReceived(NodeId(2), status_report))
        if isinstance(effect, engine_api.SendMessage)
    ]
    statements = [
        send for send in repeated if isinstance(MESSAGE.decode(send.message), Proposal | Vote)
    ]
    assert statements
    assert all(send.after_sync for send in statements)


def test_lagging_validator_receives_decided_certificate() -> None:
    cluster = PbftCluster(4)
    cluster.announce_work()
    cluster.deliver(excluding_nodes(3))
    cluster.handle_event(0, message_event(3, StatusReport(Epoch(0), View(0), True, Height(0))))
    assert [message.certificate.height for message in cluster.queued_messages(Decided, 0)] == [1]


def test_status_report_responses_are_rate_limited() -> None:
    """Each response is signed and written to disk, so a malicious validator must not get one for
    every request.
    """
    cluster = PbftCluster(4)
    cluster.announce_work()
    cluster.deliver(lambda _, __, message: isinstance(message, Proposal))
    cluster.drop_messages()
    status_report = message_event(3, StatusReport(Epoch(0), View(0), True, Height(0)))
    for _ in range(100):
        cluster.handle_event(0, status_report)
    assert len([to for _, to, _ in cluster.wire if to == 3]) <= 3
    cluster.drop_messages()
    cluster.now_ms += RETRANSMIT_INTERVAL_MS_MIN - 1
    cluster.handle_event(0, status_report)
    assert cluster.wire == []
    cluster.now_ms += 1
    cluster.handle_event(0, status_report)
    assert cluster.queued_messages(Proposal, 0) != []


def test_leader_fetches_missing_tip_before_new_view() -> None:
    cluster = PbftCluster(4)
    cluster.announce_work()
    # Validator 1, the next leader, receives nothing in view 0. The others prepare the block.
    cluster.deliver(lambda sender, to, message: 1 not in (sender, to) and not is_commit(message))
    cluster.crash(0)
    cluster.drop_messages()
    cluster.run(800, excluding_nodes(0))
    assert cluster.heights()[1] >= 1
    assert cluster.chains_agree()
