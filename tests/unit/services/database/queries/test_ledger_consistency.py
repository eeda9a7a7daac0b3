"""Compares query results with a simple model built from the same blocks, on SQLite and
PostgreSQL.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import cache
from itertools import pairwise
from random import Random
from typing import Any

import pytest

from tallystick.network.proofs.receipts import OUTCOME, Outcome, Status
from tallystick.network.wire.reason_codes import BY_NUMBER, RejectReason
from tallystick.network.wire.transactions import Issue, Transfer
from tallystick.network.wire.transactions.codec import decode
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.queries import index_scan
from tallystick.services.database.queries.account_history import history, read_balances
from tallystick.services.database.queries.filters import PaymentQuery
from tallystick.services.database.queries.payments import (
    find_affected_accounts,
    list_entries,
    list_payments,
)
from tallystick.services.database.queries.statements import (
    fetch_balance_curve,
    fetch_statement_totals,
)
from tallystick.services.database.view_models import Line
from tallystick.services.database.visibility import Viewer
from tests.books.ledgers import ALDER, BIRCH, UPGRADE_BLOCKS, FakeLedger, build_random_ledger
from tests.books.populated_books import RunQuery

SUPERVISOR = Viewer("supervisor", everything=True)


@dataclass(frozen=True)
class ModelEntry:
    """One side of one payment, as read from the blocks."""

    place: LedgerPosition
    time_ms: int
    account: bytes
    other: bytes | None
    asset: str
    moved_minor: int
    balance_minor: int
    asked_minor: int
    outcome: Outcome


@cache
def fake_ledger() -> FakeLedger:
    return build_random_ledger(7, blocks=25, payments=25, customer_count=8, pause_ms=3_600_000)


@cache
def model_entries() -> tuple[ModelEntry, ...]:
    """Return every entry of the test ledger, with running balances."""
    running_balances: dict[tuple[bytes, str], int] = {}
    result = []
    for block in fake_ledger().blocks:
        for raw, leaf in zip(block.bodies, block.outcomes, strict=True):
            transaction, outcome = decode(raw), OUTCOME.decode(leaf)
            if not isinstance(transaction, Transfer | Issue):
                continue
            sides: list[tuple[bytes, bytes | None, int]] = [
                (transaction.account, transaction.creditor, 0)
            ]
            if outcome.status == Status.SETTLED:
                is_issue = isinstance(transaction, Issue)
                sides = (
                    []
                    if is_issue
                    else [(transaction.account, transaction.creditor, -transaction.amount_minor)]
                )
                payer = None if is_issue else transaction.account
                sides.append((transaction.creditor, payer, transaction.amount_minor))
            for account, other, moved_minor in sides:
                key = account, transaction.asset
                running_balances[key] = running_balances.get(key, 0) + moved_minor
                position = LedgerPosition(block.header.height, outcome.index)
                entry = ModelEntry(
                    position,
                    block.header.time_ms,
                    account,
                    other,
                    transaction.asset,
                    moved_minor,
                    running_balances[key],
                    transaction.amount_minor,
                    outcome,
                )
                result.append(entry)
    return tuple(result)


def accounts_by_activity() -> list[bytes]:
    """Return the customers' accounts, busiest first."""
    accounts = {account for changes in fake_ledger().changed for account in changes}
    return sorted(
        accounts,
        key=lambda candidate: -sum(entry.account == candidate for entry in model_entries()),
    )


def line_matches_entry(line: Line, entry: ModelEntry) -> bool:
    reason = BY_NUMBER.get(entry.outcome.reason)
    actual = (
        line.place,
        line.time_ms,
        line.account,
        line.asset.code,
        line.moved_minor,
        line.balance_minor,
        line.asked_minor,
        line.id,
        line.status,
        line.reason,
    )
    other = None if line.other is None else line.other.account
    expected = (
        entry.place,
        entry.time_ms,
        entry.account,
        entry.asset,
        entry.moved_minor,
        entry.balance_minor,
        entry.asked_minor,
        entry.outcome.id,
        entry.outcome.status,
        reason,
    )
    return actual == expected and other == entry.other


def fetch_all_lines(
    run_query: RunQuery, query_function: Callable[..., Any], *args: Any, wanted: PaymentQuery
) -> list[Any]:
    """Return the lines of all pages of a query."""
    lines: list[Any] = []
    next_query: PaymentQuery | None = wanted
    while next_query is not None:
        page = run_query(query_function, *args, next_query)
        assert len(page.lines) <= wanted.limit + 1
        lines += page.lines
        next_query = next_query.next(page)
    return lines


