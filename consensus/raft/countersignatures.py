"""Finality for Raft: validators countersign committed blocks, and a majority of countersignatures
forms a certificate.

A validator signs a block only after it is committed, executed and durable, because until then a
later leader could replace it. Only entries of the current term are signed, and earlier entries
become final through a descendant. A certificate's view is therefore always the term of its entry.

The highest countersignature from each other validator is kept to answer rollback checks
(`consensus.accountability.rollback_detection`). `consensus.raft.replication` and
`consensus.raft.follower` decide when an entry is committed.
"""

from tallystick.consensus.accountability import rollback_detection
from tallystick.consensus.accountability.rollback_detection import (
    SignedStatementsRequest,
    Statement,
    extract_votes,
)
from tallystick.consensus.engine_api import Behind, Final
from tallystick.consensus.raft.log import Entry
from tallystick.consensus.raft.messages import Countersignature
from tallystick.consensus.raft.state import (
    BALLOT_POSITIONS_MAX,
    FINAL_BLOCKS_RETAINED,
    HEIGHTS_AHEAD_MAX,
    RaftState,
)
from tallystick.network.proofs.equivocation import Kind, build_block_statement
from tallystick.network.proofs.quorum_certificates import Certificate, CertVote, check_certificate
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import Height, Link, NodeId, View
from tallystick.network.wire.vote_signing import Phase, vote_message

# -- Signing ---------------------------------------------------------------------------------------


def sign_committed_entries(state: RaftState, now_ms: int) -> None:
    """Countersign every committed entry of the current term that we have not signed yet."""
    for height in range(state.final_height + 1, state.commit_index + 1):
        entry = state.log.get_entry(height)
        if entry is None or entry.block.link not in state.executed_blocks:
            return  # it must be executed here before any later entry is signed
        if entry.term == state.term and _needs_countersignature(state, entry):
            _countersign(state, entry)
            if not state.is_leader:
                # `repeat` resends it at that time
                state.next_heartbeat_ms = now_ms + state.election_timer.heartbeat_ms


def _needs_countersignature(state: RaftState, entry: Entry) -> bool:
    earlier = state.own_signatures.get(entry.block.height)
    return earlier is None or (earlier.term, earlier.link) != (entry.term, entry.block.link)


def _countersign(state: RaftState, entry: Entry) -> None:
    """Countersign one entry if the double-sign guard allows it, and send the signature once the
    guard's record is durable.
    """
    block = entry.block
    if not state.guard.may_commit(entry.term, block.height, block.link):
        return state.trace("guard-refused", kind="countersign", height=block.height)
    message = _build_vote_message(state, entry.term, block.height, block.link, block.parent_link)
    signature = state.crypto.sign(message)
    vote = Countersignature(
        state.setup.epoch, entry.term, block.height, block.link, block.parent_link, signature
    )
    state.own_signatures[block.height] = vote
    state.must_persist_guard = True
    state.send_after_sync(vote)
    state.trace("countersign", term=entry.term, height=block.height, link=block.link)
    return None


def retransmit_signatures(state: RaftState) -> None:
    """Retransmit our countersignatures for non-final blocks, in case they were lost."""
    for height in sorted(state.own_signatures):
        state.send_after_sync(state.own_signatures[height])


def _build_vote_message(
    state: RaftState, term: View, height: Height, link: Link, parent_link: Link
) -> bytes:
    setup = state.setup
    return vote_message(
        setup.chain, setup.lane, setup.epoch, term, height, Phase.COMMIT, link, parent_link
    )


# -- Counting --------------------------------------------------------------------------------------


def on_countersignature(state: RaftState, sender: NodeId, vote: Countersignature) -> None:
    """Record a validator's countersignature. It is verified only when it is used in a
    certificate.
    """
    latest_vote = state.latest_signatures.get(sender)
    if latest_vote is None or (vote.term, vote.height) > (latest_vote.term, latest_vote.height):
        state.latest_signatures[sender] = vote
    if not state.final_height < vote.height <= state.log.last_height + HEIGHTS_AHEAD_MAX:
        return
    position = (vote.term, vote.height)
    if position not in state.ballots and len(state.ballots) >= BALLOT_POSITIONS_MAX:
        return
    first_vote = state.ballots.setdefault(position, {}).setdefault(sender, vote)
    if first_vote.link != vote.link:
        state.trace("double-vote", sender=sender, height=vote.height)


def tally_signatures(state: RaftState, now_ms: int) -> None:
    """Finalize the highest block that a majority has countersigned, if it is not final yet."""
    for position in sorted(state.ballots, key=lambda position: position[1], reverse=True):
        if position[1] <= max(state.final_height, state.catch_up_height):
            return None
        certificate = _build_certificate(state, *position)
        if certificate is not None:
            return on_certificate(state, certificate, now_ms)
    return None


def _build_certificate(state: RaftState, term: View, height: Height) -> Certificate | None:
    """Return a certificate for this term and height, or None if no majority has signed the same
    block yet.
    """
    ballots = state.ballots[term, height]
    if len(ballots) < state.majority:
        return None
    voted_blocks = dict.fromkeys((vote.link, vote.parent_link) for vote in ballots.values())
    for block_hash, parent_hash in voted_blocks:
        matching_votes = {
            sender: vote
            for sender, vote in sorted(ballots.items())
            if (vote.link, vote.parent_link) == (block_hash, parent_hash)
        }
        if not _has_majority(state, matching_votes):
            continue
        message = _build_vote_message(state, term, height, block_hash, parent_hash)
        valid_votes: dict[NodeId, CertVote] = {}
        for sender, vote in matching_votes.items():
            if not _is_valid_signature(state, sender, message, vote.signature):
                state.trace("forged-vote", sender=sender)
                del ballots[sender]
                continue
            valid_votes[sender] = CertVote(sender, vote.signature)
            if _has_majority(state, valid_votes):
                epoch = state.setup.epoch
                votes = tuple(valid_votes.values())
                return Certificate(
                    Phase.COMMIT, epoch, term, height, block_hash, parent_hash, votes
                )
    return None


