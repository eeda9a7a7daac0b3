"""A compact format for many receipts, in which each block's proof appears only once.

Sharing block proofs makes a thousand payments little more expensive to verify than one.
Verification is in `tallystick.network.proofs.verifier`, and the books service controls access.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Annotated, Final

from msgspec import Meta, Struct
from msgspec.structs import replace

from tallystick.network.proofs.epoch_steps import select_newest_epoch_steps
from tallystick.network.proofs.receipts import (
    BlockProof,
    EpochStep,
    Receipt,
    build_bundle_item,
    build_receipt,
)
from tallystick.network.proofs.statement_file import StatementBlock, build_statement
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire import bounds
from tallystick.network.wire.codec import Codec

BATCH_SIZE_MAX: Final = 250
"""The maximum payments, and the maximum blocks, in one response: about a megabyte."""


class PaymentProofs(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A batch of payment proofs and block proofs from one ledger."""

    epochs: Annotated[tuple[EpochStep, ...], Meta(max_length=bounds.EPOCHS_PROVEN_MAX)]
    """The validator set changes that a proof of the newest block would carry."""
    payments: Annotated[tuple[StatementBlock, ...], Meta(max_length=BATCH_SIZE_MAX)]
    blocks: Annotated[tuple[BlockProof, ...], Meta(max_length=BATCH_SIZE_MAX)]
    """The block proofs, with their `epochs` removed."""


PAYMENT_PROOFS: Final = Codec(PaymentProofs, bytes_max=8 * 1024 * 1024)


def pack_proofs(receipts: Iterable[Receipt], blocks: Sequence[BlockProof] = ()) -> PaymentProofs:
    """Pack receipts and block proofs into a compact batch, without verifying them.

    The receipts must be in ledger order. Their AML findings are omitted.
    """
    receipts = list(receipts)
    statement = build_statement(bytes(20), (), receipts)
    epochs = select_newest_epoch_steps([*(receipt.block for receipt in receipts), *blocks])
    return PaymentProofs(
        epochs, statement.blocks, tuple(replace(block, epochs=()) for block in blocks)
    )


def unpack_receipts(proofs: PaymentProofs, verifier: Verifier | None = None) -> Iterator[Receipt]:
    """Yield each payment's receipt. Receipts of one block share a proof, which is verified once."""
    for statement_block in proofs.payments:
        block = build_standalone_block_proof(proofs, statement_block.block, verifier)
        for entry in statement_block.entries:
            paths = entry.transaction_path, entry.outcome_path
            yield build_receipt(
                entry.transaction, block, build_bundle_item(entry.outcome, *paths, findings=b"")
            )


def build_standalone_block_proof(
    proofs: PaymentProofs, block: BlockProof, verifier: Verifier | None = None
) -> BlockProof:
    """Return a self-contained block proof by adding the validator set changes that it depends on.

    A batch stores those changes only once for all of its blocks. After epoch 64 it omits the
    earlier ones, which `verifier` must supply; this raises `Refused` if it cannot.
    """
    if verifier is not None:
        return verifier.attach_steps(block, proofs.epochs)
    return replace(block, epochs=proofs.epochs[: block.certificate.epoch])
