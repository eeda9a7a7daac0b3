"""What reviewers and signing devices are shown for a decision on a held payment."""

from tallystick.network.wire.eip712 import Domain, typed_data
from tallystick.network.wire.transactions import parties_of
from tallystick.network.wire.transactions.codec import encode
from tallystick.wallet.cli.outcome_output import payment_document
from tallystick.wallet.core.tx_builder import Terms
from tests.books.ledgers import town_genesis
from tests.unit.network.wire.examples import decide


def test_whoever_signs_a_decision_sees_who_is_paid_how_much() -> None:
    shown = payment_document(encode(decide()), Terms.of(town_genesis()))
    assert (shown["decides"], shown["amount"], shown["asset"]) == ("let-go", "125.50", "USD")
    assert shown["creditor"] == "44" * 20
    assert "payee" not in shown, "the decision itself pays nobody"
    message = typed_data(Domain(7, bytes(32)), decide())["message"]
    assert (message["creditor"], message["amountMinor"]) == (b"\x44" * 20, 12_550)


def test_the_payee_is_no_party_of_the_decision() -> None:
    """The decision's receipt would reveal to the payee that the payment is under review."""
    assert set(parties_of(decide())) == {decide().account}
