"""Tests for payments held for manual review, including attempts to bypass the review."""

from dataclasses import replace as with_fields
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from tallystick.common.errors import InvariantError
from tallystick.contracts import state_machine, upgrade
from tallystick.contracts.invariants import check_pending_outcomes
from tallystick.contracts.protocol_levels import LEVELS, level_digest
from tallystick.contracts.state_machine import execute_block
from tallystick.network.proofs.aml_findings import SHOWN_FINDINGS
from tallystick.network.proofs.expiry_windows import CLOSED_WINDOW, window_key
from tallystick.network.proofs.governance_records import (
    APPOINTMENT,
    appointment_key,
    setting_digest,
)
from tallystick.network.proofs.receipts import Cause, Outcome, Status
from tallystick.network.wire import bounds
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
from tests.decision_fields import payment_fields
from tests.unit.contracts.ledger import (
    BANK_A,
    BANK_B,
    CAP,
    CENTRAL_BANK,
    HOUR_MS,
    PARAMETERS,
    FakeLedger,
    FundedLedger,
    fake_public_key,
    make_checked,
    make_funded_ledger,
    make_genesis,
    rejection_reason,
)

LARGE = 900
LET_GO, DENY, CANCEL = Ruling.LET_GO, Ruling.DENY, Ruling.CANCEL


@pytest.fixture
def funded_ledger() -> FundedLedger:
    """Return a ledger in which Alice has 100,000 cents. Payments above 500 are held, and those
    above 50,000 are rejected.
    """
    return enable_manual_review(make_funded_ledger())


def enable_manual_review(funded_ledger: FundedLedger) -> FundedLedger:
    funded_ledger.ledger.upgrade_to(3)
    funded_ledger.ledger.set_review_limit(50_000)
    return funded_ledger


def submit_held_payment(
    funded_ledger: FundedLedger, amount: int = LARGE, hours: int = 1
) -> Payment:
    """Submit a payment from Alice to Bob that is large enough to be held for review."""
    until_ms = funded_ledger.ledger.time_ms + hours * HOUR_MS
    payment = funded_ledger.ledger.asks(
        funded_ledger.alice, funded_ledger.bob, amount, "alice", until_ms=until_ms
    )
    (outcome,) = funded_ledger.ledger.execute(payment)
    assert outcome.status == Status.HELD
    return payment


def final_result(outcomes: list[Outcome]) -> tuple[Cause, str]:
    """Return the cause and result of the last outcome, which must be final."""
    assert outcomes, "nothing ended"
    last = outcomes[-1]
    assert last.final
    reason = rejection_reason(last)
    return Cause(last.cause), reason.code if reason else "SETTLED"


def open_accounts(place: FundedLedger, *names: str) -> list[bytes]:
    """Open one account at Alice's bank for each name, using that name's key."""
    transactions = [place.ledger.opens(BANK_A, "a", [name]) for name in names]
    return [outcome.opened for outcome in place.ledger.execute(*transactions)]


def appoint_reviewers(
    ledger: FakeLedger, *reviewers: bytes, dual_approval_above: int | None = None
) -> Outcome:
    previous = ledger.records.get(appointment_key(BANK_A))
    thresholds = () if dual_approval_above is None else (TwoAbove("USD", dual_approval_above),)
    replaces = setting_digest(None if previous is None else APPOINTMENT.decode(previous))
    fields = {"deciders": tuple(sorted(reviewers)), "two_above": thresholds, "replaces": replaces}
    (outcome,) = ledger.execute(ledger.says(Appoint, ledger.root(BANK_A), "a", **fields))
    return outcome


def test_funds_are_reserved_until_payer_bank_releases(funded_ledger: FundedLedger) -> None:
    ledger, payment = funded_ledger.ledger, submit_held_payment(funded_ledger)
    assert (ledger.balance(funded_ledger.alice), ledger.balance(funded_ledger.bob)) == (99_100, 0)
    decision, final_outcome = ledger.execute(
        ledger.build_decision(payment, LET_GO, ledger.root(BANK_A), "a")
    )
    assert (decision.status, final_outcome.digest) == (Status.SETTLED, make_checked(payment).digest)
    assert final_result([final_outcome]) == (Cause.RELEASED, "SETTLED")
    assert (ledger.balance(funded_ledger.alice), ledger.balance(funded_ledger.bob)) == (99_100, 900)


