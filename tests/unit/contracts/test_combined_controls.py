"""Level 8 keeps each control where it meets another feature, and level 7 stays as it was."""

from types import SimpleNamespace

import pytest

from tallystick.contracts import blocked_amounts
from tallystick.contracts.aml.restriction_changes import OVERFLOW_REFERENCE
from tallystick.contracts.aml.rule_outcome import HOLD
from tallystick.contracts.hold_terms import AWAITED_RESULT, HOLD_TERMS
from tallystick.contracts.queues import former_accounts
from tallystick.network.proofs.trust import Trust
from tallystick.network.wire import bounds
from tallystick.network.wire.transactions import (
    NO_ACCOUNT,
    Change,
    LiftEpochLimit,
    NewAsset,
    Ruling,
)
from tallystick.network.wire.transactions.banks import BankAction
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.node.core.allowed_peers import may_connect
from tests.ledger_actions import NO_CHANGE, limit_row
from tests.vectors.levels import bound_grants, guarded_payments
from tests.vectors.levels.bound_grants import GrantScenario, activate
from tests.vectors.levels.controls import HELD
from tests.vectors.levels.guarded_payments import BLOCK, SCREENING, GuardedScenario
from tests.vectors.levels.history_builder import ALDER, BIRCH, checkpoint_key
from tests.vectors.levels.instructions import AUTHORIZED, CANCEL, MAY_HOLD, RELEASE
from tests.vectors.levels.pauses import END, RESUME
from tests.vectors.levels.rotation import read_membership
from tests.vectors.levels.scenario import DAY_MS, FUNDS_MINOR
from tests.vectors.levels.seeds import record_keys
from tests.vectors.levels.settlement import make_short_day


@pytest.mark.parametrize("level", [7, 8])
@pytest.mark.parametrize("scene", [*guarded_payments.SCENARIOS, *bound_grants.SCENARIOS])
def test_scene_has_the_outcomes_of_its_level(scene, level):
    scene(level)


def hold_for_possible_match(s, amount):
    s.expect(s.set_limits(s.alder, SCREENING, holder=s.savings))
    held = s.split(s.savings, (s.carol, amount), options=MAY_HOLD, settle_by_ms=s.now_ms + 60_000)
    s.expect(s.flag(held), (held, HELD))
    return held


def test_hold_from_level_7_needs_a_reviewer_and_is_blocked_at_its_deadline():
    s = GuardedScenario(7)
    cleared, expiring = hold_for_possible_match(s, 10), hold_for_possible_match(s, 20)
    s.upgrade()
    s.expect(s.pause(s.attester, cleared, RESUME))
    assert s.final_label(cleared) is None
    s.expect(s.resolve(s.reviewer, cleared, RELEASE))
    s.skip_to(s.now_ms + 180_000)
    s.sweep()
    assert s.final_labels(cleared, expiring) == ["SETTLED", "NOBODY_DECIDED"]
    assert s.blocks(s.savings) == {s.digest(expiring): 20}


def test_leaving_bank_without_its_attester_can_empty_an_account_with_a_paused_hold():
    s = GuardedScenario(8)
    held = hold_for_possible_match(s, 10)
    s.expect(
        s.assign_bank_role(s.alder, "attester", NO_ACCOUNT),
        s.govern(ALDER, BankAction.START_LEAVING),
    )
    s.skip_to(held.settle_by_ms + 1)
    s.expect(s.resolve(s.savings, held, CANCEL))  # the payer frees an overdue payment
    s.expect(
        (s.transfer(s.savings, s.bob, FUNDS_MINOR), "DECLINED"),
        s.unblock(s.reviewer, s.savings, held),
        s.transfer(s.savings, s.bob, FUNDS_MINOR),
    )


def test_late_result_waits_for_the_business_day_and_survives_a_new_seed():
    s = GuardedScenario(8)
    first, second = make_short_day(s, s.now_ms), make_short_day(s, s.now_ms + 60_000, later=1)
    s.expect(
        s.calendar(s.central, first, second),
        s.set_limits(s.alder, limit_row("screening", 0, if_missing=HOLD), holder=s.alice),
    )
    s.expect(
        (held := s.split(s.alice, (s.bob, 5), options=MAY_HOLD), HELD), s.replace_seed(s.alice)
    )
    s.skip_to(first.close_ms)
    s.expect(s.attest(s.attester, held, 5, 1 << 16, valid_until_ms=second.close_ms))
    assert s.final_label(held) is None
    s.skip_to(second.open_ms)
    s.expect(s.pause(s.attester, held, RESUME))
    assert s.final_label(held) == "SETTLED"
    assert not record_keys(s, HOLD_TERMS) | record_keys(s, AWAITED_RESULT)


