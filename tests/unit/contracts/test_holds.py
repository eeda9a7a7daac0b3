"""Tests for payments held for manual review, including attempts to bypass the review."""

from dataclasses import replace as with_fields
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from tallystick.contracts import execute_block, state_machine, upgrade
from tallystick.contracts.invariants import check_waiting
from tallystick.contracts.protocol_levels import LEVELS, level_digest
from tallystick.network.proofs.aml_findings import SHOWN_FINDINGS
from tallystick.network.proofs.expiry_windows import CLOSED_WINDOW, window_key
from tallystick.network.proofs.governance_records import APPOINTMENT, appointment_key, replaced
from tallystick.network.proofs.receipts import Cause, Outcome, Status
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import InvariantError
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import (
    Appoint,
    Decide,
    Payment,
    RaiseLevel,
    ReplaceKeys,
    Ruling,
    TwoAbove,
)
from tests.deciding import money_of
from tests.unit.contracts.ledger import (
    BANK_A,
    BANK_B,
    CAP,
    CENTRAL_BANK,
    HOUR_MS,
    PARAMETERS,
    Ledger,
    Town,
    checked,
    genesis_of,
    key_of,
    reason_of,
    town,
)

LARGE = 900
LET_GO, DENY, CANCEL = Ruling.LET_GO, Ruling.DENY, Ruling.CANCEL


@pytest.fixture
def place() -> Town:
    """Return a ledger in which Alice has 100,000 cents. Payments above 500 are held, and those
    above 50,000 are rejected.
    """
    return at_level_3(town())


def at_level_3(place: Town) -> Town:
    place.ledger.raise_to(3)
    place.ledger.lets_people_decide(50_000)
    return place


def waits(place: Town, amount: int = LARGE, hours: int = 1) -> Payment:
    """Submit a payment from Alice to Bob that is large enough to be held for review."""
    until_ms = place.ledger.time_ms + hours * HOUR_MS
    payment = place.ledger.asks(place.alice, place.bob, amount, "alice", until_ms=until_ms)
    (outcome,) = place.ledger.play(payment)
    assert outcome.status == Status.HELD
    return payment


def end_of(outcomes: list[Outcome]) -> tuple[Cause, str]:
    """Return the cause and result of the last outcome, which must be final."""
    assert outcomes, "nothing ended"
    last = outcomes[-1]
    assert last.final
    reason = reason_of(last)
    return Cause(last.cause), reason.code if reason else "SETTLED"


def opens(place: Town, *names: str) -> list[bytes]:
    """Open one account at Alice's bank for each name, using that name's key."""
    made = [place.ledger.opens(BANK_A, "a", [name]) for name in names]
    return [outcome.opened for outcome in place.ledger.play(*made)]


def appoints(ledger: Ledger, *names: bytes, above: int | None = None) -> Outcome:
    before = ledger.records.get(appointment_key(BANK_A))
    two = () if above is None else (TwoAbove("USD", above),)
    replaces = replaced(None if before is None else APPOINTMENT.decode(before))
    own = {"deciders": tuple(sorted(names)), "two_above": two, "replaces": replaces}
    (outcome,) = ledger.play(ledger.says(Appoint, ledger.root(BANK_A), "a", **own))
    return outcome


def test_the_money_lies_aside_until_the_payers_bank_lets_it_go(place: Town) -> None:
    ledger, payment = place.ledger, waits(place)
    assert (ledger.balance(place.alice), ledger.balance(place.bob)) == (99_100, 0)
    decision, end = ledger.play(ledger.decides(payment, LET_GO, ledger.root(BANK_A), "a"))
    assert (decision.status, end.digest) == (Status.SETTLED, checked(payment).digest)
    assert end_of([end]) == (Cause.RELEASED, "SETTLED")
    assert (ledger.balance(place.alice), ledger.balance(place.bob)) == (99_100, 900)


def test_what_is_not_let_go_comes_back_whole(place: Town) -> None:
    ledger, root = place.ledger, place.ledger.root(BANK_A)
    denied, taken_back, forgotten = waits(place), waits(place), waits(place)
    assert end_of(ledger.play(ledger.decides(denied, DENY, root, "a"))) == (Cause.DENIED, "DENIED")
    cancels = ledger.decides(taken_back, CANCEL, place.alice, "alice")
    assert end_of(ledger.play(cancels)) == (Cause.CANCELLED, "CANCELLED")
    ledger.play(at_ms=forgotten.valid_until_ms + 60_000)
    ends = [ledger.play() for _ in range(3)]
    assert end_of([each for every in ends for each in every]) == (Cause.LAPSED, "NOBODY_DECIDED")
    assert ledger.balance(place.alice) == 100_000


