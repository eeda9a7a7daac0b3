"""Tests for Raft's commit rule, based on bugs that lost committed entries in other Raft
implementations.
"""

import pytest

from tallystick.consensus.engine_api import HandOver, SendMessage
from tallystick.consensus.raft import follower as following
from tallystick.consensus.raft import replication
from tallystick.consensus.raft.messages import (
    MESSAGE,
    AppendAck,
    AppendEntries,
    AppendReject,
    Countersignature,
)
from tallystick.consensus.raft.state import HEIGHTS_AHEAD_MAX, RaftState, Tuning
from tallystick.network.wire.ids import Height, View
from tests.unit.consensus.raft.cluster import Cluster
from tests.unit.consensus.raft.fake_replica import InvariantViolation
from tests.unit.consensus.raft.scenario_steps import (
    cluster_led_by,
    deliver_messages,
    drop_matching,
    find_messages,
    inject_message,
    last_append,
    link_at,
)

ONE_ENTRY_PER_APPEND = Tuning(entries_per_append=1)


def test_entry_from_older_term_is_not_committed_by_counting_replicas() -> None:
    """See section 3.6.2 of the Raft thesis, and CCF 3950, 3971 and 5748."""
    cluster = Cluster(5, tuning=ONE_ENTRY_PER_APPEND)
    cluster.elect(0)
    cluster.add_work(0)
    drop_matching(cluster, lambda wire: wire.to != 1)
    deliver_messages(cluster, AppendEntries, to=1)
    cluster.sync(0)
    cluster.drop_messages()
    old_link = link_at(cluster, 0, 2)
    assert old_link is not None
    assert link_at(cluster, 1, 2) == old_link
    # Nodes 2 and 3 elect node 4. Its block at height 2 is never replicated.
    cluster.crash(0)
    cluster.crash(1)
    validator = cluster.members[cluster.ids[4]]
    _elect_without_replicating(cluster, 4)
    newer_link = link_at(cluster, 4, 2)
    assert newer_link not in (None, old_link)
    assert validator.state.term == 2
    cluster.crash(4)
    # Node 0 restarts, leads term 3 and replicates its old block to a majority (0, 1 and 2). No
    # entry of term 3 follows that block.
    cluster.restart(0)
    cluster.restart(1)
    _elect_without_replicating(cluster, 0)
    leader = cluster.members[cluster.ids[0]]
    assert leader.state.term >= 3
    for _ in range(20):
        if link_at(cluster, 2, 2) == old_link:
            break
        cluster.tick(20)
        cluster.sync(0)
        drop_matching(cluster, lambda wire: wire.to == 3)
        deliver_messages(cluster, AppendEntries, to=2)
        deliver_messages(cluster, (AppendReject, AppendAck), sender=2)
    # Node 1 has had the block since term 1, which a heartbeat reveals.
    epoch, term = leader.state.setup.epoch, leader.state.term
    inject_message(cluster, 1, 0, AppendEntries(epoch, term, Height(2), View(1), (), Height(1), 1))
    cluster.sync(1)
    deliver_messages(cluster, AppendAck, sender=1)
    progress = leader.state.progress
    assert [progress[cluster.ids[node]].match for node in (1, 2)] == [2, 2]
    assert leader.state.commit_index == 1, "an entry of an older term counted"
    assert not find_messages(cluster, Countersignature)
    # Node 4 can indeed still overwrite the block.
    cluster.drop_messages()
    cluster.crash(0)
    cluster.crash(1)
    cluster.restart(4)
    cluster.elect(4)
    cluster.run_for(300)
    assert link_at(cluster, 2, 2) == newer_link
    cluster.restart(0)
    cluster.restart(1)
    cluster.run_for(3_000)
    assert min(cluster.heights()) >= 3


def _elect_without_replicating(cluster: Cluster, node: int) -> None:
    """Elect `node` with all votes while dropping all of its appends."""
    validator = cluster.members[cluster.ids[node]]
    for _ in range(50):
        if not validator.state.is_leader and not cluster.wires and not validator.steps:
            # The first pre-vote may only reveal the other nodes' term.
            validator.state.election_timer.deadline_ms = cluster.now_ms
            cluster.tick()
        drop_matching(
            cluster, lambda wire: isinstance(wire.message, AppendEntries) and wire.sender == node
        )
        if validator.state.is_leader and not cluster.wires and not validator.steps:
            break
        cluster.sync(node)
        for wire in list(cluster.wires):
            if not isinstance(wire.message, AppendEntries):
                cluster.deliver(wire)
                cluster.sync(wire.to)
    assert validator.state.is_leader


