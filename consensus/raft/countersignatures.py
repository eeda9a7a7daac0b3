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
    voted_in,
)
from tallystick.consensus.engine_api import Behind, Final
from tallystick.consensus.raft.log import Entry
from tallystick.consensus.raft.messages import Countersignature
from tallystick.consensus.raft.state import (
    BALLOT_BOXES_MAX,
    HEIGHTS_AHEAD_MAX,
    KEPT_BELOW_FINAL,
    RaftState,
)
from tallystick.network.proofs.equivocation import Kind, block_statement
from tallystick.network.proofs.quorum_certificates import Certificate, CertVote, check_certificate
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import Height, Link, NodeId, View
from tallystick.network.wire.vote_signing import Phase, vote_message

# -- Signing ---------------------------------------------------------------------------------------


def sign(state: RaftState, now_ms: int) -> None:
    """Countersign every committed entry of the current term that we have not signed yet."""
    for height in range(state.final_height + 1, state.commit + 1):
        entry = state.log.entry(height)
        if entry is None or entry.block.link not in state.executed:
            return  # it must be executed here before any later entry is signed
        if entry.term == state.term and _unsigned(state, entry):
            _countersign(state, entry)
            if not state.leads:
                # `repeat` resends it at that time
                state.beat_at_ms = now_ms + state.clock.heartbeat_ms


def _unsigned(state: RaftState, entry: Entry) -> bool:
    earlier = state.signed.get(entry.block.height)
    return earlier is None or (earlier.term, earlier.link) != (entry.term, entry.block.link)


def _countersign(state: RaftState, entry: Entry) -> None:
    """Countersign one entry if the double-sign guard allows it, and send the signature once the
    guard's record is durable.
    """
    block = entry.block
    if not state.guard.may_commit(entry.term, block.height, block.link):
        return state.trace("guard-refused", kind="countersign", height=block.height)
    message = _signed_bytes(state, entry.term, block.height, block.link, block.parent_link)
    signature = state.crypto.sign(message)
    vote = Countersignature(
        state.setup.epoch, entry.term, block.height, block.link, block.parent_link, signature
    )
    state.signed[block.height] = vote
    state.must_persist_guard = True
    state.send_after_sync(vote)
    state.trace("countersign", term=entry.term, height=block.height, link=block.link)
    return None


def repeat(state: RaftState) -> None:
    """Retransmit our countersignatures for non-final blocks, in case they were lost."""
    for height in sorted(state.signed):
        state.send_after_sync(state.signed[height])


