"""Tests for payment requests on four real nodes with the books service. A request is paid once,
matched to its order, and refunded at most once.
"""

import asyncio
import json
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from datetime import timedelta

import pytest
from typer.testing import CliRunner

from localnet.waiting import TIMEOUT_S, wait_until_async
from tallystick import LocalSigner, PaymentRequest, Rejected, Settled, Wallet
from tallystick.errors import Denied, NotSent, OutcomeUnknown, Untrusted
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import decode
from tallystick.testing import RunningNetwork
from tallystick.wallet.core.outcomes import Interim
from tallystick.wallet.history.entries import Entry
from tallystick.wallet.history.incoming import Incoming
from tests.networks import run_network
from tests.unit.wallet.cli_harness import make_wallet_app

LIMIT = {
    "asset": "USD",
    "tier": 1,
    "one_payment": "100.00",
    "in_24_hours": "250.00",
    "review_limit": "500.00",
}
"""Customers' payments above 100.00 need a manual review."""


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with run_network(tmp_path_factory.mktemp("requests") / "network") as running:
        running.start_books()
        with running.blocking_wallet("central-bank") as governor:
            assert governor.apply_change({"limit": [LIMIT]})
        running.fund(running.account("bank-a"), "1000.00")
        running.fund(running.account("bank-c"), "1000.00")
        yield running


@dataclass
class Checkout:
    """The wallets of a shop (bank-b) and its customer (bank-a), and the shop's incoming
    payments.
    """

    shop: Wallet
    customer: Wallet
    payments: Incoming

    async def next(self) -> Entry:
        async with asyncio.timeout(TIMEOUT_S):
            return await anext(self.payments)


@asynccontextmanager
async def open_checkout(network: RunningNetwork) -> AsyncIterator[Checkout]:
    """Yield a `Checkout` whose payment stream starts after all earlier tests' payments, even if a
    node or the books service lags.
    """
    async with network.wallet("bank-b") as shop, network.wallet("bank-a") as customer:
        height = (await shop.balance(confirmed=True)).height
        async with shop.incoming(after=str(height)) as payments:
            yield Checkout(shop, customer, payments)


async def test_request_is_paid_once_and_matched_to_order(
    network: RunningNetwork,
) -> None:
    async with open_checkout(network) as checkout:
        request = checkout.shop.request("12.50", "USD", "order-1001")
        outcomes = await asyncio.gather(
            *(checkout.customer.pay_request(str(request)) for _ in range(3))
        )
        assert all(isinstance(outcome, Settled) for outcome in outcomes)
        assert len({outcome.reference.digest for outcome in outcomes}) == 1
        async with network.wallet("bank-a") as second_wallet:
            repeated = await second_wallet.pay_request(str(request))
        assert isinstance(repeated, Settled)
        assert repeated.settled_before

        payment = await checkout.next()
        assert (payment.order, request.verdict(payment)) == ("order-1001", "paid")
        entries = await checkout.customer.history(counterparty="bank-b", status="settled")
        assert [entry.request for entry in entries].count(request.commitment) == 1

        async with network.wallet("bank-c") as other_payer:
            await other_payer.pay_request(request)
        second = await checkout.next()
        assert request.verdict(second, paid_by=payment.place) == "paid twice"
        assert isinstance(await checkout.shop.refund(second), Settled)


async def test_rejected_request_can_be_paid_again(network: RunningNetwork) -> None:
    key = LocalSigner.generate()
    anna = network.open_account("bank-a", key)
    async with open_checkout(network) as checkout, network.wallet("bank-a", anna, key) as payer:
        request = str(checkout.shop.request("5.00", "USD", "order-1002"))
        for _ in range(2):
            outcome = await payer.pay_request(request)
            assert isinstance(outcome, Rejected)
            assert outcome.reason.code == "INSUFFICIENT_FUNDS"
            assert not outcome.rejected_before
        await checkout.customer.pay(anna, "5.00", "USD")
        assert isinstance(await payer.pay_request(request), Settled)
        assert (await payer.pay_request(request)).settled_before  # type: ignore[union-attr]
        assert (await checkout.next()).order == "order-1002"