def test_log_still_commits_after_repeated_leader_crashes() -> None:
    """Each leader replicates its opening block and crashes before the acknowledgements arrive.

    If the height limit were relative to the last final block instead of the node's own log, the
    opening block that commits them all would be refused forever.
    """
    cluster = cluster_led_by(0)
    for turn in range(HEIGHTS_AHEAD_MAX + 3):
        node = (turn + 1) % 3
        cluster.drop_messages()
        for validator in cluster.members.values():
            validator.state.election_timer.clear_leader_contact()
            validator.state.election_timer.no_campaign_until_ms = 0
        _elect_without_replicating(cluster, node)
        cluster.tick(60)
        for _ in range(3):
            deliver_messages(cluster, AppendEntries, sender=node)
            cluster.sync(node)
            drop_matching(cluster, lambda wire: isinstance(wire.message, AppendAck))
    assert {validator.state.log.last_height for validator in cluster.members.values()} == {
        HEIGHTS_AHEAD_MAX + 4
    }
    assert cluster.heights() == [1, 1, 1]
    cluster.drop_messages()
    cluster.run_for(10_000)
    assert min(cluster.heights()) > HEIGHTS_AHEAD_MAX + 4


def test_match_index_ignores_reject_hints_and_never_decreases() -> None:
    """The height hint in a rejection does not prove that the logs match at that height (CCF 5324,
    5326).
    """
    cluster = cluster_led_by(0)
    cluster.crash(1)
    cluster.crash(2)
    cluster.add_work(0)
    cluster.sync(0)
    leader = cluster.members[cluster.ids[0]].state
    last_height = leader.log.last_height
    assert last_height == 2
    matches_before = {peer: progress.match for peer, progress in leader.progress.items()}
    for node in (1, 2):
        for rejected_height in range(last_height + 2):
            nack = AppendReject(
                leader.setup.epoch,
                leader.term,
                Height(rejected_height),
                last_height,
                leader.term,
                1,
            )
            inject_message(cluster, 0, node, nack)
    matches_after = {peer: progress.match for peer, progress in leader.progress.items()}
    assert matches_after == matches_before, "a hint moved match"
    assert leader.commit_index == 1
    inject_message(
        cluster, 0, 1, AppendAck(leader.setup.epoch, leader.term, Height(0), 1, Height(0))
    )
    assert leader.progress[cluster.ids[1]].match == matches_before[cluster.ids[1]]


def test_ack_of_unsent_entries_is_ignored() -> None:
    cluster = cluster_led_by(0)
    leader = cluster.members[cluster.ids[0]].state
    inject_message(
        cluster, 0, 1, AppendAck(leader.setup.epoch, leader.term, Height(99), 1, Height(0))
    )
    assert leader.progress[cluster.ids[1]].match == 1
    assert leader.commit_index == 1


def test_stale_append_does_not_truncate_committed_entries() -> None:
    """Committed entries survive when the leader backs up too far or an old append arrives late (CCF
    5927, 5991, 6016).
    """
    cluster = cluster_led_by(0, pipeline=4)
    cluster.cut_link(0, 2)
    for _ in range(3):
        cluster.add_work(0)
        # Nodes 0 and 1 commit the entries but do not countersign them. They are not final, so they
        # stay in the log.
        for _ in range(4):
            cluster.sync(0)
            deliver_messages(cluster, (AppendEntries, AppendAck))
            drop_matching(cluster, lambda wire: isinstance(wire.message, Countersignature))
        cluster.tick(20)
    follower = cluster.members[cluster.ids[1]].state
    last_height = follower.log.last_height
    assert follower.commit_index >= 2
    assert follower.final_height == 1
    links = [follower.log.block_hash_at(height) for height in range(1, last_height + 1)]
    epoch, term = follower.setup.epoch, follower.term
    stale_append = AppendEntries(epoch, term, Height(1), View(1), (), Height(1), 1)
    inject_message(cluster, 1, 0, stale_append)
    inject_message(cluster, 1, 0, AppendEntries(epoch, term, Height(0), View(0), (), Height(0), 1))
    assert [follower.log.block_hash_at(height) for height in range(1, last_height + 1)] == links
    # A leader whose next index is too low resends everything, which changes nothing.
    progress = cluster.members[cluster.ids[0]].state.progress[cluster.ids[1]]
    progress.next, progress.probing, progress.paused = 2, True, False
    cluster.checks.rolled_back.add(cluster.ids[1])
    cluster.tick(100)
    resent_append = last_append(cluster, 0, 1)
    assert resent_append.prev_height == 1
    deliver_messages(cluster, AppendEntries, to=1)
    assert [follower.log.block_hash_at(height) for height in range(1, last_height + 1)] == links
    assert not cluster.members[cluster.ids[1]].alarms


def test_conflicting_tail_is_kept_until_replacement_executes() -> None:
    """The old tail stays on disk until the new entry is durable, so a crash never leaves the log
    with neither.
    """
    cluster = cluster_led_by(0)
    cluster.add_work(0)
    cluster.sync(0)
    cluster.drop_messages()  # only node 0 has height 2 of term 1
    cluster.crash(0)
    cluster.elect(1)
    cluster.restart(0)
    old_link = link_at(cluster, 0, 2)
    cluster.validate = lambda node, request: None
    cluster.run_for(60)
    validator = cluster.members[cluster.ids[0]]
    assert validator.pending_validations
    assert link_at(cluster, 0, 2) == old_link
    cluster.complete_validations(0)
    assert link_at(cluster, 0, 2) == link_at(cluster, 1, 2) != old_link


