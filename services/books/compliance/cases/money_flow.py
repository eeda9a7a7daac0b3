"""Sums a customer's settled payments by counterparty, for the picture on the case page."""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from sqlalchemy import ColumnElement, or_, select

from tallystick.common.time_units import DAY_MS
from tallystick.network.proofs.receipts import Status
from tallystick.services.books.compliance.cases.views import AssetFlow, Counterparty, MoneyFlow
from tallystick.services.books.database.cursor import last_block_position
from tallystick.services.books.database.read_snapshot import ReadSnapshot
from tallystick.services.books.database.store.customer_payments import CUSTOMER_PAYMENTS
from tallystick.services.books.database.tables import id_suffix
from tallystick.services.books.database.view_models import Party
from tallystick.services.books.database.visibility import Viewer
from tallystick.services.books.queries.index_ranges import (
    entry_join_condition,
    list_assets_with_entries,
)
from tallystick.services.books.queries.name_lookup import assets_by_number, parties_by_number
from tallystick.services.books.queries.payee_names import attach_payee_names
from tallystick.services.books.queries.periods import find_first_position_from, find_height_at
from tallystick.services.personal_data.person_keys import batched

ENTRIES_MAX: Final = 5_000
"""Maximum number of entries summed per case. The newest are used."""
COUNTERPARTIES_MAX: Final = 7
"""Maximum number of rows per asset and direction. The last row groups the remaining accounts."""
PENDING_MS_MAX: Final = 14 * DAY_MS
"""The longest that a gateway's payment can wait for an approval, and then on the ledger."""


class _GatewayEntry(NamedTuple):
    """One side of a gateway's payment, with the fields of a row of `entries`."""

    account: int
    other: int
    side: int
    asset: int
    position: int
    asked_minor: int


def compute_money_flow(
    snapshot: ReadSnapshot,
    viewer: Viewer,
    accounts: Collection[bytes],
    period_ms: tuple[int, int],
    alerted_positions: Collection[int],
    person: bytes = b"",
) -> MoneyFlow:
    """Return the money flow of some of the viewer's accounts in a period, including both ends.

    `alerted_positions` holds the ledger positions of the payments that raised an alert. The flow
    includes the gateway's payments for the holder of the accounts, and for `person`.
    """
    accounts_table = snapshot.tables.accounts.c
    own_accounts = set(
        snapshot.connection.scalars(
            select(accounts_table.number).where(
                accounts_table.account.in_(sorted(accounts)),
                accounts_table.participant == viewer.bank,
            )
        )
    )
    rows = _load_settled_entries(snapshot, own_accounts, period_ms)
    is_customer = or_(
        CUSTOMER_PAYMENTS.c.person == person, CUSTOMER_PAYMENTS.c.account.in_(accounts)
    )
    gateway_rows = _load_gateway_entries(
        snapshot, is_customer & (CUSTOMER_PAYMENTS.c.bank == viewer.bank), period_ms
    )
    rows += [row for row in gateway_rows if row.account not in own_accounts]
    rows.sort(key=lambda row: -row.position)
    is_partial = len(rows) > ENTRIES_MAX
    rows = rows[:ENTRIES_MAX]
    sent, received = 0, 1
    groups: dict[tuple[int, int], dict[int | None, list[Any]]] = defaultdict(dict)
    internal_totals: dict[int, int] = defaultdict(int)
    for row in rows:
        direction = row.side % 2  # The payer's side of a leg is even, the payee's odd.
        if row.other not in own_accounts:
            groups[row.asset, direction].setdefault(row.other, []).append(row)
        elif direction == sent:
            internal_totals[row.asset] += _paid_amount(row)
    counterparties = attach_payee_names(
        snapshot, viewer, parties_by_number(snapshot, (row.other for row in rows))
    )
    flows = [
        AssetFlow(
            asset,
            _summarize_counterparties(groups[number, received], counterparties, alerted_positions),
            _summarize_counterparties(groups[number, sent], counterparties, alerted_positions),
            internal_totals[number],
        )
        for number, asset in assets_by_number(snapshot, (row.asset for row in rows)).items()
    ]
    flows.sort(key=_count_payments, reverse=True)
    positions = tuple(dict.fromkeys(row.position for row in rows))
    return MoneyFlow(*period_ms, tuple(flows), positions, is_partial)


def _count_payments(flow: AssetFlow) -> int:
    return sum(counterparty.payments for counterparty in (*flow.received, *flow.sent))