def test_denied_cancelled_and_expired_payments_are_refunded(funded_ledger: FundedLedger) -> None:
    ledger, root = funded_ledger.ledger, funded_ledger.ledger.root(BANK_A)
    denied, cancelled, expired = (
        submit_held_payment(funded_ledger),
        submit_held_payment(funded_ledger),
        submit_held_payment(funded_ledger),
    )
    assert final_result(ledger.execute(ledger.build_decision(denied, DENY, root, "a"))) == (
        Cause.DENIED,
        "DENIED",
    )
    cancellation = ledger.build_decision(cancelled, CANCEL, funded_ledger.alice, "alice")
    assert final_result(ledger.execute(cancellation)) == (Cause.CANCELLED, "CANCELLED")
    ledger.execute(at_ms=expired.valid_until_ms + 60_000)
    blocks = [ledger.execute() for _ in range(3)]
    assert final_result([outcome for outcomes in blocks for outcome in outcomes]) == (
        Cause.LAPSED,
        "NOBODY_DECIDED",
    )
    assert ledger.balance(funded_ledger.alice) == 100_000


def test_payment_is_rejected_without_review_limit() -> None:
    funded_ledger = make_funded_ledger()
    funded_ledger.ledger.upgrade_to(3)
    (outcome,) = funded_ledger.ledger.execute(
        funded_ledger.ledger.asks(funded_ledger.alice, funded_ledger.bob, LARGE, "alice")
    )
    assert rejection_reason(outcome) is RejectReason.CAP_PER_PAYMENT
    assert outcome.status == Status.REJECTED


def test_only_payments_within_review_limit_are_held(funded_ledger: FundedLedger) -> None:
    ledger = funded_ledger.ledger
    at_limit, over_limit = (
        ledger.asks(funded_ledger.alice, funded_ledger.bob, 50_000 + excess, "alice")
        for excess in (0, 1)
    )
    transfer = ledger.pays(funded_ledger.alice, funded_ledger.bob, LARGE, "alice")
    assert [outcome.status for outcome in ledger.execute(at_limit, over_limit, transfer)] == [
        5,
        2,
        2,
    ]


def test_findings_report_hold_for_each_rule(funded_ledger: FundedLedger) -> None:
    ledger = funded_ledger.ledger
    block = ledger.block(ledger.asks(funded_ledger.alice, funded_ledger.bob, 1_001, "alice"))
    (disclosed,) = map(SHOWN_FINDINGS.decode, execute_block(ledger, block).findings)
    results = [(finding.rule, finding.outcome, finding.threshold) for finding in disclosed.findings]
    assert results == [(1, 2, CAP), (2, 2, 50_000), (4, 2, 1_000)]


def test_held_payment_does_not_count_toward_limits(funded_ledger: FundedLedger) -> None:
    """Held and released payments do not count toward any limit. Otherwise every small payment would
    be held for the next day.
    """
    ledger = funded_ledger.ledger
    payment = submit_held_payment(funded_ledger, 40_000)
    small = [ledger.asks(funded_ledger.alice, funded_ledger.bob, 100, "alice") for _ in range(10)]
    assert {outcome.status for outcome in ledger.execute(*small[:5])} == {Status.SETTLED}
    ledger.execute(ledger.build_decision(payment, LET_GO, ledger.root(BANK_A), "a"))
    assert {outcome.status for outcome in ledger.execute(*small[5:])} == {Status.SETTLED}
    one_more = ledger.asks(funded_ledger.alice, funded_ledger.bob, 1, "alice")
    assert ledger.execute(one_more)[0].status == Status.HELD, "the small ones are counted"


def test_release_fails_after_payer_keys_are_replaced(funded_ledger: FundedLedger) -> None:
    """A thief pays with a stolen key. The bank replaces Alice's key, and a reviewer then releases
    the payment.
    """
    ledger, payment = funded_ledger.ledger, submit_held_payment(funded_ledger)
    fields = {
        "holder": funded_ledger.alice,
        "keys": (fake_public_key("alice's new key"),),
        "threshold": 1,
    }
    ledger.execute(ledger.says(ReplaceKeys, ledger.root(BANK_A), "a", **fields))
    outcomes = ledger.execute(ledger.build_decision(payment, LET_GO, ledger.root(BANK_A), "a"))
    assert outcomes[0].status == Status.SETTLED, "the decision itself was in order"
    assert final_result(outcomes) == (Cause.RELEASED, "KEYS_REPLACED")
    assert ledger.balance(funded_ledger.alice) == 100_000


