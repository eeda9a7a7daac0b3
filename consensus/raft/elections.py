"""Raft leader election, with pre-vote and leader stickiness (Ongaro's thesis, sections 3.4, 3.6,
4.2.3 and 9.6).

A validator that stops hearing from a leader first runs a pre-vote, and becomes a candidate in a new
term only if it would win. Each validator has one vote per term, and grants it only to a candidate
whose log is at least as up to date as its own. It grants no votes while it hears from a leader. The
term and the vote are durable before any message that depends on them is sent, and the double-sign
guard records both as well.

Timeouts are in `consensus.raft.election_timer`, and the leader's duties are in
`consensus.raft.replication`.
"""

from tallystick.consensus.engine_api import EpochAhead, ViewEntered
from tallystick.consensus.raft.messages import AppendAck, Decided, RequestVote, RequestVoteReply
from tallystick.consensus.raft.quorums import Tally
from tallystick.consensus.raft.state import Progress, RaftState, Role
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.ids import Height, NodeId, View

_VOTE = Tag(b"tallystick/raft-vote")


def vote_digest(candidate: NodeId) -> bytes:
    """Return the 32-byte digest under which the double-sign guard records a vote for
    `candidate`.
    """
    return _VOTE.hash(candidate.to_bytes(2, "big"))


# -- Terms -----------------------------------------------------------------------------------------


def advance_term(state: RaftState, term: View, now_ms: int) -> None:
    """Advance to a later term and become a follower."""
    state.term, state.voted_for = term, None
    state.guard.join_view(term)
    state.must_persist = state.must_persist_guard = True
    become_follower(state, now_ms)


def become_follower(state: RaftState, now_ms: int) -> None:
    """Become a follower with no known leader, and discard the state associated with the previous
    leader.
    """
    was_leader = state.is_leader
    state.role = Role.FOLLOWER
    state.leader = None
    state.votes.clear()
    state.queued_entries.clear()
    state.declined_blocks.clear()
    state.decliners.clear()
    state.progress.clear()
    state.reads.clear()
    state.validating = state.building_on = state.transfer_to = None
    state.has_opening_block = False
    state.verified_height = state.commit_index
    state.leader_commit = 0
    state.election_timer.clear_leader_contact()
    state.election_timer.restart(now_ms)
    if was_leader:
        state.trace("stepped-down", term=state.term)


def step_down(state: RaftState, reason: str, now_ms: int) -> None:
    """Step down as leader without changing term, and let other validators campaign first."""
    state.trace("gives-up", term=state.term, why=reason)
    state.election_timer.failed_elections += 1
    state.election_timer.no_campaign_until_ms = now_ms + 2 * state.election_timer.timeout_max_ms
    become_follower(state, now_ms)


# -- Campaigning -----------------------------------------------------------------------------------


def campaign(state: RaftState, now_ms: int) -> None:
    """Start a pre-vote by asking the other validators whether they would vote for us. No term
    changes, so a healthy leader is not disrupted.
    """
    state.election_timer.restart(now_ms)
    _maybe_request_catch_up(state)
    if state.is_campaign_blocked(now_ms) or not state.may_campaign:
        return
    state.election_timer.failed_elections += 1
    state.election_timer.retry(now_ms)
    state.role = Role.PRE_CANDIDATE
    state.votes = {state.me: True}
    state.send(_build_vote_request(state, View(state.term + 1), pre_vote=True))
    state.trace("pre-vote", term=state.term + 1)
    _tally_votes(state, now_ms)


def _maybe_request_catch_up(state: RaftState) -> None:
    """Ask a peer for final blocks in case we have fallen behind. This happens when our pre-vote
    requests go unanswered or we cannot start an election.

    Peers are asked in turn. Our epoch may have ended, in which case the leader communicates only
    with the next epoch's validators.
    """
    peers = sorted(state.connected & set(state.setup.vote_keys))
    has_no_replies = set(state.votes) <= {state.me}
    if (
        peers
        and has_no_replies
        and (state.election_timer.failed_elections or not state.may_campaign)
    ):
        state.catch_up_requests += 1
        state.effects.append(EpochAhead(peers[state.catch_up_requests % len(peers)]))


