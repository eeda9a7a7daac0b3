"""Detects whether this machine was restored from an old backup, by asking peers what its key has
signed.

Such a restore rolls back the double-sign guard and the database together, so it cannot be detected
locally. After a restart and at the start of each epoch, a validator asks every peer for the highest
statements that the peer has seen from its key. It signs nothing until a quorum, including itself,
has replied. A validly signed statement that the guard does not know was signed after the backup was
taken, so the validator halts, even if that reply arrives late. Statements carry their signatures,
so a malicious peer can withhold one but cannot forge one.

`consensus.pbft.signed_votes` and `consensus.raft.countersignatures` decide which statements a peer
keeps, and each engine decides what to defer until the check completes. `node.core.recovery`
handles a guard that is ahead of its database.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Annotated, Protocol

from msgspec import Meta, Struct

from tallystick.consensus.accountability.double_sign_guard import (
    DoubleSignGuard,
    generation_for_view,
)
from tallystick.consensus.engine_api import Anomaly, Crypto, Effect, Setup
from tallystick.consensus.message_fields import EpochField, HeightField, RoundField, ViewField
from tallystick.consensus.stall_status import Phase, find_missing_nodes, format_required_members
from tallystick.network.proofs.equivocation import (
    Kind,
    SignedMessage,
    build_block_statement,
    encode_statement,
    has_unsigned_fields,
)
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire import bounds
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.vote_signing import Phase as VotePhase

_CERTIFICATE = Tag(b"tallystick/certificate")


# -- Messages, shared by both engines --------------------------------------------------------------


class Statement(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A signed consensus statement. `network.proofs.equivocation` defines the kinds and their
    contents.
    """

    kind: Annotated[int, Meta(ge=0, le=4)]
    view: ViewField
    height: HeightField
    """0 for view changes and new views."""
    message: SignedMessage


class SignedStatementsRequest(
    Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=12
):
    """Asks a peer which statements the sender's key has signed in this epoch. Sent after a restart
    and at the start of an epoch.
    """

    epoch: EpochField
    round: RoundField
    """Unique for each restart, so that replies to an earlier request are ignored."""


class SignedStatementsReply(
    Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=13
):
    """A peer's reply to `SignedStatementsRequest`: the latest consensus message of each kind that
    it has seen signed by the requester.

    The reply itself is unsigned, because each statement carries its own signature.
    """

    epoch: EpochField
    round: RoundField
    statements: Annotated[tuple[Statement, ...], Meta(max_length=len(Kind))]