async def test_partial_refunds_never_exceed_payment(network: RunningNetwork) -> None:
    async with open_checkout(network) as checkout:
        text = str(checkout.shop.request("12.50", "USD", "order-1003"))
        await checkout.customer.pay_request(text)
        payment = await checkout.next()
        with pytest.raises(NotSent, match=r"only 12\.50 USD of this payment"):
            await checkout.shop.refund(payment, "12.51")

        first = await checkout.shop.refund(payment, "5.00", idempotency_key="line-1")
        assert isinstance(first, Settled)
        repeated = await checkout.shop.refund(payment, "5.00", idempotency_key="line-1")
        assert isinstance(repeated, Settled)
        assert repeated.settled_before
        with pytest.raises(NotSent, match="under this key"):
            await checkout.shop.refund(payment, "6.00", idempotency_key="line-1")

        async with network.wallet("bank-b") as colleague:
            with pytest.raises(NotSent, match="requires the text of the payment request"):
                await colleague.refund(payment, "4.00", idempotency_key="line-2")
            results = await asyncio.gather(
                checkout.shop.refund(payment, "4.00", idempotency_key="line-2"),
                colleague.refund(payment, "4.00", idempotency_key="line-3", request=text),
                return_exceptions=True,
            )
        assert sorted(type(result).__name__ for result in results) == ["RefundTooLarge", "Settled"]
        remainder = await checkout.shop.refund(payment.place)
        assert isinstance(remainder, Settled)
        assert str(remainder.amount) == "3.50"
        assert (await checkout.shop.refund(payment)).settled_before  # type: ignore[union-attr]

        # Query the shop first. It knows the last refund's block, so it waits until the books
        # service has indexed that block.
        for wallet in (checkout.shop, checkout.customer):
            entries = await wallet.history(limit=5, status="settled")
            assert [entry.refunds for entry in entries].count(payment.place) == 3


async def test_refunding_fully_refunded_payment_reports_already_settled(
    network: RunningNetwork,
) -> None:
    """A shop refunds a duplicate payment and waits for completion, so an error here would block it
    permanently.
    """
    async with open_checkout(network) as checkout:
        await checkout.customer.pay_request(str(checkout.shop.request("3.00", "USD", "order-1004")))
        payment = await checkout.next()
        for name in ("line-1", "line-2"):
            last = await checkout.shop.refund(payment, "1.50", idempotency_key=name)
        remainder = await checkout.shop.refund(payment)
        assert isinstance(last, Settled)
        assert isinstance(remainder, Settled)
        assert (remainder.settled_before, remainder.height) == (True, last.height)
        with pytest.raises(NotSent, match=r"only 0\.00 USD of this payment"):
            await checkout.shop.refund(payment, idempotency_key="line-3")


async def test_partial_refund_without_idempotency_key_is_not_mistaken_for_full_refund(
    network: RunningNetwork,
) -> None:
    async with open_checkout(network) as checkout:
        await checkout.customer.pay_request(str(checkout.shop.request("3.00", "USD", "order-1006")))
        payment = await checkout.next()
        assert await checkout.shop.refund(payment, "1.00")
        with pytest.raises(
            NotSent, match=r"1\.00 USD was already refunded without a key"
        ) as exc_info:
            await checkout.shop.refund(payment)
        assert "idempotency_key=" in exc_info.value.hint
        remainder = await checkout.shop.refund(payment, idempotency_key="rest")
        assert isinstance(remainder, Settled)
        assert str(remainder.amount) == "2.00"


