"""Reads from the books whether a stopped payment, or its return, has moved money."""

from collections import defaultdict
from collections.abc import Collection, Iterable
from functools import lru_cache
from typing import Any, Final, NamedTuple

from sqlalchemy import ColumnElement, Select, select

from tallystick.network.proofs.pending_records import PendingState
from tallystick.network.proofs.receipts import INTERIM_STATUSES, Status
from tallystick.network.proofs.uetr_ids import derive_return_ids, list_attempt_ids
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.compliance.stops.blocks import LedgerRow
from tallystick.services.compliance.stops.decisions import Transfer
from tallystick.services.compliance.stops.store import StoppedPayment
from tallystick.services.database.queries.name_lookup import (
    lookup_account_number,
    lookup_asset_number,
)
from tallystick.services.database.queries.restriction_lookup import sum_restrictions
from tallystick.services.database.queries.running_totals import fetch_running_totals
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.ledger import Tables, id_suffix
from tallystick.services.sql.batches import batched

_LEAVES_ID_UNUSED: Final = frozenset(
    reason.number
    for reason in (RejectReason.ID_TAKEN, RejectReason.WRONG_KEYS, RejectReason.UNKNOWN_ACCOUNT)
)
"""Such a rejection says nothing about the transaction that has, or will get, the id."""


class Debit(NamedTuple):
    """The outcome of an outgoing payment."""

    transfer: Transfer
    position: int = -1
    is_ordered: bool = True
    """False if neither the payment nor a marker has used its id."""
    was_pending: bool = False
    was_queued: bool = False


class Repayments(NamedTuple):
    """What the bank has done with the ids of an incoming payment's return."""

    credit_position: int
    has_unique_uetr: bool
    """Whether the bank has received no other payment with this UETR."""
    next_id: bytes | None
    """The id of the pending or next attempt, if any is left."""
    is_pending: bool
    in_full: Collection[bytes]
    """The ids under which the whole amount has gone back to the payer."""
    has_any: bool
    """Whether any amount has."""
    last_position: int
    """The position of the latest use of an id, or -1."""


def read_debit(snapshot: ReadSnapshot, payment: StoppedPayment) -> Debit:
    """Return the latest outcome of an outgoing payment."""
    payments, waits = snapshot.tables.payments.c, snapshot.tables.waits.c
    rows = _load_rows(snapshot, payments.digest_end == id_suffix(payment.digest))
    rows = [row for row in rows if row.payer == payment.account]
    if any(row.status == Status.SETTLED for row in rows):
        return Debit(Transfer.SETTLED)
    if rows:
        query = select(waits.state).filter_by(digest=payment.digest)
        states = snapshot.connection.scalars(query).all()
        transfer = Transfer.OPEN if rows[-1].status in INTERIM_STATUSES else Transfer.NONE
        return Debit(transfer, rows[-1].position, True, bool(states), PendingState.QUEUED in states)
    marker = payment.account, payment.payment, RejectReason.SAME_ACCOUNT.number
    uses = _load_rows(snapshot, payments.id_end == id_suffix(payment.payment))
    if any((row.payer, row.id, row.reason) == marker for row in uses):
        return Debit(Transfer.NONE)  # nodes order a marker without screening
    # A payment can be ordered long after it was attested.
    deadline_ms = payment.stopped_ms + 2 * snapshot.genesis.parameters.max_validity_ms
    is_open = snapshot.as_of.time_ms <= deadline_ms
    return Debit(Transfer.OPEN if is_open else Transfer.NONE, is_ordered=False)


