"""Sums a customer's settled payments by counterparty, for the picture on the case page."""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final

from sqlalchemy import select

from tallystick.network.proofs.receipts import Status
from tallystick.services.books.compliance.cases.views import AssetFlow, Counterparty, MoneyFlow
from tallystick.services.books.database.cursor import first_block_position, last_block_position
from tallystick.services.books.database.read_snapshot import ReadSnapshot
from tallystick.services.books.database.view_models import Party
from tallystick.services.books.database.visibility import Viewer
from tallystick.services.books.queries.index_ranges import (
    entry_join_condition,
    list_assets_with_entries,
)
from tallystick.services.books.queries.name_lookup import assets_by_number, parties_by_number
from tallystick.services.books.queries.payee_names import attach_payee_names
from tallystick.services.books.queries.periods import find_height_at

ENTRIES_MAX: Final = 5_000
"""Maximum number of entries summed per case. The newest are used."""
COUNTERPARTIES_MAX: Final = 7
"""Maximum number of rows per asset and direction. The last row groups the remaining accounts."""


def compute_money_flow(
    snapshot: ReadSnapshot,
    viewer: Viewer,
    accounts: Collection[bytes],
    period_ms: tuple[int, int],
    alerted_positions: Collection[int],
) -> MoneyFlow:
    """Return the money flow of some of the viewer's accounts in a period, including both ends.

    `alerted_positions` holds the ledger positions of the payments that raised an alert.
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
    first_position = first_block_position(find_height_at(snapshot, from_ms - 1) + 1)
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