def test_bank_result_does_not_lift_a_hold_for_the_networks_screening():
    s = GuardedScenario(8)
    s.expect(
        s.assign_role(s.governor, "screening", s.authority),
        s.set_limits(s.governor, limit_row("screening", 0, if_missing=HOLD)),
        (held := s.payment(s.savings, s.carol, 5), HELD),
    )
    s.expect(s.assess(s.attester, held, screening_hit=False), s.pause(s.attester, held, RESUME))
    assert s.final_label(held) is None
    s.expect(s.assess(s.authority, held, screening_hit=False))
    assert s.final_label(held) == "SETTLED"


def test_leg_for_review_in_one_asset_does_not_exempt_another_from_its_limit():
    s = GuardedScenario(8)
    s.expect(s.change_rules({(4, "EUR"): 1_000, (1, "JPY"): 1, (2, "JPY"): 100}))
    shares = (s.carol, 1_000), (s.carol, 2, "JPY")
    s.expect(
        (s.split(s.bob, *shares, options=MAY_HOLD), HELD),
        (s.transfer(s.bob, s.carol, 1), "ROLLING_TOTAL"),
    )


def test_settlement_account_overflows_beyond_its_limit(monkeypatch):
    monkeypatch.setattr(bounds, "POOLED_RESTRICTIONS_MAX", 2)
    s = GuardedScenario(8)
    s.expect(s.set_limits(s.alder, SCREENING, holder=s.alice))
    hits = [s.transfer(s.alice, s.bob, 10) for _ in range(4)]
    s.expect(*map(s.flag, hits), *((hit, "DECLINED") for hit in hits))
    assert s.blocks(s.alice) == {
        s.digest(hits[0]): 10,
        s.digest(hits[1]): 10,
        OVERFLOW_REFERENCE: 20,
    }


def test_attester_can_block_only_recent_credits(monkeypatch):
    monkeypatch.setattr(blocked_amounts, "BUCKETS", 1)
    s = GuardedScenario(8)
    s.expect(
        unscreened := s.transfer(s.bob, s.alice, 1),
        s.set_limits(s.alder, SCREENING, holder=s.alice),
    )
    s.expect((s.block(s.attester, s.alice, unscreened, 1), "NOT_PERMITTED"))
    incoming = [s.split(s.bob, (s.alice, 1)) for _ in range(blocked_amounts.BUCKET_ENTRIES_MAX + 1)]
    s.expect(
        *incoming,
        (s.block(s.attester, s.alice, incoming[0], 1), "NOT_PERMITTED"),
        s.block(s.attester, s.alice, incoming[1], 1),
    )


def test_bank_cannot_cycle_through_settlement_accounts_to_free_one(monkeypatch):
    monkeypatch.setattr(former_accounts, "FORMER_SETTLEMENT_ACCOUNTS_MAX", 3)
    s = GuardedScenario(8)
    *accounts, last = s.open(*[s.alder] * 4, first_key=60)
    for account in accounts:
        s.expect(s.assign_bank_role(s.alder, "settlement-account", account))
    s.expect((s.assign_bank_role(s.alder, "settlement-account", last), "TOO_MANY_ACCOUNTS"))
    s.skip_to(s.now_ms + 7 * DAY_MS)
    s.expect(s.assign_bank_role(s.alder, "settlement-account", last))


def test_two_established_root_keys_end_dual_approval_at_once():
    s = GuardedScenario(8)
    s.expect(s.appoint(two_above=0), s.restrict(s.alder, s.savings, guarded_payments.REVIEW))
    s.expect(s.appoint(), (held := s.payment(s.savings, s.carol, 5), HELD))
    s.expect(s.decide(s.reviewer, held, Ruling.LET_GO))
    assert s.final_label(held) == "SETTLED"


