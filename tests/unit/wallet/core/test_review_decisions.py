"""What reviewers and signing devices are shown for a decision on a held payment."""

from tallystick.cli.wallet_support.outcome_output import build_payment_document
from tallystick.network.wire.eip712 import Domain, build_typed_data
from tallystick.network.wire.transactions import sender_and_payee
from tallystick.network.wire.transactions.codec import encode
from tallystick.wallet.core.tx_builder import Terms
from tests.books.ledgers import make_test_genesis
from tests.unit.network.wire.examples import decide


def test_decision_shows_payee_and_amount_to_signer() -> None:
    document = build_payment_document(encode(decide()), Terms.of(make_test_genesis()))
    assert (document["decides"], document["amount"], document["asset"]) == (
        "let-go",
        "125.50",
        "USD",
    )
    assert document["creditor"] == "44" * 20
    assert "payee" not in document, "the decision itself pays nobody"
    message = build_typed_data(Domain(7, bytes(32)), decide())["message"]
    assert (message["creditor"], message["amountMinor"]) == (b"\x44" * 20, 12_550)


def test_payee_is_not_party_to_decision() -> None:
    """The decision's receipt would reveal to the payee that the payment is under review."""
    assert set(sender_and_payee(decide())) == {decide().account}
