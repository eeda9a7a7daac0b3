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
        at = f" at height {self.height}" if self.kind in _OF_A_BLOCK else ""
        what = Kind(self.kind).name.replace("_", "-")
        return (
            f"validator {self.signer} signed two different {what} statements in view "
            f"{self.view}{at} of epoch {self.epoch}"
        )


EVIDENCE: Final = Codec(Evidence, bytes_max=1024)
_OF_A_BLOCK: Final = (Kind.PROPOSAL, Kind.PREPARE, Kind.COMMIT)
_NOTHING: Final = bytes(32)


def block_statement(link: Link, parent_link: Link, signature: bytes) -> SignedMessage:
    """Build the evidence statement for a proposal or a vote."""
    return SignedMessage(link, parent_link, 0, 0, 0, signature)


def view_change_statement(
    phase: int, view: int, height: int, link: bytes, signature: bytes
) -> SignedMessage:
    """Convert a signed view-change message to the form used in equivocation evidence.

    If the message carries no quorum certificate, pass zeros for the certificate's fields.
    """
    return SignedMessage(link, _NOTHING, phase, view, height, signature)


def new_view_statement(digest: bytes, signature: bytes) -> SignedMessage:
    """Build the evidence statement for a new-view message."""
    return SignedMessage(digest, _NOTHING, 0, 0, 0, signature)


def sorted_pair(one: SignedMessage, other: SignedMessage) -> tuple[SignedMessage, SignedMessage]:
    """Return two statements in the canonical order that `Evidence` requires."""
    return (one, other) if one.statement <= other.statement else (other, one)


def check_evidence(evidence: Evidence, chain: int, lane: int, key: bytes, verify: Verify) -> None:
    """Raise `Refused` unless `key` signed both statements on this chain and they conflict.

    `key` is the signer's 32-byte Ed25519 vote key in the evidence's epoch.
    """
    if (evidence.chain, evidence.lane) != (chain, lane):
        raise Refused(RejectReason.WRONG_CHAIN, "the evidence belongs to a different network")
    first, second = evidence.first, evidence.second
    if not first.statement < second.statement:
        raise Refused(RejectReason.BAD_PROOF, "invalid equivocation evidence: the two signed statements are identical or in the " "wrong order")  # fmt: skip
    for said in (first, second):
        _check_form(evidence, said)
        if not verify(key, signed_bytes(evidence, said), said.signature):
            raise Refused(
                RejectReason.BAD_PROOF, f"a signature was not made by validator {evidence.signer}"
            )


def _check_form(evidence: Evidence, said: SignedMessage) -> None:
    """Check that the fields unused by this message type are zero, so that the encoding is
    unique.
    """
    of_block = evidence.kind in _OF_A_BLOCK
    spare = (said.certificate_phase, said.certificate_view, said.certificate_height)
    faulty = (
        (not of_block and (evidence.height != 0 or said.parent_link != _NOTHING))
        or (evidence.kind != Kind.VIEW_CHANGE and any(spare))
        or (said.certificate_phase == 0 and evidence.kind == Kind.VIEW_CHANGE and _shows(said))
    )
    if faulty:
        raise Refused(
            RejectReason.BAD_PROOF,
            "invalid equivocation evidence: a signed statement sets a field that does not "
            "apply to its type of consensus message",
        )


def _shows(said: SignedMessage) -> bool:
    return any((said.certificate_view, said.certificate_height)) or said.link != _NOTHING


def signed_bytes(evidence: Evidence, said: SignedMessage) -> bytes:
    """Return the bytes that were signed for one of the evidence's two statements."""
    place = evidence.chain, evidence.lane, evidence.epoch, evidence.view
    return statement_bytes(Kind(evidence.kind), place, evidence.height, said)


def statement_bytes(
    kind: Kind, place: tuple[int, int, Epoch, View], height: Height, said: SignedMessage
) -> bytes:
    """Return a statement's signed bytes (docs/reference/wire-formats.md, section 7).

    `place` is (chain, lane, epoch, view).
    """
    link, parent = Link(said.link), Link(said.parent_link)
    match kind:
        case Kind.PROPOSAL:
            return vote_signing.proposal_message(*place, height, link, parent)
        case Kind.PREPARE:
            return vote_signing.vote_message(
                *place, height, vote_signing.Phase.PREPARE, link, parent
            )
        case Kind.COMMIT:
            return vote_signing.vote_message(
                *place, height, vote_signing.Phase.COMMIT, link, parent
            )
        case Kind.VIEW_CHANGE:
            shown = View(said.certificate_view), Height(said.certificate_height)
            return vote_signing.view_change_message(*place, said.certificate_phase, *shown, link)
        case Kind.NEW_VIEW:
            return vote_signing.new_view_message(*place, link)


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
