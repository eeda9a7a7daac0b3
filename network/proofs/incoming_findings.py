"""The log of findings on incoming payments, which only payees' banks and supervisors may read.

A receipt's findings go to the payer's bank, so those of the payee's rules need another path. Each
block that produces any has one `IncomingBatch`, which contains the hash of the previous batch. The
state record `incoming-findings` contains the hash of the latest one. A proof of that record
therefore authenticates every finding since genesis, and shows that none was left out.

`tallystick.contracts.incoming_log` writes the log, and nodes store each batch with its block.
"""

from typing import Annotated, Final, Literal

from msgspec import Meta, Struct

from tallystick.network.wire.codec import Codec
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import AssetCode, Bytes20, Bytes32, Height
from tallystick.network.wire.transactions.controls import Quantity

INCOMING_HEAD_KEY: Final = b"incoming-findings"

BATCH_BYTES_MAX: Final = 32 * 1024 * 1024
"""The maximum accepted size of a batch. A credit with one finding takes about 100 bytes."""

_BATCH: Final = Tag(b"tallystick/incoming-findings")


class RuleResult(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """A payee's limit row that reported or rejected a credit. The fields are as in `Finding2`."""

    rule: Annotated[int, Meta(ge=1, le=999)]
    outcome: Annotated[int, Meta(ge=1, le=3)]
    window_s: Annotated[int, Meta(ge=0, lt=2**32)]
    observed: Quantity
    threshold: Quantity


class CreditFindings(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """The findings on what one payment paid, or would have paid, to one account in one asset."""

    bank: Annotated[int, Meta(ge=0, lt=2**32)]
    account: Bytes20
    payment: Bytes32
    """The payment's digest."""
    asset: AssetCode
    amount_minor: Quantity
    results: Annotated[tuple[RuleResult, ...], Meta(min_length=1)]


class IncomingBatch(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """One block's findings on incoming payments, in the order of execution."""

    format: Literal[1]
    height: Height
    previous_height: Height
    """The block of the previous batch, or 0 for the first one."""
    previous_hash: Bytes32
    credits: Annotated[tuple[CreditFindings, ...], Meta(min_length=1)]


class IncomingHead(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The `incoming-findings` record. It exists once any limit row on receiving has been set."""

    format: Literal[1]
    height: Height
    """The block of the latest batch, or 0 if there is none."""
    batch_hash: Bytes32
    blind: Bytes32
    """A secret that changes in every block with an outcome. Proofs of neighbouring records disclose
    this record's hash, which would otherwise show the blocks that have findings.
    """


INCOMING_BATCH: Final = Codec(IncomingBatch, bytes_max=BATCH_BYTES_MAX)
INCOMING_HEAD: Final = Codec(IncomingHead, bytes_max=128)


def batch_hash(encoded: bytes) -> bytes:
    """Return the hash by which the next batch, or the head, refers to an encoded batch."""
    return _BATCH.hash(encoded)


def verify_batch(encoded: bytes, expected_hash: bytes) -> IncomingBatch:
    """Decode a batch whose hash is known from a proven head or from the batch after it.

    Raises:
        Refused: BAD_PROOF if the batch has another hash.
    """
    if batch_hash(encoded) != expected_hash:
        raise Refused(RejectReason.BAD_PROOF, "the findings do not match their certified hash")
    return INCOMING_BATCH.decode(encoded)
