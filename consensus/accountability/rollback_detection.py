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

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Annotated, Protocol

from msgspec import Meta, Struct

from tallystick.consensus.accountability.double_sign_guard import Guard
from tallystick.consensus.engine_api import Anomaly, Crypto, Effect, Setup
from tallystick.consensus.message_fields import EpochField, HeightField, RoundField, ViewField
from tallystick.consensus.stall_status import Phase, missing, some_of
from tallystick.network.proofs.equivocation import (
    Kind,
    SignedMessage,
    block_statement,
    statement_bytes,
)
from tallystick.network.proofs.quorum_certificates import Certificate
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
    said: SignedMessage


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


# -- Requesting side -------------------------------------------------------------------------------


@dataclass(slots=True)
class RollbackCheck:
    """The progress of a check for whether this validator was restored from an old backup, including
    which peers have replied.
    """

    needed: int
    """Number of replies required."""
    guard: Guard
    """The guard that replies are compared with: its state at startup until enough peers have
    replied, and the live guard afterwards.
    """
    round: int
    answered: set[NodeId] = field(default_factory=set)

    def waiting(self, setup: Setup) -> tuple[Phase, tuple[NodeId, ...], int, str]:
        """Describe what the rollback check is waiting for: which peers have not replied, and how
        many more replies are required.

        The result supplies the leading fields of a `Waiting` status.
        """
        awaited = missing(setup.vote_keys, {setup.me, *self.answered})
        needed = self.needed - len(self.answered)
        what = f"rollback check replies (what this key has signed) from {some_of(needed, awaited)}"
        return Phase.ROLLBACK_CHECK, awaited, needed, what


class RollbackCheckHost(Protocol):
    """The consensus engine state that is needed to check whether this validator was restored from
    an old backup.
    """

    setup: Setup
    crypto: Crypto
    guard: Guard
    asking: RollbackCheck | None
    """The check in progress, or None. The engine must not sign anything while this is set."""
    asked: RollbackCheck | None
    """The completed check, kept so that late replies are still verified."""
    connected: set[NodeId]
    alarm: str | None
    halted: bool
    out: list[Effect]

    def send(
        self, message: SignedStatementsRequest | SignedStatementsReply, to: NodeId | None = None
    ) -> None: ...

    def trace(self, name: str, **facts: object) -> None: ...


def begin(state: RollbackCheckHost, quorum: int, record: bytes | None, now_ms: int) -> None:
    """Start checking with peers whether this validator was restored from an old backup. The check
    is skipped if this validator alone forms a quorum.

    `record` is the double-sign guard's signing history as read at startup.
    """
    if quorum > 1:
        state.asking = RollbackCheck(quorum - 1, Guard(state.setup.epoch, record), now_ms)


def ask(state: RollbackCheckHost, peer: NodeId) -> None:
    """Send the rollback check request to `peer`, unless it has already replied. Called as soon as
    the peer connects.
    """
    asking = state.asking
    if asking is not None and peer not in asking.answered:
        state.send(SignedStatementsRequest(state.setup.epoch, asking.round), peer)


def ask_again(state: RollbackCheckHost) -> None:
    """Resend the rollback check request to every connected peer that has not replied, in case it
    was lost.
    """
    for peer in sorted(state.connected):
        ask(state, peer)


def on_statements_reply(
    state: RollbackCheckHost, sender: NodeId, shown: SignedStatementsReply
) -> bool:
    """Verify a peer's reply to the rollback check. Return True if it completes the check, so that
    the engine may now sign.
    """
    asking = state.asking or state.asked
    if asking is None or state.halted or shown.round != asking.round:
        return False
    if sender in asking.answered or sender == state.setup.me:
        return False
    if asking is state.asked:
        asking.answered.add(sender)  # verify only one late reply per peer
    if not all(has_valid_signature(state, state.setup.me, each) for each in shown.statements):
        state.trace("forged-statement", sender=sender)
        return False
    for each in shown.statements:
        if not knows(asking.guard, state.setup.epoch, each):
            _halt(state, sender, each)
            return False
    asking.answered.add(sender)
    if asking is state.asked or len(asking.answered) < asking.needed:
        return False
    asking.guard = state.guard
    state.asking, state.asked = None, asking
    state.trace("peers-asked", answers=len(asking.answered))
    return True


