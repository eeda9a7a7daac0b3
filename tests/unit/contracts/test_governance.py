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
    decode_limits,
    latest_limits,
    role_key,
    setting_digest,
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
from tests.unit.contracts.ledger import (
    BANK_A,
    BANK_B,
    CAP,
    CENTRAL_BANK,
    LIMIT,
    FundedLedger,
    make_funded_ledger,
    make_genesis,
    make_witnesses,
    rejection_reason,
)
from tests.unit.contracts.member_changes import make_change as change_members

DAY_MS = 86_400_000
R01, R04 = 1, 4


@dataclass
class GovernanceHarness:
    """A test ledger at protocol level 2 with helpers for building changes. The central bank's root
    account is the governor.
    """

    fake_ledger: FundedLedger

    def __post_init__(self) -> None:
        self.ledger = self.fake_ledger.ledger
        self.ledger.upgrade_to(2)
        self.alice, self.bob = AccountId(self.fake_ledger.alice), AccountId(self.fake_ledger.bob)

    def change(
        self,
        *parts: NewLimit | NewTier | NewAsset | NewRole,
        account: bytes | None = None,
        signer: str = "cb",
    ) -> Change:
        """Build a `Change` from the given parts, sorted. The governor signs it unless another
        account is given.
        """
        select_parts = lambda kind: [part for part in parts if isinstance(part, kind)]  # noqa: E731
        return Change(
            self.ledger.chain,
            0,
            AccountId(account or self.ledger.root(CENTRAL_BANK)),
            self.ledger.new_id(),
            self.ledger.until(),
            bytes(32),
            tuple(
                sorted(select_parts(NewLimit), key=lambda part: (part.rule, part.asset, part.tier))
            ),
            tuple(sorted(select_parts(NewTier), key=lambda part: part.holder)),
            tuple(sorted(select_parts(NewAsset), key=lambda part: part.code)),
            tuple(sorted(select_parts(NewRole), key=lambda part: part.role)),
            make_witnesses(signer),
        )

    def new_limit(
        self, limit_minor: int, rule: int = R01, asset: str = "USD", tier: int = 2, at: int = 0
    ) -> NewLimit:
        """Build a limit that replaces the current one."""
        current = latest_limits(decode_limits(self.ledger.records[RULES_KEY])).get(
            (rule, asset, tier)
        )
        return NewLimit(rule, asset, tier, limit_minor, at, setting_digest(current))

    def tier(self, holder: bytes, tier: int) -> NewTier:
        record = self.ledger.records.get(tier_key(holder))
        current = None if record is None else TIER.decode(record)
        return NewTier(AccountId(holder), tier, setting_digest(current))

    def new_role(self, role: str, holder: bytes, after_ms: int = 0) -> NewRole:
        record = self.ledger.records.get(role_key(role))
        current = None if record is None else ROLE.decode(record)
        return NewRole(role, AccountId(holder), after_ms, setting_digest(current))

    def run_block(self, *transactions: Transaction) -> list[RejectReason | None]:
        return [rejection_reason(outcome) for outcome in self.ledger.execute(*transactions)]

    def pays(self, amount_minor: int, asset: str = "USD") -> RejectReason | None:
        """Pay from Alice to Bob in a separate block, and return the rejection reason, if any."""
        return self.run_block(
            self.ledger.pays(self.alice, self.bob, amount_minor, "alice", asset=asset)
        )[0]


@pytest.fixture
def governance() -> GovernanceHarness:
    return GovernanceHarness(make_funded_ledger())


def test_new_limit_applies_from_next_block(governance: GovernanceHarness) -> None:
    ledger = governance.ledger
    over_limit = ledger.pays(governance.alice, governance.bob, CAP + 1, "alice")
    assert governance.run_block(governance.change(governance.new_limit(CAP + 1)), over_limit) == [
        None,
        RejectReason.CAP_PER_PAYMENT,
    ]
    assert governance.pays(CAP + 1) is None
    assert governance.pays(CAP + 2) is RejectReason.CAP_PER_PAYMENT


def test_limit_can_be_scheduled_for_later_height(governance: GovernanceHarness) -> None:
    from_height = governance.ledger.height + 4
    assert governance.run_block(governance.change(governance.new_limit(10, at=from_height))) == [
        None
    ]
    assert [governance.pays(11) for _ in range(4)] == [
        None,
        None,
        RejectReason.CAP_PER_PAYMENT,
        RejectReason.CAP_PER_PAYMENT,
    ]


