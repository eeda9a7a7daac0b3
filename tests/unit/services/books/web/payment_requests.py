"""Builds a signed payment request for the payment pages."""

from tallystick.network.wire.eip712 import Digester, Domain
from tallystick.wallet.core.payee_credential import PayeeCredential, credential_digest
from tallystick.wallet.core.payment_request import PaymentRequest
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.keys.signers import LocalSigner
from tests.books.ledgers import BIRCH, EverydayScenario
from tests.sim.crypto import derive_spend_key


def make_payment_request(
    day: EverydayScenario, amount_minor: int = 0, ahead_s: int = 0
) -> PaymentRequest:
    """Return a reusable payment request from Bob that is valid for a day, starting `ahead_s` from
    now.
    """
    terms, created_s = Terms.of(day.fake_ledger.genesis), day.fake_ledger.now_ms // 1_000 + ahead_s
    digester = Digester(Domain(terms.chain, terms.genesis_hash))
    badge_fields = day.bob.account, BIRCH, "Bob", day.fake_ledger.now_ms // 1_000 + 10**7
    key = LocalSigner(derive_spend_key(day.fake_ledger.get_root_holder(BIRCH).key).secret)
    badge = PayeeCredential(
        *badge_fields, (key.sign(credential_digest(digester, *badge_fields), None),)
    )
    until_s = created_s + 86_400
    return PaymentRequest(
        1,
        terms.chain,
        badge,
        "USD",
        amount_minor,
        True,
        created_s,
        until_s,
        bytes(16),
        "order-1001",
    )
