"""Tests for governance changes on a running ledger: each rejection reason, two changes in one
block, and values that are changed and later restored.
"""

from dataclasses import dataclass

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from tallystick.contracts.aml.active_limits import active_rules
from tallystick.contracts.state import ASSET, Asset, asset_key
from tallystick.network.proofs.governance_records import (
    COMPLIANCE,
    GOVERNOR,
    LIMITS,
    LIMITS_MAX,
    ROLE,
    RULES_KEY,
    SUCCESSOR,
    TIER,
    Limit,
    LimitsRecord,
    latest,
    limits_in,
    replaced,
    role_key,
    tier_key,
)
from tallystick.network.wire import bounds
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.genesis import AssetEntry
from tallystick.network.wire.ids import AccountId, NodeId, ParticipantId
from tallystick.network.wire.membership import SpareEntry
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import (
    Change,
    NewAsset,
    NewLimit,
    NewRole,
    NewTier,
    Transaction,
)
from tallystick.network.wire.transactions.codec import decode, encode
from tallystick.network.wire.transactions.field_checks import field_fault
from tests.unit.contracts.ledger import (
    BANK_A,
    BANK_B,
    CAP,
    CENTRAL_BANK,
    LIMIT,
    Town,
    genesis_of,
    reason_of,
    signed_by,
    town,
)
from tests.unit.contracts.test_membership import change as change_members

DAY_MS = 86_400_000
R01, R04 = 1, 4


@dataclass
class Office:
    """A test ledger at protocol level 2 with helpers for building changes. The central bank's root
    account is the governor.
    """

    town: Town

    def __post_init__(self) -> None:
        self.ledger = self.town.ledger
        self.ledger.raise_to(2)
        self.alice, self.bob = AccountId(self.town.alice), AccountId(self.town.bob)

    def change(
        self,
        *parts: NewLimit | NewTier | NewAsset | NewRole,
        account: bytes | None = None,
        signer: str = "cb",
    ) -> Change:
        """Build a `Change` from the given parts, sorted. The governor signs it unless another
        account is given.
        """
        of = lambda kind: [each for each in parts if isinstance(each, kind)]  # noqa: E731
        return Change(
            self.ledger.chain,
            0,
            AccountId(account or self.ledger.root(CENTRAL_BANK)),
            self.ledger.fresh_id(),
            self.ledger.until(),
            bytes(32),
            tuple(sorted(of(NewLimit), key=lambda each: (each.rule, each.asset, each.tier))),
            tuple(sorted(of(NewTier), key=lambda each: each.holder)),
            tuple(sorted(of(NewAsset), key=lambda each: each.code)),
            tuple(sorted(of(NewRole), key=lambda each: each.role)),
            signed_by(signer),
        )

    def limit(
        self, limit_minor: int, rule: int = R01, asset: str = "USD", tier: int = 2, at: int = 0
    ) -> NewLimit:
        """Build a limit that replaces the current one."""
        now = latest(limits_in(self.ledger.records[RULES_KEY])).get((rule, asset, tier))
        return NewLimit(rule, asset, tier, limit_minor, at, replaced(now))

    def tier(self, holder: bytes, tier: int) -> NewTier:
        record = self.ledger.records.get(tier_key(holder))
        now = None if record is None else TIER.decode(record)
        return NewTier(AccountId(holder), tier, replaced(now))

    def role(self, role: str, holder: bytes, after_ms: int = 0) -> NewRole:
        record = self.ledger.records.get(role_key(role))
        now = None if record is None else ROLE.decode(record)
        return NewRole(role, AccountId(holder), after_ms, replaced(now))

    def said(self, *transactions: Transaction) -> list[RejectReason | None]:
        return [reason_of(outcome) for outcome in self.ledger.play(*transactions)]

    def pays(self, amount_minor: int, asset: str = "USD") -> RejectReason | None:
        """Pay from Alice to Bob in a separate block, and return the rejection reason, if any."""
        return self.said(
            self.ledger.pays(self.alice, self.bob, amount_minor, "alice", asset=asset)
        )[0]


@pytest.fixture
def office() -> Office:
    return Office(town())


def test_a_new_limit_holds_from_the_next_block_on(office: Office) -> None:
    ledger = office.ledger
    over = ledger.pays(office.alice, office.bob, CAP + 1, "alice")
    assert office.said(office.change(office.limit(CAP + 1)), over) == [
        None,
        RejectReason.CAP_PER_PAYMENT,
    ]
    assert office.pays(CAP + 1) is None
    assert office.pays(CAP + 2) is RejectReason.CAP_PER_PAYMENT


