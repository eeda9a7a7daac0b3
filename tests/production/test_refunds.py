"""A customer's refunds and their bank's return never exceed the payment together."""

from dataclasses import replace
from decimal import Decimal
from unittest.mock import AsyncMock

import pytest

from localnet.payment_hub import Status
from tallystick import BlockingWallet
from tallystick.network.proofs.uetr_ids import derive_payment_id
from tallystick.wallet.errors import RefundTooLarge
from tallystick.wallet.payment_requests import gateway_returns


def test_refunds_and_return_never_exceed_the_payment(production, monkeypatch):
    fallback = AsyncMock(side_effect=AssertionError("the validators did not report the returns"))
    monkeypatch.setattr(gateway_returns, "_fetch_unconfirmed_amount", fallback)
    payer, payee = production.banks
    shop = payee.hub.new_customer("Harbour Bakery")
    account, signer = payee.open_customer_account(shop.name, shop.iban)
    payer.run("payees", "add", shop.name, account, "--iban", shop.iban, "--as", "payees")
    orders = [payer.hub.send(payer.hub.new_customer(), shop, "10.00") for _ in range(2)]

    def send_return(order, amount_minor):
        payment_return = payee.hub.send_return(replace(order, amount_minor=amount_minor))
        return payee.hub.wait_for_status(payment_return)

    for order in orders:
        payee.hub.wait_for_message("credited", order.uetr, "pacs.008")
    holder = "--subject", "bakery", "--participant", payee.name, "--account", account
    scopes = "--scope=submit", "--scope=read:accounts"
    token = payee.run("network", "token", ".", *holder, *scopes).strip()
    with BlockingWallet.connect(payee.folder, signer, account, token) as wallet:
        entries = {entry.id: entry for entry in wallet.history()}
        returned, refunded = (entries[derive_payment_id("pacs.008", o.uetr)] for o in orders)

        assert send_return(orders[0], 4_00) == Status("ACSC")
        with pytest.raises(RefundTooLarge) as refusal:
            wallet.refund(returned, "6.01")
        assert refusal.value.refundable == Decimal("6.00")
        assert wallet.refund(returned)

        assert wallet.refund(refunded, "3.00")
        assert send_return(orders[1], 7_01) == Status("RJCT", "AM09")
    assert payee.fetch_balance_minor(account=account) == 20_00 - 6_00 - 3_00