def test_without_a_limit_for_people_a_rule_refuses_as_before() -> None:
    place = town()
    place.ledger.raise_to(3)
    (outcome,) = place.ledger.play(place.ledger.asks(place.alice, place.bob, LARGE, "alice"))
    assert reason_of(outcome) is RejectReason.CAP_PER_PAYMENT
    assert outcome.status == Status.REJECTED


def test_people_decide_up_to_their_limit_and_a_transfer_never_waits(place: Town) -> None:
    ledger = place.ledger
    most, more = (ledger.asks(place.alice, place.bob, 50_000 + at, "alice") for at in (0, 1))
    transfer = ledger.pays(place.alice, place.bob, LARGE, "alice")
    assert [each.status for each in ledger.play(most, more, transfer)] == [5, 2, 2]


def test_the_findings_say_that_people_are_asked(place: Town) -> None:
    ledger = place.ledger
    block = ledger.block(ledger.asks(place.alice, place.bob, 1_001, "alice"))
    (shown,) = map(SHOWN_FINDINGS.decode, execute_block(ledger, block).findings)
    said = [(each.rule, each.outcome, each.threshold) for each in shown.findings]
    assert said == [(1, 2, CAP), (2, 2, 50_000), (4, 2, 1_000)]


def test_many_small_payments_pass_beside_a_large_one_that_waits(place: Town) -> None:
    """Held and released payments do not count toward any limit. Otherwise every small payment would
    be held for the next day.
    """
    ledger = place.ledger
    payment = waits(place, 40_000)
    small = [ledger.asks(place.alice, place.bob, 100, "alice") for _ in range(10)]
    assert {each.status for each in ledger.play(*small[:5])} == {Status.SETTLED}
    ledger.play(ledger.decides(payment, LET_GO, ledger.root(BANK_A), "a"))
    assert {each.status for each in ledger.play(*small[5:])} == {Status.SETTLED}
    one_more = ledger.asks(place.alice, place.bob, 1, "alice")
    assert ledger.play(one_more)[0].status == Status.HELD, "the small ones are counted"


def test_a_payment_does_not_outlive_the_key_that_signed_it(place: Town) -> None:
    """A thief pays with a stolen key. The bank replaces Alice's key, and a reviewer then releases
    the payment.
    """
    ledger, payment = place.ledger, waits(place)
    fields = {"holder": place.alice, "keys": (key_of("alice's new key"),), "threshold": 1}
    ledger.play(ledger.says(ReplaceKeys, ledger.root(BANK_A), "a", **fields))
    outcomes = ledger.play(ledger.decides(payment, LET_GO, ledger.root(BANK_A), "a"))
    assert outcomes[0].status == Status.SETTLED, "the decision itself was in order"
    assert end_of(outcomes) == (Cause.RELEASED, "KEYS_REPLACED")
    assert ledger.balance(place.alice) == 100_000


def test_who_was_shown_another_payment_decides_nothing(place: Town) -> None:
    """The reviewer sees "9.00 to Bob", but the digest belongs to a payment with a larger amount or
    a different payee.
    """
    ledger, root = place.ledger, place.ledger.root(BANK_A)
    shown, payment = waits(place), waits(place, 40_000)
    wrong = {"amount_minor": shown.amount_minor}, {"creditor": root}, {"asset": "EUR"}
    for verdict, who, key in ((LET_GO, root, "a"), (DENY, root, "a"), (CANCEL, place.alice, "alice")):  # fmt: skip
        decision = ledger.decides(payment, verdict, who, key)
        for other in wrong:
            fields = {name: getattr(decision, name) for name in ("payment", "verdict")}
            lied = ledger.says(Decide, who, key, **(fields | money_of(payment) | other))
            (outcome,) = ledger.play(lied)
            assert reason_of(outcome) is RejectReason.PAYMENT_DIFFERS
    assert end_of(ledger.play(ledger.decides(payment, LET_GO, root, "a"))) == (Cause.RELEASED, "SETTLED")  # fmt: skip


