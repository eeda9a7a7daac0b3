"""No client of a real node takes the refusal of an old id for a payment that was not made."""

from decimal import Decimal

import pytest

from localnet.waiting import TIMEOUT_S, wait_until
from tallystick.network.wire.genesis import Parameters
from tallystick.testing import running_network
from tallystick.wallet.core import tx_builder
from tallystick.wallet.errors import OutcomeUnknown
from tests.virtual_clock import LIFETIME_S, RETENTION_S, WINDOW_S

PARAMETERS = Parameters(max_validity_ms=LIFETIME_S * 1_000, window_ms=WINDOW_S * 1_000)


def test_signed_retry_is_unknown_and_never_expires(tmp_path, clock):
    with (
        running_network(tmp_path / "net", 1, parameters=PARAMETERS) as network,
        network.blocking_wallet("bank-a") as bank,
    ):

        def advance(seconds):
            clock.advance(seconds)
            now_ms = bank.wallet.now_ms()
            wait_until(lambda: bank.balance().time_ms >= now_ms, "the ledger's time lags")

        payee = network.account("bank-b")
        network.fund(bank.account, "100.00", "USD")
        first = bank.pay(payee, "10.00", "USD", id="invoice-77")
        advance(RETENTION_S)
        draft = tx_builder.transfer(
            bank.wallet.terms,
            account=bank.account,
            creditor=payee,
            amount="10.00",
            asset="USD",
            id=first.reference.id,
            now_ms=bank.wallet.now_ms(),
        )
        retry = bank.wallet.sign(draft)
        with pytest.raises(OutcomeUnknown, match="already used") as caught:
            bank.send(retry)
        assert bank.fetch_outcome(caught.value).receipt == first.receipt

        advance(LIFETIME_S + 2 * WINDOW_S)
        with pytest.raises(OutcomeUnknown, match="already used"):
            bank.fetch_outcome(retry.reference, transaction=retry, timeout_s=TIMEOUT_S)
        with pytest.raises(OutcomeUnknown):
            bank.send(retry, timeout_s=1)
        assert bank.balance(confirmed=True).amounts["USD"] == Decimal(90)