def test_decision_with_mismatched_details_is_rejected(funded_ledger: FundedLedger) -> None:
    """The reviewer sees "9.00 to Bob", but the digest belongs to a payment with a larger amount or
    a different payee.
    """
    ledger, root = funded_ledger.ledger, funded_ledger.ledger.root(BANK_A)
    displayed, payment = (
        submit_held_payment(funded_ledger),
        submit_held_payment(funded_ledger, 40_000),
    )
    mismatches = {"amount_minor": displayed.amount_minor}, {"creditor": root}, {"asset": "EUR"}
    for verdict, account, key in (
        (LET_GO, root, "a"),
        (DENY, root, "a"),
        (CANCEL, funded_ledger.alice, "alice"),
    ):
        decision = ledger.build_decision(payment, verdict, account, key)
        for mismatch in mismatches:
            fields = {name: getattr(decision, name) for name in ("payment", "verdict")}
            mismatched_decision = ledger.says(
                Decide, account, key, **(fields | payment_fields(payment) | mismatch)
            )
            (outcome,) = ledger.execute(mismatched_decision)
            assert rejection_reason(outcome) is RejectReason.PAYMENT_DIFFERS
    assert final_result(ledger.execute(ledger.build_decision(payment, LET_GO, root, "a"))) == (
        Cause.RELEASED,
        "SETTLED",
    )


def test_decision_applies_once_and_before_deadline(funded_ledger: FundedLedger) -> None:
    ledger, root = funded_ledger.ledger, funded_ledger.ledger.root(BANK_A)
    payment, late = submit_held_payment(funded_ledger), submit_held_payment(funded_ledger)
    decisions = [ledger.build_decision(payment, verdict, root, "a") for verdict in (LET_GO, DENY)]
    first, second, final_outcome = ledger.execute(*decisions)
    assert (first.status, rejection_reason(second)) == (Status.SETTLED, RejectReason.NOT_WAITING)
    assert final_result([final_outcome]) == (Cause.RELEASED, "SETTLED")
    ledger.time_ms = late.valid_until_ms
    in_time = execute_block(ledger, ledger.block(ledger.build_decision(late, LET_GO, root, "a")))
    assert len(in_time.resolved_payments) == 1
    ledger.time_ms += 1
    (rejected,) = ledger.execute(ledger.build_decision(late, LET_GO, root, "a"))
    assert rejection_reason(rejected) is RejectReason.NOT_WAITING


def test_decision_in_same_block_as_payment_is_rejected(funded_ledger: FundedLedger) -> None:
    ledger = funded_ledger.ledger
    payment = ledger.asks(funded_ledger.alice, funded_ledger.bob, LARGE, "alice")
    outcomes = ledger.execute(
        payment, ledger.build_decision(payment, LET_GO, ledger.root(BANK_A), "a")
    )
    assert [rejection_reason(outcome) for outcome in outcomes] == [
        RejectReason.A_PERSON_DECIDES,
        RejectReason.NOT_WAITING,
    ]


def test_only_payer_bank_can_decide(funded_ledger: FundedLedger) -> None:
    """The payee's bank, the supervisor and customers cannot decide. Other banks cannot even learn
    that a payment is held.
    """
    ledger, payment = funded_ledger.ledger, submit_held_payment(funded_ledger)
    (clerk,) = open_accounts(funded_ledger, "clerk")
    attempts = {
        (ledger.root(BANK_B), "b"): RejectReason.NOT_WAITING,
        (ledger.root(CENTRAL_BANK), "cb"): RejectReason.NOT_WAITING,
        (funded_ledger.bob, "bob"): RejectReason.NOT_PERMITTED,
        (clerk, "clerk"): RejectReason.NOT_PERMITTED,
        (funded_ledger.alice, "alice"): RejectReason.NOT_PERMITTED,
    }
    for (account, key), reason in attempts.items():
        (outcome,) = ledger.execute(ledger.build_decision(payment, LET_GO, account, key))
        assert rejection_reason(outcome) is reason, key
    (outcome,) = ledger.execute(ledger.build_decision(payment, CANCEL, ledger.root(BANK_A), "a"))
    assert rejection_reason(outcome) is RejectReason.NOT_PERMITTED, "only the payer takes it back"
    assert appoint_reviewers(ledger, clerk).status == Status.SETTLED
    outcomes = ledger.execute(ledger.build_decision(payment, LET_GO, clerk, "clerk"))
    assert final_result(outcomes) == (Cause.RELEASED, "SETTLED")


