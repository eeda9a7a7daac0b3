"""Resolves what a payment refers to: the payment request it pays, or the payment it refunds.

A payer can put any reference in a payment, so a payment counts as a refund only if it goes from the
original payee to the original payer. For an instruction, its payee and asset identify the leg.
"""

from collections.abc import Mapping, Sequence
from typing import Any, TypeAlias

from sqlalchemy import select

from tallystick.network.proofs.payment_refs import REFUND, refund_name, refunded
from tallystick.network.proofs.receipts import Status
from tallystick.services.books.cursor import Place, place_at
from tallystick.services.books.projection.decoded_transactions import INSTRUCTION
from tallystick.services.books.read_snapshot import ReadSnapshot

AnyRow: TypeAlias = Any
REFUNDS_SHOWN_MAX = 100
"""Maximum number of refunds listed for one payment. Each partial refund counts as one."""


def refunds_in(look: ReadSnapshot, rows: Sequence[AnyRow]) -> Mapping[tuple[int, int], Place]:
    """Map the (position, leg) of each refund in `rows` to the position of the original payment."""
    named = {row.position: _named(row.request) for row in rows if row.request is not None}
    paid = _settled_legs(look, {place.position for place in named.values() if place is not None})
    return {
        (row.position, row.leg): place
        for row in rows
        if (place := named.get(row.position)) is not None
        and any(_returns(row, leg) for leg in paid.get(place.position, ()))
    }


def refunds_of(look: ReadSnapshot, place: Place, leg: int | None = None) -> tuple[Place, ...]:
    """Return the positions of the settled refunds of a payment or of one leg, oldest first."""
    payments, found = look.tables.payments.c, set[int]()
    first, last = (refund_name(place.height, place.index, end * 12) for end in (b"\x00", b"\xff"))
    for paid in _settled_legs(look, {place.position}).get(place.position, ()):
        if leg not in (None, paid.leg):
            continue
        refunds = select(payments.position).where(
            payments.request.between(first, last),
            payments.payer == paid.payee,
            payments.payee == paid.payer,
            payments.status == int(Status.SETTLED),
        )
        if paid.kind == INSTRUCTION:
            refunds = refunds.where(payments.asset == paid.asset)
        found.update(
            look.connection.scalars(refunds.order_by(payments.position).limit(REFUNDS_SHOWN_MAX))
        )
    return tuple(map(place_at, sorted(found)[:REFUNDS_SHOWN_MAX]))


def _settled_legs(look: ReadSnapshot, positions: set[int]) -> dict[int, list[AnyRow]]:
    payments, found = look.tables.payments.c, dict[int, list[AnyRow]]()
    if positions:
        columns = payments["position", "leg", "kind", "payer", "payee", "asset"]
        there = payments.position.in_(sorted(positions)), payments.status == int(Status.SETTLED)
        for row in look.connection.execute(select(*columns).where(*there)):
            found.setdefault(row.position, []).append(row)
    return found


def _returns(row: AnyRow, paid: AnyRow) -> bool:
    """Return whether `row` sends money back along the leg `paid`."""
    is_reverse: bool = (row.payer, row.payee) == (paid.payee, paid.payer)
    return is_reverse and (paid.kind != INSTRUCTION or row.asset == paid.asset)


def request_in(row: AnyRow) -> bytes | None:
    """Return the hash that identifies the payment request that this payment pays, or None if it
    pays no request.
    """
    named: bytes | None = row.request
    return None if named is None or named.startswith(REFUND) else named


def _named(request: bytes) -> Place | None:
    place = refunded(request)
    return None if place is None else Place(*place)
