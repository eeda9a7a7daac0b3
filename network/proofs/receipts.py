"""Receipts: a transaction's outcome with everything needed to verify it against the genesis file.

`Outcome` is a leaf of the block's receipts tree, and all receipts of a block share one
`BlockProof`. A block that was certified only through a descendant has an `Anchor`, whose header
contains the history root.

`Outcome2`, `Receipt2` and `Bundle2` are the version 2 formats, used from protocol level 2. Each
codec reads both versions. Verification is in `tallystick.network.proofs.verifier`.
"""

from enum import IntEnum
from typing import Annotated, Final, Literal, TypeVar

from msgspec import Meta, Struct
from msgspec.structs import replace

from tallystick.network.proofs.aml_findings import SHOWN_FINDINGS, ShownFindings
from tallystick.network.proofs.hex_repr import format_repr
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire import bounds
from tallystick.network.wire.blocks import U64, Hash, Header, Result
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.membership import EpochMembers
from tallystick.network.wire.reason_codes import RejectReason

T = TypeVar("T")
Path = Annotated[tuple[Hash, ...], Meta(max_length=bounds.MERKLE_PATH_MAX)]


class Status(IntEnum):
    """The status of a transaction's outcome. SETTLED, REJECTED and EXPIRED are final."""

    SETTLED = 1
    REJECTED = 2
    EXPIRED = 3
    QUEUED = 4
    """The payment is waiting for funds."""
    HELD = 5
    """The payment is held for manual review by an AML rule."""


_STATUSES: Final = frozenset(Status)

INTERIM_REASONS: Final = {
    Status.QUEUED: (RejectReason.INSUFFICIENT_FUNDS,),
    Status.HELD: (
        RejectReason.CAP_PER_PAYMENT,
        RejectReason.ROLLING_TOTAL,
        RejectReason.MISSING_RULE,
        RejectReason.A_PERSON_DECIDES,
    ),
}
"""The valid reasons for each interim status, apart from those that later releases add."""

INTERIM_STATUSES: Final = tuple(INTERIM_REASONS)
"""The statuses that are valid only as of the receipt's height. A final outcome follows later."""


class Cause(IntEnum):
    """The event that produced an outcome.

    Version 1 outcomes always have the cause TRANSACTION. New causes are only appended, and
    verifiers accept unknown ones.
    """

    TRANSACTION = 0
    """This block ordered the transaction. All other causes update a payment from an earlier
    block.
    """
    RELEASED = 1
    """A reviewer released the held payment."""
    DENIED = 2
    """A reviewer denied the held payment."""
    LAPSED = 3
    """The payment's deadline passed while it was pending."""
    FUNDED = 4
    """Funds became available, or the payment was offset against others."""
    POSTED = 5
    """A hold was paid in full or in part."""
    CANCELLED = 6
    """The payer cancelled the pending payment."""
    DAY_CLOSED = 7
    """The business day closed while the payment was pending."""


