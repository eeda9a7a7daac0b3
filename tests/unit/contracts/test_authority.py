"""Two-person rules and legal orders at level 7, including state from earlier levels."""

from collections.abc import Callable
from random import Random

import pytest

from tallystick.contracts.state import read_level
from tallystick.network.proofs.governance_records import AUTHOR_NOTICE_MS
from tallystick.network.wire import bounds
from tallystick.network.wire.transactions import NO_ACCOUNT, Appoint, Ruling
from tallystick.network.wire.transactions.instructions import ResolveAction
from tests.ledger_actions import limit_row
from tests.vectors.levels import authority
from tests.vectors.levels.authority import (
    BLOCK,
    HELD,
    MISSING,
    NO_CREDITS,
    NO_DEBITS,
    REVIEW,
    recall,
    run_cosigned,
    set_keys,
)
from tests.vectors.levels.history_builder import HOUR_MS, HistoryBuilder
from tests.vectors.levels.queues import QueueScenario
from tests.vectors.levels.scenario import DAY_MS, FUNDS_MINOR, Scenario


def upgrade_to_level_7(s: Scenario) -> None:
    while read_level(s.builder.ledger).number < 7:
        s.upgrade()


@pytest.mark.parametrize("scene", authority.NEW_SCENES)
def test_golden_scenario_passes_on_new_ledger(scene: Callable[[HistoryBuilder], None]) -> None:
    scene(HistoryBuilder(7))


@pytest.mark.control("AML four eyes", "a reviewer cannot become its own second signer")
def test_second_key_of_reviewer_is_not_counted_after_upgrade() -> None:
    s = Scenario(6)
    s.expect(
        *(s.restrict(s.reviewer, account, NO_DEBITS) for account in (s.alice, s.blocked)),
        set_keys(s, s.reviewer, 70, 71),
    )
    s.expect(s.seize(s.reviewer, s.alice, s.blocked, 1))
    s.upgrade()
    s.expect((s.seize(s.reviewer, s.alice, s.blocked, 1), MISSING), s.appoint())
    s.expect((s.seize(s.reviewer, s.alice, s.blocked, 1), MISSING))
    assert (
        run_cosigned(s, s.seize(s.reviewer, s.alice, s.blocked, 1, cosigner=s.deputy)) == "SETTLED"
    )


def test_pre_upgrade_authority_keys_need_confirmation() -> None:
    s = Scenario(6)
    s.expect(s.restrict(s.authority, s.alice, NO_DEBITS, order=1), set_keys(s, s.authority, 70, 71))
    s.upgrade()
    s.expect(
        (s.seize(s.authority, s.alice, s.carol, 1, order=1), MISSING),
        s.assign_role(s.governor, "freeze-authority", s.authority),
        s.seize(s.authority, s.alice, s.carol, 1, order=1),
    )


def test_one_authority_key_holder_cannot_replace_others() -> None:
    s = Scenario(7)
    s.expect(
        s.restrict(s.authority, s.alice, NO_DEBITS, order=1),
        set_keys(s, s.authority, 70, 71, threshold=1),
        s.assign_role(s.governor, "freeze-authority", s.authority),
    )
    for keys, code in (((70, 72), MISSING), ((72, 73), MISSING), ((70, 71), "SETTLED")):
        s.expect(set_keys(s, s.authority, *keys))
        s.expect((s.seize(s.authority, s.alice, s.carol, 1, order=1), code))


def test_authority_with_bank_root_key_cannot_appoint_cosigner() -> None:
    s = Scenario(7)
    s.expect(
        s.assign_role(s.governor, "freeze-authority", s.savings),
        s.restrict(s.savings, s.bob, NO_DEBITS, order=1),
    )
    assert (
        run_cosigned(s, s.seize(s.savings, s.bob, s.carol, 1, order=1, cosigner=s.deputy))
        == "SETTLED"
    )
    s.expect(
        s.rekey(s.attester, 2, by=s.alder),
        s.assign_role(s.governor, "freeze-authority", s.attester),
    )
    s.expect(s.rekey(s.attester, 72))
    assert (
        run_cosigned(s, s.seize(s.attester, s.bob, s.carol, 1, order=1, cosigner=s.deputy))
        == MISSING
    )


@pytest.mark.parametrize("is_instruction", [False, True])
def test_first_approver_cannot_approve_again_under_new_keys(is_instruction: bool) -> None:
    s = Scenario(6)
    s.expect(
        s.appoint(two_above=0),
        s.restrict(s.alder, s.alice, REVIEW),
        s.rekey(s.deputy, 53, by=s.alder),
    )
    assert s.account(s.deputy).keys == s.account(s.reviewer).keys
    payment = (
        s.split(s.alice, (s.bob, 5), options=1) if is_instruction else s.payment(s.alice, s.bob, 5)
    )

    def release(reviewer: bytes) -> str:
        if is_instruction:
            return s.run(s.resolve(reviewer, payment, ResolveAction.RELEASE))[0]
        return s.run(s.decide(reviewer, payment, Ruling.LET_GO))[0]

    s.expect((payment, HELD))
    release(s.reviewer)
    s.upgrade()
    s.expect(s.rekey(s.deputy, 70))
    assert release(s.deputy) == "SECOND_PERSON"
    s.expect(s.rekey(s.reviewer, 71))
    assert [release(s.reviewer), release(s.reviewer), release(s.deputy)] == [
        "SETTLED",
        "SECOND_PERSON",
        "SECOND_PERSON",
    ]
    assert s.final_label(payment) is None
    assert (release(s.alder), s.final_label(payment)) == ("SETTLED", "SETTLED")