def test_ack_covers_only_entries_of_its_append() -> None:
    """The follower's log is longer than the append, and the extra entries may come from another
    leader (CCF 6001).
    """
    cluster = cluster_led_by(0, tuning=ONE_ENTRY_PER_APPEND, pipeline=4)
    for _ in range(2):
        cluster.add_work(0)
        cluster.sync(0)
        cluster.drop_messages()
    cluster.crash(0)  # only node 0 has heights 2 and 3 of term 1
    cluster.elect(1)
    cluster.cut_link(1, 0)
    cluster.restart(0)
    follower = cluster.members[cluster.ids[0]]
    term = cluster.members[cluster.ids[1]].state.term
    # The leader of term 2 probes height 1 only.
    inject_message(
        cluster,
        0,
        1,
        AppendEntries(follower.state.setup.epoch, term, Height(1), View(1), (), Height(2), 1),
    )
    assert follower.state.log.last_height == 3
    assert follower.state.verified_height == 1
    assert follower.state.commit_index == 1, "the commit index went past the append"
    promise_batches = [step.messages for step in follower.steps]
    ack_batches = [
        acks for acks in (_decode_acks(promises) for promises in promise_batches) if acks
    ]
    matches = [message.match for messages in ack_batches for message in messages]
    assert matches == [1], "acknowledged beyond the entries of the message"


def _decode_acks(promises: list[SendMessage]) -> list[AppendAck]:
    messages = [MESSAGE.decode(promise.message) for promise in promises]
    return [message for message in messages if isinstance(message, AppendAck)]


def test_empty_block_in_new_term_commits_earlier_entries() -> None:
    cluster = cluster_led_by(0)
    cluster.add_work(0)
    deliver_messages(cluster, AppendEntries)
    cluster.sync(0)
    cluster.drop_messages()  # every node has height 2, but none knows that it is committed
    cluster.crash(0)
    cluster.elect(1)
    assert [cluster.members[cluster.ids[node]].height for node in (1, 2)] == [3, 3]
    certificate = cluster.members[cluster.ids[1]].certificate
    assert certificate is not None
    assert (certificate.view, certificate.height) == (2, 3)


def test_append_delayed_by_two_terms_has_no_effect() -> None:
    """The ABA problem for appends: an old leader's append that is delayed by two terms has no
    effect.
    """
    cluster = cluster_led_by(0)
    cluster.add_work(0)
    cluster.sync(0)
    delayed_append = last_append(cluster, 0, 2)
    cluster.drop_messages()
    cluster.crash(0)
    cluster.elect(1)
    cluster.restart(0)
    cluster.run_for(100)
    cluster.feed(1, HandOver(cluster.ids[0]))
    cluster.run_for(100)
    assert cluster.leader == 0
    heights, link = cluster.heights(), link_at(cluster, 2, 2)
    inject_message(cluster, 2, 0, delayed_append)
    inject_message(cluster, 2, 0, delayed_append)
    assert cluster.heights() == heights
    assert link_at(cluster, 2, 2) == link


def _commit_by_counting(state: RaftState) -> None:
    if state.is_leader:
        matches = {peer: progress.match for peer, progress in state.progress.items()}
        matches[state.me] = state.own_match
        state.commit_index = max(
            state.commit_index, Height(state.configuration.committed_index(matches))
        )


def test_figure_8_scenario_detects_commit_by_counting_replicas(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(replication, "advance_commit_index", _commit_by_counting)
    with pytest.raises(AssertionError, match="an entry of an older term counted"):
        test_entry_from_older_term_is_not_committed_by_counting_replicas()


def test_mutant_that_acknowledges_whole_log_is_detected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    original = following._send_append_ack

    def acknowledge_whole_log(state: RaftState, match: Height, round_: int) -> None:
        original(state, state.log.last_height, round_)

    monkeypatch.setattr(following, "_send_append_ack", acknowledge_whole_log)
    with pytest.raises(AssertionError, match="beyond the entries"):
        test_ack_covers_only_entries_of_its_append()


def test_mutant_that_trusts_reject_hints_is_detected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    original = replication.on_append_reject

    def trust_reject_hint(
        state: RaftState, sender: object, nack: AppendReject, now_ms: int
    ) -> None:
        original(state, sender, nack, now_ms)  # type: ignore[arg-type]
        state.progress[sender].match = nack.hint_height  # type: ignore[index]

    monkeypatch.setattr(replication, "on_append_reject", trust_reject_hint)
    with pytest.raises((AssertionError, InvariantViolation), match="match"):
        test_match_index_ignores_reject_hints_and_never_decreases()