@pytest.mark.parametrize("level", [7, 8])
def test_governors_own_second_key_neither_seizes_nor_extends_a_day(level):
    s = GrantScenario(level)
    day = s.day(1)
    s.expect(
        s.calendar(s.central, day),
        s.assign_role(s.governor, "freeze-authority", s.governor),
        s.set_keys(s.governor, 70, 71),
    )
    alone = s.pick("ENDORSEMENT_MISSING", "SETTLED")
    s.expect(
        s.restrict(s.governor, s.savings, bound_grants.NO_DEBITS, order=1),
        (s.seize(s.governor, s.savings, s.carol, 1, order=1), alone),
        (s.extend(s.governor, day, 1_000), alone),
    )


@pytest.mark.parametrize(
    ("level", "rotations", "other_bank"), [(7, 56, "TOO_MANY_EPOCHS"), (8, 18, "SETTLED")]
)
def test_bank_has_only_its_share_of_the_key_rotations(level, rotations, other_bank):
    s = GuardedScenario(level)

    def rotate(bank, key):
        entry = next(entry for entry in read_membership(s).members if entry.participant == bank)
        s.skip_to(s.now_ms + DAY_MS)
        return activate(s, bank, key, spare=entry.id, tls_key_hash=entry.tls_key_hash)

    for number in range(rotations):
        s.expect(rotate(ALDER, 0x30 + number))
    s.expect((rotate(ALDER, 0x6A), "TOO_MANY_EPOCHS"))
    s.expect((rotate(BIRCH, 0x6B), other_bank))
    s.expect(activate(s, ALDER, 0x6C))  # a lost disk can still be replaced, but only once
    assert all(spare.participant != ALDER for spare in read_membership(s).spares)
    s.expect(s.sign(LiftEpochLimit, s.governor))
    s.expect(rotate(ALDER, 0x6D))


def test_copied_tls_key_does_not_cut_off_its_owner():
    s = GuardedScenario(8)
    spare = activate(s, ALDER, 0x51)

    def is_admitted(node, key):
        voters = read_membership(s).members
        return may_connect(SimpleNamespace(state=s.builder.ledger, voters=voters), node, key)

    s.expect(copy := activate(s, BIRCH, 0x52, tls_key_hash=spare.tls_key_hash))
    assert is_admitted(spare.spare, spare.tls_key_hash)
    s.expect(activate(s, BIRCH, 0x53, member=copy.spare))  # which retires the copied key
    assert is_admitted(spare.spare, spare.tls_key_hash)
    assert not is_admitted(copy.spare, spare.tls_key_hash)
    s.expect(activate(s, ALDER, 0x51))
    assert is_admitted(spare.spare, spare.tls_key_hash)
    s.skip_to(s.now_ms + DAY_MS)
    s.expect(
        activate(
            s, ALDER, 0x54, member=spare.spare, spare=spare.spare, tls_key_hash=spare.tls_key_hash
        )
    )
    s.expect(activate(s, ALDER, 0x55, member=spare.spare))
    assert not is_admitted(spare.spare, spare.tls_key_hash)


@pytest.mark.parametrize("owner_moves_before_copy", [0, 1, 2], ids=["pending", "live", "retired"])
def test_clients_never_follow_a_copied_tls_key_to_the_copier(owner_moves_before_copy):
    s = GuardedScenario(8)
    pinned = activate(s, ALDER, 0x51)
    moves = [(ALDER, 0x51, {}), (ALDER, 0x54, {}), (BIRCH, 0x53, {})]
    moves.insert(owner_moves_before_copy, (BIRCH, 0x52, {"tls_key_hash": pinned.tls_key_hash}))
    validator_sets = [read_membership(s).members]
    for bank, key, overrides in moves:
        s.skip_to(s.now_ms + DAY_MS)
        s.expect(activate(s, bank, key, **overrides))
        validator_sets.append(read_membership(s).members)
        trust = SimpleNamespace(
            epoch=len(validator_sets) - 1, list_validators=validator_sets.__getitem__
        )
        _, successor = Trust.trace_validator(trust, pinned.tls_key_hash, pinned.spare)
        assert successor is None or successor.participant == ALDER
    assert successor in validator_sets[-1]
    # An operator may have updated the key in network.json, but not the id.
    assert Trust.trace_validator(trust, pinned.tls_key_hash, pinned.member) == (True, successor)
    assert Trust.trace_validator(trust, pinned.tls_key_hash) == (False, None)


def test_id_that_one_validator_left_is_free_for_another_once_no_removal_can_name_it():
    s = GuardedScenario(8)
    s.expect(s.add_validator(30, BIRCH))
    s.expect(move := activate(s, BIRCH, 0x51))
    s.expect((activate(s, BIRCH, 0x52, member=30, spare=move.member), "ROTATION_TOO_SOON"))
    s.skip_to(s.now_ms + DAY_MS)
    s.expect(activate(s, BIRCH, 0x52, member=30, spare=move.member))