def test_pre_upgrade_endorsement_still_counts() -> None:
    s = Scenario(6)
    s.expect(s.assign_bank_role(s.alder, "limit-author", s.deputy))
    change = s.set_limits(s.reviewer, limit_row("sent_amount", 5), for_bank=True)
    s.expect(s.endorse(s.deputy, change))
    s.upgrade()
    s.expect(change)


def test_author_with_shared_key_does_not_count_as_second_approver() -> None:
    s = Scenario(7)
    s.expect(
        set_keys(s, s.deputy, 53, 70, by=s.alder, threshold=1),
        s.assign_bank_role(s.alder, "limit-author", s.deputy),
    )
    s.expect(s.rekey(s.deputy, 71))
    change = s.set_limits(s.reviewer, limit_row("sent_amount", 5), for_bank=True)
    s.expect(s.endorse(s.deputy, change), (change, MISSING))


@pytest.mark.parametrize(("level", "days"), [(6, 14), (7, 7)])
@pytest.mark.parametrize("is_governors_bank", [False, True])
def test_rekeying_outgoing_rule_author_does_not_extend_notice_period(
    level: int, days: int, is_governors_bank: bool
) -> None:
    s = Scenario(level)
    host, author = (s.central, s.authority) if is_governors_bank else (s.alder, s.alice)
    s.expect(
        s.assign_role(s.governor, "freeze-authority", NO_ACCOUNT),
        s.assign_role(s.governor, "limit-author", author),
    )
    start_ms = s.now_ms
    s.expect(s.assign_role(s.governor, "limit-author", NO_ACCOUNT))
    s.skip_to(start_ms + AUTHOR_NOTICE_MS - HOUR_MS)
    s.expect(s.rekey(author, by=host))
    for day in (7, 14):
        s.skip_to(start_ms + day * DAY_MS)
        s.expect((s.set_limits(s.compliance), "SETTLED" if day >= days else MISSING))


@pytest.mark.parametrize("role", ["compliance", "limit-author", "score", "screening", "successor"])
def test_hosting_bank_cannot_take_over_network_role(role: str) -> None:
    s = Scenario(6)
    s.expect(s.assign_role(s.governor, role, s.alice))
    s.upgrade()
    s.expect(
        (s.rekey(s.alice, by=s.alder), "NOT_PERMITTED"),
        s.rekey(s.alice),
        s.rekey(s.savings, by=s.alder),
    )


def test_rule_author_rekeyed_before_upgrade_must_be_reassigned() -> None:
    s = Scenario(6)

    def change_limits() -> str:
        change = s.set_limits(s.alder, limit_row("sent_amount", 5))
        return s.run(s.endorse(s.alice, change), change)[1]

    s.expect(
        s.assign_role(s.governor, "compliance", s.alder),
        s.assign_role(s.governor, "limit-author", s.alice),
        s.rekey(s.alice, by=s.alder),
    )
    s.skip_to(s.now_ms + AUTHOR_NOTICE_MS)
    assert change_limits() == "SETTLED"
    s.upgrade()
    assert change_limits() == MISSING
    s.expect(s.assign_role(s.governor, "limit-author", s.alice))
    assert change_limits() == "SETTLED"


def test_bank_recovers_governor_keys_only_without_successor() -> None:
    s = Scenario(7)
    s.expect(s.assign_role(s.central, "governor", s.alice), s.rekey(s.alice, 70, by=s.alder))
    s.expect(
        s.assign_role(s.alice, "successor", s.birch),
        (s.rekey(s.alice, by=s.alder), "NOT_PERMITTED"),
    )


def test_reviewer_with_two_keys_cannot_extend_business_day_alone() -> None:
    s = QueueScenario(6)
    day, operator = s.day(1), s.authority
    appointment = s.sign(Appoint, s.central, deciders=(operator,), two_above=(), replaces=bytes(32))
    s.expect(s.calendar(s.central, day), appointment, set_keys(s, operator, 70, 71))
    s.expect(s.extend(operator, day, 1_000))
    s.upgrade()
    cosigned = s.extend(operator, day, 2_000, cosigner=s.central)
    s.expect(
        (s.extend(operator, day, 2_000), MISSING),
        s.endorse(s.central, cosigned),
        cosigned,
        set_keys(s, s.central, 1, 72),
    )
    s.expect(s.extend(s.central, day, 3_000))


