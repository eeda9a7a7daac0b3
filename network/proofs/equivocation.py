"""Evidence that a validator equivocated: it signed two conflicting consensus messages.

The evidence can be checked from its bytes and the signer's key alone. An honest validator's
double-sign guard never signs such a pair, even across crashes, restarts and view changes. Within an
epoch, it allows one proposal, one PREPARE and one COMMIT per (view, height), and one VIEW-CHANGE
and one NEW-VIEW per view. Raft assumes only crash faults, so it has no such evidence.

`tallystick.consensus.accountability.equivocation_evidence` detects and stores evidence, and
`tallystick.network.proofs.equivocation_file` defines its file format.
"""

from collections.abc import Callable
from enum import IntEnum
from typing import Annotated, Final

from msgspec import Meta, Struct

from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire import vote_signing
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import Epoch, Height, Link, NodeId, View
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import SignatureBytes

VERSION: Final = 1

Verify = Callable[[bytes, bytes, bytes], bool]
U64 = Annotated[int, Meta(ge=0, le=2**63 - 1)]
Hash = Annotated[bytes, Meta(min_length=32, max_length=32)]


class Kind(IntEnum):
    """The type of consensus message that was signed twice."""

    PROPOSAL = 0
    PREPARE = 1
    COMMIT = 2
    VIEW_CHANGE = 3
    NEW_VIEW = 4


