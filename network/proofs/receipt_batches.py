"""A compact format for many receipts, in which each block's proof appears only once.

Sharing block proofs makes a thousand payments little more expensive to verify than one.
Verification is in `tallystick.network.proofs.verifier`, and the books service controls access.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Annotated, Final

from msgspec import Meta, Struct
from msgspec.structs import replace

from tallystick.network.proofs.receipts import (
    BlockProof,
    EpochStep,
    Receipt,
    item_of,
    receipt_of,
)
from tallystick.network.proofs.statement_file import StatementBlock, statement_of
from tallystick.network.wire import bounds
from tallystick.network.wire.codec import Codec

AT_ONCE_MAX: Final = 250
"""The maximum payments, and the maximum blocks, in one response: about a megabyte."""


class PaymentProofs(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A batch of payment proofs and block proofs from one ledger."""

    epochs: Annotated[tuple[EpochStep, ...], Meta(max_length=bounds.EPOCHS_PROVEN_MAX)]
    """The validator set changes up to the newest certificate. Epoch e needs the first e of them."""
    payments: Annotated[tuple[StatementBlock, ...], Meta(max_length=AT_ONCE_MAX)]
    blocks: Annotated[tuple[BlockProof, ...], Meta(max_length=AT_ONCE_MAX)]
    """The block proofs, with their `epochs` removed."""


PAYMENT_PROOFS: Final = Codec(PaymentProofs, bytes_max=8 * 1024 * 1024)


def proofs_of(receipts: Iterable[Receipt], blocks: Sequence[BlockProof] = ()) -> PaymentProofs:
    """Pack receipts and block proofs into a compact batch, without verifying them.

    The receipts must be in ledger order. Their AML findings are omitted.
    """
    made = statement_of(bytes(20), (), receipts)
    epochs = max((made.epochs, *(each.epochs for each in blocks)), key=len)
    return PaymentProofs(epochs, made.blocks, tuple(replace(each, epochs=()) for each in blocks))


def receipts_in(proofs: PaymentProofs) -> Iterator[Receipt]:
    """Yield each payment's receipt. Receipts of one block share a proof, which is verified only
    once.
    """
    for each in proofs.payments:
        block = whole(proofs, each.block)
        for entry in each.entries:
            paths = entry.transaction_path, entry.outcome_path
            yield receipt_of(entry.transaction, block, item_of(entry.outcome, *paths, findings=b""))


def whole(proofs: PaymentProofs, block: BlockProof) -> BlockProof:
    """Return a self-contained block proof by adding the validator set changes that it depends on.

    A batch stores those changes only once for all of its blocks.
    """
    return replace(block, epochs=proofs.epochs[: block.certificate.epoch])
