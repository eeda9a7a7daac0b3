"""Messages for a payment stopped by a limit mention the remaining headroom only for time-based
limits.
"""

from tallystick.cli.pay.payment_file.results import describe_limit
from tallystick.cli.wallet_support.outcome_output import build_finding_document, format_finding_line
from tallystick.wallet.core.outcomes import RuleFinding
from tallystick.wallet.core.tx_builder import Terms
from tests.unit.wallet.networks import small_network

TERMS = Terms.of(small_network().genesis)
CAP = RuleFinding("R01", 2, "REJECT", 800_000, 100_000, 0)
DAY = RuleFinding("R04", 2, "HOLD", 800_000, 500_000, 500_000)


def test_remaining_amount_is_shown_only_for_rolling_limit() -> None:
    """The ledger reports a headroom of 0 for this rule because it blocks this payment."""
    assert describe_limit(CAP, TERMS, "USD") == "The limit is 1000.00 USD."
    assert (
        describe_limit(DAY, TERMS, "USD")
        == "The limit is 5000.00 USD, and the account can still send 5000.00."
    )


def test_finding_is_described_in_words_and_major_units() -> None:
    assert [
        format_finding_line(build_finding_document(finding, TERMS, "USD"), "USD")
        for finding in (CAP, DAY)
    ] == [
        "R01 REJECT  8000.00 USD in one payment; the limit is 1000.00",
        "R04 HOLD    8000.00 USD within 24 hours; the limit is 5000.00, and 5000.00 can still be sent",
    ]


def test_headroom_that_assumes_settlement_is_shown_only_after_settlement() -> None:
    allowed = RuleFinding("R04", 2, "ALLOW", 200_000, 500_000, 300_000)
    document = build_finding_document(allowed, TERMS, "USD")
    assert format_finding_line(document, "USD", is_settled=True).endswith(
        "3000.00 can still be sent"
    )
    assert format_finding_line(document, "USD", is_settled=False).endswith("the limit is 5000.00")
