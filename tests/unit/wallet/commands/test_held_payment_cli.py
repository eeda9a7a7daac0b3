"""CLI input for appointing reviewers, and the text shown for a payment that awaits its fraud
score.
"""

from decimal import Decimal
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from tallystick.cli.waiting.commands import _parse_asset_amounts, _show_held_payment
from tallystick.cli.wallet_support.outcome_output import build_outcome_document, show_details
from tallystick.network.proofs.aml_findings import Finding2, ShownFindings, Unit
from tallystick.network.proofs.governance_records import ScoreRule
from tallystick.network.proofs.receipts import Receipt2, strip_findings
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.transactions import Appoint, NewLimit
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tallystick.wallet.core.hold_builder import build_reviewer_appointment
from tallystick.wallet.core.outcomes import RuleFinding
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.errors import NotSent
from tallystick.wallet.verification.receipt_outcomes import outcome_from_receipt
from tests.books.held_payment_scenario import people_decide
from tests.books.ledgers import ALDER, BIRCH, CENTRAL, FakeLedger, make_test_genesis
from tests.unit.wallet.networks import small_network

TERMS = Terms.of(small_network().genesis)


def build_appointment(amount: str | Decimal) -> Appoint:
    fields = {"account": b"r" * 20, "deciders": [b"d" * 20], "present": None, "id": bytes(32)}
    return build_reviewer_appointment(TERMS, **fields, two_above={"USD": amount}, now_ms=1_000)


@pytest.mark.parametrize(
    ("amount", "minor"), [("0", 0), (Decimal("0.00"), 0), ("5000.00", 500_000)]
)
def test_dual_approval_threshold_accepts_zero_and_amounts(
    amount: str | Decimal, minor: int
) -> None:
    assert build_appointment(amount).two_above[0].amount_minor == minor


@pytest.mark.parametrize("amount", ["5,000.00", "much", "-1", "sNaN", ""])
def test_invalid_threshold_amount_gives_clear_error(amount: str) -> None:
    with pytest.raises((Refused, NotSent), match="amount"):
        build_appointment(amount)


def test_duplicate_asset_threshold_is_refused() -> None:
    with pytest.raises(NotSent, match="twice"):
        _parse_asset_amounts(["USD=5", "usd=5000"])


@pytest.mark.parametrize(
    ("observed", "saw"), [(8_550, "a fraud score of 85.5 %"), (10_001, "no fraud score")]
)
def test_held_payment_output_shows_fraud_score(
    observed: int, saw: str, capsys: pytest.CaptureFixture[str]
) -> None:
    findings = ShownFindings(
        1, bytes(16), (Finding2(28, 1, 2, Unit.BASIS_POINTS, 0, observed, 8_000, 0),)
    )
    allowed = RuleFinding("R01", 1, "ALLOW", 5, 500, 495)
    outcome = SimpleNamespace(
        receipt=Receipt2(2, b"", None, (), (), None, findings),
        findings=(allowed,),
        legs=(),
        reference=SimpleNamespace(account=bytes(20)),
    )
    fields = {
        "payment": None,
        "usual": None,
        "since_held": None,
        "customer_usual": None,
        "reference": "",
        "let_go_by": (),
        "since_ms": 0,
        "until_ms": 0,
    }
    _show_held_payment(SimpleNamespace(outcome=outcome, digest=bytes(32), **fields), TERMS)
    output = capsys.readouterr().out
    assert output.endswith(f"R28 HOLD    {saw}; 80 % or more is high\n")
    assert "R01" not in output


def test_score_is_shown_to_bank_and_hidden_from_customer(
    capsys: pytest.CaptureFixture[str],
) -> None:
    ledger = FakeLedger(replace(make_test_genesis(), governor=CENTRAL))
    alice, bob = ledger.open(ALDER), ledger.open(BIRCH)
    people_decide(ledger)
    rule = NewLimit(28, "USD", 2, ScoreRule(8_000, none_waits=True).limit, 0, ZERO)
    ledger.seal(ledger.make_issue(alice, 10_00), ledger.changes(limits=(rule,)))
    (held,) = ledger.seal(ledger.make_holdable_payment(alice, bob, 1_00))
    receipt, terms = LedgerReader(ledger.ledger).receipt(held.height, 0), Terms.of(ledger.genesis)

    show_details(build_outcome_document(outcome_from_receipt(receipt), terms))
    assert capsys.readouterr().out.endswith("R28 HOLD    no fraud score; 80 % or more is high\n")

    document = build_outcome_document(outcome_from_receipt(strip_findings(receipt)), terms)
    show_details(document)
    printed = capsys.readouterr().out
    assert document["digest"] in printed  # `holds cancel` requires it
    output = f"{printed} {document}"
    assert document["reason"] == "A_PERSON_DECIDES"
    assert [word for word in ("R0", "R28", "score") if word in output] == []