@pytest.mark.parametrize("verdict", list(Ruling))
def test_unauthorized_decision_does_not_reveal_hold(
    funded_ledger: FundedLedger, verdict: Ruling
) -> None:
    """The payee may be a customer of the same bank and may know the payment's digest."""
    ledger = funded_ledger.ledger
    (payee,) = open_accounts(funded_ledger, "payee")
    payment = ledger.asks(funded_ledger.alice, payee, LARGE, "alice")
    reasons = []
    for _ in ("before", "while it waits", "afterwards"):
        (outcome,) = ledger.execute(ledger.build_decision(payment, verdict, payee, "payee"))
        reasons.append(rejection_reason(outcome))
        if len(reasons) == 1:
            ledger.execute(payment)
        else:
            ledger.execute(ledger.build_decision(payment, DENY, ledger.root(BANK_A), "a"))
    assert len(set(reasons)) == 1


@pytest.mark.control("AML R02", "a reviewer cannot release their own payment")
def test_reviewer_cannot_release_own_payment(funded_ledger: FundedLedger) -> None:
    ledger, root = funded_ledger.ledger, funded_ledger.ledger.root(BANK_A)
    (twin,) = open_accounts(funded_ledger, "a")
    assert appoint_reviewers(ledger, funded_ledger.alice, twin).status == Status.SETTLED
    payment = submit_held_payment(funded_ledger)
    (outcome,) = ledger.execute(
        ledger.build_decision(payment, LET_GO, funded_ledger.alice, "alice")
    )
    assert rejection_reason(outcome) is RejectReason.OWN_PAYMENT
    ledger.execute(ledger.build_issue(twin, 10_000))
    other = ledger.asks(twin, funded_ledger.bob, LARGE, "a")
    ledger.execute(other)
    (outcome,) = ledger.execute(ledger.build_decision(other, LET_GO, root, "a"))
    assert rejection_reason(outcome) is RejectReason.OWN_PAYMENT, (
        "another account with the same key"
    )
    assert final_result(ledger.execute(ledger.build_decision(other, DENY, root, "a"))) == (
        Cause.DENIED,
        "DENIED",
    )


@pytest.mark.control("AML R02", "payments above the bank's threshold require dual approval")
def test_large_payment_requires_dual_approval(funded_ledger: FundedLedger) -> None:
    ledger, root = funded_ledger.ledger, funded_ledger.ledger.root(BANK_A)
    reviewer_1, reviewer_2, twin = open_accounts(funded_ledger, "one", "two", "one")
    assert (
        appoint_reviewers(ledger, reviewer_1, reviewer_2, twin, dual_approval_above=1_000).status
        == Status.SETTLED
    )
    small, large = (
        submit_held_payment(funded_ledger, 1_000),
        submit_held_payment(funded_ledger, 1_001),
    )
    assert final_result(
        ledger.execute(ledger.build_decision(small, LET_GO, reviewer_1, "one"))
    ) == (Cause.RELEASED, "SETTLED")
    first, repeated, same_key = ledger.execute(
        ledger.build_decision(large, LET_GO, reviewer_1, "one"),
        ledger.build_decision(large, LET_GO, reviewer_1, "one"),
        ledger.build_decision(large, LET_GO, twin, "one"),
    )
    assert first.status == Status.SETTLED
    assert {rejection_reason(repeated), rejection_reason(same_key)} == {RejectReason.SECOND_PERSON}
    assert final_result(ledger.execute(ledger.build_decision(large, LET_GO, root, "a"))) == (
        Cause.RELEASED,
        "SETTLED",
    )


def test_single_reviewer_can_deny(funded_ledger: FundedLedger) -> None:
    ledger = funded_ledger.ledger
    (reviewer,) = open_accounts(funded_ledger, "one")
    appoint_reviewers(ledger, reviewer, dual_approval_above=0)
    payment = submit_held_payment(funded_ledger)
    assert final_result(ledger.execute(ledger.build_decision(payment, DENY, reviewer, "one"))) == (
        Cause.DENIED,
        "DENIED",
    )