def test_a_limit_can_be_set_for_a_later_height(office: Office) -> None:
    begins = office.ledger.height + 4
    assert office.said(office.change(office.limit(10, at=begins))) == [None]
    assert [office.pays(11) for _ in range(4)] == [None, None, RejectReason.CAP_PER_PAYMENT, RejectReason.CAP_PER_PAYMENT]  # fmt: skip


@pytest.mark.control("PCI 10.2.1.2", "the ledger records who signed each rule change")
def test_the_record_says_since_when_a_limit_holds_and_who_signed_it(office: Office) -> None:
    change = office.change(office.limit(700))
    office.said(change)
    limits = latest(limits_in(office.ledger.records[RULES_KEY]))
    now = Limit(R01, 2, office.ledger.height + 1, "USD", 2, 700, change.account, change.id)
    assert limits[R01, "USD", 2] == now
    assert limits[R04, "USD", 2] == Limit(R04, 1, 0, "USD", 2, LIMIT)


def test_of_two_changes_of_one_value_in_a_block_the_second_is_stale(office: Office) -> None:
    first, second = office.change(office.limit(100)), office.change(office.limit(900))
    assert office.said(first, second) == [None, RejectReason.STALE]
    assert office.pays(101) is RejectReason.CAP_PER_PAYMENT


def test_a_value_that_went_away_and_came_back_is_another_one(office: Office) -> None:
    old = [
        office.change(office.limit(900)),
        office.change(office.tier(office.alice, 1)),
        office.change(office.role(COMPLIANCE, office.ledger.root(BANK_A))),
    ]
    for limit, tier in ((100, 3), (CAP, 2)):
        assert office.said(office.change(office.limit(limit), office.tier(office.alice, tier))) == [
            None
        ]
    holder = office.role(COMPLIANCE, office.ledger.root(CENTRAL_BANK))
    assert office.said(office.change(holder)) == [None]
    assert office.said(*old) == [RejectReason.STALE] * 3


def test_a_change_settles_whole_or_not_at_all(office: Office) -> None:
    before = dict(office.ledger.records)
    stale = NewTier(office.bob, 3, b"\x01" * 32)
    wish = office.change(office.limit(1), office.tier(office.alice, 0), stale)
    assert office.said(wish) == [RejectReason.STALE]
    assert office.ledger.records[RULES_KEY] == before[RULES_KEY]
    assert office.ledger.accounts[office.alice].tier == 2


def test_an_account_gets_the_limits_of_its_new_tier_with_the_next_transaction(
    office: Office,
) -> None:
    large = [office.ledger.pays(office.alice, office.bob, CAP + each, "alice") for each in (1, 2)]
    raised = office.change(office.tier(office.alice, 3))
    said = office.said(large[0], raised, large[1])
    assert said == [RejectReason.CAP_PER_PAYMENT, None, None]


def test_a_new_asset_comes_with_its_limits_and_can_be_issued_and_paid(office: Office) -> None:
    ledger = office.ledger
    wish = office.change(
        NewAsset("JPY", BANK_B, 5_000),
        *(office.limit(limit, rule, "JPY") for rule, limit in ((R01, 300), (R04, 400))),
    )
    issue = ledger.issues(office.alice, 1_000, "JPY", BANK_B, "b")
    assert office.said(wish, issue) == [None, None]
    assert ASSET.decode(ledger.records[asset_key("JPY")]) == Asset(1, 0, BANK_B, 5_000, 1_000)
    assert [office.pays(amount, "JPY") for amount in (301, 300, 101)] == [
        RejectReason.CAP_PER_PAYMENT,
        None,
        RejectReason.ROLLING_TOTAL,
    ]


def test_a_new_asset_is_refused_for_each_reason(office: Office) -> None:
    gbp, limits = (
        NewAsset("GBP", CENTRAL_BANK, 9),
        [office.limit(1, rule, "GBP") for rule in (R01, R04)],
    )
    assert office.said(
        office.change(NewAsset("USD", CENTRAL_BANK, 9), *limits),
        office.change(NewAsset("GBP", ParticipantId(77), 9), *limits),
        office.change(gbp, limits[0]),
        office.change(gbp, limits[0], office.limit(1, R04, "GBP", tier=1)),
        office.change(gbp, *limits),
        office.change(gbp, *limits),
    ) == [
        RejectReason.ASSET_EXISTS,
        RejectReason.UNKNOWN_PARTICIPANT,
        RejectReason.MISSING_LIMITS,
        RejectReason.MISSING_LIMITS,
        None,
        RejectReason.ASSET_EXISTS,
    ]


