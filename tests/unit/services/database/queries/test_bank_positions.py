"""Compares bank positions and largest accounts with sums over every account at every height."""

from collections import Counter
from functools import cache

import pytest

from tallystick.network.wire.errors import Refused
from tallystick.services.database.queries import account_balances
from tallystick.services.database.queries.account_balances import (
    AccountQuery,
    list_accounts_with_balances,
)
from tallystick.services.database.queries.account_history import read_balances
from tallystick.services.database.queries.account_lookup import list_accounts
from tallystick.services.database.queries.bank_positions import (
    list_asset_supplies,
    list_bank_positions,
)
from tallystick.services.database.queries.periods import snapshot_as_of
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.visibility import Viewer
from tests.books.ledgers import (
    ALDER,
    BIRCH,
    CENTRAL,
    START_MS,
    SUPPLY_CAP_MINOR,
    FakeLedger,
    build_random_ledger,
)
from tests.books.populated_books import RunQuery

SUPERVISOR = Viewer("supervisor", everything=True)
ALDER_VIEWER = Viewer("a", participant=ALDER)
QUARTER_MS = 900_000


@cache
def fake_ledger() -> FakeLedger:
    return build_random_ledger(
        33, blocks=30, payments=25, customer_count=9, pause_ms=4 * QUARTER_MS
    )


def sum_by_account(snapshot: ReadSnapshot) -> Counter[tuple[int, str]]:
    """Return the balance per (bank, asset), summed account by account."""
    totals: Counter[tuple[int, str]] = Counter()
    for account in list_accounts(snapshot, SUPERVISOR, limit=200):
        for balance in read_balances(snapshot, SUPERVISOR, account.account, snapshot.as_of.height):
            totals[account.participant, balance.asset.code] += balance.balance_minor
    return +totals


def sample_times() -> list[int]:
    """Return several quarter-hour boundaries within the test ledger's history, and one time after
    it.
    """
    last_ms = fake_ledger().now_ms
    return [
        *range(
            START_MS + QUARTER_MS, last_ms, (last_ms - START_MS) // 7 // QUARTER_MS * QUARTER_MS
        ),
        last_ms + QUARTER_MS,
    ]


def test_bank_position_equals_sum_of_accounts(ask: RunQuery) -> None:
    def query_both_totals(
        snapshot: ReadSnapshot, time_ms: int
    ) -> tuple[Counter[tuple[int, str]], Counter[tuple[int, str]]]:
        past = snapshot_as_of(snapshot, time_ms)
        bank_positions = list_bank_positions(past, SUPERVISOR)
        return sum_by_account(past), +Counter(
            {
                (position.participant, position.asset.code): position.balance_minor
                for position in bank_positions
            }
        )

    for time_ms in sample_times():
        expected, actual = ask(query_both_totals, time_ms)
        assert actual == expected
    assert expected


def test_bank_sees_only_own_position(ask: RunQuery) -> None:
    assert {position.participant for position in ask(list_bank_positions, ALDER_VIEWER)} == {ALDER}
    assert ask(list_bank_positions, ALDER_VIEWER, BIRCH) == ()
    assert ask(list_bank_positions, SUPERVISOR, BIRCH) == ask(
        list_bank_positions, Viewer("b", participant=BIRCH)
    )
    customer = Viewer("c", accounts=frozenset({b"\x01" * 20}))
    assert ask(list_bank_positions, customer) == ask(list_asset_supplies, ALDER_VIEWER, 0) == ()


def test_circulating_supply_excludes_issuer_balance(ask: RunQuery) -> None:
    holdings = Counter(
        {
            (position.participant, position.asset.code): position.balance_minor
            for position in ask(list_bank_positions, SUPERVISOR)
        }
    )
    for supply in ask(list_asset_supplies, SUPERVISOR, START_MS):
        total = sum(minor for (_, code), minor in holdings.items() if code == supply.asset.code)
        assert supply.issued_minor == supply.fresh_minor == total
        assert supply.circulating_minor == total - holdings[CENTRAL, supply.asset.code]
        assert (supply.bank, supply.cap_minor) == ("Central Bank", SUPPLY_CAP_MINOR)
    assert {
        supply.fresh_minor
        for supply in ask(list_asset_supplies, SUPERVISOR, fake_ledger().now_ms + 1)
    } == {0}


def test_accounts_are_paged_by_descending_balance(ask: RunQuery) -> None:
    all_accounts = ask(
        list_accounts_with_balances, SUPERVISOR, AccountQuery(asset="USD", limit=200)
    )
    amounts = [entry.balances[0].balance_minor for entry in all_accounts]
    assert amounts == sorted(amounts, reverse=True)
    assert sum(amounts) == sum(
        entry.balance_minor
        for entry in ask(list_bank_positions, SUPERVISOR)
        if entry.asset.code == "USD"
    )
    after, paged = None, []
    while page := ask(
        list_accounts_with_balances, SUPERVISOR, AccountQuery(asset="USD", after=after, limit=2)
    ):
        paged += page
        after = page[-1].known.account
    assert tuple(paged) == all_accounts
    least_minor = amounts[2]
    assert (
        len(
            ask(
                list_accounts_with_balances,
                SUPERVISOR,
                AccountQuery(asset="USD", balance_min_minor=least_minor),
            )
        )
        == 3
    )
    alder_accounts = ask(list_accounts_with_balances, ALDER_VIEWER, AccountQuery(asset="USD"))
    assert {entry.known.participant for entry in alder_accounts} == {ALDER}


def test_accounts_without_asset_filter_list_all_balances(ask: RunQuery) -> None:
    accounts = ask(list_accounts_with_balances, ALDER_VIEWER, AccountQuery())
    assert [entry.known for entry in accounts] == list(ask(list_accounts, ALDER_VIEWER))
    assert any(len(entry.balances) == 3 for entry in accounts)


def test_sorting_too_many_accounts_is_refused_with_hint(
    ask: RunQuery, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(account_balances, "SORTED_MAX", 5)
    with pytest.raises(Refused, match="Filter by bank"):
        ask(list_accounts_with_balances, SUPERVISOR, AccountQuery(asset="USD"))
    assert ask(list_accounts_with_balances, SUPERVISOR, AccountQuery())