def test_authority_can_recall_payments_made_at_earlier_protocol_levels() -> None:
    s = Scenario(3)
    s.expect(s.change_rules({(1, "EUR"): 3_000, (2, "EUR"): 9_000}))
    s.expect((held := s.payment(s.alice, s.bob, 4_000), HELD))
    s.upgrade()
    s.upgrade()
    s.assign_roles()
    legs = s.leg(s.alice, s.bob, 3_000), s.leg(s.bob, s.alice, 1, "JPY")
    authorized, side = (
        s.authorize(s.alice, s.bob, 3_000),
        s.commit(s.alice, 1, legs, s.now_ms + DAY_MS),
    )
    s.run(
        authorized,
        side,
        s.link(s.alder, 1, s.alice),
        s.restrict(s.authority, s.alice, NO_DEBITS, order=1, whole_customer=True),
    )
    assert s.balance(s.alice) == 0
    for code in ("NOT_PENDING", "SETTLED"):
        denials = [
            s.resolve(s.authority, payment, ResolveAction.DENY) for payment in (authorized, side)
        ]
        assert s.run(recall(s, s.authority, held), *denials) == [code] * 3
        upgrade_to_level_7(s)
    seizure = s.seize(s.authority, s.alice, s.carol, FUNDS_MINOR, order=1, cosigner=s.central)
    assert run_cosigned(s, seizure) == "SETTLED"


def test_recall_rejects_own_authorization_and_bank_freeze() -> None:
    s = Scenario(7)
    s.expect(s.issue(s.authority, 10))
    own_authorization, other_authorization = (
        s.authorize(s.authority, s.bob, 10),
        s.authorize(s.alice, s.bob, 10),
    )
    s.run(
        own_authorization,
        other_authorization,
        s.restrict(s.authority, s.authority, NO_DEBITS, order=1),
        s.restrict(s.alder, s.alice, NO_DEBITS),
    )
    denials = [
        s.resolve(s.authority, payment, ResolveAction.DENY)
        for payment in (own_authorization, other_authorization)
    ]
    assert s.run(*denials) == ["NOT_PENDING"] * 2


def test_random_restrictions_match_model() -> None:
    s, rng = Scenario(7), Random(48)
    flags, amounts = dict.fromkeys((1, 2), 0), dict[tuple[int, str], int]()
    for _ in range(150):
        order, asset = rng.choice((1, 2)), rng.choice(("EUR", "JPY"))
        add, lift = (
            sum(flag for flag in (REVIEW, NO_CREDITS, BLOCK) if rng.random() < share)
            for share in (0.5, 0.2)
        )
        lift &= ~add
        if not add | lift:
            continue
        money = {"asset": asset, "amount_minor": rng.randint(1, 99)} if add & BLOCK else {}
        s.run(s.restrict(s.authority, s.bob, add, order=order, lift=lift, **money))
        flags[order] = (flags[order] | add) & ~lift
        amounts = {
            key: minor for key, minor in amounts.items() if key[0] != order or not lift & BLOCK
        }
        if money:
            amounts[order, asset] = money["amount_minor"]
        entries = s.read_controls(s.bob).restrictions
        assert {
            (restriction.reference[0], restriction.asset): restriction.amount_minor
            for restriction in entries
            if restriction.asset
        } == amounts
        for number, expected in flags.items():
            under_order = [
                restriction.flags for restriction in entries if restriction.reference[0] == number
            ]
            assert sum(entry & ~BLOCK.value for entry in under_order) == expected & ~BLOCK.value
            assert len(under_order) <= 2


def test_screening_hit_blocks_debits_even_if_restriction_list_is_full() -> None:
    s = Scenario(7)
    references = [bytes([number]) * 32 for number in range(1, bounds.RESTRICTIONS_MAX + 1)]
    s.expect(
        s.set_limits(s.alder, limit_row("screening", 0), holder=s.alice),
        *(
            s.restrict(s.alder, s.alice, NO_CREDITS, reference=reference)
            for reference in references
        ),
    )
    hit = s.transfer(s.alice, s.bob, 5)
    s.expect(
        s.assess(s.attester, hit, screening_hit=True),
        (hit, "DECLINED"),
        (s.transfer(s.alice, s.bob, 1), "DECLINED"),
    )


def test_hosting_bank_cannot_prevent_a_recall_by_linking_the_authority() -> None:
    s = Scenario(7)
    s.expect(s.assign_role(s.governor, "freeze-authority", s.savings))
    authorized = s.authorize(s.alice, s.bob, FUNDS_MINOR)
    s.run(authorized, s.link(s.alder, 1, s.alice, s.savings))
    s.expect(s.restrict(s.savings, s.alice, NO_DEBITS, order=1))
    s.expect(s.resolve(s.savings, authorized, ResolveAction.DENY))
    assert s.balance(s.alice) == FUNDS_MINOR