@pytest.mark.control("PCI 10.2.1.2", "the ledger records who signed each rule change")
def test_limit_record_stores_start_height_and_signer(governance: GovernanceHarness) -> None:
    change = governance.change(governance.new_limit(700))
    governance.run_block(change)
    limits = latest_limits(decode_limits(governance.ledger.records[RULES_KEY]))
    expected = Limit(R01, 2, governance.ledger.height + 1, "USD", 2, 700, change.account, change.id)
    assert limits[R01, "USD", 2] == expected
    assert limits[R04, "USD", 2] == Limit(R04, 1, 0, "USD", 2, LIMIT)


def test_second_change_to_same_value_in_block_is_rejected_as_stale(
    governance: GovernanceHarness,
) -> None:
    first, second = (
        governance.change(governance.new_limit(100)),
        governance.change(governance.new_limit(900)),
    )
    assert governance.run_block(first, second) == [None, RejectReason.STALE]
    assert governance.pays(101) is RejectReason.CAP_PER_PAYMENT


def test_change_is_stale_even_if_value_was_restored(governance: GovernanceHarness) -> None:
    stale_changes = [
        governance.change(governance.new_limit(900)),
        governance.change(governance.tier(governance.alice, 1)),
        governance.change(governance.new_role(COMPLIANCE, governance.ledger.root(BANK_A))),
    ]
    for limit, tier in ((100, 3), (CAP, 2)):
        assert governance.run_block(
            governance.change(governance.new_limit(limit), governance.tier(governance.alice, tier))
        ) == [None]
    holder = governance.new_role(COMPLIANCE, governance.ledger.root(CENTRAL_BANK))
    assert governance.run_block(governance.change(holder)) == [None]
    assert governance.run_block(*stale_changes) == [RejectReason.STALE] * 3


def test_governance_change_is_applied_atomically(governance: GovernanceHarness) -> None:
    before = dict(governance.ledger.records)
    stale = NewTier(governance.bob, 3, b"\x01" * 32)
    change = governance.change(governance.new_limit(1), governance.tier(governance.alice, 0), stale)
    assert governance.run_block(change) == [RejectReason.STALE]
    assert governance.ledger.records[RULES_KEY] == before[RULES_KEY]
    assert governance.ledger.accounts[governance.alice].tier == 2


def test_new_tier_applies_to_next_transaction(
    governance: GovernanceHarness,
) -> None:
    large_payments = [
        governance.ledger.pays(governance.alice, governance.bob, CAP + excess, "alice")
        for excess in (1, 2)
    ]
    tier_change = governance.change(governance.tier(governance.alice, 3))
    reasons = governance.run_block(large_payments[0], tier_change, large_payments[1])
    assert reasons == [RejectReason.CAP_PER_PAYMENT, None, None]


def test_new_asset_can_be_issued_and_enforces_limits(governance: GovernanceHarness) -> None:
    ledger = governance.ledger
    change = governance.change(
        NewAsset("JPY", BANK_B, 5_000),
        *(governance.new_limit(limit, rule, "JPY") for rule, limit in ((R01, 300), (R04, 400))),
    )
    issue = ledger.build_issue(governance.alice, 1_000, "JPY", BANK_B, "b")
    assert governance.run_block(change, issue) == [None, None]
    assert ASSET.decode(ledger.records[asset_key("JPY")]) == Asset(1, 0, BANK_B, 5_000, 1_000)
    assert [governance.pays(amount, "JPY") for amount in (301, 300, 101)] == [
        RejectReason.CAP_PER_PAYMENT,
        None,
        RejectReason.ROLLING_TOTAL,
    ]


def test_invalid_new_asset_is_rejected_with_reason(governance: GovernanceHarness) -> None:
    gbp, limits = (
        NewAsset("GBP", CENTRAL_BANK, 9),
        [governance.new_limit(1, rule, "GBP") for rule in (R01, R04)],
    )
    assert governance.run_block(
        governance.change(NewAsset("USD", CENTRAL_BANK, 9), *limits),
        governance.change(NewAsset("GBP", ParticipantId(77), 9), *limits),
        governance.change(gbp, limits[0]),
        governance.change(gbp, limits[0], governance.new_limit(1, R04, "GBP", tier=1)),
        governance.change(gbp, *limits),
        governance.change(gbp, *limits),
    ) == [
        RejectReason.ASSET_EXISTS,
        RejectReason.UNKNOWN_PARTICIPANT,
        RejectReason.MISSING_LIMITS,
        RejectReason.MISSING_LIMITS,
        None,
        RejectReason.ASSET_EXISTS,
    ]