def assert_lines_match(
    lines: list[Line], expected: list[ModelEntry], newest_first: bool = False
) -> None:
    ordered = lines[::-1] if newest_first else lines
    assert [line.place for line in ordered] == [entry.place for entry in expected]
    assert all(
        line_matches_entry(line, entry) for line, entry in zip(ordered, expected, strict=True)
    )


def test_history_is_complete_for_any_page_size(ask: RunQuery) -> None:
    busy, quiet = accounts_by_activity()[0], accounts_by_activity()[-1]
    for account, limit, newest_first in (
        (quiet, 1, False),
        (quiet, 1, True),
        (busy, 7, True),
        (busy, 200, False),
    ):
        expected = [entry for entry in model_entries() if entry.account == account]
        query = PaymentQuery(limit=limit, newest_first=newest_first)
        lines = fetch_all_lines(ask, history, SUPERVISOR, account, wanted=query)
        assert_lines_match(lines, expected, newest_first)


def iter_filter_cases() -> Iterator[tuple[str, PaymentQuery, Callable[[ModelEntry], bool]]]:
    """Yield each filter's name, its query, and the equivalent predicate on entries."""
    other = accounts_by_activity()[1]
    times = [block.header.time_ms for block in fake_ledger().blocks]
    early, late = times[len(times) // 3], times[2 * len(times) // 3]
    debit = next(entry for entry in model_entries() if entry.moved_minor < 0)
    base = PaymentQuery(limit=9)
    yield "asset", replace(base, asset="EUR"), lambda candidate: candidate.asset == "EUR"
    yield "mistaken asset", replace(base, asset="XYZ"), lambda candidate: candidate.asset == "XYZ"
    yield "counterparty", replace(base, other=other), lambda candidate: candidate.other == other
    yield (
        "amount",
        replace(base, amount_min=50_00, amount_max=100_00),
        lambda candidate: 50_00 <= candidate.asked_minor <= 100_00,
    )
    yield (
        "time",
        replace(base, from_ms=early, to_ms=late),
        lambda candidate: early <= candidate.time_ms < late,
    )
    yield (
        "outcome",
        replace(base, status=Status.REJECTED),
        lambda candidate: candidate.outcome.status == Status.REJECTED,
    )
    yield (
        "reason",
        replace(base, reason=RejectReason.CAP_PER_PAYMENT, asset="USD"),
        lambda candidate: (
            candidate.asset == "USD"
            and candidate.outcome.reason == RejectReason.CAP_PER_PAYMENT.number
        ),
    )
    yield (
        "id",
        replace(base, id=debit.outcome.id),
        lambda candidate: candidate.outcome.id == debit.outcome.id,
    )
    yield (
        "places",
        replace(base, after=debit.place, newest_first=False),
        lambda candidate: candidate.place > debit.place,
    )


@pytest.mark.parametrize("name", [name for name, _, _ in iter_filter_cases()])
def test_filter_matches_model(ask: RunQuery, name: str) -> None:
    query, matches = next(
        (query, matches) for case_name, query, matches in iter_filter_cases() if case_name == name
    )
    for account in accounts_by_activity()[:3]:
        expected = [
            entry for entry in model_entries() if entry.account == account and matches(entry)
        ]
        lines = fetch_all_lines(ask, history, SUPERVISOR, account, wanted=query)
        assert_lines_match(lines, expected, query.newest_first)
    results = fetch_all_lines(ask, list_payments, SUPERVISOR, wanted=query)
    positions = {entry.place for entry in model_entries() if matches(entry)}
    if query.other is not None:  # either side
        positions |= {entry.place for entry in model_entries() if entry.account == query.other}
    results = [line.place for line in results if line.asset is not None]
    assert results == sorted(positions, reverse=query.newest_first)


@pytest.mark.parametrize("name", [name for name, _, _ in iter_filter_cases()])
def test_search_resumes_from_cursor_after_reaching_scan_limit(
    ask: RunQuery, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(index_scan, "SCAN_STEP_ROWS", (3, 9))
    query, matches = next(
        (query, matches) for case_name, query, matches in iter_filter_cases() if case_name == name
    )
    account = accounts_by_activity()[0]
    expected = [entry for entry in model_entries() if entry.account == account and matches(entry)]
    assert_lines_match(
        fetch_all_lines(ask, history, SUPERVISOR, account, wanted=query),
        expected,
        query.newest_first,
    )
    unmatched = replace(query, amount_min=2**62)
    page, pages = ask(history, SUPERVISOR, account, unmatched), 1
    while (next_query := unmatched.next(page)) is not None:
        assert page.searched_to == page.next
        assert not page.lines
        page, pages = ask(history, SUPERVISOR, account, next_query), pages + 1
    if name in {"asset", "counterparty", "time", "places"}:
        assert pages > 2


def test_bank_entries_are_in_ledger_order(
    ask: RunQuery,
) -> None:
    for bank in (ALDER, BIRCH):
        viewer = Viewer("bank", participant=bank)
        lines = fetch_all_lines(
            ask, list_entries, viewer, wanted=PaymentQuery(limit=5, newest_first=False)
        )
        expected = []
        for entry in model_entries():
            account = fake_ledger().ledger.account(entry.account)
            if account is not None and account.participant == bank:
                expected.append(entry)
        assert_lines_match(lines, expected)


def test_balances_match_ledger_at_every_height(ask: RunQuery) -> None:
    expected = {}
    account = accounts_by_activity()[0]
    for block, changed in zip(fake_ledger().blocks, fake_ledger().changed, strict=True):
        if account in changed:
            expected = dict(changed[account].balances)
        height = block.header.height
        actual = ask(read_balances, SUPERVISOR, account, height)
        assert {
            balance.asset.code: balance.balance_minor for balance in actual if balance.balance_minor
        } == {code: minor for code, minor in expected.items() if minor}


def test_consecutive_statements_add_up(
    ask: RunQuery,
) -> None:
    rng = Random(1)
    height, account = len(fake_ledger().blocks), accounts_by_activity()[0]
    cuts = sorted({0, height, *(rng.randint(1, height) for _ in range(5))})
    closing: dict[str, int] = {}
    for previous, last in pairwise(cuts):
        for totals in ask(fetch_statement_totals, SUPERVISOR, account, previous + 1, last):
            code = totals.asset.code
            period_entries = [
                entry
                for entry in model_entries()
                if entry.account == account
                and entry.asset == code
                and previous < entry.place.height <= last
            ]
            assert totals.opening_minor == closing.get(code, 0)
            assert totals.in_minor == sum(max(0, entry.moved_minor) for entry in period_entries)
            assert totals.out_minor == sum(max(0, -entry.moved_minor) for entry in period_entries)
            assert totals.payments == len(period_entries)
            lowest = min([totals.opening_minor, *(entry.balance_minor for entry in period_entries)])
            assert totals.lowest_minor == lowest
            closing[code] = totals.closing_minor
            assert totals.closing_minor == (
                period_entries[-1].balance_minor if period_entries else totals.opening_minor
            )


def test_balance_chart_keeps_opening_closing_and_lowest_values(
    ask: RunQuery,
) -> None:
    account = accounts_by_activity()[0]
    begin, end = (
        fake_ledger().blocks[UPGRADE_BLOCKS + 15].header.time_ms,
        fake_ledger().blocks[-1].header.time_ms + 1,
    )
    usd_entries = [
        entry for entry in model_entries() if (entry.account, entry.asset) == (account, "USD")
    ]
    earlier = [entry.balance_minor for entry in usd_entries if entry.time_ms < begin]
    within = [entry.balance_minor for entry in usd_entries if begin <= entry.time_ms]
    for points in (1, 5, 1000):
        samples = ask(fetch_balance_curve, SUPERVISOR, account, "USD", begin, end, points)
        assert len(samples) <= points + 2
        assert (samples[0].balance_minor, samples[-1].balance_minor) == (earlier[-1], within[-1])
        assert min(point.balance_minor for point in samples) == min(earlier[-1], *within)
        assert [point.time_ms for point in samples] == sorted(point.time_ms for point in samples)


def test_affected_accounts_query_lists_accounts_in_new_block(ask: RunQuery) -> None:
    last_height = len(fake_ledger().blocks)
    expected = {entry.account for entry in model_entries() if entry.place.height == last_height}
    cursor = LedgerPosition(last_height - 1, 2**20 - 1)
    assert ask(find_affected_accounts, cursor) == expected
    assert ask(find_affected_accounts, LedgerPosition(last_height, 2**20 - 1)) == frozenset()
