"""Each change of a limit, tier, asset or role is reported with its previous value, signer and
start. Past days show past values.
"""

import pytest

from tallystick.network.proofs.governance_records import latest_limits, setting_digest
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.transactions import NewAsset, NewLimit, NewRole, NewTier
from tallystick.services.database.queries.account_lookup import (
    find_accounts_near_limit,
    get_limit_usage,
    list_accounts,
)
from tallystick.services.database.queries.active_limits import get_current_limits, list_asset_codes
from tallystick.services.database.queries.governance_changes import (
    ChangeQuery,
    get_current_roles,
    list_governance_changes,
)
from tallystick.services.database.queries.periods import snapshot_as_of
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import ChangeKind
from tallystick.services.database.visibility import Viewer
from tests.books.ledgers import ALDER, BIRCH, CAP_MINOR, CENTRAL, AccountHolder, FakeLedger
from tests.books.populated_books import RunQuery

SUPERVISOR = Viewer("supervisor", everything=True)
DAY_MS = 86_400_000
CUSTOMERS: dict[str, AccountHolder] = {}
DAY_ENDS_MS: list[int] = []
"""The end time of each day of the test ledger."""


def fake_ledger() -> FakeLedger:
    """Return a ledger with three days of governance changes.

    On day 1, Alice nears her limit. On day 2, the limit is lowered. On day 3, it is lowered again,
    her tier changes, GBP is added, and Birch gets the compliance role.
    """
    ledger = FakeLedger()
    alice, bob = ledger.open(ALDER), ledger.open(BIRCH)
    CUSTOMERS.update(alice=alice, bob=bob)
    ledger.seal(ledger.make_issue(alice, 100_000_00))
    for _ in range(4):
        ledger.seal(ledger.make_transfer(alice, bob, CAP_MINOR))
    _advance_day(ledger)
    for minor in (4_000_00, 3_000_00):
        current_limit = latest_limits(ledger.limits())[1, "USD", 2]
        ledger.seal(
            ledger.changes(limits=(NewLimit(1, "USD", 2, minor, 0, setting_digest(current_limit)),))
        )
        _advance_day(ledger)
    gbp_limits = tuple(NewLimit(rule, "GBP", 3, 50_00, 0, ZERO) for rule in (1, 4))
    change = ledger.changes(
        assets=(NewAsset("GBP", CENTRAL, 10**9),),
        limits=gbp_limits,
        tiers=(NewTier(alice.account, 3, ZERO),),
        roles=(NewRole("compliance", ledger.get_root_holder(BIRCH).account, 0, ZERO),),
    )
    assert [outcome.status for outcome in ledger.seal(change)] == [1]
    return ledger


def _advance_day(ledger: FakeLedger) -> None:
    ledger.now_ms += DAY_MS
    ledger.seal()
    DAY_ENDS_MS.append(ledger.now_ms)


def query_at_day_end(snapshot: ReadSnapshot, day: int, query, *arguments):  # type: ignore[no-untyped-def]
    """Return the result of `query` as of the end of a day."""
    return query(snapshot_as_of(snapshot, DAY_ENDS_MS[day]), *arguments)


def test_limit_changes_report_previous_values(ask: RunQuery) -> None:
    page = ask(list_governance_changes, SUPERVISOR, ChangeQuery(asset="USD"))
    transitions = [
        (decision.before, decision.after) for change in page.lines for decision in change.decisions
    ]
    assert transitions == [(4_000_00, 3_000_00), (CAP_MINOR, 4_000_00)]
    newest = page.lines[0]
    assert (newest.account.bank, len(newest.keys)) == ("Central Bank", 1)
    assert newest.decisions[0].since_height == newest.place.height + 1


def test_one_change_can_set_limits_tier_asset_and_role(ask: RunQuery) -> None:
    first_page = ask(list_governance_changes, SUPERVISOR, ChangeQuery(limit=1))
    assert first_page.next == first_page.lines[0].place
    (change,) = first_page.lines
    kinds = [decision.kind for decision in change.decisions]
    assert kinds == [
        ChangeKind.LIMIT,
        ChangeKind.LIMIT,
        ChangeKind.TIER,
        ChangeKind.ASSET,
        ChangeKind.ROLE,
    ]
    _, _, tier, asset, role = change.decisions
    assert (tier.before, tier.after) == (2, 3)
    assert asset.asset is not None
    assert (asset.asset.code, asset.after) == ("GBP", 10**9)
    assert role.role == "compliance"
    assert [holder and holder.participant for holder in (role.holder_before, role.holder)] == [
        CENTRAL,
        BIRCH,
    ]
    next_page = ask(list_governance_changes, SUPERVISOR, ChangeQuery(before=first_page.next))
    assert len(next_page.lines) == 2


def test_tier_change_is_visible_only_to_customers_bank(ask: RunQuery) -> None:
    alice = CUSTOMERS["alice"].account
    alder, birch = Viewer("a", participant=ALDER), Viewer("b", participant=BIRCH)
    (change,) = ask(list_governance_changes, alder, ChangeQuery(account=alice)).lines
    assert [decision.after for decision in change.decisions] == [3]
    assert ask(list_governance_changes, birch, ChangeQuery(kind=ChangeKind.TIER)).lines == ()
    with pytest.raises(Refused):
        ask(list_governance_changes, birch, ChangeQuery(account=alice))


@pytest.mark.control(
    "AML same decision", "a query for a past day shows the rules in force on that day"
)
def test_past_day_shows_rules_in_force_on_that_day(ask: RunQuery) -> None:
    def query_cap(snapshot: ReadSnapshot, day: int) -> int:
        limits = query_at_day_end(snapshot, day, get_current_limits)
        return latest_limits(limits)[1, "USD", 2].limit_minor

    assert [ask(query_cap, day) for day in range(3)] == [CAP_MINOR, 4_000_00, 3_000_00]
    alder = Viewer("a", participant=ALDER)
    alice = CUSTOMERS["alice"].account
    for day, tier in ((0, 2), (2, 2)):
        accounts = ask(query_at_day_end, day, list_accounts, alder)
        assert {account.account: account.tier for account in accounts}[alice] == tier
    assert {account.account: account.tier for account in ask(list_accounts, alder)}[alice] == 3
    assert "GBP" not in ask(query_at_day_end, 2, list_asset_codes)
    assert "GBP" in ask(list_asset_codes)
    assert ask(query_at_day_end, 2, get_current_roles)["compliance"][0].participant == CENTRAL
    assert ask(get_current_roles)["compliance"][0].participant == BIRCH


def test_near_limit_account_is_listed_only_on_that_day(ask: RunQuery) -> None:
    alice = CUSTOMERS["alice"].account
    near = [
        [
            asset_usage.party.account
            for asset_usage in ask(query_at_day_end, day, find_accounts_near_limit, SUPERVISOR)
        ]
        for day in (0, 2)
    ]
    assert near == [[alice], []]
    assert ask(find_accounts_near_limit, SUPERVISOR) == ()

    def query_evening_usage(snapshot: ReadSnapshot) -> list[int]:
        evening = snapshot_as_of(snapshot, DAY_ENDS_MS[0] - DAY_MS + 1)
        return [
            asset_usage.used_minor for asset_usage in get_limit_usage(evening, SUPERVISOR, alice)
        ]

    assert ask(query_evening_usage) == [4 * CAP_MINOR]
