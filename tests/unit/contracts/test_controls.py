"""Tests what level 4 keeps confidential, who counts as a second person, and the upgrade to it.

Each rejection reason is covered by the scenes in `tests/vectors/levels/controls.py`.
"""

import pytest

from tallystick.contracts.aml.rule_outcome import HOLD
from tallystick.contracts.replay_protection import flag_of
from tallystick.network.proofs.control_records import CONTROLS_FROM, CONTROLS_FROM_KEY
from tallystick.network.proofs.expiry_windows import NAME_BYTES, TOOK_ID, WAITS
from tallystick.network.wire.transactions import Ruling, all_parties
from tests.ledger_actions import row
from tests.vectors.levels.controls import CLOSED, HELD, NO_CREDITS, NO_DEBITS, REVIEW
from tests.vectors.levels.scenario import FUNDS_MINOR, Scenario


def window_flags(s: Scenario) -> list[bytes]:
    (entries,) = s.play.result.consumed.values()
    size = len(entries) // len(s.play.result.reasons)
    return [entries[at : at + 1] for at in range(NAME_BYTES, len(entries), size)]


def test_a_window_entry_shows_a_hold_only_before_level_4() -> None:
    s = Scenario(3)
    s.expect(s.rules({(1, "EUR"): 10, (2, "EUR"): 100}))
    s.expect((s.payment(s.alice, s.bob, 11), HELD), s.payment(s.alice, s.bob, 1))
    before = s.outcomes
    assert window_flags(s) == [WAITS, TOOK_ID]
    s.upgrade()
    s.expect((s.payment(s.alice, s.bob, 11), HELD), s.payment(s.alice, s.bob, 1))
    assert window_flags(s) == [TOOK_ID, TOOK_ID]
    first = s.read(CONTROLS_FROM, CONTROLS_FROM_KEY)
    assert first is not None
    rebuilt = [flag_of(outcome, first.height) for _, outcome in before + s.outcomes]
    assert rebuilt == [WAITS, TOOK_ID, TOOK_ID, TOOK_ID]


def test_payments_held_at_level_3_end_correctly_after_the_upgrades() -> None:
    s = Scenario(3)
    s.expect(s.rules({(1, "EUR"): 10, (2, "EUR"): 100}), s.appoint(two_above=12))
    held = [s.payment(s.alice, payee, 11 + at) for at, payee in enumerate((s.bob, s.carol, s.bob, s.bob, s.bob))]  # fmt: skip
    released, stopped, by_two, freed, _ = held
    s.expect(*((each, HELD) for each in held))
    s.upgrade()
    s.expect(
        s.restrict(s.birch, s.carol, NO_CREDITS),
        *(s.decide(s.reviewer, each, Ruling.LET_GO) for each in (released, stopped, by_two)),
        (newer := s.payment(s.alice, s.bob, 20), HELD),
    )
    assert s.reserved(s.alice) == 20
    s.upgrade()
    s.expect(s.decide(s.deputy, by_two, Ruling.LET_GO))
    s.skip_to(newer.valid_until_ms + 120_000)
    s.expect(s.decide(s.alice, freed, Ruling.CANCEL))
    s.expect()
    ends = ["SETTLED", "DECLINED", "SETTLED", *["NOBODY_DECIDED"] * 3]
    assert [s.end_of(each) for each in (*held, newer)] == ends
    assert (s.balance(s.alice), s.reserved(s.alice)) == (FUNDS_MINOR - 11 - 13, 0)


