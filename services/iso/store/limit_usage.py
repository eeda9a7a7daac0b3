"""Sums what counts towards a customer's limits, and stores the limits for the customer's page."""

from collections.abc import Collection, Sequence
from typing import Final

from sqlalchemy import ColumnElement, Connection, func, or_, select

from tallystick.network.proofs.receipts import Status
from tallystick.services.database.cursor import first_block_position
from tallystick.services.database.queries.index_ranges import (
    entry_join_condition,
    payer_entry_condition,
)
from tallystick.services.database.queries.periods import find_height_at
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.store.customer_payments import mark_counted, replace_limits
from tallystick.services.database.tables.customers import CUSTOMER_PAYMENTS
from tallystick.services.database.tables.gateway import ANSWERS, GATEWAY, MESSAGES
from tallystick.services.iso.messages.customer_limits import LimitTable
from tallystick.services.iso.messages.payment_status import REJECTED
from tallystick.services.personal_data.vault import Vault

_HALF: Final = 2**32
_REJECTION: Final = select(ANSWERS.c.id).where(
    ANSWERS.c.message == MESSAGES.c.number, ANSWERS.c.status == REJECTED
)
_MESSAGE: Final = select(MESSAGES.c.key).where(
    MESSAGES.c.key == CUSTOMER_PAYMENTS.c.id, ~_REJECTION.exists()
)
"""A payment's message, unless it was rejected or has moved on to another attempt's id."""


def preserve_usage(connection: Connection, ids: Sequence[bytes]) -> None:
    """Keep these payments in their debtors' totals. Call it before their messages are erased."""
    mark_counted(connection, ids, _MESSAGE.exists())


def store_limits(connection: Connection, vault: Vault, table: LimitTable) -> None:
    """Replace the stored copy of the gateway's limits."""
    marks = sorted({mark for _, mark in table.limits if mark})
    people = dict(zip(marks, vault.get_or_create_persons([[mark] for mark in marks]), strict=True))
    rows = {
        (people.get(mark), asset): limit._asdict() | {"person": people.get(mark, b"")}
        for (asset, mark), limit in table.limits.items()
    }
    connection.execute(select(GATEWAY.c.number).with_for_update())  # one writer at a time
    replace_limits(connection, list(rows.values()))


def sum_hub_payments(
    connection: Connection,
    people: Collection[bytes | None],
    accounts: Collection[bytes],
    since_ms: int,
) -> dict[tuple[bytes | None, bytes | None, str], int]:
    """Return customers' open and settled payments since a time, by person, account and asset."""
    columns = CUSTOMER_PAYMENTS.c
    groups = columns.person, columns.account, columns.asset
    query = (
        select(*groups, *_sum_in_halves(columns.amount_minor))
        .where(_MESSAGE.exists() | columns.is_counted)
        .where(columns.sender.is_(None), func.coalesce(columns.limit_action, "") != "reject")
        .where(columns.time_ms > since_ms)
        .group_by(*groups)
    )
    ranges = [columns.person.in_(people)]
    if accounts:
        ranges.append(columns.account.in_(accounts))
    return {
        (person, account, asset): int(high) * _HALF + int(low)
        for person, account, asset, high, low in connection.execute(query.where(or_(*ranges)))
    }


def sum_ledger_payments(
    snapshot: ReadSnapshot, accounts: Sequence[bytes], asset: str, since_ms: int
) -> int:
    """Return what a customer's ledger accounts have paid to others since a time."""
    tables = snapshot.tables
    entries, payments = tables.entries.c, tables.payments.c
    own = select(tables.accounts.c.number).where(tables.accounts.c.account.in_(accounts))
    numbers = snapshot.connection.scalars(own).all()
    asset_number = select(tables.assets.c.number).where(tables.assets.c.code == asset)
    query = (
        select(*_sum_in_halves(payments.amount_minor))
        .select_from(tables.entries.join(tables.payments, entry_join_condition(snapshot)))
        .where(entries.account.in_(numbers), entries.asset == asset_number.scalar_subquery())
        .where(entries.position >= first_block_position(find_height_at(snapshot, since_ms) + 1))
        .where(payer_entry_condition(snapshot), payments.status == int(Status.SETTLED))
        .where(payments.payee.not_in(numbers))
    )
    high, low = snapshot.connection.execute(query).one()
    return int(high or 0) * _HALF + int(low or 0)


def _sum_in_halves(amount: ColumnElement[int]) -> tuple[ColumnElement[int], ColumnElement[int]]:
    """Return the sums of the high and the low 32 bits, because SQLite's sum fails at 2**63."""
    return func.sum(amount // _HALF), func.sum(amount % _HALF)