def test_a_decision_counts_once_and_in_time(place: Town) -> None:
    ledger, root = place.ledger, place.ledger.root(BANK_A)
    payment, late = waits(place), waits(place)
    twice = [ledger.decides(payment, verdict, root, "a") for verdict in (LET_GO, DENY)]
    first, second, end = ledger.play(*twice)
    assert (first.status, reason_of(second)) == (Status.SETTLED, RejectReason.NOT_WAITING)
    assert end_of([end]) == (Cause.RELEASED, "SETTLED")
    ledger.time_ms = late.valid_until_ms
    in_time = execute_block(ledger, ledger.block(ledger.decides(late, LET_GO, root, "a")))
    assert len(in_time.ended) == 1
    ledger.time_ms += 1
    (refused,) = ledger.play(ledger.decides(late, LET_GO, root, "a"))
    assert reason_of(refused) is RejectReason.NOT_WAITING


def test_nobody_decides_about_a_payment_of_the_same_block(place: Town) -> None:
    ledger = place.ledger
    payment = ledger.asks(place.alice, place.bob, LARGE, "alice")
    outcomes = ledger.play(payment, ledger.decides(payment, LET_GO, ledger.root(BANK_A), "a"))
    assert [reason_of(each) for each in outcomes] == [RejectReason.A_PERSON_DECIDES, RejectReason.NOT_WAITING]  # fmt: skip


def test_only_the_payers_bank_decides(place: Town) -> None:
    """The payee's bank, the supervisor and customers cannot decide. Other banks cannot even learn
    that a payment is held.
    """
    ledger, payment = place.ledger, waits(place)
    (clerk,) = opens(place, "clerk")
    tries = {
        (ledger.root(BANK_B), "b"): RejectReason.NOT_WAITING,
        (ledger.root(CENTRAL_BANK), "cb"): RejectReason.NOT_WAITING,
        (place.bob, "bob"): RejectReason.NOT_PERMITTED,
        (clerk, "clerk"): RejectReason.NOT_PERMITTED,
        (place.alice, "alice"): RejectReason.NOT_PERMITTED,
    }
    for (account, key), reason in tries.items():
        (outcome,) = ledger.play(ledger.decides(payment, LET_GO, account, key))
        assert reason_of(outcome) is reason, key
    (outcome,) = ledger.play(ledger.decides(payment, CANCEL, ledger.root(BANK_A), "a"))
    assert reason_of(outcome) is RejectReason.NOT_PERMITTED, "only the payer takes it back"
    assert appoints(ledger, clerk).status == Status.SETTLED
    outcomes = ledger.play(ledger.decides(payment, LET_GO, clerk, "clerk"))
    assert end_of(outcomes) == (Cause.RELEASED, "SETTLED")


@pytest.mark.parametrize("verdict", list(Ruling))
def test_who_may_not_decide_does_not_learn_that_a_payment_waits(
    place: Town, verdict: Ruling
) -> None:
    """The payee may be a customer of the same bank and may know the payment's digest."""
    ledger = place.ledger
    (payee,) = opens(place, "payee")
    payment = ledger.asks(place.alice, payee, LARGE, "alice")
    said = []
    for _ in ("before", "while it waits", "afterwards"):
        (outcome,) = ledger.play(ledger.decides(payment, verdict, payee, "payee"))
        said.append(reason_of(outcome))
        if len(said) == 1:
            ledger.play(payment)
        else:
            ledger.play(ledger.decides(payment, DENY, ledger.root(BANK_A), "a"))
    assert len(set(said)) == 1


@pytest.mark.control("AML R02", "a reviewer cannot release their own payment")
def test_nobody_lets_his_own_payment_go(place: Town) -> None:
    ledger, root = place.ledger, place.ledger.root(BANK_A)
    (twin,) = opens(place, "a")
    assert appoints(ledger, place.alice, twin).status == Status.SETTLED
    payment = waits(place)
    (outcome,) = ledger.play(ledger.decides(payment, LET_GO, place.alice, "alice"))
    assert reason_of(outcome) is RejectReason.OWN_PAYMENT
    ledger.play(ledger.issues(twin, 10_000))
    other = ledger.asks(twin, place.bob, LARGE, "a")
    ledger.play(other)
    (outcome,) = ledger.play(ledger.decides(other, LET_GO, root, "a"))
    assert reason_of(outcome) is RejectReason.OWN_PAYMENT, "another account with the same key"
    assert end_of(ledger.play(ledger.decides(other, DENY, root, "a"))) == (Cause.DENIED, "DENIED")


