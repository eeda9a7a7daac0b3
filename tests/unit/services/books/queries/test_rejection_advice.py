"""Every rejection reason comes with advice on what to do next."""

import pytest

from tallystick.contracts.aml.rule_outcome import MISSING_VERSION
from tallystick.contracts.aml.rules.per_payment import R01, PaymentCap, payment_cap
from tallystick.contracts.aml.rules.rolling_total import R04, RollingTotal, rolling_total
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.queries import rejection_advice
from tallystick.services.books.queries.rejection_advice import (
    Advice,
    advice_for,
    describe_finding,
    money,
    most_severe_finding,
)
from tallystick.services.books.view_models import Asset

USD, YEN = Asset("USD", 2), Asset("JPY", 0)


@pytest.mark.parametrize("reason", [each for each in RejectReason if each.on_ledger])
def test_every_reason_of_the_ledger_has_words_of_its_own(reason: RejectReason) -> None:
    advice = advice_for(reason, Status.REJECTED)
    assert not advice.do.startswith("Correct the problem")  # the fallback for unknown reasons
    assert advice.do.endswith(".")
    assert not advice.title.endswith(".")
    assert reason.code not in advice.title + advice.do


def test_no_word_tells_how_to_get_around_a_limit() -> None:
    said = " ".join(
        advice_for(reason, Status.REJECTED).do.lower()
        for reason in (RejectReason.CAP_PER_PAYMENT, RejectReason.ROLLING_TOTAL)
    )
    assert not any(word in said for word in ("split", "parts", "smaller", "another account"))


def test_who_may_not_know_the_reason_hears_whom_to_ask() -> None:
    assert advice_for(None, Status.REJECTED) == Advice(
        "The payment did not settle", "No money was moved. Contact your bank for details."
    )


def test_what_waits_is_not_called_refused() -> None:
    waits = advice_for(RejectReason.INSUFFICIENT_FUNDS, Status.QUEUED)
    assert waits.title == "Waiting for funds"
    assert advice_for(RejectReason.ROLLING_TOTAL, Status.HELD).title == "Waiting for review"


def test_what_the_rules_found_is_a_sentence_with_its_numbers() -> None:
    total = rolling_total(RollingTotal(1, 10_000_00), 500_00, 9_800_00)
    assert (
        describe_finding(total, USD, 500_00)
        == "9,800.00 of 10,000.00 USD used in 24 hours; this payment needs 500.00."
    )
    cap = payment_cap(PaymentCap(1, 5_000), 7_000)
    assert (
        describe_finding(cap, YEN, 7_000)
        == "The per-payment limit is 5,000 JPY; this payment is 7,000."
    )
    assert most_severe_finding((total, cap)) is cap
    missing = describe_finding(payment_cap(None, 7_000), YEN, 7_000)
    assert missing.startswith("No JPY limit is set")


def test_the_rules_numbers_are_those_of_the_contracts() -> None:
    assert (
        rejection_advice.PER_PAYMENT_RULE,
        rejection_advice.ROLLING_TOTAL_RULE,
        rejection_advice.MISSING_VERSION,
    ) == (
        R01,
        R04,
        MISSING_VERSION,
    )


def test_amounts_are_written_with_all_their_decimals() -> None:
    assert [money(minor, 2) for minor in (0, 5, -1_250_75, 2**63 - 1)] == [
        "0.00",
        "0.05",
        "−1,250.75",
        "92,233,720,368,547,758.07",
    ]