def become_candidate(state: RaftState, now_ms: int, transfer: bool = False) -> None:
    """Start an election in the next term. Like any other vote, our own counts only once it is
    durable.
    """
    term = View(state.term + 1)
    if not state.guard.may_change_view(term, vote_digest(state.me)):
        state.trace("guard-refused", kind="vote", term=term)
        return
    advance_term(state, term, now_ms)
    state.role, state.voted_for = Role.CANDIDATE, state.me
    state.send_after_sync(_build_vote_request(state, term, pre_vote=False, transfer=transfer))
    state.trace("candidate", term=term)


def _build_vote_request(
    state: RaftState, term: View, pre_vote: bool, transfer: bool = False
) -> RequestVote:
    log = state.log
    return RequestVote(
        state.setup.epoch,
        term,
        pre_vote,
        log.last_term,
        log.last_height,
        state.final_height,
        transfer,
    )


# -- Voting ----------------------------------------------------------------------------------------


def on_request_vote(state: RaftState, sender: NodeId, request: RequestVote, now_ms: int) -> None:
    """Handle a `RequestVote` message. The request is ignored while we hear from a leader, unless it
    is part of a leadership transfer.
    """
    if request.epoch != state.setup.epoch:
        return
    if sender == state.me:
        if not request.pre_vote and request.term == state.term and state.role is Role.CANDIDATE:
            state.votes[state.me] = True
            _tally_votes(state, now_ms)
        return
    if request.final_height < state.final_height and state.final_certificate is not None:
        state.send(Decided(state.final_certificate), sender)
    if not request.transfer and (
        state.is_leader or state.election_timer.has_recent_leader_contact(now_ms)
    ):
        # Leader stickiness (section 4.2.3): do not reply. A candidate that has merely lost contact
        # with the leader must not end the leader's term.
        state.trace("loyal", sender=sender, term=request.term)
        return
    if request.pre_vote:
        granted = request.term > state.term and _is_log_up_to_date(state, request)
        term = request.term if granted else state.term
        if granted:
            _defer_to_candidate(state, sender, request, now_ms)
        reply = RequestVoteReply(state.setup.epoch, term, pre_vote=True, granted=granted)
        state.send(reply, sender)
        return
    if request.term > state.term:
        advance_term(state, request.term, now_ms)
    granted = request.term == state.term and _try_grant_vote(state, sender, request, now_ms)
    reply = RequestVoteReply(state.setup.epoch, state.term, pre_vote=False, granted=granted)
    if granted:
        state.send_after_sync(reply, sender)
    else:
        state.send(reply, sender)


def _is_log_up_to_date(state: RaftState, request: RequestVote) -> bool:
    """Return True if the candidate's log is at least as up to date as ours.

    Its last term must be later, or equal with a log that is at least as long. This election
    restriction ensures that a leader has every committed entry (section 3.6.1).
    """
    return (request.last_term, request.last_height) >= (state.log.last_term, state.log.last_height)


def _defer_to_candidate(
    state: RaftState, candidate: NodeId, request: RequestVote, now_ms: int
) -> None:
    """Let another validator campaign first, to avoid a split vote.

    If we are also running a pre-vote, the validator with the more up-to-date log proceeds, and the
    lower id breaks a tie.
    """
    candidate_rank = (request.last_term, request.last_height, -candidate)
    own_rank = (state.log.last_term, state.log.last_height, -state.me)
    if state.role is Role.PRE_CANDIDATE and candidate_rank > own_rank:
        state.role = Role.FOLLOWER
        state.votes.clear()
    if state.role is Role.FOLLOWER:
        state.election_timer.defer_election(now_ms, candidate_rank > own_rank)


def _try_grant_vote(state: RaftState, candidate: NodeId, request: RequestVote, now_ms: int) -> bool:
    """Vote for the candidate if we have not yet voted in this term, its log is up to date, and the
    double-sign guard allows it. Return True if the candidate has our vote.
    """
    if state.voted_for == candidate:
        return True
    if state.voted_for is not None or not _is_log_up_to_date(state, request):
        return False
    if not state.guard.may_change_view(state.term, vote_digest(candidate)):
        state.trace("guard-refused", kind="vote", term=state.term)
        return False
    state.role = Role.FOLLOWER
    state.voted_for = candidate
    state.must_persist = state.must_persist_guard = True
    state.election_timer.restart(now_ms)
    state.trace("vote", term=state.term, candidate=candidate)
    return True