@pytest.mark.control("AML R02", "payments above the bank's threshold require dual approval")
def test_two_people_let_go_what_is_larger_than_the_bank_says(place: Town) -> None:
    ledger, root = place.ledger, place.ledger.root(BANK_A)
    one, two, twin = opens(place, "one", "two", "one")
    assert appoints(ledger, one, two, twin, above=1_000).status == Status.SETTLED
    small, large = waits(place, 1_000), waits(place, 1_001)
    assert end_of(ledger.play(ledger.decides(small, LET_GO, one, "one"))) == (Cause.RELEASED, "SETTLED")  # fmt: skip
    first, again, same_key = ledger.play(
        ledger.decides(large, LET_GO, one, "one"),
        ledger.decides(large, LET_GO, one, "one"),
        ledger.decides(large, LET_GO, twin, "one"),
    )
    assert first.status == Status.SETTLED
    assert {reason_of(again), reason_of(same_key)} == {RejectReason.SECOND_PERSON}
    assert end_of(ledger.play(ledger.decides(large, LET_GO, root, "a"))) == (Cause.RELEASED, "SETTLED")  # fmt: skip


def test_one_person_is_enough_to_deny(place: Town) -> None:
    ledger = place.ledger
    (one,) = opens(place, "one")
    appoints(ledger, one, above=0)
    payment = waits(place)
    assert end_of(ledger.play(ledger.decides(payment, DENY, one, "one"))) == (Cause.DENIED, "DENIED")  # fmt: skip


def test_who_was_dismissed_was_never_the_first_of_two(place: Town) -> None:
    ledger = place.ledger
    one, two, three = opens(place, "one", "two", "three")
    appoints(ledger, one, two, above=0)
    payment = waits(place)
    ledger.play(ledger.decides(payment, LET_GO, one, "one"))
    appoints(ledger, two, three, above=0)
    assert len(ledger.play(ledger.decides(payment, LET_GO, two, "two"))) == 1, "now he is the first"
    assert end_of(ledger.play(ledger.decides(payment, LET_GO, three, "three"))) == (Cause.RELEASED, "SETTLED")  # fmt: skip


def test_the_first_of_two_counts_no_more_once_his_account_takes_more_keys(place: Town) -> None:
    """The bank suspects that a reviewer's key is compromised and changes that account to require
    two signatures.
    """
    ledger, root = place.ledger, place.ledger.root(BANK_A)
    one, two = opens(place, "one", "two")
    appoints(ledger, one, two, above=0)
    payment = waits(place)
    ledger.play(ledger.decides(payment, LET_GO, one, "one"))
    keys = tuple(sorted((key_of("one"), key_of("another"))))
    ledger.play(ledger.says(ReplaceKeys, root, "a", holder=one, keys=keys, threshold=2))
    assert len(ledger.play(ledger.decides(payment, LET_GO, two, "two"))) == 1, "now he is the first"
    assert end_of(ledger.play(ledger.decides(payment, LET_GO, root, "a"))) == (Cause.RELEASED, "SETTLED")  # fmt: skip


def test_an_asset_that_the_bank_forgot_needs_two_once_any_does(place: Town) -> None:
    ledger = place.ledger
    (one,) = opens(place, "one")
    appoints(ledger, one, above=40_000)
    ledger.lets_people_decide(50_000, asset="EUR")
    payment = ledger.asks(place.alice, place.bob, 5_001, "alice", asset="EUR")
    ledger.play(payment)
    assert len(ledger.play(ledger.decides(payment, LET_GO, one, "one"))) == 1
    assert len(ledger.play(ledger.decides(payment, LET_GO, ledger.root(BANK_A), "a"))) == 2


def test_an_account_has_so_many_payments_waiting_and_no_more(place: Town) -> None:
    with patch.object(bounds, "WAITING_MAX", 3):
        payments = [waits(place) for _ in range(3)]
        ledger = place.ledger
        (outcome,) = ledger.play(ledger.asks(place.alice, place.bob, LARGE, "alice"))
        assert reason_of(outcome) is RejectReason.TOO_MANY_WAITING
        ledger.play(ledger.decides(payments[0], DENY, ledger.root(BANK_A), "a"))
        assert waits(place)


def test_a_bank_that_lacks_the_money_does_not_wait_for_two_things(place: Town) -> None:
    ledger = place.ledger
    (outcome,) = ledger.play(ledger.asks(place.bob, place.alice, LARGE, "bob"))
    assert reason_of(outcome) is RejectReason.INSUFFICIENT_FUNDS