def test_a_ledger_has_64_assets_and_no_more() -> None:
    codes = [f"AS{number}" for number in range(bounds.ASSETS_MAX - 4)]
    entries = tuple(AssetEntry(code, 2, CENTRAL_BANK, 10**6) for code in ("EUR", "USD", *codes))
    office = Office(town(replace(genesis_of(), assets=entries)))
    added = [
        office.change(
            NewAsset(code, CENTRAL_BANK, 9),
            office.limit(1, R01, code),
            office.limit(1, R04, code),
        )
        for code in ("GBP", "JPY", "CHF")
    ]
    assert office.said(*added) == [None, None, RejectReason.TOO_MANY_ASSETS]


def test_limits_are_refused_for_each_reason(office: Office) -> None:
    assert office.said(
        office.change(office.limit(1, rule=5)),
        office.change(office.limit(1, asset="GBP")),
        office.change(NewLimit(R01, "USD", 2, 1, 0, ZERO)),
        office.change(NewLimit(R01, "USD", 0, 1, 0, ZERO)),
    ) == [RejectReason.UNKNOWN_RULE, RejectReason.UNKNOWN_ASSET, RejectReason.STALE, None]


def test_a_ledger_keeps_a_thousand_limits_and_no_more(office: Office) -> None:
    """Each change takes effect at a later height than the previous one, so none can be
    discarded.
    """
    waiting = tuple(
        Limit(R01, version, 1_000_000 + version, "USD", 2, 1) for version in range(1, LIMITS_MAX)
    )
    office.ledger.records[RULES_KEY] = LIMITS.encode(LimitsRecord(2, waiting))
    last, over = (office.change(office.limit(1, tier=tier)) for tier in (0, 1))
    assert office.said(last, over) == [None, RejectReason.TOO_MANY_LIMITS]
    assert office.said(office.change(office.limit(1))) == [None]
    assert (
        len(limits_in(office.ledger.records[RULES_KEY])) == 2
    )  # the later change supersedes all pending ones


def test_roles_and_tiers_are_refused_for_an_account_that_does_not_exist(office: Office) -> None:
    nobody = b"\xee" * 20
    assert office.said(
        office.change(office.tier(nobody, 1)),
        office.change(office.role(COMPLIANCE, nobody)),
        office.change(office.role("treasurer", office.alice)),
    ) == [RejectReason.UNKNOWN_HOLDER, RejectReason.UNKNOWN_HOLDER, RejectReason.UNKNOWN_ROLE]


@pytest.mark.control(
    "PCI 7.2.2",
    "only the compliance role changes limits, and only the governor changes validators and assets",
)
def test_each_role_decides_what_is_its_own(office: Office) -> None:
    """Once Alice has the compliance role, only she can change limits and tiers. The governor keeps
    all other powers.
    """
    mine = {"account": office.alice, "signer": "alice"}
    assert office.said(office.change(office.limit(1), **mine)) == [RejectReason.NOT_PERMITTED]
    assert office.said(office.change(office.role(COMPLIANCE, office.alice))) == [None]
    asset = [
        NewAsset("GBP", BANK_A, 9),
        office.limit(1, R01, "GBP"),
        office.limit(1, R04, "GBP"),
    ]
    assert office.said(
        office.change(office.limit(1)),
        office.change(office.tier(office.bob, 1)),
        office.change(office.role(GOVERNOR, office.alice), **mine),
        office.change(**mine),
        office.change(*asset, **mine),
        office.change(*asset, office.limit(1)),
        office.change(*asset),
        office.change(office.limit(1), office.tier(office.bob, 1), **mine),
    ) == [RejectReason.NOT_PERMITTED] * 6 + [None, None]


def test_the_governor_can_hand_over_and_the_next_one_changes_members(office: Office) -> None:
    ledger = office.ledger
    assert office.said(office.change(office.role(GOVERNOR, ledger.root(BANK_A)))) == [None]
    spare = (SpareEntry(NodeId(50), BANK_A),)
    assert office.said(change_members(ledger, spares=spare)) == [RejectReason.NOT_PERMITTED]
    assert office.said(change_members(ledger, spares=spare, by=BANK_A)) == [None]


