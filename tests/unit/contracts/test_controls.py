"""Tests what level 4 keeps confidential, who counts as a second person, and the upgrade to it.

Each rejection reason is covered by the scenes in `tests/vectors/levels/controls.py`.
"""

import pytest

from tallystick.contracts.aml.rule_outcome import HOLD
from tallystick.contracts.replay_protection import get_entry_flag
from tallystick.network.proofs.control_records import CONTROLS_FROM, CONTROLS_FROM_KEY
from tallystick.network.proofs.expiry_windows import ENTRY_PREFIX_BYTES, TOOK_ID, WAITS
from tallystick.network.wire.transactions import Ruling, all_parties
from tests.ledger_actions import limit_row
from tests.vectors.levels.controls import CLOSED, HELD, NO_CREDITS, NO_DEBITS, REVIEW
from tests.vectors.levels.scenario import FUNDS_MINOR, Scenario


def read_window_flags(s: Scenario) -> list[bytes]:
    (entries,) = s.builder.result.replay_entries.values()
    size = len(entries) // len(s.builder.result.reasons)
    return [
        entries[offset : offset + 1] for offset in range(ENTRY_PREFIX_BYTES, len(entries), size)
    ]


def test_window_entry_shows_hold_only_before_level_4() -> None:
    s = Scenario(3)
    s.expect(s.change_rules({(1, "EUR"): 10, (2, "EUR"): 100}))
    s.expect((s.payment(s.alice, s.bob, 11), HELD), s.payment(s.alice, s.bob, 1))
    level_3_outcomes = s.outcomes
    assert read_window_flags(s) == [WAITS, TOOK_ID]
    s.upgrade()
    s.expect((s.payment(s.alice, s.bob, 11), HELD), s.payment(s.alice, s.bob, 1))
    assert read_window_flags(s) == [TOOK_ID, TOOK_ID]
    controls_start = s.read_record(CONTROLS_FROM, CONTROLS_FROM_KEY)
    assert controls_start is not None
    rebuilt = [
        get_entry_flag(outcome, controls_start.height)
        for _, outcome in level_3_outcomes + s.outcomes
    ]
    assert rebuilt == [WAITS, TOOK_ID, TOOK_ID, TOOK_ID]


def test_level_3_holds_end_correctly_after_upgrades() -> None:
    s = Scenario(3)
    s.expect(s.change_rules({(1, "EUR"): 10, (2, "EUR"): 100}), s.appoint(two_above=12))
    held = [
        s.payment(s.alice, payee, 11 + index)
        for index, payee in enumerate((s.bob, s.carol, s.bob, s.bob, s.bob))
    ]
    released, stopped, dual_approved, freed, _ = held
    s.expect(*((payment, HELD) for payment in held))
    s.upgrade()
    s.expect(
        s.restrict(s.birch, s.carol, NO_CREDITS),
        *(
            s.decide(s.reviewer, payment, Ruling.LET_GO)
            for payment in (released, stopped, dual_approved)
        ),
        (newer := s.payment(s.alice, s.bob, 20), HELD),
    )
    assert s.reserved(s.alice) == 20
    s.upgrade()
    s.expect(s.decide(s.deputy, dual_approved, Ruling.LET_GO))
    s.skip_to(newer.valid_until_ms + 120_000)
    s.expect(s.decide(s.alice, freed, Ruling.CANCEL))
    s.expect()
    expected = ["SETTLED", "DECLINED", "SETTLED", *["NOBODY_DECIDED"] * 3]
    assert [s.final_label(payment) for payment in (*held, newer)] == expected
    assert (s.balance(s.alice), s.reserved(s.alice)) == (FUNDS_MINOR - 11 - 13, 0)


def test_confidential_controls_share_one_reason_code_and_run_after_funds_check() -> None:
    s = Scenario(4)
    hidden, hit, reviewed, frozen, payer = s.open(*[s.alder] * 5, first_key=70)
    s.expect(
        *(s.issue(account, 10) for account in (hidden, hit, reviewed, frozen, payer)),
        s.set_limits(s.alder, limit_row("sent_amount", 0), holder=hidden),
        s.set_limits(s.alder, limit_row("screening", 0, if_missing=HOLD), holder=hit),
        s.restrict(s.alder, reviewed, REVIEW),
        s.restrict(s.authority, frozen, NO_DEBITS, order=1),
        s.restrict(s.birch, s.carol, CLOSED),
        s.set_limits(s.birch, limit_row("balance", 0, visible=True), holder=s.bob),
    )
    pairs = [
        *((account, s.alice) for account in (hidden, hit, reviewed, frozen)),
        (payer, s.bob),
        (payer, s.carol),
    ]
    assert set(s.run(*(s.transfer(*pair, 10) for pair in pairs))) == {"DECLINED"}
    assert {finding.rule for index in (4, 5) for finding in s.findings(index)} == {1, 4}
    assert set(s.run(*(s.transfer(*pair, 11) for pair in pairs))) == {"INSUFFICIENT_FUNDS"}


