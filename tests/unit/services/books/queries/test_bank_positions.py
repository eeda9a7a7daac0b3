"""Compares bank positions and largest accounts with sums over every account at every height."""

from collections import Counter
from functools import cache

import pytest

from tallystick.network.wire.errors import Refused
from tallystick.services.books import queries
from tallystick.services.books.queries import (
    AccountQuery,
    account_balances,
    accounts_of,
    accounts_with_balances,
    as_of,
    balances,
    positions,
    supplies,
)
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.visibility import Viewer
from tests.books.ledgers import ALDER, BIRCH, CENTRAL, START_MS, SUPPLY_CAP_MINOR, Town, random_town
from tests.unit.services.books.queries.conftest import Ask

SUPERVISOR = Viewer("supervisor", everything=True)
ALDERS = Viewer("a", participant=ALDER)
QUARTER_MS = 900_000


@cache
def town() -> Town:
    return random_town(33, blocks=30, payments=25, customers=9, pause_ms=4 * QUARTER_MS)


def added_up(look: ReadSnapshot) -> Counter[tuple[int, str]]:
    """Return the balance per (bank, asset), summed account by account."""
    found: Counter[tuple[int, str]] = Counter()
    for known in accounts_of(look, SUPERVISOR, limit=200):
        for held in balances(look, SUPERVISOR, known.account, look.as_of.height):
            found[known.participant, held.asset.code] += held.balance_minor
    return +found


def times() -> list[int]:
    """Return several quarter-hour boundaries within the test ledger's history, and one time after
    it.
    """
    last = town().now_ms
    return [*range(START_MS + QUARTER_MS, last, (last - START_MS) // 7 // QUARTER_MS * QUARTER_MS), last + QUARTER_MS]  # fmt: skip


def test_a_banks_position_is_the_sum_of_its_accounts_at_any_time(ask: Ask) -> None:
    def both(
        look: ReadSnapshot, time_ms: int
    ) -> tuple[Counter[tuple[int, str]], Counter[tuple[int, str]]]:
        then = as_of(look, time_ms)
        said = positions(then, SUPERVISOR)
        return added_up(then), +Counter({(each.participant, each.asset.code): each.balance_minor for each in said})  # fmt: skip

    for time_ms in times():
        one_by_one, at_once = ask(both, time_ms)
        assert at_once == one_by_one
    assert one_by_one


def test_a_bank_sees_its_own_position_alone(ask: Ask) -> None:
    assert {each.participant for each in ask(positions, ALDERS)} == {ALDER}
    assert ask(positions, ALDERS, BIRCH) == ()
    assert ask(positions, SUPERVISOR, BIRCH) == ask(positions, Viewer("b", participant=BIRCH))
    customer = Viewer("c", accounts=frozenset({b"\x01" * 20}))
    assert ask(positions, customer) == ask(supplies, ALDERS, 0) == ()


def test_money_in_circulation_is_what_was_issued_and_has_left_its_issuer(ask: Ask) -> None:
    held = Counter({(each.participant, each.asset.code): each.balance_minor for each in ask(positions, SUPERVISOR)})  # fmt: skip
    for each in ask(supplies, SUPERVISOR, START_MS):
        everybody = sum(minor for (_, code), minor in held.items() if code == each.asset.code)
        assert each.issued_minor == each.fresh_minor == everybody
        assert each.circulating_minor == everybody - held[CENTRAL, each.asset.code]
        assert (each.bank, each.cap_minor) == ("Central Bank", SUPPLY_CAP_MINOR)
    assert {each.fresh_minor for each in ask(supplies, SUPERVISOR, town().now_ms + 1)} == {0}


def test_accounts_with_the_most_of_an_asset_come_first_page_by_page(ask: Ask) -> None:
    whole = ask(accounts_with_balances, SUPERVISOR, AccountQuery(asset="USD", limit=200))
    amounts = [each.balances[0].balance_minor for each in whole]
    assert amounts == sorted(amounts, reverse=True)
    assert sum(amounts) == sum(each.balance_minor for each in ask(positions, SUPERVISOR) if each.asset.code == "USD")  # fmt: skip
    after, found = None, []
    while page := ask(
        accounts_with_balances, SUPERVISOR, AccountQuery(asset="USD", after=after, limit=2)
    ):
        found += page
        after = page[-1].known.account
    assert tuple(found) == whole
    least = amounts[2]
    assert (
        len(ask(accounts_with_balances, SUPERVISOR, AccountQuery(asset="USD", least_minor=least)))
        == 3
    )
    own = ask(accounts_with_balances, ALDERS, AccountQuery(asset="USD"))
    assert {each.known.participant for each in own} == {ALDER}


def test_without_an_asset_each_account_stands_with_all_that_it_holds(ask: Ask) -> None:
    found = ask(accounts_with_balances, ALDERS, AccountQuery())
    assert [each.known for each in found] == list(ask(accounts_of, ALDERS))
    assert any(len(each.balances) == 3 for each in found)


def test_more_accounts_than_can_be_sorted_are_refused_with_a_way_out(
    ask: Ask, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(account_balances, "SORTED_MAX", 5)
    with pytest.raises(Refused, match="Filter by bank"):
        ask(accounts_with_balances, SUPERVISOR, AccountQuery(asset="USD"))
    assert ask(queries.accounts_with_balances, SUPERVISOR, AccountQuery())
