"""Read index for PBFT: finds a height at or above every block that was final when the read was
requested.

The node asks all validators for their highest certificate and takes the maximum over a quorum of
replies. This cannot miss a final block: a quorum voted COMMIT for it, each with the prepared
certificate on disk, and any two quorums share an honest validator. Certificates are
self-authenticating, so a faulty validator can hide one but cannot invent a height.

The block at the returned height may not be final yet. The certificate may be only a prepared
certificate, and another block may still replace that one.
"""

from tallystick.consensus.engine_api import ReadIndexResult
from tallystick.consensus.pbft.messages import ReadIndexReply, ReadIndexRequest
from tallystick.consensus.pbft.normal_case import on_commit_certificate
from tallystick.consensus.pbft.state import PbftState
from tallystick.consensus.pbft.view_change import is_valid_certificate
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire.ids import Height, NodeId

ROUNDS_MAX = 32
"""Maximum number of rounds awaiting replies. Starting another one drops the oldest."""

_GENERATION_SHIFT = 50
"""Places a generation in the top 13 bits of a round number."""


def start_read(state: PbftState, read_round: int) -> None:
    """Start a linearizable read by asking the other validators for their highest quorum
    certificate.

    Our own certificate counts as one reply, so no read starts until the rollback check has
    confirmed that this node was not restored from an old backup.
    """
    if not state.may_sign:
        return
    certificate = highest_certificate(state)
    own_height = certificate.height if certificate is not None else state.final_height
    state.reads[read_round] = {state.setup.node_id: max(own_height, state.final_height)}
    while len(state.reads) > ROUNDS_MAX:
        del state.reads[min(state.reads)]
    state.send(ReadIndexRequest(state.setup.epoch, read_round))
    _complete_if_quorum(state, read_round)


def on_read_index_request(state: PbftState, sender: NodeId, request: ReadIndexRequest) -> None:
    """Reply to a peer's read index request with our highest quorum certificate.

    The reply need not wait for a disk sync, because the certificate's signers have already
    persisted their votes.
    """
    if request.epoch == state.setup.epoch and sender != state.setup.node_id and state.may_sign:
        round_ = _mask_round(state, request.round)
        state.send(ReadIndexReply(state.setup.epoch, round_, highest_certificate(state)), sender)


def _mask_round(state: PbftState, round_: int) -> int:
    """Mix our generation into the round number of a reply, or remove it again.

    Only replies from the requester's own generation then match one of its rounds. Machines that
    return after a disaster recovery have not seen the later blocks, and must not form a quorum.
    """
    return round_ ^ (state.guard.generation << _GENERATION_SHIFT)


def highest_certificate(state: PbftState) -> Certificate | None:
    """Return our prepared or commit certificate with the greatest height.

    This can differ from `state.high_certificate`, which is ranked by view first.
    """
    certificates = [
        candidate
        for candidate in (state.high_certificate, state.final_certificate)
        if candidate is not None
    ]
    return max(
        certificates,
        key=lambda certificate: (certificate.height, certificate.commits),
        default=None,
    )


def on_read_index_reply(
    state: PbftState, sender: NodeId, reply: ReadIndexReply, now_ms: int
) -> None:
    """Count a reply to a read index request.

    The certificate is verified only if it is higher than what we know, and only once per validator
    and round. If it proves a final block that we are missing, it is applied, because on an idle
    network we might not learn of that block otherwise.
    """
    read_round = _mask_round(state, reply.round)
    reported_heights = state.reads.get(read_round)
    if reported_heights is None or reply.epoch != state.setup.epoch or sender in reported_heights:
        return None
    certificate = reply.certificate
    height = certificate.height if certificate is not None else Height(0)
    if certificate is not None:
        finalizes_block = certificate.commits and height > state.final_height
        needs_verification = finalizes_block or height > reported_heights[state.setup.node_id]
        if needs_verification and not is_valid_certificate(state, certificate):
            return state.trace("forged-certificate", sender=sender)
        if finalizes_block:
            on_commit_certificate(state, certificate, now_ms)
    reported_heights[sender] = height
    return _complete_if_quorum(state, read_round)


def _complete_if_quorum(state: PbftState, round_: int) -> None:
    heights = state.reads[round_]
    if len(heights) >= state.quorum:
        state.effects.append(ReadIndexResult(round_, max(heights.values())))
        state.reads = {
            pending_round: replies
            for pending_round, replies in state.reads.items()
            if pending_round > round_
        }