def test_asset_count_is_limited() -> None:
    codes = [f"AS{number}" for number in range(bounds.ASSETS_MAX - 4)]
    entries = tuple(AssetEntry(code, 2, CENTRAL_BANK, 10**6) for code in ("EUR", "USD", *codes))
    harness = GovernanceHarness(make_funded_ledger(replace(make_genesis(), assets=entries)))
    changes = [
        harness.change(
            NewAsset(code, CENTRAL_BANK, 9),
            harness.new_limit(1, R01, code),
            harness.new_limit(1, R04, code),
        )
        for code in ("GBP", "JPY", "CHF")
    ]
    assert harness.run_block(*changes) == [None, None, RejectReason.TOO_MANY_ASSETS]


def test_invalid_limit_is_rejected_with_reason(governance: GovernanceHarness) -> None:
    assert governance.run_block(
        governance.change(governance.new_limit(1, rule=5)),
        governance.change(governance.new_limit(1, asset="GBP")),
        governance.change(NewLimit(R01, "USD", 2, 1, 0, ZERO)),
        governance.change(NewLimit(R01, "USD", 0, 1, 0, ZERO)),
    ) == [RejectReason.UNKNOWN_RULE, RejectReason.UNKNOWN_ASSET, RejectReason.STALE, None]


def test_number_of_stored_limits_is_capped(governance: GovernanceHarness) -> None:
    """Each change takes effect at a later height than the previous one, so none can be
    discarded.
    """
    scheduled = tuple(
        Limit(R01, version, 1_000_000 + version, "USD", 2, 1) for version in range(1, LIMITS_MAX)
    )
    governance.ledger.records[RULES_KEY] = LIMITS.encode(LimitsRecord(2, scheduled))
    at_limit, over_limit = (
        governance.change(governance.new_limit(1, tier=tier)) for tier in (0, 1)
    )
    assert governance.run_block(at_limit, over_limit) == [None, RejectReason.TOO_MANY_LIMITS]
    assert governance.run_block(governance.change(governance.new_limit(1))) == [None]
    assert (
        len(decode_limits(governance.ledger.records[RULES_KEY])) == 2
    )  # the later change supersedes all pending ones


def test_role_and_tier_changes_reject_unknown_holder_or_role(governance: GovernanceHarness) -> None:
    unknown_account = b"\xee" * 20
    assert governance.run_block(
        governance.change(governance.tier(unknown_account, 1)),
        governance.change(governance.new_role(COMPLIANCE, unknown_account)),
        governance.change(governance.new_role("treasurer", governance.alice)),
    ) == [RejectReason.UNKNOWN_HOLDER, RejectReason.UNKNOWN_HOLDER, RejectReason.UNKNOWN_ROLE]


@pytest.mark.control(
    "PCI 7.2.2",
    "only the compliance role changes limits, and only the governor changes validators and assets",
)
def test_each_role_can_make_only_its_own_changes(governance: GovernanceHarness) -> None:
    """Once Alice has the compliance role, only she can change limits and tiers. The governor keeps
    all other powers.
    """
    as_alice = {"account": governance.alice, "signer": "alice"}
    assert governance.run_block(governance.change(governance.new_limit(1), **as_alice)) == [
        RejectReason.NOT_PERMITTED
    ]
    assert governance.run_block(
        governance.change(governance.new_role(COMPLIANCE, governance.alice))
    ) == [None]
    asset_parts = [
        NewAsset("GBP", BANK_A, 9),
        governance.new_limit(1, R01, "GBP"),
        governance.new_limit(1, R04, "GBP"),
    ]
    assert governance.run_block(
        governance.change(governance.new_limit(1)),
        governance.change(governance.tier(governance.bob, 1)),
        governance.change(governance.new_role(GOVERNOR, governance.alice), **as_alice),
        governance.change(**as_alice),
        governance.change(*asset_parts, **as_alice),
        governance.change(*asset_parts, governance.new_limit(1)),
        governance.change(*asset_parts),
        governance.change(governance.new_limit(1), governance.tier(governance.bob, 1), **as_alice),
    ) == [RejectReason.NOT_PERMITTED] * 6 + [None, None]


def test_new_governor_can_change_validators_after_handover(governance: GovernanceHarness) -> None:
    ledger = governance.ledger
    assert governance.run_block(
        governance.change(governance.new_role(GOVERNOR, ledger.root(BANK_A)))
    ) == [None]
    spare = (SpareEntry(NodeId(50), BANK_A),)
    assert governance.run_block(change_members(ledger, spares=spare)) == [
        RejectReason.NOT_PERMITTED
    ]
    assert governance.run_block(change_members(ledger, spares=spare, by=BANK_A)) == [None]