def _signed_bytes(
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
    known = state.heard_of.get(sender)
    if known is None or (vote.term, vote.height) > (known.term, known.height):
        state.heard_of[sender] = vote
    if not state.final_height < vote.height <= state.log.last_height + HEIGHTS_AHEAD_MAX:
        return
    box = (vote.term, vote.height)
    if box not in state.ballots and len(state.ballots) >= BALLOT_BOXES_MAX:
        return
    earlier = state.ballots.setdefault(box, {}).setdefault(sender, vote)
    if earlier.link != vote.link:
        state.trace("double-vote", sender=sender, height=vote.height)


def count(state: RaftState, now_ms: int) -> None:
    """Finalize the highest block that a majority has countersigned, if it is not final yet."""
    for box in sorted(state.ballots, key=lambda box: box[1], reverse=True):
        if box[1] <= max(state.final_height, state.behind):
            return None
        certificate = _certificate(state, *box)
        if certificate is not None:
            return on_certificate(state, certificate, now_ms)
    return None


def _certificate(state: RaftState, term: View, height: Height) -> Certificate | None:
    """Return a certificate for this term and height, or None if no majority has signed the same
    block yet.
    """
    ballots = state.ballots[term, height]
    if len(ballots) < state.majority:
        return None
    for link, parent_link in {(vote.link, vote.parent_link): None for vote in ballots.values()}:
        agreeing = {
            sender: vote
            for sender, vote in sorted(ballots.items())
            if (vote.link, vote.parent_link) == (link, parent_link)
        }
        if not _enough(state, agreeing):
            continue
        message = _signed_bytes(state, term, height, link, parent_link)
        chosen: dict[NodeId, CertVote] = {}
        for sender, vote in agreeing.items():
            if not _genuine(state, sender, message, vote.signature):
                state.trace("forged-vote", sender=sender)
                del ballots[sender]
                continue
            chosen[sender] = CertVote(sender, vote.signature)
            if _enough(state, chosen):
                epoch, votes = state.setup.epoch, tuple(chosen.values())
                return Certificate(Phase.COMMIT, epoch, term, height, link, parent_link, votes)
    return None


def _enough(
    state: RaftState, signers: dict[NodeId, CertVote] | dict[NodeId, Countersignature]
) -> bool:
    return len(signers) >= state.majority and state.configuration.won(signers)


def _genuine(state: RaftState, sender: NodeId, message: bytes, signature: bytes) -> bool:
    return sender == state.me or state.crypto.verify(
        state.setup.vote_keys[sender], message, signature
    )


def genuine_certificate(state: RaftState, certificate: Certificate) -> bool:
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


def on_statements_request(state: RaftState, sender: NodeId, asked: SignedStatementsRequest) -> None:
    """Reply to a validator's rollback check with the highest countersignature that we have seen
    from its key.
    """
    if sender != state.me:
        rollback_detection.answer(state, sender, asked, held(state, sender))


def held(state: RaftState, signer: NodeId) -> tuple[Statement, ...]:
    """Return the highest countersignature from `signer`, whether received directly or found in our
    last certificate. Raft validators sign no other statements.
    """
    known = voted_in((state.final_certificate,), signer)
    heard = state.heard_of.get(signer)
    if heard is not None:
        said = block_statement(heard.link, heard.parent_link, heard.signature)
        known.append(Statement(Kind.COMMIT, heard.term, heard.height, said))
    return tuple(sorted(known, key=lambda each: (each.view, each.height))[-1:])


# -- Finalization ----------------------------------------------------------------------------------


def on_certificate(state: RaftState, certificate: Certificate, now_ms: int) -> None:
    """Finalize the certified block and its ancestors. If we have not executed all of them, ask the
    replica to fetch them instead.
    """
    if certificate.height <= state.final_height:
        return
    path: list[Entry] = []
    for height in range(state.final_height + 1, certificate.height + 1):
        entry = state.log.entry(height)
        if entry is not None and entry.block.link in state.executed:
            path.append(entry)
    complete = len(path) == certificate.height - state.final_height
    if not complete or path[-1].block.link != certificate.link:
        if certificate.height > state.behind:
            state.behind = certificate.height
            state.out.append(Behind(certificate))
        return
    for entry in path:
        state.out.append(Final(entry.block, certificate))
    became_final(state, certificate, now_ms)


def became_final(state: RaftState, certificate: Certificate, now_ms: int) -> None:
    """Record a new last final block and compact the log. Called after a majority countersigns and
    after catching up.
    """
    height = certificate.height
    state.log.begin_at(height, certificate.view, certificate.link)
    state.final_height, state.final_link = height, certificate.link
    state.final_certificate = certificate
    state.commit = max(state.commit, height)
    state.verified = max(state.verified, state.commit)
    state.log.compact_to(height - KEPT_BELOW_FINAL)
    state.must_persist = True
    _forget(state, height)
    state.guard.forget_below(height)
    state.clock.progress()
    state.owed_since_ms = state.last_final_ms = now_ms
    state.trace("final", term=certificate.view, height=height, link=certificate.link)


def _forget(state: RaftState, height: Height) -> None:
    """Discard the signatures and other tracking data for blocks that are now final.

    Entries awaiting validation are kept if they extend the new last final block.
    """
    state.signed = {at: vote for at, vote in state.signed.items() if at > height}
    state.ballots = {box: votes for box, votes in state.ballots.items() if box[1] > height}
    ahead = [entry for entry in state.incoming if entry.block.height > height]
    if ahead and ahead[0].block.parent_link != state.log.link_at(ahead[0].block.height - 1):
        ahead = []
    state.incoming = ahead
    in_log = {entry.block.link for entry in state.log.entries if entry.block.height > height}
    state.executed &= in_log
    wanted = in_log | {entry.block.link for entry in ahead}
    if state.validating is not None and state.validating[0] not in wanted:
        state.validating = None  # finalized without us, so no validation result will arrive
