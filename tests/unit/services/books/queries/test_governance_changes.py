"""Each change of a limit, tier, asset or role is reported with its previous value, signer and
start. Past days show past values.
"""

import pytest

from tallystick.network.proofs.governance_records import latest, replaced
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.transactions import NewAsset, NewLimit, NewRole, NewTier
from tallystick.services.books.queries import (
    ChangeQuery,
    accounts_of,
    as_of,
    asset_codes,
    current_limits,
    current_roles,
    governance_changes_page,
    near_limits,
    usage,
)
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import ChangeKind
from tallystick.services.books.visibility import Viewer
from tests.books.ledgers import ALDER, BIRCH, CAP_MINOR, CENTRAL, Holder, Town
from tests.unit.services.books.queries.conftest import Ask

SUPERVISOR = Viewer("supervisor", everything=True)
DAY_MS = 86_400_000
PEOPLE: dict[str, Holder] = {}
NOONS: list[int] = []
"""The end time of each day of the test ledger."""


def town() -> Town:
    """Return a ledger with three days of governance changes.

    On day 1, Alice nears her limit. On day 2, the limit is lowered. On day 3, it is lowered again,
    her tier changes, GBP is added, and Birch gets the compliance role.
    """
    lived = Town()
    alice, bob = lived.open(ALDER), lived.open(BIRCH)
    PEOPLE.update(alice=alice, bob=bob)
    lived.raise_level()
    lived.seal(lived.issues(alice, 100_000_00))
    for _ in range(4):
        lived.seal(lived.pays(alice, bob, CAP_MINOR))
    _next_day(lived)
    for minor in (4_000_00, 3_000_00):
        before = latest(lived.limits())[1, "USD", 2]
        lived.seal(lived.changes(limits=(NewLimit(1, "USD", 2, minor, 0, replaced(before)),)))
        _next_day(lived)
    pounds = tuple(NewLimit(rule, "GBP", 3, 50_00, 0, ZERO) for rule in (1, 4))
    wish = lived.changes(
        assets=(NewAsset("GBP", CENTRAL, 10**9),),
        limits=pounds,
        tiers=(NewTier(alice.account, 3, ZERO),),
        roles=(NewRole("compliance", lived.root(BIRCH).account, 0, ZERO),),
    )
    assert [each.status for each in lived.seal(wish)] == [1]
    return lived


def _next_day(lived: Town) -> None:
    lived.now_ms += DAY_MS
    lived.seal()
    NOONS.append(lived.now_ms)


def then(look: ReadSnapshot, day: int, work, *arguments):  # type: ignore[no-untyped-def]
    """Return the result of `work` as of the end of a day."""
    return work(as_of(look, NOONS[day]), *arguments)


def test_of_two_changes_of_a_limit_both_are_told_with_what_was_before(ask: Ask) -> None:
    page = ask(governance_changes_page, SUPERVISOR, ChangeQuery(asset="USD"))
    told = [(each.before, each.after) for change in page.lines for each in change.decisions]
    assert told == [(4_000_00, 3_000_00), (CAP_MINOR, 4_000_00)]
    newest = page.lines[0]
    assert (newest.account.bank, len(newest.keys)) == ("Central Bank", 1)
    assert newest.decisions[0].since_height == newest.place.height + 1


def test_one_signature_may_change_an_asset_limits_a_tier_and_a_role(ask: Ask) -> None:
    whole = ask(governance_changes_page, SUPERVISOR, ChangeQuery(limit=1))
    assert whole.next == whole.lines[0].place
    (change,) = whole.lines
    kinds = [each.kind for each in change.decisions]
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
    assert [each and each.participant for each in (role.holder_before, role.holder)] == [CENTRAL, BIRCH]  # fmt: skip
    rest = ask(governance_changes_page, SUPERVISOR, ChangeQuery(before=whole.next))
    assert len(rest.lines) == 2


def test_the_tier_of_a_customer_is_told_to_his_bank_and_to_no_other(ask: Ask) -> None:
    alice = PEOPLE["alice"].account
    alder, birch = Viewer("a", participant=ALDER), Viewer("b", participant=BIRCH)
    (change,) = ask(governance_changes_page, alder, ChangeQuery(account=alice)).lines
    assert [each.after for each in change.decisions] == [3]
    assert ask(governance_changes_page, birch, ChangeQuery(kind=ChangeKind.TIER)).lines == ()
    with pytest.raises(Refused):
        ask(governance_changes_page, birch, ChangeQuery(account=alice))


@pytest.mark.control(
    "AML same decision", "a query for a past day shows the rules in force on that day"
)
def test_a_past_day_shows_the_limits_tiers_assets_and_roles_of_then(ask: Ask) -> None:
    def cap(look: ReadSnapshot, day: int) -> int:
        limits = then(look, day, current_limits)
        return latest(limits)[1, "USD", 2].limit_minor

    assert [ask(cap, day) for day in range(3)] == [CAP_MINOR, 4_000_00, 3_000_00]
    alder = Viewer("a", participant=ALDER)
    alice = PEOPLE["alice"].account
    for day, tier in ((0, 2), (2, 2)):
        known = ask(then, day, accounts_of, alder)
        assert {each.account: each.tier for each in known}[alice] == tier
    assert {each.account: each.tier for each in ask(accounts_of, alder)}[alice] == 3
    assert "GBP" not in ask(then, 2, asset_codes)
    assert "GBP" in ask(asset_codes)
    assert ask(then, 2, current_roles)["compliance"][0].participant == CENTRAL
    assert ask(current_roles)["compliance"][0].participant == BIRCH


def test_who_was_near_a_limit_stands_under_his_own_day_alone(ask: Ask) -> None:
    alice = PEOPLE["alice"].account
    near = [[each.party.account for each in ask(then, day, near_limits, SUPERVISOR)] for day in (0, 2)]  # fmt: skip
    assert near == [[alice], []]
    assert ask(near_limits, SUPERVISOR) == ()

    def evening(look: ReadSnapshot) -> list[int]:
        before = as_of(look, NOONS[0] - DAY_MS + 1)
        return [each.used_minor for each in usage(before, SUPERVISOR, alice)]

    assert ask(evening) == [4 * CAP_MINOR]