def test_successor_takes_over_after_governor_inactivity(governance: GovernanceHarness) -> None:
    ledger = governance.ledger
    build_takeover = lambda: governance.change(  # noqa: E731
        governance.new_role(GOVERNOR, governance.alice), account=governance.alice, signer="alice"
    )
    assert governance.run_block(build_takeover()) == [RejectReason.NOT_PERMITTED]
    assert governance.run_block(
        governance.change(governance.new_role(SUCCESSOR, governance.alice, DAY_MS))
    ) == [None]
    ledger.time_ms += DAY_MS - 1
    assert governance.run_block(build_takeover()) == [RejectReason.GOVERNOR_ACTIVE]
    # an empty change shows that the governor is active
    assert governance.run_block(governance.change()) == [None]
    ledger.time_ms += DAY_MS - 1
    assert governance.run_block(build_takeover()) == [RejectReason.GOVERNOR_ACTIVE]
    ledger.time_ms += 1
    takeover_with_limit = governance.change(
        governance.new_role(GOVERNOR, governance.alice),
        governance.new_limit(1),
        account=governance.alice,
        signer="alice",
    )
    assert governance.run_block(takeover_with_limit, build_takeover()) == [
        RejectReason.NOT_PERMITTED,
        None,
    ]
    assert governance.run_block(governance.change()) == [RejectReason.NOT_PERMITTED]


def test_invalid_change_fields_give_clear_errors(governance: GovernanceHarness) -> None:
    limit, role = governance.new_limit(1), governance.new_role(SUCCESSOR, governance.alice, DAY_MS)
    change = governance.change(limit, role)
    assert change.find_field_error() is None
    assert "limits must be unique and sorted" in str(
        replace(change, limits=(limit, limit)).find_field_error()
    )
    short_delay = replace(role, after_ms=DAY_MS - 1)
    assert "at least one day" in str(replace(change, roles=(short_delay,)).find_field_error())
    wrong_role = replace(role, role=COMPLIANCE)
    assert "only to the successor" in str(replace(change, roles=(wrong_role,)).find_field_error())


def test_largest_change_round_trips(governance: GovernanceHarness) -> None:
    max_value, code = 2**63 - 1, "A" * bounds.ASSET_CODE_LENGTH_MAX
    largest = Change(
        2**52 - 1,
        2**16 - 1,
        governance.alice,
        bytes(32),
        bounds.TIME_MS_MAX,
        bytes(32),
        (NewLimit(4, code, 3, max_value, max_value, bytes(32)),) * bounds.LIMITS_CHANGED_MAX,
        (NewTier(governance.alice, 3, bytes(32)),) * bounds.TIERS_CHANGED_MAX,
        (NewAsset(code, 2**32 - 1, max_value),) * bounds.ASSETS_ADDED_MAX,
        (NewRole("a" * 24, governance.alice, bounds.TIME_MS_MAX, bytes(32)),)
        * bounds.ROLES_CHANGED_MAX,
        make_witnesses(*"abcdefghij"),
    )
    assert decode(encode(largest)) == largest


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
def test_active_rules_match_full_change_history(
    wishes: list[tuple[int, int, int, int, bool]],
) -> None:
    """At every height, the limit in force is the most recent change that has taken effect."""
    harness = GovernanceHarness(make_funded_ledger())
    history = [
        (limit.rule, limit.tier, limit.from_height, limit.limit_minor)
        for limit in decode_limits(harness.ledger.records[RULES_KEY])
        if limit.asset == "USD"
    ]
    for rule, tier, limit, ahead, is_current in wishes:
        height = harness.ledger.height + ahead
        new_limit = harness.new_limit(limit, rule, tier=tier, at=height)
        if is_current:
            assert harness.run_block(harness.change(new_limit)) == [None]
            history.append((rule, tier, max(height, harness.ledger.height + 1), limit))
        else:
            stale_limit = NewLimit(rule, "USD", tier, limit, height, b"\x01" * 32)
            assert harness.run_block(harness.change(stale_limit)) == [RejectReason.STALE]
        for offset in range(1, 14):
            query_height = harness.ledger.height + offset
            rules = active_rules(harness.ledger.records[RULES_KEY], query_height)
            expected = {
                (rule, tier): minor
                for rule, tier, from_height, minor in history
                if from_height <= query_height
            }
            for query_tier in range(4):
                current = rules.get(("USD", query_tier))
                cap = current.cap.limit_minor if current and current.cap else None
                rolling = current.rolling.limit_minor if current and current.rolling else None
                assert (cap, rolling) == (
                    expected.get((R01, query_tier)),
                    expected.get((R04, query_tier)),
                )
