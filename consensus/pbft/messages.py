"""The messages that PBFT validators exchange.

A message is signed if other validators must be able to relay it or prove what its sender said.
Signatures cover the fixed layouts in `network.wire.vote_signing`, not the wire encoding.
"""

from typing import Annotated, TypeAlias

from msgspec import Meta, Struct

from tallystick.consensus.accountability.rollback_detection import (
    SignedStatementsReply,
    SignedStatementsRequest,
    certificate_content_digest,
)
from tallystick.consensus.message_fields import (
    Data,
    EpochField,
    HeightField,
    LinkField,
    RoundField,
    ViewField,
)
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire import bounds
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.ids import Epoch, NodeId
from tallystick.network.wire.transactions import SignatureBytes
from tallystick.network.wire.vote_signing import Phase

_CHANGES = Tag(b"tallystick/view-changes")


class Proposal(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=1):
    """The PRE-PREPARE message, in which the leader of a view proposes a block."""

    epoch: EpochField
    view: ViewField
    block: Data
    signature: SignatureBytes


class Vote(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=2):
    """A PREPARE or COMMIT vote for a block."""

    phase: Phase
    epoch: EpochField
    view: ViewField
    height: HeightField
    link: LinkField
    parent_link: LinkField
    signature: SignatureBytes


class ViewChange(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=3):
    """The VIEW-CHANGE message: the signer has left all views below `view`. It carries the signer's
    highest prepared or commit certificate.
    """

    epoch: EpochField
    view: ViewField
    signer: Annotated[NodeId, Meta(ge=0, lt=2**16)]
    certificate: Certificate | None
    signature: SignatureBytes


class NewView(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=4):
    """The NEW-VIEW message, with which the leader starts `view`.

    It carries a quorum of view changes, from which `tip_of` derives the view's tip.
    """

    epoch: EpochField
    view: ViewField
    changes: Annotated[tuple[ViewChange, ...], Meta(max_length=bounds.MEMBERS_MAX)]
    signature: SignatureBytes


class Decided(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=5):
    """Delivers a commit certificate to validators that do not have it."""

    certificate: Certificate


class StatusReport(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=6):
    """An unsigned report of the sender's view and height. Validators that are ahead respond with
    what the sender is missing.
    """

    epoch: EpochField
    view: ViewField
    active: bool
    height: HeightField


class BlockRequest(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=7):
    """Requests the contents of a certified block by its hash."""

    link: LinkField


class BlockResponse(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=8):
    block: Data


class Disagree(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=9):
    """Reports that a validator executed the proposed block and computed a different block hash than
    the leader did.

    `own` is the hash that the validator computed, or all zeros if execution failed.
    """

    epoch: EpochField
    view: ViewField
    height: HeightField
    proposed: LinkField
    own: LinkField
    signature: SignatureBytes


class ReadIndexRequest(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=10):
    """Requests the receiver's highest certificate, so that a read at the sender reflects every
    final block.
    """

    epoch: EpochField
    round: RoundField


class ReadIndexReply(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=11):
    """The reply to `ReadIndexRequest`: the sender's prepared or commit certificate with the
    greatest height.

    The reply is unsigned, because the votes in the certificate are signed.
    """

    epoch: EpochField
    round: RoundField
    certificate: Certificate | None


class Complaint(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=20):
    """Asks to end `view` and all earlier views. It does not bind its sender, who keeps voting, so
    it is neither signed nor stored.
    """

    epoch: EpochField
    view: ViewField


Message: TypeAlias = (
    Proposal
    | Vote
    | Complaint
    | ViewChange
    | NewView
    | Decided
    | StatusReport
    | BlockRequest
    | BlockResponse
    | Disagree
    | ReadIndexRequest
    | ReadIndexReply
    | SignedStatementsRequest
    | SignedStatementsReply
)

MESSAGE: Codec[Message] = Codec(Message, bytes_max=bounds.CONSENSUS_MESSAGE_BYTES_MAX)


def get_message_epoch(message: Message) -> Epoch | None:
    """Return the epoch of a message, or None for `BlockRequest` and `BlockResponse`, which do not
    have one.
    """
    match message:
        case Vote() | Proposal():  # the common case
            return message.epoch
        case Decided(certificate):
            return certificate.epoch
        case BlockRequest() | BlockResponse():
            return None
        case _:
            return message.epoch


def certificate_digest(certificate: Certificate | None) -> bytes:
    """Return a 32-byte digest of a certificate's contents, excluding its signatures."""
    if certificate is None:
        return bytes(32)
    return certificate_content_digest(
        certificate.phase, certificate.epoch, certificate.view, certificate.height, certificate.link
    )


def changes_digest(changes: tuple[ViewChange, ...]) -> bytes:
    """Return the hash of the view changes in a NEW-VIEW message, in order."""
    return _CHANGES.hash(b"".join(MESSAGE.encode(change) for change in changes))
