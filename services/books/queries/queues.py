"""Queries for the banks' payment queues, and for the funds with which an account can pay them.

A queue is visible only to its bank and to the supervisor. The tables have only the current queues,
so these queries do not support point-in-time snapshots.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import reduce
from operator import or_
from typing import Any, NamedTuple

from sqlalchemy import select, true

from tallystick.contracts.aml.profile import STOPS_DEBITS
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Priority
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.services.books.cursor import Place, last_position_in, place_at
from tallystick.services.books.payment_messages import PaymentMessage
from tallystick.services.books.queries.message_details import payment_key, read_messages
from tallystick.services.books.queries.name_lookup import (
    account_number,
    asset_number,
    assets_by_code,
    parties_by_account,
)
from tallystick.services.books.queries.running_totals import running_totals_at
from tallystick.services.books.queries.versions import in_force
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.store import payment_references
from tallystick.services.books.view_models import Asset, Party
from tallystick.services.books.visibility import Viewer


class WaitingFor(StrEnum):
    """What keeps a payment in the queue at present."""

    EARLIEST_TIME = "earliest_time"
    RESTRICTION = "restriction"
    EARLIER_PAYMENT = "earlier_payment"
    """An urgent or high payment of the same account is ahead of it."""
    FUNDS = "funds"


class Funds(NamedTuple):
    """What an account has for its queued payments in one asset."""

    balance_minor: int
    blocked_minor: int
    is_stopped: bool
    """Whether a restriction stops its queued payments, whatever its balance."""

    @property
    def spendable_minor(self) -> int:
        """The balance less blocked amounts. Negative if more is blocked than the account has."""
        return self.balance_minor - self.blocked_minor


@dataclass(frozen=True, slots=True)
class QueuedPayment:
    """A payment in a bank's queue."""

    number: int
    """Its position in the queue, from 1."""
    place: Place
    """The position of its QUEUED outcome in the ledger."""
    time_ms: int
    digest: bytes
    id: bytes
    payer: Party
    payee: Party
    asset: Asset
    amount_minor: int
    priority: Priority
    """The current priority, which can differ from the one that was signed."""
    earliest_ms: int | None
    settle_by_ms: int
    waiting_for: WaitingFor
    reference: str | None
    message: PaymentMessage | None = None
    """Set only by `with_queue_messages`."""

    @property
    def label(self) -> str | None:
        """The text by which people know the payment: its reference or its end-to-end id."""
        return self.reference or (None if self.message is None else self.message.label)


def readable_bank(look: ReadSnapshot, viewer: Viewer, bank: int | None) -> int:
    """Return the bank whose queue a request is about. It defaults to the viewer's own.

    Raises:
        Refused: FORBIDDEN if the viewer may not see that bank's queue; BAD_REQUEST if a supervisor
            names no bank or an unknown one.
    """
    if not viewer.everything and (viewer.bank is None or bank not in (None, viewer.bank)):
        raise Refused(
            RejectReason.FORBIDDEN, "Only a bank's own staff and supervisors can see its queue."
        )
    chosen = viewer.bank if bank is None else bank
    known = [each.id for each in look.genesis.participants]
    if chosen is None or chosen not in known:
        raise Refused(
            RejectReason.BAD_REQUEST, f"bank must be one of: {', '.join(map(str, known))}."
        )
    return chosen


def known_asset(look: ReadSnapshot, code: str) -> Asset:
    """Return an asset by its code. Raises `Refused(BAD_REQUEST)` if the code is unknown."""
    asset_number(look, code)
    return assets_by_code(look, [code])[code]


def queued_assets(look: ReadSnapshot, bank: int | None = None) -> list[str]:
    """Return the codes of the assets in which a bank, or any bank, has queued payments."""
    queued = look.tables.queues.queued.c
    codes = select(queued.asset).where(true() if bank is None else queued.bank == bank)
    return sorted(look.connection.scalars(codes.distinct()))


def queue_rows(look: ReadSnapshot, asset: str, bank: int | None = None) -> Sequence[Any]:
    """Return the rows of one bank's queue, or of all queues, front first. Checks no access."""
    queued = look.tables.queues.queued
    return look.connection.execute(
        select(queued)
        .where(queued.c.asset == asset, true() if bank is None else queued.c.bank == bank)
        .order_by(queued.c.bank, queued.c.priority.desc(), queued.c.turn)
    ).all()