def _has_majority(
    state: RaftState, signers: dict[NodeId, CertVote] | dict[NodeId, Countersignature]
) -> bool:
    return len(signers) >= state.majority and state.configuration.has_majority(signers)


def _is_valid_signature(state: RaftState, sender: NodeId, message: bytes, signature: bytes) -> bool:
    return sender == state.me or state.crypto.verify(
        state.setup.vote_keys[sender], message, signature
    )


def is_valid_certificate(state: RaftState, certificate: Certificate) -> bool:
    """Return True if this is a commit certificate signed by a majority of this epoch's
    validators.
    """
    setup = state.setup
    if certificate.epoch != setup.epoch or not certificate.commits:
        return False
    keys, verify = setup.vote_keys, state.crypto.verify
    try:
        check_certificate(certificate, setup.chain, setup.lane, keys, verify, state.majority)
    except Refused:
        return False
    return True


# -- Rollback check --------------------------------------------------------------------------------


def on_rollback_check_request(
    state: RaftState, sender: NodeId, request: SignedStatementsRequest
) -> None:
    """Reply to a validator's rollback check with the highest countersignature that we have seen
    from its key.
    """
    if sender != state.me:
        rollback_detection.send_reply(state, sender, request, get_latest_statements(state, sender))


def get_latest_statements(state: RaftState, signer: NodeId) -> tuple[Statement, ...]:
    """Return the highest countersignature from `signer`, whether received directly or found in our
    last certificate. Raft validators sign no other statements.
    """
    statements = extract_votes((state.final_certificate,), signer)
    latest = state.latest_signatures.get(signer)
    if latest is not None:
        signed = build_block_statement(latest.link, latest.parent_link, latest.signature)
        statements.append(Statement(Kind.COMMIT, latest.term, latest.height, signed))
    return tuple(sorted(statements, key=lambda statement: (statement.view, statement.height))[-1:])


# -- Finalization ----------------------------------------------------------------------------------


def on_certificate(state: RaftState, certificate: Certificate, now_ms: int) -> None:
    """Finalize the certified block and its ancestors. If we have not executed all of them, ask the
    replica to fetch them instead.
    """
    if certificate.height <= state.final_height:
        return
    if rollback_detection.halt_if_superseded(state, certificate.view):
        return
    executed_entries: list[Entry] = []
    for height in range(state.final_height + 1, certificate.height + 1):
        entry = state.log.get_entry(height)
        if entry is not None and entry.block.link in state.executed_blocks:
            executed_entries.append(entry)
    is_complete = len(executed_entries) == certificate.height - state.final_height
    if not is_complete or executed_entries[-1].block.link != certificate.link:
        if certificate.height > state.catch_up_height:
            state.catch_up_height = certificate.height
            state.effects.append(Behind(certificate))
        return
    for entry in executed_entries:
        state.effects.append(Final(entry.block, certificate))
    on_finalized(state, certificate, now_ms)


def on_finalized(state: RaftState, certificate: Certificate, now_ms: int) -> None:
    """Record a new last final block and compact the log. Called after a majority countersigns and
    after catching up.
    """
    height = certificate.height
    state.log.reset_to(height, certificate.view, certificate.link)
    state.final_height = height
    state.final_link = certificate.link
    state.final_certificate = certificate
    state.commit_index = max(state.commit_index, height)
    state.verified_height = max(state.verified_height, state.commit_index)
    state.log.compact_to(height - FINAL_BLOCKS_RETAINED)
    state.must_persist = True
    _prune_finalized(state, height)
    state.guard.prune_below(height)
    state.election_timer.reset_backoff()
    state.block_due_since_ms = state.last_final_ms = now_ms
    state.trace("final", term=certificate.view, height=height, link=certificate.link)


def _prune_finalized(state: RaftState, height: Height) -> None:
    """Discard the signatures and other tracking data for blocks that are now final.

    Entries awaiting validation are kept if they extend the new last final block.
    """
    state.own_signatures = {
        signed_height: vote
        for signed_height, vote in state.own_signatures.items()
        if signed_height > height
    }
    state.ballots = {
        (term, vote_height): votes
        for (term, vote_height), votes in state.ballots.items()
        if vote_height > height
    }
    pending_entries = [entry for entry in state.queued_entries if entry.block.height > height]
    if pending_entries:
        first_block = pending_entries[0].block
        if first_block.parent_link != state.log.block_hash_at(first_block.height - 1):
            pending_entries = []
    state.queued_entries = pending_entries
    log_hashes = {entry.block.link for entry in state.log.entries if entry.block.height > height}
    state.executed_blocks &= log_hashes
    live_hashes = log_hashes | {entry.block.link for entry in pending_entries}
    if state.validating is not None:
        validating_hash, _ = state.validating
        if validating_hash not in live_hashes:
            state.validating = None  # finalized without us, so no validation result will arrive
