"""Resolves what a payment refers to: the payment request it pays, or the payment it refunds.

A payer can put any reference in a payment, so a payment counts as a refund only if it goes from the
original payee to the original payer. For an instruction, its payee and asset identify the leg.
"""

from collections.abc import Mapping, Sequence
from typing import Any, TypeAlias

from sqlalchemy import select

from tallystick.network.proofs.payment_refs import REFUND, decode_refund_reference
from tallystick.network.proofs.receipts import Status
from tallystick.services.database.blocks.decoded_transactions import INSTRUCTION
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.read_snapshot import ReadSnapshot

AnyRow: TypeAlias = Any
REFUNDS_SHOWN_MAX = 100
"""Maximum number of refunds listed for one payment. Each partial refund counts as one."""


def find_refund_originals(
    snapshot: ReadSnapshot, rows: Sequence[AnyRow]
) -> Mapping[tuple[int, int], LedgerPosition]:
    """Map the (position, leg) of each refund in `rows` to the position of the original payment."""
    originals = {
        row.position: _decode_refund_position(row.request)
        for row in rows
        if row.request is not None
    }
    legs_by_position = _load_settled_legs(
        snapshot, {original.position for original in originals.values() if original is not None}
    )
    original_by_refund = {}
    for row in rows:
        original = originals.get(row.position)
        if original is None:
            continue
        original_legs = legs_by_position.get(original.position, ())
        if any(_is_refund_of_leg(row, leg) for leg in original_legs):
            original_by_refund[row.position, row.leg] = original
    return original_by_refund


def _load_settled_legs(snapshot: ReadSnapshot, positions: set[int]) -> dict[int, list[AnyRow]]:
    payments = snapshot.tables.payments.c
    legs_by_position = dict[int, list[AnyRow]]()
    if positions:
        columns = payments["position", "leg", "kind", "payer", "payee", "asset"]
        conditions = (
            payments.position.in_(sorted(positions)),
            payments.status == int(Status.SETTLED),
        )
        for row in snapshot.connection.execute(select(*columns).where(*conditions)):
            legs_by_position.setdefault(row.position, []).append(row)
    return legs_by_position


def _is_refund_of_leg(row: AnyRow, paid_leg: AnyRow) -> bool:
    """Return whether `row` sends money back along the leg `paid_leg`."""
    is_reverse: bool = (row.payer, row.payee) == (paid_leg.payee, paid_leg.payer)
    return is_reverse and (paid_leg.kind != INSTRUCTION or row.asset == paid_leg.asset)


def get_request_hash(row: AnyRow) -> bytes | None:
    """Return the hash that identifies the payment request that this payment pays, or None if it
    pays no request.
    """
    reference: bytes | None = row.request
    return None if reference is None or reference.startswith(REFUND) else reference


def _decode_refund_position(request: bytes) -> LedgerPosition | None:
    position = decode_refund_reference(request)
    return None if position is None else LedgerPosition(*position)
