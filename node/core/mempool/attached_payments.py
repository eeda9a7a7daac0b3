"""Encodes payments that are attached to their attestations, for the network and for the disk.

An attached payment is pending but outside the mempool's queues. A leader proposes it only behind
its attestation, in the same block. It is never sent or stored without the attestation's id, so this
also holds for a later leader and after a restart. It is detached, and becomes an ordinary
transaction, once the attestation is final or the payment arrives as an ordinary one.
"""

from collections.abc import Sequence
from typing import Final, TypeAlias

from tallystick.network.wire.ids import BodyId
from tallystick.node.core.messages import ATTACHED_PER_FRAME_MAX, BODY_MESSAGE, AttachedPayments

AttachedPayment: TypeAlias = tuple[BodyId, bytes]
"""The body id of an attestation, and the encoded payment that is attached to it."""

_ROW_MARKER: Final = b""
"""The first item of a batch row that has attached payments. No transaction is empty."""


def encode_attached_messages(payments: Sequence[AttachedPayment]) -> list[bytes]:
    """Return the `AttachedPayments` messages that carry these payments."""
    size = ATTACHED_PER_FRAME_MAX
    return [
        BODY_MESSAGE.encode(AttachedPayments(tuple(payments[start : start + size])))
        for start in range(0, len(payments), size)
    ]


def build_attached_row(payments: Sequence[AttachedPayment]) -> list[bytes]:
    """Return the items of a batch row: the marker, then each attestation's id and its payment."""
    return [_ROW_MARKER, *(part for payment in payments for part in payment)]


def split_row(items: Sequence[bytes]) -> tuple[Sequence[bytes], list[BodyId]]:
    """Return a batch row's transactions, and their attestations' ids if they are attached."""
    if items and items[0] == _ROW_MARKER:
        return items[2::2], [BodyId(item) for item in items[1::2]]
    return items, []