@pytest.mark.parametrize("in_the_raise", [False, True])
def test_what_waits_lapses_though_the_level_is_raised_meanwhile(place: Town, in_the_raise: bool) -> None:  # fmt: skip
    """The upgrade block runs none of its level's logic. If it closed a held payment's window, that
    payment would never expire.
    """
    ledger, payment = place.ledger, waits(place)
    following = replace(LEVELS[3], number=4)
    with (
        patch.dict(LEVELS, {4: following}),
        patch.dict(state_machine._EXECUTED_BY, {4: state_machine._EXECUTED_BY[3]}),
        patch.object(upgrade, "_enough_ready", lambda *_: True),
    ):
        ledger.play(at_ms=payment.valid_until_ms + 60_000)
        if in_the_raise:
            wish = {"level": 4, "meaning": level_digest(following), "ready": ()}
            ledger.play(ledger.says(RaiseLevel, ledger.root(CENTRAL_BANK), "cb", **wish))
        outcomes = [each for _ in range(4) for each in ledger.play()]
    assert end_of(outcomes) == (Cause.LAPSED, "NOBODY_DECIDED")


def test_a_block_has_at_most_twice_as_many_outcomes_as_it_may_hold_transactions() -> None:
    parameters = replace(PARAMETERS, block_transactions_max=4)
    place = at_level_3(town(genesis_of(parameters=parameters)))
    ledger = place.ledger
    payments = [waits(place, hours=hours) for hours in (1, 1, 1, 1, 1, 1, 20, 20, 20, 20)]
    ledger.play(at_ms=payments[0].valid_until_ms + 60_000)
    decided = [ledger.decides(each, DENY, ledger.root(BANK_A), "a") for each in payments[6:9]]
    sizes = [len(ledger.play(*decided)), *(len(ledger.play()) for _ in range(30))]
    assert max(sizes) <= 8
    assert sum(sizes) == 3 + 9
    assert ledger.balance(place.alice) == 100_000 - LARGE


def test_many_payments_lapse_over_several_blocks_each_once() -> None:
    """Expiring a held payment costs as much as executing a payment, and the block also has its own
    payments to execute.
    """
    parameters = replace(PARAMETERS, block_transactions_max=20)
    place = at_level_3(town(genesis_of(parameters=parameters)))
    ledger = place.ledger
    payments = [waits(place, hours=hours) for hours in (*[1] * 5, *[2] * 18)]
    ledger.play(at_ms=payments[-1].valid_until_ms + 60_000)
    lapsed = [each.digest for each in ledger.play()]
    sizes = [len(lapsed)]
    for _ in range(10):
        outcomes = ledger.play()
        sizes.append(len(outcomes))
        lapsed += [each.digest for each in outcomes]
    assert max(sizes) == 5
    assert sorted(lapsed) == sorted(checked(each).digest for each in payments)
    assert ledger.balance(place.alice) == 100_000


def test_closing_keeps_pace_with_payments_that_people_have_decided() -> None:
    """Only payments that actually expire count against a block's budget. Otherwise non-inclusion
    proofs and expiry would lag on a busy day.
    """
    parameters = replace(PARAMETERS, block_transactions_max=20)
    place = at_level_3(town(genesis_of(parameters=parameters)))
    ledger = place.ledger
    until_ms = ledger.time_ms + HOUR_MS
    payments = [
        ledger.asks(place.alice, place.bob, LARGE, "alice", until_ms=until_ms) for _ in range(20)
    ]
    ledger.play(*payments)
    ledger.play(*(ledger.decides(each, DENY, ledger.root(BANK_A), "a") for each in payments[2:]))
    ledger.play(at_ms=until_ms)
    for _ in range(10):  # close the earlier windows first
        ledger.play()
    ledger.play(at_ms=until_ms + 60_000)
    assert [Cause(each.cause) for each in ledger.play()] == [Cause.LAPSED] * 2
    window = ledger.records[window_key(until_ms - until_ms % parameters.window_ms)]
    assert CLOSED_WINDOW.decode(window).count == 20


def test_a_block_that_loses_a_payment_halts_the_node(place: Town) -> None:
    """The invariant check uses only the records. It detects a record that disappeared and one that
    appeared without an outcome.
    """
    ledger, payment = place.ledger, waits(place)
    decision = ledger.decides(payment, DENY, ledger.root(BANK_A), "a")
    result = execute_block(ledger, ledger.block(decision))
    key = next(key for key in result.records if key.startswith(b"waiting/"))
    assert check_waiting(ledger, result, ()) == {"USD": -LARGE}
    with pytest.raises(InvariantError, match="resolved twice or without an outcome"):
        check_waiting(ledger, with_fields(result, ended=()), ())
    with pytest.raises(InvariantError, match="has no record"):
        check_waiting(
            ledger, with_fields(result, records={key[:-1] + b"?": ledger.records[key]}), ()
        )