def _halt(state: RollbackCheckHost, sender: NodeId, above: Statement) -> None:
    """Halt the engine and raise an alert that tells the operator how to recover."""
    kind = Kind(above.kind).name.replace("_", "-")
    at = f" at height {above.height}" if above.height else ""
    state.alarm = (
        f"member {sender} holds a genuine {kind} of this node's key in view {above.view}{at} that its double-sign guard"
        " does not know: this machine was set back to an older copy; it must not vote under this id again,"
        " its bank comes back under its spare id (an ActivateSpare transaction)"
    )
    state.halted = True
    state.out.append(Anomaly(state.alarm, halt=True))


def knows(guard: Guard, epoch: int, each: Statement) -> bool:
    """Return True if our local signing history accounts for a message that a peer reports as signed
    by our key.

    Once a PREPARE of a view is on disk, the leader sends that view's proposals without waiting for
    a sync (`consensus.pbft.normal_case`). The double-sign guard may therefore lack such a proposal
    even though it was not rolled back.
    """
    if each.kind == Kind.PROPOSAL and guard.prepared_since(each.view):
        return True
    said, link = each.said, each.said.link
    if each.kind == Kind.VIEW_CHANGE:
        shown = said.certificate_view, said.certificate_height, said.link
        phase = said.certificate_phase
        link = certificate_content_digest(phase, epoch, *shown) if phase else bytes(32)
    return guard.remembers(each.kind, each.view, each.height, link)


def certificate_content_digest(
    phase: int, epoch: int, view: int, height: int, link: bytes
) -> bytes:
    """Return a 32-byte digest of a quorum certificate, excluding its signatures.

    The double-sign guard identifies a view change by the digest of the certificate that it carries.
    """
    bare = (phase, epoch, view, height, link)
    return _CERTIFICATE.hash(
        b"".join(part if isinstance(part, bytes) else part.to_bytes(8, "big") for part in bare)
    )


# -- Replying side ---------------------------------------------------------------------------------


def answer(
    state: RollbackCheckHost,
    sender: NodeId,
    asked: SignedStatementsRequest,
    statements: tuple[Statement, ...],
) -> None:
    """Reply to a peer's rollback check with the statements that we have seen from its key.

    We reply even while our own check is in progress. In that case we also send our request, because
    the peer is evidently up.
    """
    state.send(SignedStatementsReply(state.setup.epoch, asked.round, statements), sender)
    ask(state, sender)


def has_valid_signature(state: RollbackCheckHost, signer: NodeId, each: Statement) -> bool:
    """Return True if the statement has a valid signature by `signer`."""
    setup = state.setup
    place = setup.chain, setup.lane, setup.epoch, each.view
    message = statement_bytes(Kind(each.kind), place, each.height, each.said)
    return state.crypto.verify(setup.vote_keys[signer], message, each.said.signature)


def voted_in(certificates: Iterable[Certificate | None], signer: NodeId) -> list[Statement]:
    """Extract one validator's votes from the given quorum certificates.

    After a restart, certificates are the only record of another validator's votes.
    """
    return [
        Statement(
            kind_of(shown.phase),
            shown.view,
            shown.height,
            block_statement(shown.link, shown.parent_link, vote.signature),
        )
        for shown in certificates
        if shown is not None
        for vote in shown.votes
        if vote.signer == signer
    ]


def kind_of(phase: int) -> Kind:
    """Return the statement kind that corresponds to a vote phase."""
    return Kind.PREPARE if phase == VotePhase.PREPARE else Kind.COMMIT