def funds_of(look: ReadSnapshot, asset: str, accounts: Iterable[bytes]) -> dict[bytes, Funds]:
    """Return each account's balance and the effect of its restrictions. Checks no access."""
    code, end = asset_number(look, asset), last_position_in(look.as_of.height)
    table, customers = look.tables.controls.restrictions, look.tables.controls.customers.c
    found = {}
    for account in accounts:
        linked = select(customers.account).where(
            customers.account == account,
            customers.bank == table.c.bank,
            customers.customer == table.c.subject,
        )
        customer = select(customers.customer).where(customers.account == account).scalar_subquery()
        restrictions = look.connection.execute(
            select(table.c.flags, table.c.asset, table.c.amount_minor).where(
                (table.c.subject == account) | ((table.c.subject == customer) & linked.exists()),
                table.c.flags != 0,
                in_force(look, table),
            )
        ).all()
        flags = reduce(or_, (each.flags for each in restrictions), 0)
        found[account] = Funds(
            running_totals_at(look, account_number(look, account), code, end).balance_minor,
            sum(each.amount_minor for each in restrictions if each.asset == asset),
            bool(flags & (STOPS_DEBITS | RestrictionFlag.REVIEW)),
        )
    return found


def queue_of(
    look: ReadSnapshot, viewer: Viewer, asset: str, bank: int | None = None
) -> tuple[QueuedPayment, ...]:
    """Return a bank's whole queue in one asset, front first. Raises as `readable_bank` does."""
    bank, known = readable_bank(look, viewer, bank), known_asset(look, asset)
    rows = queue_rows(look, asset, bank)
    people = parties_by_account(look, (name for row in rows for name in (row.payer, row.payee)))
    funds = funds_of(look, asset, {row.payer for row in rows})
    wanted = set() if viewer.everything else {(row.payer, row.id) for row in rows}
    references = (
        payment_references.of(look.connection, look.vault, wanted) if wanted and look.vault else {}
    )
    found, behind = [], set[bytes]()
    for number, row in enumerate(rows, start=1):
        if row.earliest_ms > look.as_of.time_ms:
            waiting_for = WaitingFor.EARLIEST_TIME
        elif funds[row.payer].is_stopped:
            waiting_for = WaitingFor.RESTRICTION
        else:
            waiting_for = WaitingFor.EARLIER_PAYMENT if row.payer in behind else WaitingFor.FUNDS
            if row.priority:
                behind.add(row.payer)
        found.append(
            QueuedPayment(
                number=number,
                place=place_at(row.position),
                time_ms=row.time_ms,
                digest=row.digest,
                id=row.id,
                payer=people[row.payer],
                payee=people[row.payee],
                asset=known,
                amount_minor=row.amount_minor,
                priority=Priority(row.priority),
                earliest_ms=row.earliest_ms or None,
                settle_by_ms=row.settle_by_ms,
                waiting_for=waiting_for,
                reference=references.get((row.payer, row.id)),
            )
        )
    return tuple(found)


def with_queue_messages(
    look: ReadSnapshot, viewer: Viewer, payments: Sequence[QueuedPayment]
) -> tuple[QueuedPayment, ...]:
    """Set `message` in each of these payments that has one."""
    keys = [payment_key(it.id, it.payer, it.payee, it.asset, it.amount_minor) for it in payments]
    messages = read_messages(look, viewer, keys)
    return tuple(
        replace(payment, message=messages.get(key))
        for payment, key in zip(payments, keys, strict=True)
    )


def queued_payment(look: ReadSnapshot, viewer: Viewer, digest: bytes) -> QueuedPayment | None:
    """Return a payment by its digest, or None if it is not in a queue that the viewer may see."""
    queued = look.tables.queues.queued.c
    row = look.connection.execute(
        select(queued.asset, queued.bank).where(queued.digest == digest)
    ).first()
    if row is None or not (viewer.everything or viewer.bank == row.bank):
        return None
    payments = [payment for payment in queue_of(look, viewer, *row) if payment.digest == digest]
    return with_queue_messages(look, viewer, payments)[0]


def queue_exit(look: ReadSnapshot, viewer: Viewer, digest: bytes) -> Place | None:
    """Return the position of a formerly queued payment's final outcome, if its bank is visible."""
    parties = look.tables.pending.parties.c
    row = look.connection.execute(
        select(parties.ended, parties.account, parties.bank).where(parties.digest == digest)
    ).first()
    is_visible = row is not None and viewer.owns(row.account, row.bank)
    return place_at(row.ended) if row is not None and is_visible and row.ended else None