def test_account_is_not_a_party_to_control_transactions_that_target_it() -> None:
    s = Scenario(4)
    transactions = (
        s.restrict(s.reviewer, s.alice, REVIEW),
        s.link(s.reviewer, 1, s.alice),
        s.set_limits(s.reviewer, holder=s.alice),
    )
    assert {all_parties(transaction) for transaction in transactions} == {(s.reviewer,)}


def test_review_limit_does_not_override_rejecting_rule() -> None:
    s = Scenario(4)
    s.expect(
        s.change_rules({(1, "EUR"): 10, (2, "EUR"): 100}),
        s.set_limits(s.compliance, limit_row("sent_amount", 50)),
    )
    s.expect((s.payment(s.alice, s.bob, 50), HELD), (s.payment(s.alice, s.bob, 51), "DECLINED"))


def test_bank_cannot_loosen_network_limit() -> None:
    s = Scenario(4)
    s.expect(
        s.set_limits(s.compliance, limit_row("sent_amount", 50)),
        s.set_limits(s.alder, limit_row("sent_amount", 500), for_bank=True),
        s.set_limits(s.alder, limit_row("sent_amount", 500), holder=s.alice),
        (s.transfer(s.alice, s.bob, 51), "DECLINED"),
    )


def test_lifting_one_restriction_keeps_the_others() -> None:
    s = Scenario(4)
    s.expect(
        *(s.restrict(s.authority, s.alice, NO_DEBITS, order=order) for order in (1, 2)),
        s.restrict(s.authority, s.alice, lift=NO_DEBITS, order=1),
        (s.transfer(s.alice, s.bob, 1), "DECLINED"),
        s.restrict(s.authority, s.alice, lift=NO_DEBITS, order=2),
        s.transfer(s.alice, s.bob, 1),
    )
    assert not [key for key in s.builder.ledger.records if key.startswith(b"controls/")]


def test_accounts_of_one_customer_count_as_one_approver() -> None:
    s = Scenario(4)
    s.expect(
        s.appoint(two_above=0),
        s.link(s.alder, 1, s.reviewer, s.deputy),
        s.restrict(s.alder, s.alice, REVIEW),
        (held := s.payment(s.alice, s.bob, 1), HELD),
    )
    s.expect(
        s.decide(s.reviewer, held, Ruling.LET_GO),
        (s.decide(s.deputy, held, Ruling.LET_GO), "SECOND_PERSON"),
    )


@pytest.mark.parametrize("flaw", ["none", "shared key", "expired", "other change", "same customer"])
def test_endorsement_must_be_current_exact_and_independent(flaw: str) -> None:
    s = Scenario(4)
    s.expect(s.assign_bank_role(s.alder, "limit-author", s.deputy))
    if flaw == "shared key":
        s.expect(s.rekey(s.reviewer), s.rekey(s.deputy))
    if flaw == "same customer":
        s.expect(s.link(s.alder, 1, s.reviewer, s.deputy))
    until_ms = s.now_ms + 600_000
    change, other_change = (
        s.set_limits(
            s.reviewer, limit_row("sent_amount", threshold), for_bank=True, valid_until_ms=until_ms
        )
        for threshold in (1, 2)
    )
    s.expect(s.endorse(s.deputy, other_change if flaw == "other change" else change))
    s.skip_to(s.now_ms + (30_000 if flaw == "expired" else 0))
    s.expect((change, "SETTLED" if flaw == "none" else "ENDORSEMENT_MISSING"))


def test_hosting_bank_cannot_take_over_freeze_authority() -> None:
    s = Scenario(4)
    s.expect(s.assign_role(s.governor, "freeze-authority", s.savings))
    s.expect((s.rekey(s.savings, by=s.alder), "NOT_PERMITTED"), s.rekey(s.savings, 98))
    s.expect(
        s.assign_role(s.governor, "freeze-authority", s.authority), s.rekey(s.savings, by=s.alder)
    )
