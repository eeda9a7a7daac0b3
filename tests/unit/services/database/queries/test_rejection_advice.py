"""Every rejection reason comes with advice on what to do next."""

import pytest

from tallystick.contracts.aml.rule_outcome import MISSING_VERSION
from tallystick.contracts.aml.rules.per_payment import R01, PaymentCap, check_payment_cap
from tallystick.contracts.aml.rules.rolling_total import R04, RollingTotal, check_rolling_total
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.database.queries import rejection_advice
from tallystick.services.database.queries.rejection_advice import (
    Advice,
    describe_finding,
    format_money,
    get_rejection_advice,
    most_severe_finding,
)
from tallystick.services.database.view_models import Asset

USD, YEN = Asset("USD", 2), Asset("JPY", 0)


@pytest.mark.parametrize("reason", [each for each in RejectReason if each.on_ledger])
def test_every_ledger_reason_has_specific_advice(reason: RejectReason) -> None:
    advice = get_rejection_advice(reason, Status.REJECTED)
    assert not advice.do.startswith("Correct the problem")  # the fallback for unknown reasons
    assert advice.do.endswith(".")
    assert not advice.title.endswith(".")
    assert reason.code not in advice.title + advice.do
    assert "returned to" not in advice.do  # a sanctions hit may have blocked the funds


def test_advice_never_suggests_evading_limit() -> None:
    advice_text = " ".join(
        get_rejection_advice(reason, Status.REJECTED).do.lower()
        for reason in (RejectReason.CAP_PER_PAYMENT, RejectReason.ROLLING_TOTAL)
    )
    assert not any(word in advice_text for word in ("split", "parts", "smaller", "another account"))


def test_advice_for_hidden_reason_is_to_contact_bank() -> None:
    assert get_rejection_advice(None, Status.REJECTED) == Advice(
        "The payment did not settle", "No money was moved. Contact your bank for details."
    )


def test_held_payment_is_not_described_as_refused() -> None:
    queued_advice = get_rejection_advice(RejectReason.INSUFFICIENT_FUNDS, Status.QUEUED)
    assert queued_advice.title == "Waiting for funds"
    assert (
        get_rejection_advice(RejectReason.ROLLING_TOTAL, Status.HELD).title == "Waiting for review"
    )


def test_finding_description_includes_amounts() -> None:
    total_finding = check_rolling_total(RollingTotal(1, 10_000_00), 500_00, 9_800_00)
    assert (
        describe_finding(total_finding, USD, 500_00)
        == "9,800.00 of 10,000.00 USD used in 24 hours; this payment needs 500.00."
    )
    cap_finding = check_payment_cap(PaymentCap(1, 5_000), 7_000)
    assert (
        describe_finding(cap_finding, YEN, 7_000)
        == "The per-payment limit is 5,000 JPY; this payment is 7,000."
    )
    assert most_severe_finding((total_finding, cap_finding)) is cap_finding
    missing_description = describe_finding(check_payment_cap(None, 7_000), YEN, 7_000)
    assert missing_description.startswith("No JPY limit is set")


def test_rule_numbers_match_contracts() -> None:
    assert (
        rejection_advice.PER_PAYMENT_RULE,
        rejection_advice.ROLLING_TOTAL_RULE,
        rejection_advice.MISSING_VERSION,
    ) == (
        R01,
        R04,
        MISSING_VERSION,
    )


def test_amounts_are_formatted_with_all_decimals() -> None:
    assert [format_money(minor, 2) for minor in (0, 5, -1_250_75, 2**63 - 1)] == [
        "0.00",
        "0.05",
        "−1,250.75",
        "92,233,720,368,547,758.07",
    ]