def test_two_validators_cannot_share_a_checkpoint_key():
    """Verifiers refuse every checkpoint of such a validator set."""
    s = GuardedScenario(8)
    s.expect(activate(s, ALDER, 0x51))
    spare = next(entry.id for entry in read_membership(s).spares if entry.participant == BIRCH)
    copy = activate(s, BIRCH, 0x52, checkpoint_keys=(checkpoint_key(spare, 0x51),))
    s.expect((copy, "BAD_CHECKPOINT_KEY"))


def test_released_payment_that_the_payee_declines_stops_counting():
    s = GuardedScenario(8)
    s.limit_days(1_000)
    s.expect(
        s.restrict(s.alder, s.savings, guarded_payments.REVIEW),
        (held := s.payment(s.savings, s.alice, 1_000), HELD),
    )
    s.expect(
        s.restrict(s.alder, s.alice, RestrictionFlag.NO_CREDITS),
        s.decide(s.reviewer, held, Ruling.LET_GO),
    )
    assert s.final_label(held) == "DECLINED"
    s.expect(
        (s.payment(s.savings, s.carol, 1_000), HELD),
        (s.payment(s.savings, s.carol, 1), "ROLLING_TOTAL"),
    )


def test_record_with_the_most_restrictions_can_be_decoded():
    s = GuardedScenario(8)
    new_assets = [f"A{number:02}" for number in range(bounds.ASSETS_MAX - 2)]
    for asset in new_assets:
        limits = tuple(
            s.change_rules({(rule, asset): 10**8}, tier).limits[0]
            for rule in (1, 4)
            for tier in (1, 2, 3)
        )
        fields = NO_CHANGE | {"limits": limits, "assets": (NewAsset(asset, 1, 10**9),)}
        s.expect(s.sign(Change, s.governor, **fields))
    for number in (*range(1, bounds.POOLED_RESTRICTIONS_MAX + 1), 0):
        s.expect(
            s.restrict(s.reviewer, s.alice, BLOCK, reference=number.to_bytes(32), amount_minor=1)
        )
    for order in range(1, bounds.RESTRICTIONS_MAX + 1):
        s.expect(s.restrict(s.authority, s.alice, BLOCK, order=order, amount_minor=1))
    assets = ["EUR", "JPY", *new_assets]
    for asset in assets:
        s.expect(s.issue(s.alice, 100, asset))

    def overflow(asset):
        payment = s.split(
            s.alice, (s.bob, 1, asset), capturer=s.bob, settle_by_ms=s.now_ms + DAY_MS
        )
        s.expect((payment, AUTHORIZED), s.pause(s.attester, payment, END))

    overflow("EUR")
    for _ in range(2):  # repeating it adds no further entry
        s.expect(
            s.restrict(
                s.reviewer, s.alice, RestrictionFlag.NO_CREDITS, reference=OVERFLOW_REFERENCE
            ),
            s.restrict(s.reviewer, s.alice, lift=BLOCK, reference=OVERFLOW_REFERENCE),
        )
        for asset in assets:
            overflow(asset)
        assert len(s.read_controls(s.alice).restrictions) == 594

    # At level 10, each asset's total takes the place of its overflow block.
    largest = {"asset": "JPY", "amount_minor": bounds.AMOUNT_MINOR_MAX}
    pending = s.split(s.alice, (s.bob, 1, "JPY"), capturer=s.bob, settle_by_ms=s.now_ms + DAY_MS)
    s.expect(
        (pending, AUTHORIZED),
        s.restrict(s.reviewer, s.alice, BLOCK, reference=OVERFLOW_REFERENCE, **largest),
    )
    s.upgrade()
    s.upgrade()
    s.expect(s.pause(s.attester, pending, END))
    for asset in ("EUR", *new_assets):
        overflow(asset)
    assert len(s.read_controls(s.alice).restrictions) == 594
    s.expect(s.restrict(s.reviewer, s.alice, lift=BLOCK, reference=OVERFLOW_REFERENCE))
    totals = [entry for entry in s.read_controls(s.alice).restrictions if entry.is_total]
    assert [entry.amount_minor for entry in totals] == [1] * bounds.ASSETS_MAX
