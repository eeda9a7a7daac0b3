"""CLI input for appointing reviewers, and the text shown for a payment that awaits its fraud
score.
"""

from decimal import Decimal
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from tallystick.network.proofs.aml_findings import Finding2, ShownFindings, Unit
from tallystick.network.proofs.governance_records import ScoreRule
from tallystick.network.proofs.receipts import Receipt2, without_findings
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.transactions import Appoint, NewLimit
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tallystick.wallet.cli.holds import _amounts, _show
from tallystick.wallet.cli.outcome_output import outcome_document, show_details
from tallystick.wallet.core.hold_builder import appoint
from tallystick.wallet.core.outcomes import RuleFinding
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.errors import NotSent
from tallystick.wallet.verification.response_checks import outcome_of
from tests.books.ledgers import ALDER, BIRCH, CENTRAL, Town, town_genesis
from tests.books.waiting import people_decide
from tests.unit.wallet.networks import small_network

TERMS = Terms.of(small_network().genesis)


def appointed(amount: str | Decimal) -> Appoint:
    names = {"account": b"r" * 20, "deciders": [b"d" * 20], "present": None, "id": bytes(32)}
    return appoint(TERMS, **names, two_above={"USD": amount}, now_ms=1_000)


@pytest.mark.parametrize(
    ("amount", "minor"), [("0", 0), (Decimal("0.00"), 0), ("5000.00", 500_000)]
)
def test_two_people_decide_above_any_amount_or_always(amount: str | Decimal, minor: int) -> None:
    assert appointed(amount).two_above[0].amount_minor == minor


@pytest.mark.parametrize("amount", ["5,000.00", "much", "-1", "sNaN", ""])
def test_what_is_no_amount_is_refused_in_words(amount: str) -> None:
    with pytest.raises((Refused, NotSent), match="amount"):
        appointed(amount)


def test_an_asset_has_one_amount() -> None:
    with pytest.raises(NotSent, match="twice"):
        _amounts(["USD=5", "usd=5000"])


@pytest.mark.parametrize(
    ("observed", "saw"), [(8_550, "a fraud score of 85.5 %"), (10_001, "no fraud score")]
)
def test_the_list_says_that_a_score_is_why(
    observed: int, saw: str, capsys: pytest.CaptureFixture[str]
) -> None:
    shown = ShownFindings(
        1, bytes(16), (Finding2(28, 1, 2, Unit.BASIS_POINTS, 0, observed, 8_000, 0),)
    )
    allowed = RuleFinding("R01", 1, "ALLOW", 5, 500, 495)
    outcome = SimpleNamespace(
        receipt=Receipt2(2, b"", None, (), (), None, shown),
        findings=(allowed,),
        legs=(),
        reference=SimpleNamespace(account=bytes(20)),
    )
    rest = {
        "payment": None,
        "usual": None,
        "since_held": None,
        "reference": "",
        "let_go_by": (),
        "since_ms": 0,
        "until_ms": 0,
    }
    _show(SimpleNamespace(outcome=outcome, digest=bytes(32), **rest), TERMS)
    said = capsys.readouterr().out
    assert said.endswith(f"R28 HOLD    {saw}; 80 % or more is high\n")
    assert "R01" not in said


def test_paying_names_the_score_to_the_bank_and_no_rule_to_its_customer(
    capsys: pytest.CaptureFixture[str],
) -> None:
    town = Town(replace(town_genesis(), governor=CENTRAL))
    alice, bob = town.open(ALDER), town.open(BIRCH)
    people_decide(town)
    rule = NewLimit(28, "USD", 2, ScoreRule(8_000, none_waits=True).limit, 0, ZERO)
    town.seal(town.issues(alice, 10_00), town.changes(limits=(rule,)))
    (waits,) = town.seal(town.may_wait(alice, bob, 1_00))
    receipt, terms = LedgerReader(town.ledger).receipt(waits.height, 0), Terms.of(town.genesis)

    show_details(outcome_document(outcome_of(receipt), terms))
    assert capsys.readouterr().out.endswith("R28 HOLD    no fraud score; 80 % or more is high\n")

    document = outcome_document(outcome_of(without_findings(receipt)), terms)
    show_details(document)
    said = f"{capsys.readouterr().out} {document}"
    assert document["reason"] == "A_PERSON_DECIDES"
    assert [word for word in ("R0", "R28", "score") if word in said] == []
