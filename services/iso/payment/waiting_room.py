"""Counts how many more of an account's payments the ledger could hold or queue.

Beyond its caps, the ledger rejects a payment permanently. A payment in flight may yet be held or
queued, so it counts against every cap. `waiting_capacity` postpones the payments that do not fit.
"""

from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Final

from sqlalchemy import ColumnElement, func, select

from tallystick.contracts.protocol_levels import get_pooled_holds_max
from tallystick.network.wire import bounds
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Priority
from tallystick.services.database.queries.account_history import read_balances
from tallystick.services.database.queries.bank_accounts import list_pooled_accounts
from tallystick.services.database.queries.index_ranges import bank_condition
from tallystick.services.database.queries.protocol_upgrades import read_level
from tallystick.services.database.queries.reserved_funds import reserves_funds_condition
from tallystick.services.database.queries.restriction_lookup import sum_restrictions
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.gateway import MESSAGES, State
from tallystick.services.database.tables.ledger import id_suffix
from tallystick.services.database.visibility import Viewer
from tallystick.services.iso.payment.routed_payment import RoutedPayment
from tallystick.services.sql.batches import batched

RESERVE: Final = 100
"""Places under each cap that ordinary payments leave to urgent ones and to the bank's staff."""


@dataclass(slots=True)
class WaitingRoom:
    """The free places under the caps."""

    free_holds: int
    queued: Counter[str] = field(default_factory=Counter)
    """The number of the bank's queued payments, by asset."""
    balances_minor: Counter[str] = field(default_factory=Counter)
    """The account's unblocked funds by asset. They are read only near a cap."""
    in_flight: int = 0
    holds: int = 0

    @property
    def allowance(self) -> int:
        """The number of further payments that fit, whatever their terms."""
        free_in_queues = self._count_free_in_queue(max(self.queued.values(), default=0))
        return max(0, min(self.free_holds, free_in_queues) - RESERVE - self.in_flight)

    def admit(self, payment: RoutedPayment) -> bool:
        """Count a payment as in flight if it fits, and return whether it does."""
        queue, asset = payment.terms.queue, payment.amount.currency
        is_urgent = payment.approval or (queue and queue.priority > Priority.NORMAL)
        reserve = 0 if is_urgent else RESERVE
        if payment.terms.may_hold and self.in_flight + reserve >= self.free_holds:
            return False
        if queue is not None:
            # A payment that should settle at once needs its place only while it is in flight.
            is_funded = not queue.earliest_ms and payment.amount.minor <= self.balances_minor[asset]
            needed = self.in_flight if is_funded else self.in_flight + reserve
            if needed >= self._count_free_in_queue(self.queued[asset]):
                return False
            if is_funded:
                self.balances_minor[asset] -= payment.amount.minor
        self.in_flight += 1
        return True

    def _count_free_in_queue(self, length: int) -> int:
        return min(bounds.QUEUE_PAYMENTS_MAX - length, bounds.BANK_QUEUED_MAX - self.queued.total())


def read_waiting_room(snapshot: ReadSnapshot, bank: int, account: bytes) -> WaitingRoom:
    """Return the places that the books show as free, without the payments in flight."""
    connection, waits, assets = snapshot.connection, snapshot.tables.waits.c, snapshot.tables.assets
    holds_max = bounds.WAITING_MAX
    if is_pooled := account in list_pooled_accounts(snapshot, bank):
        holds_max = get_pooled_holds_max(read_level(snapshot))
    is_held = reserves_funds_condition(snapshot)
    holds = count_holds(snapshot, account)
    room = WaitingRoom(holds_max - holds, holds=holds)
    if is_pooled:  # Other accounts cannot queue.
        queues = (
            select(assets.c.code, func.count())
            .join_from(snapshot.tables.waits, assets, assets.c.number == waits.asset)
            .where(waits.ended.is_(None), ~is_held, bank_condition(snapshot, waits.payer, bank))
        )
        for asset, length in connection.execute(queues.group_by(assets.c.code)):
            room.queued[asset] = length
    if room.queued and room.allowance < RESERVE:
        for balance in read_balances(snapshot, Viewer("gateway", participant=bank), account):
            room.balances_minor[balance.asset.code] = balance.balance_minor
        for group in sum_restrictions(connection, snapshot.tables, account):
            room.balances_minor[group.asset] -= group.amount_minor
    return room


def count_in_flight(snapshot: ReadSnapshot, account: bytes) -> int:
    """Count all instances' signed payments that the books show neither as waiting nor as ended.

    A failed payment stays unanswered while its rejection is withheld, but needs no place.
    """
    waits, payments = snapshot.tables.waits, snapshot.tables.payments
    signed = select(MESSAGES.c.key).where(MESSAGES.c.due_ms >= 0, MESSAGES.c.state == State.SIGNED)
    waiting = (
        select(payments.c.id)
        .join_from(waits, payments, payments.c.position == waits.c.position)
        .where(_pending_condition(snapshot, account))
    )
    ids = snapshot.connection.scalars(signed.except_(waiting)).all()
    has_used_id = payments.c.reason != RejectReason.WRONG_KEYS.number
    return len(ids) - len(find_ordered_ids(snapshot, account, ids, has_used_id))


def count_holds(snapshot: ReadSnapshot, account: bytes) -> int:
    """Count the account's pending payments that have reserved funds."""
    is_held = _pending_condition(snapshot, account), reserves_funds_condition(snapshot)
    return snapshot.connection.scalars(select(func.count()).where(*is_held)).one()


def find_ordered_ids(
    snapshot: ReadSnapshot, account: bytes, ids: Collection[bytes], condition: ColumnElement[bool]
) -> set[bytes]:
    """Return those of the account's payment ids that have an outcome with this condition."""
    payments, accounts = snapshot.tables.payments.c, snapshot.tables.accounts.c
    payer = select(accounts.account).where(accounts.number == payments.payer).scalar_subquery()
    query = select(payments.id).where(payer == account, condition)
    return {
        id_
        for batch in batched(map(id_suffix, ids))
        for id_ in snapshot.connection.scalars(query.where(payments.id_end.in_(batch)))
    }.intersection(ids)


def _pending_condition(snapshot: ReadSnapshot, account: bytes) -> ColumnElement[bool]:
    waits = snapshot.tables.waits.c
    payer = select(snapshot.tables.accounts.c.number).filter_by(account=account).scalar_subquery()
    return (waits.payer == payer) & waits.ended.is_(None) & (waits.leg == 0)