def _load_settled_entries(
    snapshot: ReadSnapshot, own_accounts: Collection[int], period_ms: tuple[int, int]
) -> list[Any]:
    """Return the accounts' newest settled entries in a period, one more than `ENTRIES_MAX`."""
    entries = snapshot.tables.entries.c
    payments = snapshot.tables.payments.c
    from_ms, to_ms = period_ms
    first_position = find_first_position_from(snapshot, from_ms)
    last_position = last_block_position(min(find_height_at(snapshot, to_ms), snapshot.as_of.height))
    query = (
        select(snapshot.tables.entries, payments.amount_minor.label("asked_minor"))
        .join_from(
            snapshot.tables.entries, snapshot.tables.payments, entry_join_condition(snapshot)
        )
        .where(payments.status == int(Status.SETTLED), entries.position <= last_position)
        .order_by(entries.position.desc())
        .limit(ENTRIES_MAX + 1)
    )
    rows: list[Any] = []
    for account in sorted(own_accounts):
        for asset in list_assets_with_entries(snapshot, account):
            # Once the list is full, older entries cannot enter it.
            min_position = rows[-1].position if len(rows) > ENTRIES_MAX else first_position
            rows += snapshot.connection.execute(
                query.where(
                    entries.account == account,
                    entries.asset == asset,
                    entries.position >= min_position,
                )
            )
            rows = sorted(rows, key=lambda row: -row.position)[: ENTRIES_MAX + 1]
    return rows


def _load_gateway_entries(
    snapshot: ReadSnapshot, is_customer: ColumnElement[bool], period_ms: tuple[int, int]
) -> Iterator[_GatewayEntry]:
    """Yield a customer's side of the gateway's newest settled payments in a period."""
    tables, columns = snapshot.tables, CUSTOMER_PAYMENTS.c
    from_ms, to_ms = period_ms
    accepted = select(columns.id, columns.payer, columns.sender).where(is_customer)
    accepted = accepted.where(columns.time_ms.between(from_ms - PENDING_MS_MAX, to_ms))
    newest = accepted.order_by(columns.time_ms.desc()).limit(ENTRIES_MAX + 1)
    senders = {(row.id, row.payer): row.sender for row in snapshot.connection.execute(newest)}
    payments = tables.payments.c
    query = (
        select(tables.payments, tables.accounts.c.account)
        .join(tables.accounts, tables.accounts.c.number == payments.payer)
        .where(payments.status == int(Status.SETTLED), payments.amount_minor.is_not(None))
    )
    for suffixes in batched({id_suffix(payment_id) for payment_id, _ in senders}):
        first_position = find_first_position_from(snapshot, from_ms)
        last_position = last_block_position(find_height_at(snapshot, to_ms))
        for row in snapshot.connection.execute(query.where(payments.id_end.in_(suffixes))):
            if (row.id, row.account) in senders and first_position <= row.position <= last_position:
                is_incoming = senders[row.id, row.account] is not None
                own, other = (row.payee, row.payer) if is_incoming else (row.payer, row.payee)
                yield _GatewayEntry(
                    own, other, int(is_incoming), row.asset, row.position, row.amount_minor
                )


def _paid_amount(row: Any) -> int:
    """Return what an entry paid. A released payment moves reserved funds, not the balance."""
    return int(row.asked_minor or 0)


def _summarize_counterparties(
    entries: Mapping[int | None, Sequence[Any]],
    known_parties: Mapping[int, Party],
    alerted_positions: Collection[int],
) -> tuple[Counterparty, ...]:
    """Return the totals of the largest counterparties, with all others merged into one row."""
    summaries = [
        Counterparty(
            None if counterparty is None else known_parties[counterparty],
            sum(map(_paid_amount, rows)),
            len(rows),
            has_alert=any(row.position in alerted_positions for row in rows),
        )
        for counterparty, rows in entries.items()
    ]
    # A counterparty with an alert keeps its own row even if its total is small.
    summaries.sort(key=lambda summary: (not summary.has_alert, -summary.total_minor))
    shown_count = len(summaries) if len(summaries) <= COUNTERPARTIES_MAX else COUNTERPARTIES_MAX - 1
    top = sorted(summaries[:shown_count], key=lambda summary: -summary.total_minor)
    remainder = summaries[shown_count:]
    if remainder:
        total_minor = sum(summary.total_minor for summary in remainder)
        payments = sum(summary.payments for summary in remainder)
        top.append(
            Counterparty(None, total_minor, payments, len(remainder), remainder[0].has_alert)
        )
    return tuple(top)
