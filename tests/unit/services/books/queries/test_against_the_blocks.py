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
from tallystick.services.books.cursor import Place
from tallystick.services.books.queries import (
    PaymentQuery,
    affected_accounts,
    balances,
    curve,
    entries,
    history,
    index_scan,
    payments,
    statement,
)
from tallystick.services.books.view_models import Line
from tallystick.services.books.visibility import Viewer
from tests.books.ledgers import ALDER, BIRCH, Town, random_town
from tests.unit.services.books.queries.conftest import Ask

SUPERVISOR = Viewer("supervisor", everything=True)


@dataclass(frozen=True)
class Entry:
    """One side of one payment, as read from the blocks."""

    place: Place
    time_ms: int
    account: bytes
    other: bytes | None
    asset: str
    moved_minor: int
    balance_minor: int
    asked_minor: int
    outcome: Outcome


@cache
def town() -> Town:
    return random_town(7, blocks=25, payments=25, customers=8, pause_ms=3_600_000)


@cache
def book() -> tuple[Entry, ...]:
    """Return every entry of the test ledger, with running balances."""
    held: dict[tuple[bytes, str], int] = {}
    found = []
    for block in town().blocks:
        for raw, leaf in zip(block.bodies, block.outcomes, strict=True):
            paid, outcome = decode(raw), OUTCOME.decode(leaf)
            if not isinstance(paid, Transfer | Issue):
                continue
            sides: list[tuple[bytes, bytes | None, int]] = [(paid.account, paid.creditor, 0)]
            if outcome.status == Status.SETTLED:
                issued = isinstance(paid, Issue)
                sides = [] if issued else [(paid.account, paid.creditor, -paid.amount_minor)]
                payer = None if issued else paid.account
                sides.append((paid.creditor, payer, paid.amount_minor))
            for account, other, moved in sides:
                key = account, paid.asset
                held[key] = held.get(key, 0) + moved
                place = Place(block.header.height, outcome.index)
                entry = Entry(place, block.header.time_ms, account, other, paid.asset, moved, held[key], paid.amount_minor, outcome)  # fmt: skip
                found.append(entry)
    return tuple(found)


def people() -> list[bytes]:
    """Return the customers' accounts, busiest first."""
    known = {account for changes in town().changed for account in changes}
    return sorted(known, key=lambda one: -sum(entry.account == one for entry in book()))


def same(line: Line, entry: Entry) -> bool:
    reason = BY_NUMBER.get(entry.outcome.reason)
    said = (line.place, line.time_ms, line.account, line.asset.code, line.moved_minor, line.balance_minor, line.asked_minor, line.id, line.status, line.reason)  # fmt: skip
    other = None if line.other is None else line.other.account
    is_ = (entry.place, entry.time_ms, entry.account, entry.asset, entry.moved_minor, entry.balance_minor, entry.asked_minor, entry.outcome.id, entry.outcome.status, reason)  # fmt: skip
    return said == is_ and other == entry.other


def all_lines(
    ask: Ask, question: Callable[..., Any], *args: Any, wanted: PaymentQuery
) -> list[Any]:
    """Return the lines of all pages of a query."""
    found: list[Any] = []
    following: PaymentQuery | None = wanted
    while following is not None:
        page = ask(question, *args, following)
        assert len(page.lines) <= wanted.limit + 1
        found += page.lines
        following = following.next(page)
    return found


def check(lines: list[Line], wanted: list[Entry], newest_first: bool = False) -> None:
    found = lines[::-1] if newest_first else lines
    assert [line.place for line in found] == [entry.place for entry in wanted]
    assert all(same(line, entry) for line, entry in zip(found, wanted, strict=True))


def test_a_history_is_whole_whatever_the_size_of_its_pages(ask: Ask) -> None:
    busy, quiet = people()[0], people()[-1]
    for account, limit, newest_first in (
        (quiet, 1, False),
        (quiet, 1, True),
        (busy, 7, True),
        (busy, 200, False),
    ):
        its = [entry for entry in book() if entry.account == account]
        wanted = PaymentQuery(limit=limit, newest_first=newest_first)
        lines = all_lines(ask, history, SUPERVISOR, account, wanted=wanted)
        check(lines, its, newest_first)