def on_request_vote_reply(
    state: RaftState, sender: NodeId, reply: RequestVoteReply, now_ms: int
) -> None:
    """Count a reply to our vote or pre-vote request."""
    if reply.epoch != state.setup.epoch or sender == state.me:
        return
    if reply.pre_vote:
        if not reply.granted and reply.term > state.term:
            was_campaigning = state.role is Role.PRE_CANDIDATE
            advance_term(state, reply.term, now_ms)  # so that our next pre-vote uses a higher term
            if was_campaigning and state.election_timer.is_network_slow:
                # Ours may be the only log that can win, and a whole timeout lasts many seconds.
                state.election_timer.retry(now_ms)
        elif state.role is Role.PRE_CANDIDATE:
            expected_term = state.term + 1 if reply.granted else state.term
            if reply.term == expected_term or not reply.granted:
                state.votes[sender] = reply.granted
                _tally_votes(state, now_ms)
        return
    if reply.term > state.term:
        advance_term(state, reply.term, now_ms)
    elif reply.term == state.term and state.role is Role.CANDIDATE:
        state.votes[sender] = reply.granted
        _tally_votes(state, now_ms)


def _tally_votes(state: RaftState, now_ms: int) -> None:
    """Tally the votes. On a win, a pre-candidate becomes a candidate and a candidate becomes the
    leader.
    """
    if state.configuration.tally(state.votes) is not Tally.WON:
        return  # lost or undecided: the election timer triggers a retry
    if state.role is Role.PRE_CANDIDATE:
        become_candidate(state, now_ms)
    elif state.role is Role.CANDIDATE:
        _become_leader(state, now_ms)


def _become_leader(state: RaftState, now_ms: int) -> None:
    """Become the leader after winning an election.

    Our entire log is durable at this point, because our own vote was counted only after a disk
    sync.
    """
    log = state.log
    next_height = Height(log.last_height + 1)
    durable_height = log.last_height
    if log.is_closed:
        if not _reappend_closing_entry(state):
            return become_follower(state, now_ms)
        next_height = log.last_height
        durable_height = Height(log.last_height - 1)
    if state.election_timer.is_network_slow:
        # A rejected probe would cost a round trip, and make the opening block's timestamp too old.
        next_height = Height(min(next_height, state.final_height + 1))
    state.role = Role.LEADER
    state.leader = state.me
    state.votes.clear()
    state.has_opening_block = log.is_closed
    state.own_match = durable_height
    state.validating = None
    state.block_due_since_ms = now_ms
    state.progress = {
        peer: Progress(next=next_height, last_reply_ms=now_ms) for peer in state.peers
    }
    # The first `AppendEntries` carries the term's opening block. If we are still executing our own
    # log, send a heartbeat now instead.
    state.next_heartbeat_ms = now_ms + (
        state.election_timer.heartbeat_ms if state.is_tail_executed else 0
    )
    state.effects.append(ViewEntered(state.term))
    return state.trace(
        "leader", term=state.term, last_height=log.last_height, last_term=log.last_term
    )


def _reappend_closing_entry(state: RaftState) -> bool:
    """As a new leader whose log ends with the epoch's last block, move that uncommitted entry into
    our own term so that it can be committed. Return False if the double-sign guard forbids it.

    No block may follow it, so the term cannot open with the usual empty block. This must happen
    before we send anything as leader, because acknowledgements of the entry under its old term
    would not count.
    """
    block = state.log.entries[-1].block
    is_allowed = state.guard.may_prepare(
        state.term, block.height, block.link, block.parent_link, state.final_link
    )
    if not is_allowed:
        state.trace("guard-refused", kind="append", height=block.height)
        return False
    state.log.carry_over_last_entry(state.term)
    state.must_persist = state.must_persist_guard = True
    own_ack = AppendAck(state.setup.epoch, state.term, block.height, 0, state.final_height)
    state.send_after_sync(own_ack, state.me)
    state.trace("take-again", term=state.term, height=block.height, link=block.link)
    return True
