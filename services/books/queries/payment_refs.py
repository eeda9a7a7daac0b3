"""Resolves what a payment refers to: the payment request it pays, or the payment it refunds.

A payer can put any reference in a payment, so a payment counts as a refund only if it goes from the
original payee to the original payer.
"""

from collections.abc import Mapping, Sequence
from typing import Any, TypeAlias

from sqlalchemy import select

from tallystick.network.proofs.payment_refs import REFUND, refund_name, refunded
from tallystick.network.proofs.receipts import Status
from tallystick.services.books.cursor import Place, place_at
from tallystick.services.books.read_snapshot import ReadSnapshot

AnyRow: TypeAlias = Any
REFUNDS_SHOWN_MAX = 100
"""Maximum number of refunds listed for one payment. Each partial refund counts as one."""


def refunds_in(look: ReadSnapshot, rows: Sequence[AnyRow]) -> Mapping[int, Place]:
    """Map the position of each refund in `rows` to the position of the original payment."""
    named = {row.position: _named(row.request) for row in rows if row.request is not None}
    wanted = {place.position for place in named.values() if place is not None}
    if not wanted:
        return {}
    payments = look.tables.payments.c
    found = look.connection.execute(
        select(payments.position, payments.payer, payments.payee).where(
            payments.position.in_(sorted(wanted)), payments.status == int(Status.SETTLED)
        )
    )
    ways_back = {position: (payee, payer) for position, payer, payee in found}
    return {
        row.position: place
        for row in rows
        if (place := named.get(row.position)) is not None
        and ways_back.get(place.position) == (row.payer, row.payee)
    }


def refunds_of(look: ReadSnapshot, place: Place) -> tuple[Place, ...]:
    """Return the ledger positions of a payment's settled refunds, oldest first."""
    payments = look.tables.payments.c
    paid = look.connection.execute(
        select(payments.payer, payments.payee).where(payments.position == place.position)
    ).one_or_none()
    if paid is None:
        return ()
    first, last = (refund_name(place.height, place.index, end * 12) for end in (b"\x00", b"\xff"))
    found = look.connection.execute(
        select(payments.position)
        .where(
            payments.request.between(first, last),
            payments.payer == paid.payee,
            payments.payee == paid.payer,
            payments.status == int(Status.SETTLED),
        )
        .order_by(payments.position)
        .limit(REFUNDS_SHOWN_MAX)
    )
    return tuple(place_at(position) for (position,) in found)


def request_in(row: AnyRow) -> bytes | None:
    """Return the hash that identifies the payment request that this payment pays, or None if it
    pays no request.
    """
    named: bytes | None = row.request
    return None if named is None or named.startswith(REFUND) else named


def _named(request: bytes) -> Place | None:
    place = refunded(request)
    return None if place is None else Place(*place)
