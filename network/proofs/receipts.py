"""The receipt: the outcome of one transaction, with all that is needed to verify it against the genesis file.

`Outcome` is the leaf of the block's receipts tree. `BlockProof` is shared by all receipts of a block. A block that was
certified only through a descendant carries an `Anchor`: the descendant's header holds the history root.
`Outcome2`, `Receipt2` and `Bundle2` are version 2, which blocks of level 2 and above have; each codec reads both versions.
Not here: the check itself (`verify`).
"""

from enum import IntEnum
from typing import Annotated, Final, Literal, TypeVar

from msgspec import Meta, Struct
from msgspec.structs import replace

from tallystick.network.proofs.certificates import Certificate
from tallystick.network.proofs.findings import SHOWN_FINDINGS, ShownFindings
from tallystick.network.proofs.printing import readable
from tallystick.network.wire import bounds
from tallystick.network.wire.blocks import U64, Hash, Header, Result
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.membership import EpochMembers
from tallystick.network.wire.reasons import RejectReason

T = TypeVar("T")
Path = Annotated[tuple[Hash, ...], Meta(max_length=bounds.MERKLE_PATH_MAX)]


class Status(IntEnum):
    """The outcome of a transaction."""

    SETTLED = 1
    REJECTED = 2
    EXPIRED = 3
    QUEUED = 4
    """It waits for money."""
    HELD = 5
    """It waits for a decision, since a rule said HOLD."""


_STATUSES: Final = frozenset(Status)

WAITS_FOR: Final = {
    Status.QUEUED: (RejectReason.INSUFFICIENT_FUNDS,),
    Status.HELD: (
        RejectReason.CAP_PER_PAYMENT,
        RejectReason.ROLLING_TOTAL,
        RejectReason.MISSING_RULE,
        RejectReason.A_PERSON_DECIDES,
    ),
}
"""The reasons for which a payment may wait, beside those of later releases."""

INTERIM: Final = tuple(WAITS_FOR)
"""True as of the receipt's height only: a final outcome of the same digest follows."""


class Cause(IntEnum):
    """Why this receipt exists. Of version 1 there are only those that a transaction caused; numbers are only appended, and verifiers take those that they do not know."""

    TRANSACTION = 0
    """Its block ordered the transaction. All others end, or change, how an earlier block's payment waits."""
    RELEASED = 1
    """Somebody who may decide let a held payment go on."""
    DENIED = 2
    """Somebody who may decide refused it."""
    LAPSED = 3
    """Its deadline passed while it waited."""
    FUNDED = 4
    """There was money for it, or it was offset against others."""
    POSTED = 5
    """All or a part of a hold was paid."""
    CANCELLED = 6
    """The payer took it back while it waited."""
    DAY_CLOSED = 7
    """The business day closed while it waited."""


