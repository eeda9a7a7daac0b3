"""Sums a customer's settled payments by counterparty, for the picture on the case page."""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final

from sqlalchemy import select

from tallystick.network.proofs.receipts import Status
from tallystick.services.books.case_views import AssetFlow, Counterparty, MoneyFlow
from tallystick.services.books.cursor import first_position_in, last_position_in
from tallystick.services.books.queries.index_ranges import assets_held, of_entry
from tallystick.services.books.queries.name_lookup import assets, parties
from tallystick.services.books.queries.payee_names import named
from tallystick.services.books.queries.periods import height_at
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import Party
from tallystick.services.books.visibility import Viewer

ENTRIES_MAX: Final = 5_000
"""Maximum number of entries summed per case. The newest are used."""
COUNTERPARTIES_MAX: Final = 7
"""Maximum number of rows per asset and direction. The last row groups the remaining accounts."""


def money_flow(
    look: ReadSnapshot,
    viewer: Viewer,
    accounts: Collection[bytes],
    period_ms: tuple[int, int],
    alerted: Collection[int],
) -> MoneyFlow:
    """Return the money flow of some of the viewer's accounts in a period, including both ends.

    `alerted` holds the ledger positions of the payments that raised an alert.
    """
    known = look.tables.accounts.c
    own = set(
        look.connection.scalars(
            select(known.number).where(
                known.account.in_(sorted(accounts)), known.participant == viewer.bank
            )
        )
    )
    rows = _entries(look, own, period_ms)
    is_partial, rows = len(rows) > ENTRIES_MAX, rows[:ENTRIES_MAX]
    groups: dict[tuple[int, int], dict[int | None, list[Any]]] = defaultdict(dict)
    internal: dict[int, int] = defaultdict(int)
    for row in rows:
        if row.other not in own:
            groups[row.asset, row.side % 2].setdefault(row.other, []).append(row)
        elif row.side % 2 == 0:
            internal[row.asset] += _amount(row)
    people = named(look, viewer, parties(look, (row.other for row in rows)))
    flows = [
        AssetFlow(
            asset,
            _counterparties(groups[number, 1], people, alerted),
            _counterparties(groups[number, 0], people, alerted),
            internal[number],
        )
        for number, asset in assets(look, (row.asset for row in rows)).items()
    ]
    flows.sort(key=lambda flow: -sum(each.payments for each in (*flow.received, *flow.sent)))
    positions = tuple(dict.fromkeys(row.position for row in rows))
    return MoneyFlow(*period_ms, tuple(flows), positions, is_partial)


def _entries(look: ReadSnapshot, own: Collection[int], period_ms: tuple[int, int]) -> list[Any]:
    """Return the accounts' newest settled entries in a period, one more than `ENTRIES_MAX`."""
    entries, payments = look.tables.entries.c, look.tables.payments.c
    first = first_position_in(height_at(look, period_ms[0] - 1) + 1)
    last = last_position_in(min(height_at(look, period_ms[1]), look.as_of.height))
    settled = (
        select(look.tables.entries, payments.amount_minor.label("asked_minor"))
        .join_from(look.tables.entries, look.tables.payments, of_entry(look))
        .where(payments.status == int(Status.SETTLED), entries.position <= last)
        .order_by(entries.position.desc())
        .limit(ENTRIES_MAX + 1)
    )
    rows: list[Any] = []
    for account in sorted(own):
        for asset in assets_held(look, account):
            since = rows[-1].position if len(rows) > ENTRIES_MAX else first
            rows += look.connection.execute(
                settled.where(
                    entries.account == account, entries.asset == asset, entries.position >= since
                )
            )
            rows = sorted(rows, key=lambda row: -row.position)[: ENTRIES_MAX + 1]
    return rows


def _amount(row: Any) -> int:
    """Return what an entry paid. A released payment moves reserved funds, not the balance."""
    return int(row.asked_minor or 0)


def _counterparties(
    entries: Mapping[int | None, Sequence[Any]],
    people: Mapping[int, Party],
    alerted: Collection[int],
) -> tuple[Counterparty, ...]:
    found = [
        Counterparty(
            None if other is None else people[other],
            sum(map(_amount, rows)),
            len(rows),
            has_alert=any(row.position in alerted for row in rows),
        )
        for other, rows in entries.items()
    ]
    # A counterparty with an alert keeps its own row even if its total is small.
    found.sort(key=lambda each: (not each.has_alert, -each.total_minor))
    kept = len(found) if len(found) <= COUNTERPARTIES_MAX else COUNTERPARTIES_MAX - 1
    shown, rest = sorted(found[:kept], key=lambda each: -each.total_minor), found[kept:]
    if rest:
        total, payments = sum(e.total_minor for e in rest), sum(e.payments for e in rest)
        shown.append(Counterparty(None, total, payments, len(rest), rest[0].has_alert))
    return tuple(shown)