class Finding(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """The result of one AML rule for one payment. Amounts are in minor units of the payment's
    asset.
    """

    rule: Annotated[int, Meta(ge=1, le=30)]
    version: U64
    outcome: Annotated[int, Meta(ge=0, le=3)]
    """The rule's outcome: 0 ALLOW, 1 REPORT, 2 HOLD or 3 REJECT."""
    observed_minor: U64
    threshold_minor: U64
    headroom_minor: U64
    """The remaining allowance under this rule after the payment."""


class Outcome(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """The result of executing one transaction, such as settled or rejected, with the reason.

    Each outcome is a leaf in the block's Merkle tree of receipts. An outcome's leaf hash is
    SHA-256(0x00 ‖ encoding).
    """

    version: Annotated[int, Meta(ge=1, lt=2**16)]
    lane: Annotated[int, Meta(ge=0, lt=2**16)]
    height: U64
    index: U64
    cause: Annotated[int, Meta(ge=0, lt=256)]
    body_id: Hash
    digest: Hash
    kind: Annotated[int, Meta(ge=0, lt=256)]
    account: Annotated[bytes, Meta(min_length=20, max_length=20)]
    id: Hash
    status: Annotated[int, Meta(ge=1, le=255)]
    final: bool
    reason: Annotated[int, Meta(ge=0, lt=65536)]
    """The `RejectReason` number, or 0 if the transaction settled."""
    findings: Annotated[tuple[Finding, ...], Meta(max_length=64)] = ()
    opened: Annotated[bytes, Meta(max_length=20)] = b""
    """The account id that an `OpenAccount` created. Empty otherwise."""

    __repr__ = format_repr


class Outcome2(Outcome, frozen=True):
    """The result of executing one transaction, in format version 2.

    Unlike version 1, it records the amounts moved and holds only a hash commitment to the AML
    findings.
    """

    findings: Annotated[tuple[Finding, ...], Meta(max_length=0)] = ()
    moved_minor: Annotated[tuple[U64, ...], Meta(max_length=bounds.LEGS_MAX)] = ()
    """The amount moved by each leg of the transaction (a payment has one). Empty if nothing
    moved.
    """
    findings_hash: Annotated[bytes, Meta(max_length=32)] = b""
    """The commitment to the AML findings (see `commitments_to`). Empty if no rule ran."""


class VersionedCodec(Codec[T]):
    """A codec for a struct with two versions, told apart by the field count in the first byte."""

    __slots__ = ("_v2_codec", "_v2_prefix")

    def __init__(
        self, v1_type: type[T], v2_type: type[T], v2_prefix: bytes, bytes_max: int
    ) -> None:
        super().__init__(v1_type, bytes_max)
        self._v2_codec = Codec(v2_type, bytes_max)
        self._v2_prefix = v2_prefix

    def decode(self, data: bytes) -> T:
        is_v2 = data[:1] == self._v2_prefix
        return self._v2_codec.decode(data) if is_v2 else super().decode(data)

    def decode_trusted(self, data: bytes) -> T:
        is_v2 = data[:1] == self._v2_prefix
        return self._v2_codec.decode_trusted(data) if is_v2 else super().decode_trusted(data)


_OUTCOME_V2_PREFIX: Final = b"\xdc"
OUTCOME = VersionedCodec(Outcome, Outcome2, _OUTCOME_V2_PREFIX, bytes_max=8_192)
"""The codec for outcomes. Version 1 has 15 fields and version 2 has 17."""


def is_outcome_v2(leaf: bytes) -> bool:
    """Return whether an encoded outcome has version 2."""
    return leaf[:1] == _OUTCOME_V2_PREFIX


class Anchor(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """Proof that a receipt's block is final because a later block, which builds on it, has a quorum
    certificate.

    The later block's header has a Merkle root over all earlier block hashes (the history root).
    """

    header: Header
    result: Result
    path: Path
    """The inclusion path of the receipt's block hash, in a tree of `header.height` block hashes."""


class EpochStep(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """Proof of one validator set change: the new set, and the block in which the old set approved
    it.

    The approving block is the last block of the old validator set, and the proof includes that
    block's quorum certificate.
    """

    header: Header
    result: Result
    """The block's result, whose `next_epoch` is the digest of `members`."""
    certificate: Certificate
    """The outgoing validators' quorum certificate for this block."""
    members: EpochMembers


EPOCH_STEP = Codec(EpochStep, bytes_max=80 * 1024)
"""The codec for an `EpochStep`, sized for a full validator set and 64 signatures."""


class BlockProof(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """Proof that a block is final, shared by all receipts of that block.

    The proof omits the sizes of the Merkle trees, because no signature covers the sizes and a
    Merkle path can be verified without them.
    """

    header: Header
    result: Result
    certificate: Certificate
    """The quorum certificate for this block or, if there is an anchor, for the anchor block."""
    anchor: Anchor | None = None
    epochs: Annotated[tuple[EpochStep, ...], Meta(max_length=bounds.EPOCHS_PROVEN_MAX)] = ()
    """The validator set changes up to the certificate's epoch: all of them up to epoch 64, and
    then the last four.
    """

    __repr__ = format_repr


class Receipt(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """Proof of a transaction's outcome that can be verified offline.

    Do not trust a receipt's fields until `verify_receipt` has accepted it. Use `receipt_to_bytes`
    and `receipt_from_bytes` to store and load a receipt.

    Attributes:
        version: The receipt format version.
        transaction: The signed transaction in its binary encoding.
        outcome: The result of executing the transaction.
        transaction_path: The Merkle path from the transaction to the block's transaction root.
        outcome_path: The Merkle path from the outcome to the block's receipts root.
        block: The block's header, execution result and quorum certificate.
    """

    version: Annotated[int, Meta(ge=1, lt=2**16)]
    transaction: Annotated[bytes, Meta(max_length=bounds.TRANSACTION_BYTES_MAX)]
    outcome: Outcome
    transaction_path: Path
    outcome_path: Path
    block: BlockProof

    def __repr__(self) -> str:
        """Return a short summary. Use `receipt_to_bytes` for the full receipt."""
        outcome = self.outcome
        status = Status(outcome.status).name if outcome.status in _STATUSES else str(outcome.status)
        ids = (
            f"account={outcome.account.hex()}, id={outcome.id.hex()}, digest={outcome.digest.hex()}"
        )
        return f"Receipt({status}, height={outcome.height}, index={outcome.index}, {ids})"


class Receipt2(Receipt, frozen=True):
    """A version 2 receipt, which remains valid when its AML findings are removed."""

    outcome: Outcome2
    findings: ShownFindings | None = None
    """The AML findings, for the payer's bank and the regulator. None if withheld or no rule
    ran.
    """


class BundleItem(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """One transaction's outcome and Merkle paths, within a group of receipts from the same block.

    The group is a `Bundle`.
    """

    outcome: Outcome
    transaction_path: Path
    outcome_path: Path


class Bundle(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A client's receipts from one block, with the block proof included only once.

    The transactions are omitted, because the client has them. `build_receipt` builds a full
    receipt.
    """

    block: BlockProof
    items: Annotated[tuple[BundleItem, ...], Meta(max_length=bounds.BLOCK_TRANSACTIONS_MAX)]

    __repr__ = format_repr


class BundleItem2(BundleItem, frozen=True):
    """One transaction's outcome, Merkle paths and optional AML findings, in receipt format version
    2.
    """

    outcome: Outcome2
    findings: ShownFindings | None = None
    """The AML findings, or None if they are withheld or no rule ran."""


class Bundle2(Bundle, frozen=True):
    """A client's version 2 receipts from one block, with the block proof included only once."""

    items: Annotated[tuple[BundleItem2, ...], Meta(max_length=bounds.BLOCK_TRANSACTIONS_MAX)]
    version: Literal[2] = 2


BLOCK_PROOF = Codec(BlockProof, bytes_max=bounds.RECEIPT_BYTES_MAX)
RECEIPT = VersionedCodec(Receipt, Receipt2, b"\x97", bytes_max=bounds.RECEIPT_BYTES_MAX)
"""The codec for receipts. Version 1 has six fields and version 2 has seven."""
BUNDLE = VersionedCodec(Bundle, Bundle2, b"\x93", bytes_max=bounds.FRAME_BYTES_MAX)
"""The codec for bundles. Version 1 has two fields and version 2 has three."""


def build_bundle_item(
    leaf: bytes, transaction_path: Path, outcome_path: Path, findings: bytes
) -> BundleItem:
    """Build the transaction-specific part of a receipt from its stored outcome and Merkle paths.

    `leaf` is the encoded outcome. `findings` holds the encoded AML findings, or is empty if there
    are none.
    """
    outcome = OUTCOME.decode_trusted(leaf)
    if isinstance(outcome, Outcome2):
        disclosed_findings = SHOWN_FINDINGS.decode_trusted(findings) if findings else None
        return BundleItem2(outcome, transaction_path, outcome_path, disclosed_findings)
    return BundleItem(outcome, transaction_path, outcome_path)


def build_receipt(transaction: bytes, block: BlockProof, item: BundleItem) -> Receipt:
    """Assemble an unverified receipt from a transaction, its outcome, paths and block proof."""
    paths = item.transaction_path, item.outcome_path
    if isinstance(item, BundleItem2):
        return Receipt2(2, transaction, item.outcome, *paths, block, item.findings)
    return Receipt(1, transaction, item.outcome, *paths, block)


def redact_for_customer(receipt: Receipt) -> Receipt | None:
    """Return the receipt without AML findings, or None if they cannot be removed.

    A version 1 outcome contains its findings, which include the payer's rolling total.
    """
    return None if receipt.outcome.findings else strip_findings(receipt)


def strip_findings(receipt: Receipt) -> Receipt:
    """Return a receipt without its AML findings, suitable for any party to the payment.

    A version 1 receipt is returned unchanged, because its findings are part of the outcome.
    """
    return replace(receipt, findings=None) if isinstance(receipt, Receipt2) else receipt