def filters() -> Iterator[tuple[str, PaymentQuery, Callable[[Entry], bool]]]:
    """Yield each filter's name, its query, and the equivalent predicate on entries."""
    other = people()[1]
    times = [block.header.time_ms for block in town().blocks]
    early, late = times[len(times) // 3], times[2 * len(times) // 3]
    some = next(entry for entry in book() if entry.moved_minor < 0)
    plain = PaymentQuery(limit=9)
    yield "asset", replace(plain, asset="EUR"), lambda one: one.asset == "EUR"
    yield "mistaken asset", replace(plain, asset="XYZ"), lambda one: one.asset == "XYZ"
    yield "counterparty", replace(plain, other=other), lambda one: one.other == other
    yield (
        "amount",
        replace(plain, amount_min=50_00, amount_max=100_00),
        lambda one: 50_00 <= one.asked_minor <= 100_00,
    )
    yield (
        "time",
        replace(plain, from_ms=early, to_ms=late),
        lambda one: early <= one.time_ms < late,
    )
    yield (
        "outcome",
        replace(plain, status=Status.REJECTED),
        lambda one: one.outcome.status == Status.REJECTED,
    )
    yield (
        "reason",
        replace(plain, reason=RejectReason.CAP_PER_PAYMENT, asset="USD"),
        lambda one: (
            one.asset == "USD" and one.outcome.reason == RejectReason.CAP_PER_PAYMENT.number
        ),
    )
    yield "id", replace(plain, id=some.outcome.id), lambda one: one.outcome.id == some.outcome.id
    yield (
        "places",
        replace(plain, after=some.place, newest_first=False),
        lambda one: one.place > some.place,
    )


@pytest.mark.parametrize("name", [name for name, _, _ in filters()])
def test_a_filter_finds_what_it_says_and_nothing_else(ask: Ask, name: str) -> None:
    wanted, fits = next((wanted, fits) for each, wanted, fits in filters() if each == name)
    for account in people()[:3]:
        its = [entry for entry in book() if entry.account == account and fits(entry)]
        lines = all_lines(ask, history, SUPERVISOR, account, wanted=wanted)
        check(lines, its, wanted.newest_first)
    found = all_lines(ask, payments, SUPERVISOR, wanted=wanted)
    places = {entry.place for entry in book() if fits(entry)}
    if wanted.other is not None:  # either side
        places |= {entry.place for entry in book() if entry.account == wanted.other}
    found = [each.place for each in found if each.asset is not None]
    assert found == sorted(places, reverse=wanted.newest_first)


@pytest.mark.parametrize("name", [name for name, _, _ in filters()])
def test_a_search_that_may_look_at_few_rows_says_how_far_it_came_and_goes_on(
    ask: Ask, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(index_scan, "STEPS", (3, 9))
    wanted, fits = next((wanted, fits) for each, wanted, fits in filters() if each == name)
    account = people()[0]
    its = [entry for entry in book() if entry.account == account and fits(entry)]
    check(all_lines(ask, history, SUPERVISOR, account, wanted=wanted), its, wanted.newest_first)
    none = replace(wanted, amount_min=2**62)
    page, pages = ask(history, SUPERVISOR, account, none), 1
    while (following := none.next(page)) is not None:
        assert page.searched_to == page.next
        assert not page.lines
        page, pages = ask(history, SUPERVISOR, account, following), pages + 1
    if name in {"asset", "counterparty", "time", "places"}:
        assert pages > 2


def test_a_bank_follows_all_its_accounts_in_the_order_in_which_money_moved(
    ask: Ask,
) -> None:
    for bank in (ALDER, BIRCH):
        viewer = Viewer("bank", participant=bank)
        lines = all_lines(ask, entries, viewer, wanted=PaymentQuery(limit=5, newest_first=False))
        its = []
        for entry in book():
            account = town().ledger.account(entry.account)
            if account is not None and account.participant == bank:
                its.append(entry)
        check(lines, its)


def test_balances_are_those_of_the_contracts_at_every_height(ask: Ask) -> None:
    held = {}
    account = people()[0]
    for block, changed in zip(town().blocks, town().changed, strict=True):
        if account in changed:
            held = dict(changed[account].balances)
        height = block.header.height
        said = ask(balances, SUPERVISOR, account, height)
        assert {each.asset.code: each.balance_minor for each in said if each.balance_minor} == {
            code: minor for code, minor in held.items() if minor
        }


def test_statements_add_up_and_each_begins_where_the_last_one_ended(
    ask: Ask,
) -> None:
    draw = Random(1)
    height, account = len(town().blocks), people()[0]
    cuts = sorted({0, height, *(draw.randint(1, height) for _ in range(5))})
    closing: dict[str, int] = {}
    for before, last in pairwise(cuts):
        for totals in ask(statement, SUPERVISOR, account, before + 1, last):
            code = totals.asset.code
            its = [entry for entry in book() if entry.account == account and entry.asset == code and before < entry.place.height <= last]  # fmt: skip
            assert totals.opening_minor == closing.get(code, 0)
            assert totals.in_minor == sum(max(0, entry.moved_minor) for entry in its)
            assert totals.out_minor == sum(max(0, -entry.moved_minor) for entry in its)
            assert totals.payments == len(its)
            lowest = min([totals.opening_minor, *(entry.balance_minor for entry in its)])
            assert totals.lowest_minor == lowest
            closing[code] = totals.closing_minor
            assert totals.closing_minor == (its[-1].balance_minor if its else totals.opening_minor)


def test_a_line_begins_with_the_opening_balance_and_holds_the_lowest(
    ask: Ask,
) -> None:
    account = people()[0]
    begin, end = town().blocks[15].header.time_ms, town().blocks[-1].header.time_ms + 1
    its = [one for one in book() if (one.account, one.asset) == (account, "USD")]
    earlier = [one.balance_minor for one in its if one.time_ms < begin]
    within = [one.balance_minor for one in its if begin <= one.time_ms]
    for points in (1, 5, 1000):
        drawn = ask(curve, SUPERVISOR, account, "USD", begin, end, points)
        assert len(drawn) <= points + 2
        assert (drawn[0].balance_minor, drawn[-1].balance_minor) == (earlier[-1], within[-1])
        assert min(point.balance_minor for point in drawn) == min(earlier[-1], *within)
        assert [point.time_ms for point in drawn] == sorted(point.time_ms for point in drawn)


def test_a_new_block_names_the_accounts_that_it_concerns(ask: Ask) -> None:
    last = len(town().blocks)
    concerned = {entry.account for entry in book() if entry.place.height == last}
    behind = Place(last - 1, 2**20 - 1)
    assert ask(affected_accounts, behind) == concerned
    assert ask(affected_accounts, Place(last, 2**20 - 1)) == frozenset()
