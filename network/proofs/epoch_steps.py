"""Selects the validator set changes that a proof carries.

Up to epoch 64, a proof carries every change since genesis. In later epochs it carries the last
four, and the verifier supplies the earlier ones from `tallystick.network.proofs.trust`.
"""

from collections.abc import Iterable
from typing import Annotated, Final

from msgspec import Meta, Struct

from tallystick.network.proofs.receipts import BlockProof, EpochStep
from tallystick.network.wire import bounds
from tallystick.network.wire.blocks import U64
from tallystick.network.wire.codec import Codec


class EpochPage(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """Consecutive validator set changes, as `GET /v1/epochs` returns them."""

    epoch: U64
    """The node's current epoch, without proof. It tells the client whether more pages follow."""
    epochs: Annotated[tuple[EpochStep, ...], Meta(max_length=bounds.EPOCHS_PROVEN_MAX)]


EPOCH_PAGE: Final = Codec(EpochPage, bytes_max=bounds.RECEIPT_BYTES_MAX)


def list_epochs_in_proof(epoch: int) -> range:
    """Return the epochs whose opening steps a proof from `epoch` carries."""
    count = epoch if epoch <= bounds.EPOCHS_PROVEN_MAX else bounds.EPOCHS_RECENT
    return range(epoch - count + 1, epoch + 1)


def list_page_epochs(first: int, last: int) -> range:
    """Return as many epochs from `first` to `last` as fit in one response."""
    return range(first, min(first + bounds.EPOCHS_PROVEN_MAX, last + 1))


def get_start_epoch(steps: tuple[EpochStep, ...]) -> int:
    """Return the epoch whose validators must have signed the first of a proof's steps."""
    if steps and steps[0].header.epoch + len(steps) > bounds.EPOCHS_PROVEN_MAX:
        return steps[0].header.epoch
    return 0


def select_newest_epoch_steps(proofs: Iterable[BlockProof]) -> tuple[EpochStep, ...]:
    """Return the steps of the proof from the latest epoch, which a statement or batch shares."""
    chains = (proof.epochs for proof in proofs)
    return max(chains, key=lambda steps: get_start_epoch(steps) + len(steps), default=())