def test_every_confidential_control_gives_the_same_reason_after_the_funds_check() -> None:
    s = Scenario(4)
    hidden, hit, reviewed, frozen, payer = s.open(*[s.alder] * 5, first_key=70)
    s.expect(
        *(s.issue(each, 10) for each in (hidden, hit, reviewed, frozen, payer)),
        s.limits(s.alder, row("sent_amount", 0), holder=hidden),
        s.limits(s.alder, row("screening", 0, if_missing=HOLD), holder=hit),
        s.restrict(s.alder, reviewed, REVIEW),
        s.restrict(s.authority, frozen, NO_DEBITS, order=1),
        s.restrict(s.birch, s.carol, CLOSED),
        s.limits(s.birch, row("balance", 0, visible=True), holder=s.bob),
    )
    pairs = [*((each, s.alice) for each in (hidden, hit, reviewed, frozen)), (payer, s.bob), (payer, s.carol)]  # fmt: skip
    assert set(s.run(*(s.transfer(*each, 10) for each in pairs))) == {"DECLINED"}
    assert {each.rule for at in (4, 5) for each in s.findings(at)} == {1, 4}
    assert set(s.run(*(s.transfer(*each, 11) for each in pairs))) == {"INSUFFICIENT_FUNDS"}


def test_a_controlled_account_is_no_party_to_its_controls() -> None:
    s = Scenario(4)
    about_alice = (
        s.restrict(s.reviewer, s.alice, REVIEW),
        s.link(s.reviewer, 1, s.alice),
        s.limits(s.reviewer, holder=s.alice),
    )
    assert {all_parties(each) for each in about_alice} == {(s.reviewer,)}


def test_a_row_that_rejects_is_not_softened_by_the_review_limit() -> None:
    s = Scenario(4)
    s.expect(s.rules({(1, "EUR"): 10, (2, "EUR"): 100}), s.limits(s.compliance, row("sent_amount", 50)))  # fmt: skip
    s.expect((s.payment(s.alice, s.bob, 50), HELD), (s.payment(s.alice, s.bob, 51), "DECLINED"))


def test_a_bank_cannot_loosen_the_networks_row() -> None:
    s = Scenario(4)
    s.expect(
        s.limits(s.compliance, row("sent_amount", 50)),
        s.limits(s.alder, row("sent_amount", 500), for_bank=True),
        s.limits(s.alder, row("sent_amount", 500), holder=s.alice),
        (s.transfer(s.alice, s.bob, 51), "DECLINED"),
    )


def test_lifting_one_order_leaves_the_others() -> None:
    s = Scenario(4)
    s.expect(
        *(s.restrict(s.authority, s.alice, NO_DEBITS, order=order) for order in (1, 2)),
        s.restrict(s.authority, s.alice, lift=NO_DEBITS, order=1),
        (s.transfer(s.alice, s.bob, 1), "DECLINED"),
        s.restrict(s.authority, s.alice, lift=NO_DEBITS, order=2),
        s.transfer(s.alice, s.bob, 1),
    )
    assert not [key for key in s.play.ledger.records if key.startswith(b"controls/")]


def test_two_accounts_of_one_customer_are_one_approver() -> None:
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
def test_an_endorsement_must_be_current_exact_and_from_another_person(flaw: str) -> None:
    s = Scenario(4)
    s.expect(s.assign_in_bank(s.alder, "limit-author", s.deputy))
    if flaw == "shared key":
        s.expect(s.rekey(s.reviewer), s.rekey(s.deputy))
    if flaw == "same customer":
        s.expect(s.link(s.alder, 1, s.reviewer, s.deputy))
    until_ms = s.now_ms + 600_000
    change, other = (
        s.limits(s.reviewer, row("sent_amount", each), for_bank=True, valid_until_ms=until_ms)
        for each in (1, 2)
    )
    s.expect(s.endorse(s.deputy, other if flaw == "other change" else change))
    s.skip_to(s.now_ms + 30_000 * (flaw == "expired"))
    s.expect((change, "SETTLED" if flaw == "none" else "ENDORSEMENT_MISSING"))


def test_the_bank_that_hosts_the_freeze_authority_cannot_take_it_over() -> None:
    s = Scenario(4)
    s.expect(s.assign(s.governor, "freeze-authority", s.savings))
    s.expect((s.rekey(s.savings, by=s.alder), "NOT_PERMITTED"), s.rekey(s.savings, 98))
    s.expect(s.assign(s.governor, "freeze-authority", s.authority), s.rekey(s.savings, by=s.alder))