def test_a_successor_takes_over_once_the_governor_has_been_silent(office: Office) -> None:
    ledger = office.ledger
    takes = lambda: office.change(  # noqa: E731
        office.role(GOVERNOR, office.alice), account=office.alice, signer="alice"
    )
    assert office.said(takes()) == [RejectReason.NOT_PERMITTED]
    assert office.said(office.change(office.role(SUCCESSOR, office.alice, DAY_MS))) == [None]
    ledger.time_ms += DAY_MS - 1
    assert office.said(takes()) == [RejectReason.GOVERNOR_ACTIVE]
    # an empty change shows that the governor is active
    assert office.said(office.change()) == [None]
    ledger.time_ms += DAY_MS - 1
    assert office.said(takes()) == [RejectReason.GOVERNOR_ACTIVE]
    ledger.time_ms += 1
    more = office.change(office.role(GOVERNOR, office.alice), office.limit(1), account=office.alice, signer="alice")  # fmt: skip
    assert office.said(more, takes()) == [RejectReason.NOT_PERMITTED, None]
    assert office.said(office.change()) == [RejectReason.NOT_PERMITTED]


def test_faults_of_the_bytes_are_named(office: Office) -> None:
    limit, role = office.limit(1), office.role(SUCCESSOR, office.alice, DAY_MS)
    wish = office.change(limit, role)
    assert field_fault(wish) is None
    assert "limits must be unique and sorted" in str(
        field_fault(replace(wish, limits=(limit, limit)))
    )
    short = replace(role, after_ms=DAY_MS - 1)
    assert "at least one day" in str(field_fault(replace(wish, roles=(short,))))
    other = replace(role, role=COMPLIANCE)
    assert "only to the successor" in str(field_fault(replace(wish, roles=(other,))))


def test_the_largest_change_fits_a_transaction(office: Office) -> None:
    most, code = 2**63 - 1, "A" * bounds.ASSET_CODE_LENGTH_MAX
    full = Change(
        2**52 - 1, 2**16 - 1, office.alice, bytes(32), bounds.TIME_MS_MAX, bytes(32),
        (NewLimit(4, code, 3, most, most, bytes(32)),) * bounds.LIMITS_CHANGED_MAX,
        (NewTier(office.alice, 3, bytes(32)),) * bounds.TIERS_CHANGED_MAX,
        (NewAsset(code, 2**32 - 1, most),) * bounds.ASSETS_ADDED_MAX,
        (NewRole("a" * 24, office.alice, bounds.TIME_MS_MAX, bytes(32)),) * bounds.ROLES_CHANGED_MAX,
        signed_by(*"abcdefghij"),
    )  # fmt: skip
    assert decode(encode(full)) == full


@given(
    st.lists(
        st.tuples(
            st.sampled_from([R01, R04]),
            st.integers(0, 3),
            st.integers(0, 50),
            st.integers(0, 12),
            st.booleans(),
        ),
        max_size=25,
    )
)
@settings(max_examples=40, deadline=None)
def test_the_record_means_the_same_as_a_list_that_forgets_nothing(
    wishes: list[tuple[int, int, int, int, bool]],
) -> None:
    """At every height, the limit in force is the most recent change that has taken effect."""
    office = Office(town())
    decided = [
        (limit.rule, limit.tier, limit.from_height, limit.limit_minor)
        for limit in limits_in(office.ledger.records[RULES_KEY])
        if limit.asset == "USD"
    ]
    for rule, tier, limit, ahead, honest in wishes:
        height = office.ledger.height + ahead
        wish = office.limit(limit, rule, tier=tier, at=height)
        if honest:
            assert office.said(office.change(wish)) == [None]
            decided.append((rule, tier, max(height, office.ledger.height + 1), limit))
        else:
            wrong = NewLimit(rule, "USD", tier, limit, height, b"\x01" * 32)
            assert office.said(office.change(wrong)) == [RejectReason.STALE]
        for later in range(1, 14):
            at = office.ledger.height + later
            rules = active_rules(office.ledger.records[RULES_KEY], at)
            plain = {(rule, tier): minor for rule, tier, begins, minor in decided if begins <= at}
            for of_tier in range(4):
                now = rules.get(("USD", of_tier))
                cap = now.cap.limit_minor if now and now.cap else None
                rolling = now.rolling.limit_minor if now and now.rolling else None
                assert (cap, rolling) == (plain.get((R01, of_tier)), plain.get((R04, of_tier)))
