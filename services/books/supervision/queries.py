"""Holds, restrictions, cases and time to decide by bank, for the supervisor, without customers."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from statistics import median_low
from typing import Any, Final

from sqlalchemy import Select, func, or_, select

from tallystick.services.compliance.restrictions import count_restrictions_by_bank
from tallystick.services.database.cursor import first_block_position
from tallystick.services.database.queries.name_lookup import bank_name
from tallystick.services.database.queries.periods import find_height_at, height_expression
from tallystick.services.database.queries.reserved_funds import review_case_condition
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.cases import CASES
from tallystick.services.database.visibility import ComplianceDetail, Viewer

WINDOW_DAYS: Final = 30
SAMPLE_MAX: Final = 20_000
"""Maximum number of decisions, across all banks, from which medians are computed."""


@dataclass(frozen=True, slots=True)
class BankReviews:
    """One bank's review workload at a point in time, and its speed in the preceding window."""

    participant: int
    bank: str
    holds: int
    holds_decided: int
    hold_median_ms: int | None
    """The median time from a hold to its release, denial or cancellation."""
    holds_expired: int
    cases: int
    cases_overdue: int
    cases_closed: int
    case_median_ms: int | None
    restrictions: int = 0
    """The number of restrictions in force."""


def compute_review_statistics(
    snapshot: ReadSnapshot, viewer: Viewer, at_ms: int
) -> tuple[BankReviews, ...]:
    """Return the figures of every bank that has any, as of the snapshot and the time `at_ms`."""
    if not viewer.can_see_compliance(ComplianceDetail.STATISTICS):
        return ()
    since_ms = at_ms - WINDOW_DAYS * 86_400_000
    tables = snapshot.tables
    end_position = snapshot.last_position
    waits = tables.waits.c
    cases = CASES.c

    holds = _select_holds(snapshot, end_position)
    start_position = first_block_position(find_height_at(snapshot, since_ms) + 1)
    start_blocks = tables.blocks.alias("began")
    end_blocks = tables.blocks.alias("finished")
    ended_in_time = end_blocks.c.time_ms <= waits.until_ms
    open_holds = holds.where(or_(waits.ended.is_(None), waits.ended > end_position))
    ended_holds = holds.where(waits.ended.between(start_position, end_position)).join(
        end_blocks, end_blocks.c.height == height_expression(waits.ended)
    )
    hold_durations = (
        ended_holds.where(ended_in_time)
        .join(start_blocks, start_blocks.c.height == height_expression(waits.position))
        .add_columns(end_blocks.c.time_ms - start_blocks.c.time_ms)
        .order_by(waits.ended.desc())
    )

    open_cases = select(cases.bank).where(
        cases.opened_ms <= at_ms, or_(cases.closed_ms.is_(None), cases.closed_ms > at_ms)
    )
    closed_cases = select(cases.bank).where(cases.closed_ms.between(since_ms, at_ms))
    case_durations = closed_cases.add_columns(cases.closed_ms - cases.opened_ms)

    held_counts = _count_by_bank(snapshot, open_holds)
    decided_counts = _count_by_bank(snapshot, ended_holds.where(ended_in_time))
    expired_counts = _count_by_bank(snapshot, ended_holds.where(~ended_in_time))
    open_counts = _count_by_bank(snapshot, open_cases)
    overdue_counts = _count_by_bank(snapshot, open_cases.where(cases.deadline_ms < at_ms))
    closed_counts = _count_by_bank(snapshot, closed_cases)
    restricted_counts = count_restrictions_by_bank(snapshot, viewer)
    hold_medians_ms = _median_by_bank(snapshot.connection.execute(hold_durations.limit(SAMPLE_MAX)))
    latest_durations = case_durations.order_by(cases.closed_ms.desc()).limit(SAMPLE_MAX)
    case_medians_ms = _median_by_bank(snapshot.connection.execute(latest_durations))

    banks_with_holds = {*held_counts, *decided_counts, *expired_counts}
    banks_with_cases = {*open_counts, *overdue_counts, *closed_counts}
    bank_ids = banks_with_holds | banks_with_cases | restricted_counts.keys()
    return tuple(
        BankReviews(
            participant=bank_id,
            bank=bank_name(snapshot, bank_id),
            holds=held_counts[bank_id],
            holds_decided=decided_counts[bank_id],
            hold_median_ms=hold_medians_ms.get(bank_id),
            holds_expired=expired_counts[bank_id],
            cases=open_counts[bank_id],
            cases_overdue=overdue_counts[bank_id],
            cases_closed=closed_counts[bank_id],
            case_median_ms=case_medians_ms.get(bank_id),
            restrictions=restricted_counts.get(bank_id, 0),
        )
        for bank_id in sorted(bank_ids)
    )


def _select_holds(snapshot: ReadSnapshot, end: int) -> Select[Any]:
    """Build the query for the payer's bank of each hold that began at or before position `end`."""
    tables = snapshot.tables
    waits, bank = tables.waits.c, tables.accounts.c.participant
    return (
        select(bank)
        .select_from(tables.waits)
        .join(tables.accounts, tables.accounts.c.number == waits.payer)
        .where(review_case_condition(snapshot), waits.position <= end)
    )


def _count_by_bank(snapshot: ReadSnapshot, query: Select[Any]) -> Counter[int]:
    """Count the rows of a query by its only column, the bank."""
    grouped = query.add_columns(func.count()).group_by(query.selected_columns[0])
    return Counter({row[0]: row[1] for row in snapshot.connection.execute(grouped)})


def _median_by_bank(durations: Iterable[Any]) -> Mapping[int, int]:
    by_bank = defaultdict(list)
    for bank, duration_ms in durations:
        by_bank[bank].append(duration_ms)
    return {bank: median_low(bank_durations) for bank, bank_durations in by_bank.items()}