def test_approval_by_removed_reviewer_does_not_count(funded_ledger: FundedLedger) -> None:
    ledger = funded_ledger.ledger
    reviewer_1, reviewer_2, reviewer_3 = open_accounts(funded_ledger, "one", "two", "three")
    appoint_reviewers(ledger, reviewer_1, reviewer_2, dual_approval_above=0)
    payment = submit_held_payment(funded_ledger)
    ledger.execute(ledger.build_decision(payment, LET_GO, reviewer_1, "one"))
    appoint_reviewers(ledger, reviewer_2, reviewer_3, dual_approval_above=0)
    assert len(ledger.execute(ledger.build_decision(payment, LET_GO, reviewer_2, "two"))) == 1, (
        "now he is the first"
    )
    assert final_result(
        ledger.execute(ledger.build_decision(payment, LET_GO, reviewer_3, "three"))
    ) == (Cause.RELEASED, "SETTLED")


def test_first_approval_is_void_after_threshold_increase(funded_ledger: FundedLedger) -> None:
    """The bank suspects that a reviewer's key is compromised and changes that account to require
    two signatures.
    """
    ledger, root = funded_ledger.ledger, funded_ledger.ledger.root(BANK_A)
    reviewer_1, reviewer_2 = open_accounts(funded_ledger, "one", "two")
    appoint_reviewers(ledger, reviewer_1, reviewer_2, dual_approval_above=0)
    payment = submit_held_payment(funded_ledger)
    ledger.execute(ledger.build_decision(payment, LET_GO, reviewer_1, "one"))
    keys = tuple(sorted((fake_public_key("one"), fake_public_key("another"))))
    ledger.execute(ledger.says(ReplaceKeys, root, "a", holder=reviewer_1, keys=keys, threshold=2))
    assert len(ledger.execute(ledger.build_decision(payment, LET_GO, reviewer_2, "two"))) == 1, (
        "now he is the first"
    )
    assert final_result(ledger.execute(ledger.build_decision(payment, LET_GO, root, "a"))) == (
        Cause.RELEASED,
        "SETTLED",
    )


def test_unlisted_asset_defaults_to_dual_approval(funded_ledger: FundedLedger) -> None:
    ledger = funded_ledger.ledger
    (reviewer,) = open_accounts(funded_ledger, "one")
    appoint_reviewers(ledger, reviewer, dual_approval_above=40_000)
    ledger.set_review_limit(50_000, asset="EUR")
    payment = ledger.asks(funded_ledger.alice, funded_ledger.bob, 5_001, "alice", asset="EUR")
    ledger.execute(payment)
    assert len(ledger.execute(ledger.build_decision(payment, LET_GO, reviewer, "one"))) == 1
    assert (
        len(ledger.execute(ledger.build_decision(payment, LET_GO, ledger.root(BANK_A), "a"))) == 2
    )


def test_held_payments_are_limited_per_account(funded_ledger: FundedLedger) -> None:
    with patch.object(bounds, "WAITING_MAX", 3):
        payments = [submit_held_payment(funded_ledger) for _ in range(3)]
        ledger = funded_ledger.ledger
        (outcome,) = ledger.execute(
            ledger.asks(funded_ledger.alice, funded_ledger.bob, LARGE, "alice")
        )
        assert rejection_reason(outcome) is RejectReason.TOO_MANY_WAITING
        ledger.execute(ledger.build_decision(payments[0], DENY, ledger.root(BANK_A), "a"))
        assert submit_held_payment(funded_ledger)


def test_unfunded_payment_is_rejected_not_held(funded_ledger: FundedLedger) -> None:
    ledger = funded_ledger.ledger
    (outcome,) = ledger.execute(ledger.asks(funded_ledger.bob, funded_ledger.alice, LARGE, "bob"))
    assert rejection_reason(outcome) is RejectReason.INSUFFICIENT_FUNDS


@pytest.mark.parametrize("in_the_raise", [False, True])
def test_held_payment_expires_across_upgrade(
    funded_ledger: FundedLedger, in_the_raise: bool
) -> None:
    """The upgrade block runs none of its level's logic. If it closed a held payment's window, that
    payment would never expire.
    """
    ledger, payment = funded_ledger.ledger, submit_held_payment(funded_ledger)
    next_level = replace(LEVELS[3], number=4)
    with (
        patch.dict(LEVELS, {4: next_level}),
        patch.dict(state_machine._CONTRACTS_BY_LEVEL, {4: state_machine._CONTRACTS_BY_LEVEL[3]}),
        patch.object(upgrade, "_are_enough_validators_ready", lambda *_: True),
    ):
        ledger.execute(at_ms=payment.valid_until_ms + 60_000)
        if in_the_raise:
            fields = {"level": 4, "meaning": level_digest(next_level), "ready": ()}
            ledger.execute(ledger.says(RaiseLevel, ledger.root(CENTRAL_BANK), "cb", **fields))
        outcomes = [outcome for _ in range(4) for outcome in ledger.execute()]
    assert final_result(outcomes) == (Cause.LAPSED, "NOBODY_DECIDED")