class Finding(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """One AML rule's decision about this payment, with what it saw. Amounts in minor units of the payment's asset."""

    rule: Annotated[int, Meta(ge=1, le=30)]
    version: U64
    outcome: Annotated[int, Meta(ge=0, le=3)]
    """0 ALLOW, 1 REPORT, 2 HOLD, 3 REJECT."""
    observed_minor: U64
    threshold_minor: U64
    headroom_minor: U64
    """What may still leave after this decision."""


class Outcome(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """The leaf of the receipts tree: leaf hash = SHA-256(0x00 ‖ encoding)."""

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
    """Number of the `RejectReason`; 0 when settled."""
    findings: Annotated[tuple[Finding, ...], Meta(max_length=64)] = ()
    opened: Annotated[bytes, Meta(max_length=20)] = b""
    """The account that an OpenAccount was given; empty otherwise."""

    __repr__ = readable


class Outcome2(Outcome, frozen=True):
    """Version 2: the fields of version 1, of which `findings` is always empty, and two more."""

    findings: Annotated[tuple[Finding, ...], Meta(max_length=0)] = ()
    moved_minor: Annotated[tuple[U64, ...], Meta(max_length=bounds.LEGS_MAX)] = ()
    """What moved, for each leg of the transaction in its order: one amount for a payment. Empty if nothing moved."""
    findings_hash: Annotated[bytes, Meta(max_length=32)] = b""
    """`findings.commitments_to` what the AML rules saw; empty if none ran."""


class _BothVersions(Codec[T]):
    """Codec of a struct that has two versions. The first byte of an encoding, its number of fields, tells them apart."""

    __slots__ = ("_begins", "_second")

    def __init__(self, first: type[T], second: type[T], begins: bytes, bytes_max: int) -> None:
        super().__init__(first, bytes_max)
        self._second = Codec(second, bytes_max)
        self._begins = begins

    def decode(self, data: bytes) -> T:
        newer = data[:1] == self._begins
        return self._second.decode(data) if newer else super().decode(data)

    def decode_own(self, data: bytes) -> T:
        newer = data[:1] == self._begins
        return self._second.decode_own(data) if newer else super().decode_own(data)


_MANY_FIELDS: Final = b"\xdc"
OUTCOME = _BothVersions(Outcome, Outcome2, _MANY_FIELDS, bytes_max=8_192)
"""15 fields, or 17."""


def is_second(leaf: bytes) -> bool:
    """Whether an encoded outcome is one of version 2."""
    return leaf[:1] == _MANY_FIELDS


class Anchor(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A later certified block whose history root covers the receipt's block."""

    header: Header
    result: Result
    path: Path
    """Inclusion of the block's link at index `height` in a tree of `anchor.header.height` links."""


class EpochStep(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """One change of members: the last block of an epoch, certified by that epoch's members, and the set that it opens."""

    header: Header
    result: Result
    """Its `next_epoch` is the digest of `members`."""
    certificate: Certificate
    """Over this block's own link."""
    members: EpochMembers


EPOCH_STEP = Codec(EpochStep, bytes_max=80 * 1024)
"""`EPOCH_MEMBERS`, and the signatures of 64 members."""


class BlockProof(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """What all receipts of one block share.

    The sizes of its trees are not here: no signature covers them, and paths are checked without
    (`merkle.root_of_path`).
    """

    header: Header
    result: Result
    certificate: Certificate
    """Over this block's link, or over the anchor's."""
    anchor: Anchor | None = None
    epochs: Annotated[tuple[EpochStep, ...], Meta(max_length=bounds.EPOCHS_PROVEN_MAX)] = ()
    """From genesis to the certificate's epoch, one step for each change; empty in epoch 0."""

    __repr__ = readable


class Receipt(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """One receipt, complete."""

    version: Annotated[int, Meta(ge=1, lt=2**16)]
    transaction: Annotated[bytes, Meta(max_length=bounds.TRANSACTION_BYTES_MAX)]
    outcome: Outcome
    transaction_path: Path
    outcome_path: Path
    block: BlockProof

    def __repr__(self) -> str:
        """What it says; `receipt_to_bytes` writes all of it."""
        said = self.outcome
        status = Status(said.status).name if said.status in _STATUSES else str(said.status)
        names = f"account={said.account.hex()}, id={said.id.hex()}, digest={said.digest.hex()}"
        return f"Receipt({status}, height={said.height}, index={said.index}, {names})"


class Receipt2(Receipt, frozen=True):
    """Version 2. It verifies with its findings and without them."""

    outcome: Outcome2
    findings: ShownFindings | None = None
    """What the AML rules saw, for the payer's bank and the supervisor; None where they are not shown, or none ran."""


class BundleItem(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """One receipt's own part inside a bundle."""

    outcome: Outcome
    transaction_path: Path
    outcome_path: Path


class Bundle(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """Receipts of one block for one client: the block's proof once, then each receipt's own part.

    The client has the transactions: `receipt_of` joins them.
    """

    block: BlockProof
    items: Annotated[tuple[BundleItem, ...], Meta(max_length=bounds.BLOCK_TRANSACTIONS_MAX)]

    __repr__ = readable


class BundleItem2(BundleItem, frozen=True):
    """Version 2 of an item."""

    outcome: Outcome2
    findings: ShownFindings | None = None
    """As in a `Receipt2`."""


class Bundle2(Bundle, frozen=True):
    """Version 2 of a bundle."""

    items: Annotated[tuple[BundleItem2, ...], Meta(max_length=bounds.BLOCK_TRANSACTIONS_MAX)]
    version: Literal[2] = 2


BLOCK_PROOF = Codec(BlockProof, bytes_max=bounds.RECEIPT_BYTES_MAX)
RECEIPT = _BothVersions(Receipt, Receipt2, b"\x97", bytes_max=bounds.RECEIPT_BYTES_MAX)
"""Six fields, or seven."""
BUNDLE = _BothVersions(Bundle, Bundle2, b"\x93", bytes_max=bounds.FRAME_BYTES_MAX)
"""Two fields, or three."""


def item_of(leaf: bytes, transaction_path: Path, outcome_path: Path, findings: bytes) -> BundleItem:
    """The item of a leaf that a block holds. `findings`: the encoded `ShownFindings` that are kept beside it, empty for none."""
    outcome = OUTCOME.decode_own(leaf)
    if isinstance(outcome, Outcome2):
        shown = SHOWN_FINDINGS.decode_own(findings) if findings else None
        return BundleItem2(outcome, transaction_path, outcome_path, shown)
    return BundleItem(outcome, transaction_path, outcome_path)


def receipt_of(transaction: bytes, block: BlockProof, item: BundleItem) -> Receipt:
    """The complete receipt of one item. It proves nothing until `verify` has checked it."""
    paths = item.transaction_path, item.outcome_path
    if isinstance(item, BundleItem2):
        return Receipt2(2, transaction, item.outcome, *paths, block, item.findings)
    return Receipt(1, transaction, item.outcome, *paths, block)


def for_customer(receipt: Receipt) -> Receipt | None:
    """Return the receipt without AML findings, or None if they cannot be removed.

    A version 1 outcome contains its findings, which include the payer's rolling total.
    """
    return None if receipt.outcome.findings else without_findings(receipt)


def without_findings(receipt: Receipt) -> Receipt:
    """The receipt as everybody may see it who may see the payment. One of version 1 stays as it is: its findings are part of the outcome."""
    return replace(receipt, findings=None) if isinstance(receipt, Receipt2) else receipt