async def test_refund_of_unproven_payment_raises_untrusted_error(
    network: RunningNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The books service reports a fake payment from an account that this bank cannot look up on the
    nodes.
    """
    async with open_checkout(network) as checkout:
        await checkout.customer.pay(checkout.shop.account, "1.00", "USD")
        forged_entry = replace(
            await checkout.next(), counterparty=network.account("bank-c"), receipt=None
        )

        async def history(*, receipts: bool, **_: object) -> list[Entry]:
            if receipts:
                raise Denied("This token sees no receipts.", RejectReason.FORBIDDEN)
            return [forged_entry]

        monkeypatch.setattr(checkout.shop, "history", history)
        with pytest.raises(Untrusted, match="no receipt proves"):
            await checkout.shop.refund(forged_entry)


async def test_smaller_amount_settles_after_rejection(
    network: RunningNetwork,
) -> None:
    key = LocalSigner.generate()
    anna = network.open_account("bank-a", key)
    async with open_checkout(network) as checkout, network.wallet("bank-a", anna, key) as payer:
        await checkout.customer.pay(anna, "5.00", "USD")
        text = str(checkout.shop.request(None, "USD", "a tip"))
        assert isinstance(await payer.pay_request(text, "50.00"), Rejected)
        paid = await payer.pay_request(text, "5.00")
        assert isinstance(paid, Settled)
        assert (str(paid.amount), paid.settled_before) == ("5.00", False)


async def test_held_request_is_not_paid_again(
    network: RunningNetwork,
) -> None:
    key = LocalSigner.generate()
    anna = network.open_account("bank-a", key)
    async with open_checkout(network) as checkout, network.wallet("bank-a", anna, key) as customer:
        await checkout.customer.pay(anna, "200.00", "USD")
        request = checkout.shop.request("200.00", "USD", "order-1007", until=timedelta(hours=1))
        assert isinstance(await customer.pay_request(request), Rejected)
        held, repeated = [await customer.pay_request(request, allow_hold=True) for _ in range(2)]
        assert isinstance(held, Interim)
        assert repeated.reference == held.reference
        assert decode(held.receipt.transaction).valid_until_ms == request.until_ms
        with pytest.raises(OutcomeUnknown, match=r"is not final: .* it is held"):
            await customer.pay_request(request)
        assert await checkout.customer.release(held)
        payment = await checkout.next()
        assert (payment.order, request.verdict(payment)) == ("order-1007", "paid")
        assert (await customer.pay_request(request)).settled_before  # type: ignore[union-attr]
        assert await checkout.shop.refund(payment.place)


def test_refund_command_is_idempotent(network: RunningNetwork) -> None:
    with network.blocking_wallet("bank-a") as customer:
        paid = customer.pay(network.account("bank-b"), "2.00", "USD")
        position = customer.history(limit=1)[0].place
    args = ["refund", position, "1.50", "--idempotency-key", "line-1", "--json"]
    env = {"TALLYSTICK_NETWORK": str(network.folder), "TALLYSTICK_AS": "bank-b"}
    outputs = [
        json.loads(CliRunner().invoke(make_wallet_app(), args, env=env).stdout) for _ in range(2)
    ]
    assert [
        (output["payee"], output["amount"], output["settled_before"]) for output in outputs
    ] == [
        (paid.reference.account.hex(), "1.50", settled_before) for settled_before in (False, True)
    ]


async def test_reusable_request_can_be_paid_repeatedly(network: RunningNetwork) -> None:
    async with open_checkout(network) as checkout:
        request = str(checkout.shop.request(None, "USD", "new-roof", several=True))
        with pytest.raises(NotSent, match="specify how much"):
            await checkout.customer.pay_request(request)
        for _ in range(2):
            donation = await checkout.customer.pay_request(request, "2.00")
            assert isinstance(donation, Settled)
            assert not donation.settled_before
        with_same_id = [
            await checkout.customer.pay_request(request, "3.00", id="sunday") for _ in range(2)
        ]
        assert [
            outcome.settled_before for outcome in with_same_id if isinstance(outcome, Settled)
        ] == [False, True]
        changed_amount = await checkout.customer.pay_request(request, "4.00", id="sunday")
        assert isinstance(changed_amount, Settled)
        assert (changed_amount.settled_before, str(changed_amount.amount)) == (True, "3.00")


async def test_expired_request_is_refused_unless_already_paid(
    network: RunningNetwork,
) -> None:
    async with open_checkout(network) as checkout:
        paid_request, unpaid_request = (
            str(checkout.shop.request("1.00", "USD", name, until=timedelta(days=1)))
            for name in "ab"
        )
        await checkout.customer.pay_request(paid_request)
        now_ms = checkout.customer.now_ms
        checkout.customer.now_ms = lambda: now_ms() + 2 * 86_400_000
        assert (await checkout.customer.pay_request(paid_request)).settled_before  # type: ignore[union-attr]
        with pytest.raises(NotSent, match="has expired"):
            await checkout.customer.pay_request(unpaid_request)


async def test_register_request_restores_order_reference_after_restart(
    network: RunningNetwork,
) -> None:
    async with open_checkout(network) as checkout:
        request_text = str(checkout.shop.request("1.00", "USD", "order-1005"))
        await checkout.customer.pay_request(PaymentRequest.read(request_text))
        payment = await checkout.next()
    async with network.wallet("bank-b") as shop:
        assert (await shop.history(limit=1))[0].order == ""
        shop.register_request(request_text)
        entry = (await shop.history(limit=1))[0]
        assert (entry.order, entry.place) == ("order-1005", payment.place)


async def test_key_replacement_revokes_old_payee_credentials(
    network: RunningNetwork,
) -> None:
    new_key, root = LocalSigner.generate(), network.account("bank-d")
    async with (
        network.wallet("bank-d") as old_wallet,
        network.wallet("bank-d", root, new_key) as new_wallet,
    ):
        paid_request, stolen_request = (old_wallet.request("1.00", "USD", name) for name in "ab")
        async with network.wallet("bank-a") as customer:
            assert await customer.pay_request(paid_request)
            assert await old_wallet.replace_keys([new_key.key])

            async def is_new_key_known():  # true once f+1 validators have the block
                await customer.verify_request(new_wallet.request("1.00", "USD", "c"))
                return True

            await wait_until_async(is_new_key_known, ignoring=NotSent)
            assert await customer.pay_request(new_wallet.request("1.00", "USD", "c"))
            with pytest.raises(NotSent, match="'s current keys"):
                await customer.pay_request(stolen_request)
            assert (await customer.pay_request(paid_request)).settled_before  # type: ignore[union-attr]