def test_block_outcomes_are_limited_to_twice_transaction_limit() -> None:
    parameters = replace(PARAMETERS, block_transactions_max=4)
    funded_ledger = enable_manual_review(make_funded_ledger(make_genesis(parameters=parameters)))
    ledger = funded_ledger.ledger
    payments = [
        submit_held_payment(funded_ledger, hours=hours)
        for hours in (1, 1, 1, 1, 1, 1, 20, 20, 20, 20)
    ]
    ledger.execute(at_ms=payments[0].valid_until_ms + 60_000)
    decisions = [
        ledger.build_decision(payment, DENY, ledger.root(BANK_A), "a") for payment in payments[6:9]
    ]
    sizes = [len(ledger.execute(*decisions)), *(len(ledger.execute()) for _ in range(30))]
    assert max(sizes) <= 8
    assert sum(sizes) == 3 + 9
    assert ledger.balance(funded_ledger.alice) == 100_000 - LARGE


def test_expiry_is_spread_over_blocks_without_duplicates() -> None:
    """Expiring a held payment costs as much as executing a payment, and the block also has its own
    payments to execute.
    """
    parameters = replace(PARAMETERS, block_transactions_max=20)
    funded_ledger = enable_manual_review(make_funded_ledger(make_genesis(parameters=parameters)))
    ledger = funded_ledger.ledger
    payments = [submit_held_payment(funded_ledger, hours=hours) for hours in (*[1] * 5, *[2] * 18)]
    ledger.execute(at_ms=payments[-1].valid_until_ms + 60_000)
    expired = [outcome.digest for outcome in ledger.execute()]
    sizes = [len(expired)]
    for _ in range(10):
        outcomes = ledger.execute()
        sizes.append(len(outcomes))
        expired += [outcome.digest for outcome in outcomes]
    assert max(sizes) == 5
    assert sorted(expired) == sorted(make_checked(payment).digest for payment in payments)
    assert ledger.balance(funded_ledger.alice) == 100_000


def test_decided_payments_do_not_use_expiry_budget() -> None:
    """Only payments that actually expire count against a block's budget. Otherwise non-inclusion
    proofs and expiry would lag on a busy day.
    """
    parameters = replace(PARAMETERS, block_transactions_max=20)
    funded_ledger = enable_manual_review(make_funded_ledger(make_genesis(parameters=parameters)))
    ledger = funded_ledger.ledger
    until_ms = ledger.time_ms + HOUR_MS
    payments = [
        ledger.asks(funded_ledger.alice, funded_ledger.bob, LARGE, "alice", until_ms=until_ms)
        for _ in range(20)
    ]
    ledger.execute(*payments)
    ledger.execute(
        *(
            ledger.build_decision(payment, DENY, ledger.root(BANK_A), "a")
            for payment in payments[2:]
        )
    )
    ledger.execute(at_ms=until_ms)
    for _ in range(10):  # close the earlier windows first
        ledger.execute()
    ledger.execute(at_ms=until_ms + 60_000)
    assert [Cause(outcome.cause) for outcome in ledger.execute()] == [Cause.LAPSED] * 2
    window = ledger.records[window_key(until_ms - until_ms % parameters.window_ms)]
    assert CLOSED_WINDOW.decode(window).count == 20


def test_inconsistent_held_records_violate_invariant(funded_ledger: FundedLedger) -> None:
    """The invariant check uses only the records. It detects a record that disappeared and one that
    appeared without an outcome.
    """
    ledger, payment = funded_ledger.ledger, submit_held_payment(funded_ledger)
    decision = ledger.build_decision(payment, DENY, ledger.root(BANK_A), "a")
    result = execute_block(ledger, ledger.block(decision))
    key = next(key for key in result.records if key.startswith(b"waiting/"))
    assert check_pending_outcomes(ledger, result, ()) == {"USD": -LARGE}
    with pytest.raises(InvariantError, match="resolved twice or without an outcome"):
        check_pending_outcomes(ledger, with_fields(result, resolved_payments=()), ())
    with pytest.raises(InvariantError, match="has no record"):
        check_pending_outcomes(
            ledger, with_fields(result, records={key[:-1] + b"?": ledger.records[key]}), ()
        )