class SignedMessage(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """One of two conflicting statements, with its signature. Unused fields are zero."""

    link: Hash
    """The block hash.

    For a view change, it is that of the certificate. For a new view, it is the view changes'
    digest.
    """
    parent_link: Hash
    certificate_phase: Annotated[int, Meta(ge=0, le=2)]
    certificate_view: U64
    certificate_height: U64
    signature: SignatureBytes

    @property
    def statement(self) -> tuple[bytes, int, int, int]:
        """The fields that are compared to decide whether two signed messages conflict.

        The parent block's hash is omitted, because the block hash covers it.
        """
        return self.link, self.certificate_phase, self.certificate_view, self.certificate_height


class Evidence(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """Two conflicting statements by one validator, sorted so that each pair has one encoding."""

    version: Annotated[int, Meta(ge=VERSION, le=VERSION)]
    chain: U64
    lane: Annotated[int, Meta(ge=0, lt=2**16)]
    epoch: Annotated[Epoch, Meta(ge=0, le=2**63 - 1)]
    signer: Annotated[NodeId, Meta(ge=0, lt=2**16)]
    kind: Annotated[int, Meta(ge=0, le=4)]
    view: Annotated[View, Meta(ge=0, le=2**63 - 1)]
    height: Annotated[Height, Meta(ge=0, le=2**63 - 1)]
    """The block height, or 0 for view changes and new views."""
    first: SignedMessage
    second: SignedMessage

    @property
    def sentence(self) -> str:
        """A human-readable description of the equivocation."""
        height_text = f" at height {self.height}" if self.kind in _BLOCK_KINDS else ""
        kind_name = Kind(self.kind).name.replace("_", "-")
        return (
            f"validator {self.signer} signed two different {kind_name} statements in view "
            f"{self.view}{height_text} of epoch {self.epoch}"
        )


EVIDENCE: Final = Codec(Evidence, bytes_max=1024)
_BLOCK_KINDS: Final = (Kind.PROPOSAL, Kind.PREPARE, Kind.COMMIT)
_ZERO_HASH: Final = bytes(32)


def build_block_statement(link: Link, parent_link: Link, signature: bytes) -> SignedMessage:
    """Build the evidence statement for a proposal or a vote."""
    return SignedMessage(link, parent_link, 0, 0, 0, signature)


def build_view_change_statement(
    phase: int, view: int, height: int, link: bytes, signature: bytes
) -> SignedMessage:
    """Convert a signed view-change message to the form used in equivocation evidence.

    If the message carries no quorum certificate, pass zeros for the certificate's fields.
    """
    return SignedMessage(link, _ZERO_HASH, phase, view, height, signature)


def build_new_view_statement(digest: bytes, signature: bytes) -> SignedMessage:
    return SignedMessage(digest, _ZERO_HASH, 0, 0, 0, signature)


def sort_statements(
    first: SignedMessage, second: SignedMessage
) -> tuple[SignedMessage, SignedMessage]:
    """Return two statements in the canonical order that `Evidence` requires."""
    return (first, second) if first.statement <= second.statement else (second, first)


def check_evidence(evidence: Evidence, chain: int, lane: int, key: bytes, verify: Verify) -> None:
    """Raise `Refused` unless `key` signed both statements on this chain and they conflict.

    `key` is the signer's 32-byte Ed25519 vote key in the evidence's epoch.
    """
    if (evidence.chain, evidence.lane) != (chain, lane):
        raise Refused(RejectReason.WRONG_CHAIN, "the evidence belongs to a different network")
    first, second = evidence.first, evidence.second
    if not first.statement < second.statement:
        raise Refused(
            RejectReason.BAD_PROOF,
            "invalid equivocation evidence: the two signed statements are identical or in the "
            "wrong order",
        )
    for message in (first, second):
        if has_unsigned_fields(evidence.kind, evidence.height, message):
            raise Refused(
                RejectReason.BAD_PROOF,
                "invalid equivocation evidence: a signed statement sets a field that does not "
                "apply to its type of consensus message",
            )
        if not verify(key, encode_evidence_statement(evidence, message), message.signature):
            raise Refused(
                RejectReason.BAD_PROOF, f"a signature was not made by validator {evidence.signer}"
            )


def has_unsigned_fields(kind: int, height: int, message: SignedMessage) -> bool:
    """Return whether a statement sets a field that its kind does not sign. Anyone can change such a
    field without invalidating the signature, so it must be zero.
    """
    certificate_fields = (
        message.certificate_phase,
        message.certificate_view,
        message.certificate_height,
    )
    has_block_fields = height != 0 or message.parent_link != _ZERO_HASH
    if has_block_fields and kind not in _BLOCK_KINDS:
        return True
    if kind == Kind.VIEW_CHANGE:
        return message.certificate_phase == 0 and _has_certificate(message)
    return any(certificate_fields)


def _has_certificate(message: SignedMessage) -> bool:
    return any((message.certificate_view, message.certificate_height)) or message.link != _ZERO_HASH


def encode_evidence_statement(evidence: Evidence, message: SignedMessage) -> bytes:
    """Return the bytes that were signed for one of the evidence's two statements."""
    context = evidence.chain, evidence.lane, evidence.epoch, evidence.view
    return encode_statement(Kind(evidence.kind), context, evidence.height, message)


def encode_statement(
    kind: Kind, context: tuple[int, int, Epoch, View], height: Height, message: SignedMessage
) -> bytes:
    """Return a statement's signed bytes (docs/reference/wire-formats.md, section 7).

    `context` is (chain, lane, epoch, view).
    """
    block_hash = Link(message.link)
    parent_hash = Link(message.parent_link)
    match kind:
        case Kind.PROPOSAL:
            return vote_signing.build_proposal_message(*context, height, block_hash, parent_hash)
        case Kind.PREPARE:
            return vote_signing.vote_message(
                *context, height, vote_signing.Phase.PREPARE, block_hash, parent_hash
            )
        case Kind.COMMIT:
            return vote_signing.vote_message(
                *context, height, vote_signing.Phase.COMMIT, block_hash, parent_hash
            )
        case Kind.VIEW_CHANGE:
            return vote_signing.build_view_change_message(
                *context,
                message.certificate_phase,
                View(message.certificate_view),
                Height(message.certificate_height),
                block_hash,
            )
        case Kind.NEW_VIEW:
            return vote_signing.build_new_view_message(*context, block_hash)


def verify_evidence(
    evidence: Evidence, members: MemberSet, chain: int, lane: int, verify: Verify
) -> None:
    """Raise `Refused` unless the evidence proves equivocation by a validator in `members`."""
    if members.engine != "pbft":
        raise Refused(
            RejectReason.BAD_PROOF,
            "equivocation evidence does not apply to Raft, which assumes only crash faults",
        )
    if members.epoch != evidence.epoch:
        raise Refused(
            RejectReason.BAD_PROOF,
            f"the evidence is for epoch {evidence.epoch}, but the validator set is for epoch "
            f"{members.epoch}",
        )
    key = members.vote_keys.get(evidence.signer)
    if key is None:
        raise Refused(
            RejectReason.BAD_PROOF, f"node {evidence.signer} is not a validator in that epoch"
        )
    check_evidence(evidence, chain, lane, key, verify)