class PeerStatements(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """One statement from each validator that has signed in an epoch. It is stored, so that a
    validator with a blank guard is detected even if all its peers have restarted.
    """

    epoch: EpochField
    statements: Annotated[tuple[tuple[NodeId, Statement], ...], Meta(max_length=bounds.MEMBERS_MAX)]


PEER_STATEMENTS = Codec(PeerStatements, bytes_max=64 * 1024)


# -- Requesting side -------------------------------------------------------------------------------


@dataclass(slots=True)
class RollbackCheck:
    """The progress of a check for whether this validator was restored from an old backup, including
    which peers have replied.
    """

    required_replies: int
    guard: DoubleSignGuard
    """The guard that replies are compared with: its state at startup until enough peers have
    replied, and the live guard afterwards.
    """
    round: int
    replied_peers: set[NodeId] = field(default_factory=set)

    def describe_wait(self, setup: Setup) -> tuple[Phase, tuple[NodeId, ...], int, str]:
        """Describe what the rollback check is waiting for: which peers have not replied, and how
        many more replies are required.

        The result supplies the leading fields of a `Waiting` status.
        """
        awaited = find_missing_nodes(setup.vote_keys, {setup.node_id, *self.replied_peers})
        needed = self.required_replies - len(self.replied_peers)
        description = f"rollback check replies (what this key has signed) from {format_required_members(needed, awaited)}"
        return Phase.ROLLBACK_CHECK, awaited, needed, description


class RollbackCheckHost(Protocol):
    """The consensus engine state that is needed to check whether this validator was restored from
    an old backup.
    """

    setup: Setup
    crypto: Crypto
    guard: DoubleSignGuard
    pending_rollback_check: RollbackCheck | None
    """The check in progress, or None. The engine must not sign anything while this is set."""
    completed_rollback_check: RollbackCheck | None
    """The completed check, kept so that late replies are still verified."""
    stored_statements: dict[NodeId, Statement]
    """The contents of `PeerStatements`."""
    connected: set[NodeId]
    alarm: str | None
    halted: bool
    effects: list[Effect]

    def send(
        self, message: SignedStatementsRequest | SignedStatementsReply, to: NodeId | None = None
    ) -> None: ...

    def trace(self, name: str, **facts: object) -> None: ...


def start_check(state: RollbackCheckHost, quorum: int, record: bytes | None, now_ms: int) -> None:
    """Start checking with peers whether this validator was restored from an old backup. The check
    is skipped if this validator alone forms a quorum.

    `record` is the double-sign guard's signing history as read at startup.
    """
    guard = DoubleSignGuard(state.setup.epoch, record)
    if not guard.sequence:
        # A blank guard that took its generation from the ledger accounts for no earlier statement.
        guard = DoubleSignGuard(state.setup.epoch, None)
    if quorum > 1:
        state.pending_rollback_check = RollbackCheck(quorum - 1, guard, now_ms)


def send_request(state: RollbackCheckHost, peer: NodeId) -> None:
    """Send the rollback check request to `peer`, unless it has already replied. Called as soon as
    the peer connects.
    """
    check = state.pending_rollback_check
    if check is not None and peer not in check.replied_peers:
        state.send(SignedStatementsRequest(state.setup.epoch, check.round), peer)


def resend_requests(state: RollbackCheckHost) -> None:
    """Resend the rollback check request to every connected peer that has not replied, in case it
    was lost.
    """
    for peer in sorted(state.connected):
        send_request(state, peer)


def on_rollback_check_reply(
    state: RollbackCheckHost, sender: NodeId, reply: SignedStatementsReply
) -> bool:
    """Verify a peer's reply to the rollback check. Return True if it completes the check, so that
    the engine may now sign.
    """
    check = state.pending_rollback_check or state.completed_rollback_check
    if check is None or state.halted or reply.round != check.round:
        return False
    if sender in check.replied_peers or sender == state.setup.node_id:
        return False
    if check is state.completed_rollback_check:
        check.replied_peers.add(sender)  # verify only one late reply per peer
    own_id = state.setup.node_id
    if not all(has_valid_signature(state, own_id, statement) for statement in reply.statements):
        state.trace("forged-statement", sender=sender)
        return False
    for statement in reply.statements:
        if not is_statement_known(check.guard, state.setup.epoch, statement):
            _halt_on_rollback(state, sender, statement)
            return False
    check.replied_peers.add(sender)
    if check is state.completed_rollback_check or len(check.replied_peers) < check.required_replies:
        return False
    check.guard = state.guard
    state.pending_rollback_check = None
    state.completed_rollback_check = check
    state.trace("peers-asked", answers=len(check.replied_peers))
    return True


def _halt_on_rollback(state: RollbackCheckHost, sender: NodeId, statement: Statement) -> None:
    """Halt the engine and raise an alert that tells the operator how to recover."""
    if halt_if_superseded(state, statement.view):
        return
    kind = Kind(statement.kind).name.replace("_", "-")
    height_suffix = f" at height {statement.height}" if statement.height else ""
    state.alarm = (
        f"member {sender} holds a genuine {kind} of this node's key in view {statement.view}{height_suffix} that its double-sign guard"
        " does not know: this machine was set back to an older copy; it must not vote under this id again,"
        " its bank comes back under its spare id (an ActivateSpare transaction)"
    )
    state.halted = True
    state.effects.append(Anomaly(state.alarm, halt=True))


def halt_if_superseded(state: RollbackCheckHost, view: int) -> bool:
    """Halt the engine and return True if `view` is in a later generation than our double-sign
    guard, which means that the network was recovered without this machine.

    `view` must come from a verified message that a quorum or our own key signed.
    """
    if generation_for_view(view) <= state.guard.generation:
        return False
    if not state.halted:
        state.alarm, state.halted = describe_missed_recovery(generation_for_view(view)), True
        state.effects.append(Anomaly(state.alarm, halt=True))
    return True


def describe_missed_recovery(generation: int) -> str:
    """Return the message for a validator whose guard is in an earlier generation."""
    return (
        f"the network was recovered from a disaster (generation {generation}) without this "
        "machine. If this validator was revived on another machine, shut this one down "
        "permanently. Otherwise run `tallystick recover apply` with the recovery plan"
    )


def is_statement_known(guard: DoubleSignGuard, epoch: int, statement: Statement) -> bool:
    """Return True if our local signing history accounts for a message that a peer reports as signed
    by our key.

    Once a PREPARE of a view is on disk, the leader sends that view's proposals without waiting for
    a sync (`consensus.pbft.normal_case`). The double-sign guard may therefore lack such a proposal
    even though it was not rolled back.
    """
    if statement.kind == Kind.PROPOSAL and guard.has_prepared_since(statement.view):
        return True
    message = statement.message
    digest = message.link
    if statement.kind == Kind.VIEW_CHANGE:
        certificate_fields = message.certificate_view, message.certificate_height, message.link
        phase = message.certificate_phase
        digest = (
            certificate_content_digest(phase, epoch, *certificate_fields) if phase else bytes(32)
        )
    return guard.may_have_signed(statement.kind, statement.view, statement.height, digest)


def certificate_content_digest(
    phase: int, epoch: int, view: int, height: int, link: bytes
) -> bytes:
    """Return a 32-byte digest of a quorum certificate, excluding its signatures.

    The double-sign guard identifies a view change by the digest of the certificate that it carries.
    """
    fields = (phase, epoch, view, height, link)
    return _CERTIFICATE.hash(
        b"".join(part if isinstance(part, bytes) else part.to_bytes(8, "big") for part in fields)
    )


# -- Replying side ---------------------------------------------------------------------------------


def send_reply(
    state: RollbackCheckHost,
    sender: NodeId,
    request: SignedStatementsRequest,
    statements: tuple[Statement, ...],
) -> None:
    """Reply to a peer's rollback check with the statements that we have seen from its key.

    We reply even while our own check is in progress. In that case we also send our request, because
    the peer is evidently up.
    """
    stored_statement = state.stored_statements.get(sender)
    views = (statement.view for statement in statements)
    if stored_statement is not None and all(view < stored_statement.view for view in views):
        other_kinds = [
            statement for statement in statements if statement.kind != stored_statement.kind
        ]
        statements = (stored_statement, *other_kinds)
    state.send(SignedStatementsReply(state.setup.epoch, request.round, statements), sender)
    send_request(state, sender)


def load_peer_statements(state: RollbackCheckHost, record: bytes | None) -> None:
    """Restore the statements that `collect_peer_statements` returned in this epoch."""
    if record is not None and (stored := PEER_STATEMENTS.decode(record)).epoch == state.setup.epoch:
        state.stored_statements = dict(stored.statements)


def collect_peer_statements(
    state: RollbackCheckHost, get_statements: Callable[[NodeId], tuple[Statement, ...]]
) -> bytes | None:
    """Keep one statement of our generation from each peer. Return the record to store, or None if
    no statement was added.
    """
    statement_by_peer = state.stored_statements
    generation = state.guard.generation
    has_changed = False
    for peer in state.setup.vote_keys:
        is_known = (
            peer in statement_by_peer
            and generation_for_view(statement_by_peer[peer].view) == generation
        )
        if is_known or peer == state.setup.node_id:
            continue
        for statement in get_statements(peer):
            is_current = generation_for_view(statement.view) == generation
            if is_current and has_valid_signature(state, peer, statement):
                statement_by_peer[peer] = statement
                has_changed = True
                break
    if not has_changed:
        return None
    record = PeerStatements(state.setup.epoch, tuple(sorted(statement_by_peer.items())))
    return PEER_STATEMENTS.encode(record)


def has_valid_signature(state: RollbackCheckHost, signer: NodeId, statement: Statement) -> bool:
    """Return True if a valid signature by `signer` covers everything that the statement says."""
    if has_unsigned_fields(statement.kind, statement.height, statement.message):
        return False
    setup = state.setup
    context = setup.chain, setup.lane, setup.epoch, statement.view
    message = encode_statement(Kind(statement.kind), context, statement.height, statement.message)
    return state.crypto.verify(setup.vote_keys[signer], message, statement.message.signature)


def extract_votes(certificates: Iterable[Certificate | None], signer: NodeId) -> list[Statement]:
    """Extract one validator's votes from the given quorum certificates.

    After a restart, certificates are the only record of another validator's votes.
    """
    return [
        Statement(
            phase_to_kind(certificate.phase),
            certificate.view,
            certificate.height,
            build_block_statement(certificate.link, certificate.parent_link, vote.signature),
        )
        for certificate in certificates
        if certificate is not None
        for vote in certificate.votes
        if vote.signer == signer
    ]


def phase_to_kind(phase: int) -> Kind:
    """Return the statement kind that corresponds to a vote phase."""
    return Kind.PREPARE if phase == VotePhase.PREPARE else Kind.COMMIT
