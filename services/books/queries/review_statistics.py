"""Holds, restrictions, cases and time to decide by bank, for the supervisor, without customers."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from statistics import median_low
from typing import Any, Final

from sqlalchemy import Select, func, or_, select

from tallystick.services.books.cursor import first_position_in, last_position_in
from tallystick.services.books.queries.name_lookup import bank_name
from tallystick.services.books.queries.periods import height_at, height_in
from tallystick.services.books.queries.reserved_funds import is_review_case
from tallystick.services.books.queries.restrictions import restriction_counts
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.store.case_tables import CASES
from tallystick.services.books.visibility import ComplianceDetail, Viewer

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


def review_statistics(look: ReadSnapshot, viewer: Viewer, at_ms: int) -> tuple[BankReviews, ...]:
    """Return the figures of every bank that has any, as of the snapshot and the time `at_ms`."""
    if not viewer.may_see(ComplianceDetail.STATISTICS):
        return ()
    since_ms = at_ms - WINDOW_DAYS * 86_400_000
    tables, end = look.tables, last_position_in(look.as_of.height)
    waits, bank, cases = tables.waits.c, tables.accounts.c.participant, CASES.c
    holds = (
        select(bank)
        .select_from(tables.waits)
        .join(tables.accounts, tables.accounts.c.number == waits.payer)
        .where(is_review_case(look), waits.position <= end)
    )
    ended = holds.where(waits.ended.between(first_position_in(height_at(look, since_ms) + 1), end))
    began, finished = tables.blocks.alias("began"), tables.blocks.alias("finished")
    in_time = finished.c.time_ms <= waits.until_ms
    ended = ended.join(finished, finished.c.height == height_in(waits.ended))
    timed = ended.where(in_time).join(began, began.c.height == height_in(waits.position))
    timed = timed.add_columns(finished.c.time_ms - began.c.time_ms).order_by(waits.ended.desc())
    still_open = select(cases.bank).where(
        cases.opened_ms <= at_ms, or_(cases.closed_ms.is_(None), cases.closed_ms > at_ms)
    )
    closed = select(cases.bank).where(cases.closed_ms.between(since_ms, at_ms))
    durations = closed.add_columns(cases.closed_ms - cases.opened_ms)
    counts = [
        _counts(look, each)
        for each in (
            holds.where(or_(waits.ended.is_(None), waits.ended > end)),
            ended.where(in_time),
            ended.where(~in_time),
            still_open,
            still_open.where(cases.deadline_ms < at_ms),
            closed,
        )
    ]
    held, decided, expired, open_, overdue, done = counts
    restricted = restriction_counts(look, viewer)
    hold_ms = _medians(look.connection.execute(timed.limit(SAMPLE_MAX)))
    newest = durations.order_by(cases.closed_ms.desc()).limit(SAMPLE_MAX)
    case_ms = _medians(look.connection.execute(newest))
    return tuple(
        BankReviews(
            participant=each,
            bank=bank_name(look, each),
            holds=held[each],
            holds_decided=decided[each],
            hold_median_ms=hold_ms.get(each),
            holds_expired=expired[each],
            cases=open_[each],
            cases_overdue=overdue[each],
            cases_closed=done[each],
            case_median_ms=case_ms.get(each),
            restrictions=restricted.get(each, 0),
        )
        for each in sorted({each for counted in (*counts, restricted) for each in counted})
    )


def _counts(look: ReadSnapshot, banks: Select[Any]) -> Counter[int]:
    """Count the rows of a query by its only column, the bank."""
    grouped = banks.add_columns(func.count()).group_by(banks.selected_columns[0])
    return Counter({row[0]: row[1] for row in look.connection.execute(grouped)})


def _medians(durations: Iterable[Any]) -> Mapping[int, int]:
    by_bank = defaultdict(list)
    for bank, duration_ms in durations:
        by_bank[bank].append(duration_ms)
    return {bank: median_low(each) for bank, each in by_bank.items()}