def read_repayments(
    snapshot: ReadSnapshot, payment: StoppedPayment, own_accounts: Collection[bytes]
) -> Repayments:
    """Return the uses of an incoming payment's return ids by the bank's `own_accounts`.

    Any payer can reuse a UETR, so only a payment that follows the credit can repay it.
    """
    ids = derive_return_ids(payment.payment)
    suffixes = {id_suffix(id_) for id_ in (payment.payment, *ids)}
    rows = _load_rows(snapshot, snapshot.tables.payments.c.id_end.in_(suffixes))
    received = [r for r in rows if r.payee_bank == payment.bank and r.status == Status.SETTLED]
    credit = payment.payer, payment.payment
    position = min((row.position for row in received if (row.payer, row.id) == credit), default=-1)
    uses = [row for row in rows if row.id in ids and row.payer in own_accounts]
    earlier = {(row.payer, row.id) for row in uses if row.position < position}
    latest = {(row.payer, row.id): row for row in uses}
    repayments = [
        row
        for key, row in latest.items()
        if key not in earlier and (row.payee, row.asset) == (payment.payer, payment.asset)
    ]
    settled = [row for row in repayments if row.status == Status.SETTLED]
    pending_ids = [row.id for row in repayments if row.status in INTERIM_STATUSES]
    later_ids = [id_ for id_ in ids if all(id_ > row.id for row in uses)]
    return Repayments(
        credit_position=position,
        has_unique_uetr=len(received) == 1,
        next_id=next(iter([*pending_ids, *later_ids]), None),
        is_pending=bool(pending_ids),
        in_full=[row.id for row in settled if row.amount_minor == payment.amount_minor],
        has_any=bool(settled),
        last_position=max((row.position for row in uses), default=-1),
    )


def read_free_minor(snapshot: ReadSnapshot, account: bytes, asset: str, position: int) -> int:
    """Return an account's balance less its blocked amounts after a position. It can be negative."""
    groups = sum_restrictions(snapshot.connection, snapshot.tables, account, position)
    blocked_minor = sum(group.amount_minor for group in groups if group.asset == asset)
    numbers = lookup_account_number(snapshot, account), lookup_asset_number(snapshot, asset)
    return fetch_running_totals(snapshot, *numbers, position).balance_minor - blocked_minor


def list_attempts_up_to(id_: bytes) -> list[bytes]:
    """Return the ids of an attempt and of those before it."""
    return [attempt for attempt in list_attempt_ids(id_) if attempt <= id_]


def read_outcomes(
    snapshot: ReadSnapshot, payers: Collection[bytes], ids: Iterable[bytes]
) -> dict[bytes, dict[int, LedgerRow]]:
    """Return the latest outcome of each transaction of these payments and their earlier attempts,
    by the suffix of its digest.
    """
    payments, accounts = snapshot.tables.payments.c, snapshot.tables.accounts.c
    payer = select(accounts.account).where(accounts.number == payments.payer).label("account")
    query = select(payer, *payments["id", "digest_end", "position", "status"])
    attempts = {id_: list_attempts_up_to(id_) for id_ in ids}
    rows = defaultdict[bytes, list[LedgerRow]](list)
    for batch in batched({id_suffix(id_) for group in attempts.values() for id_ in group}):
        matching = query.where(payments.id_end.in_(batch)).order_by(payments.position)
        for row in snapshot.connection.execute(matching):
            if row.account in payers:
                rows[row.id].append(row)
    return {
        id_: {row.digest_end: row for attempt in group for row in rows[attempt]}
        for id_, group in attempts.items()
    }


def _load_rows(snapshot: ReadSnapshot, condition: ColumnElement[bool]) -> list[LedgerRow]:
    """Return the rows of `payments` that meet a condition and have used an id, in ledger order."""
    rows = snapshot.connection.execute(_select_rows(snapshot.tables).where(condition))
    return [row for row in rows if row.reason not in _LEAVES_ID_UNUSED]


@lru_cache(maxsize=2)
def _select_rows(tables: Tables) -> Select[*tuple[Any, ...]]:
    payments, accounts, assets = tables.payments.c, tables.accounts.c, tables.assets.c
    is_payee = accounts.number == payments.payee
    return select(
        *payments["position", "id", "status", "reason", "amount_minor"],
        select(accounts.account).where(accounts.number == payments.payer).label("payer"),
        select(accounts.account).where(is_payee).label("payee"),
        select(accounts.participant).where(is_payee).label("payee_bank"),
        select(assets.code).where(assets.number == payments.asset).label("asset"),
    ).order_by(payments.position)
