"""Tests for payment requests on four real nodes with the books service. A request is paid once,
matched to its order, and refunded at most once.
"""

import asyncio
import json
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from datetime import timedelta

import pytest
from typer.testing import CliRunner

from tallystick import LocalSigner, PaymentRequest, Rejected, Settled, Wallet
from tallystick.errors import Denied, NotSent, OutcomeUnknown, Untrusted
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import decode
from tallystick.testing import RunningNetwork, running_network
from tallystick.wallet.core.outcomes import Interim
from tallystick.wallet.history.entries import Entry
from tallystick.wallet.history.incoming import Incoming
from tests.unit.wallet.desk import command

LIMIT = {"asset": "USD", "tier": 1, "one_payment": "100.00", "in_24_hours": "250.00", "people_decide": "500.00"}  # fmt: skip
"""Customers' payments above 100.00 need a manual review."""


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with running_network(tmp_path_factory.mktemp("requests") / "network") as running:
        running.start_books()
        running.raise_level()
        with running.blocking_wallet("central-bank") as governor:
            assert governor.change({"limit": [LIMIT]})
        running.fund(running.account("bank-a"), "1000.00")
        running.fund(running.account("bank-c"), "1000.00")
        yield running


@dataclass
class Till:
    """The wallets of a shop (bank-b) and its customer (bank-a), and the shop's incoming
    payments.
    """

    shop: Wallet
    customer: Wallet
    payments: Incoming

    async def next(self) -> Entry:
        async with asyncio.timeout(60):
            return await anext(self.payments)


@asynccontextmanager
async def opened(network: RunningNetwork) -> AsyncIterator[Till]:
    """Yield a `Till` whose payment stream starts after all earlier tests' payments, even if a node
    or the books service lags.
    """
    async with network.wallet("bank-b") as shop, network.wallet("bank-a") as customer:
        height = (await shop.balance(confirmed=True)).height
        async with shop.incoming(after=str(height)) as payments:
            yield Till(shop, customer, payments)


async def test_the_shop_knows_which_order_was_paid_and_nothing_is_paid_again(
    network: RunningNetwork,
) -> None:
    async with opened(network) as till:
        request = till.shop.request("12.50", "USD", "order-1001")
        together = await asyncio.gather(
            *(till.customer.pay_request(str(request)) for _ in range(3))
        )
        assert all(isinstance(each, Settled) for each in together)
        assert len({each.reference.digest for each in together}) == 1
        async with network.wallet("bank-a") as another_machine:
            again = await another_machine.pay_request(str(request))
        assert isinstance(again, Settled)
        assert again.settled_before

        payment = await till.next()
        assert (payment.order, request.verdict(payment)) == ("order-1001", "paid")
        lines = await till.customer.history(counterparty="bank-b", status="settled")
        assert [line.request for line in lines].count(request.commitment) == 1

        async with network.wallet("bank-c") as subject:
            await subject.pay_request(request)
        second = await till.next()
        assert request.verdict(second, paid_by=payment.place) == "paid twice"
        assert isinstance(await till.shop.refund(second), Settled)


async def test_after_a_rejection_the_same_call_tries_again(network: RunningNetwork) -> None:
    key = LocalSigner.generate()
    anna = network.open_account("bank-a", key)
    async with opened(network) as till, network.wallet("bank-a", anna, key) as poor:
        request = str(till.shop.request("5.00", "USD", "order-1002"))
        for _ in range(2):
            outcome = await poor.pay_request(request)
            assert isinstance(outcome, Rejected)
            assert outcome.reason.code == "INSUFFICIENT_FUNDS"
            assert not outcome.rejected_before
        await till.customer.pay(anna, "5.00", "USD")
        assert isinstance(await poor.pay_request(request), Settled)
        assert (await poor.pay_request(request)).settled_before  # type: ignore[union-attr]
        assert (await till.next()).order == "order-1002"


async def test_a_payment_is_given_back_in_parts_and_never_above_it(network: RunningNetwork) -> None:
    async with opened(network) as till:
        text = str(till.shop.request("12.50", "USD", "order-1003"))
        await till.customer.pay_request(text)
        payment = await till.next()
        with pytest.raises(NotSent, match=r"only 12\.50 USD of this payment"):
            await till.shop.refund(payment, "12.51")

        first = await till.shop.refund(payment, "5.00", name="line-1")
        assert isinstance(first, Settled)
        again = await till.shop.refund(payment, "5.00", name="line-1")
        assert isinstance(again, Settled)
        assert again.settled_before
        with pytest.raises(NotSent, match="under this name"):
            await till.shop.refund(payment, "6.00", name="line-1")

        async with network.wallet("bank-b") as colleague:
            with pytest.raises(NotSent, match="requires the text of the payment request"):
                await colleague.refund(payment, "4.00", name="line-2")
            both = await asyncio.gather(
                till.shop.refund(payment, "4.00", name="line-2"),
                colleague.refund(payment, "4.00", name="line-3", request=text),
                return_exceptions=True,
            )
        assert sorted(type(each).__name__ for each in both) == ["RefundTooLarge", "Settled"]
        rest = await till.shop.refund(payment.place)
        assert isinstance(rest, Settled)
        assert str(rest.amount) == "3.50"
        assert (await till.shop.refund(payment)).settled_before  # type: ignore[union-attr]

        # Query the shop first. It knows the last refund's block, so it waits until the books
        # service has indexed that block.
        for wallet in (till.shop, till.customer):
            lines = await wallet.history(limit=5, status="settled")
            assert [line.refunds for line in lines].count(payment.place) == 3


async def test_a_payment_that_colleagues_gave_back_in_parts_is_refunded_already(
    network: RunningNetwork,
) -> None:
    """A shop refunds a duplicate payment and waits for completion, so an error here would block it
    permanently.
    """
    async with opened(network) as till:
        await till.customer.pay_request(str(till.shop.request("3.00", "USD", "order-1004")))
        payment = await till.next()
        for name in ("line-1", "line-2"):
            last = await till.shop.refund(payment, "1.50", name=name)
        rest = await till.shop.refund(payment)
        assert isinstance(last, Settled)
        assert isinstance(rest, Settled)
        assert (rest.settled_before, rest.height) == (True, last.height)
        with pytest.raises(NotSent, match=r"only 0\.00 USD of this payment"):
            await till.shop.refund(payment, name="line-3")


async def test_a_part_that_was_given_back_does_not_pass_for_the_whole(
    network: RunningNetwork,
) -> None:
    async with opened(network) as till:
        await till.customer.pay_request(str(till.shop.request("3.00", "USD", "order-1006")))
        payment = await till.next()
        assert await till.shop.refund(payment, "1.00")
        with pytest.raises(
            NotSent, match=r"1\.00 USD was already refunded without a name"
        ) as refused:
            await till.shop.refund(payment)
        assert "name=" in refused.value.hint
        rest = await till.shop.refund(payment, name="rest")
        assert isinstance(rest, Settled)
        assert str(rest.amount) == "2.00"


async def test_books_that_show_no_receipt_are_believed_only_by_a_token_that_sees_none(
    network: RunningNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The books service reports a fake payment from an account that this bank cannot look up on the
    nodes.
    """
    async with opened(network) as till:
        await till.customer.pay(till.shop.account, "1.00", "USD")
        invented = replace(await till.next(), counterparty=network.account("bank-c"), receipt=None)

        async def history(*, receipts: bool, **_: object) -> list[Entry]:
            if receipts:
                raise Denied("This token sees no receipts.", RejectReason.FORBIDDEN)
            return [invented]

        monkeypatch.setattr(till.shop, "history", history)
        with pytest.raises(Untrusted, match="no receipt proves"):
            await till.shop.refund(invented)


async def test_a_smaller_amount_is_paid_after_a_larger_one_was_rejected(
    network: RunningNetwork,
) -> None:
    key = LocalSigner.generate()
    anna = network.open_account("bank-a", key)
    async with opened(network) as till, network.wallet("bank-a", anna, key) as poor:
        await till.customer.pay(anna, "5.00", "USD")
        text = str(till.shop.request(None, "USD", "a tip"))
        assert isinstance(await poor.pay_request(text, "50.00"), Rejected)
        paid = await poor.pay_request(text, "5.00")
        assert isinstance(paid, Settled)
        assert (str(paid.amount), paid.settled_before) == ("5.00", False)


async def test_a_request_may_wait_for_a_person_and_is_not_paid_again_meanwhile(
    network: RunningNetwork,
) -> None:
    key = LocalSigner.generate()
    anna = network.open_account("bank-a", key)
    async with opened(network) as till, network.wallet("bank-a", anna, key) as customer:
        await till.customer.pay(anna, "200.00", "USD")
        request = till.shop.request("200.00", "USD", "order-1007", until=timedelta(hours=1))
        assert isinstance(await customer.pay_request(request), Rejected)
        waits, again = [await customer.pay_request(request, may_wait=True) for _ in range(2)]
        assert isinstance(waits, Interim)
        assert again.reference == waits.reference
        assert decode(waits.receipt.transaction).valid_until_ms == request.until_ms
        with pytest.raises(OutcomeUnknown, match=r"is not final: .* it is held"):
            await customer.pay_request(request)
        assert await till.customer.let_go(waits)
        payment = await till.next()
        assert (payment.order, request.verdict(payment)) == ("order-1007", "paid")
        assert (await customer.pay_request(request)).settled_before  # type: ignore[union-attr]
        assert await till.shop.refund(payment.place)


def test_a_command_gives_a_payment_back_once(network: RunningNetwork) -> None:
    with network.blocking_wallet("bank-a") as customer:
        paid = customer.pay(network.account("bank-b"), "2.00", "USD")
        place = customer.history(limit=1)[0].place
    words = ["refund", place, "1.50", "--name", "line-1", "--json"]
    env = {"TALLYSTICK_NETWORK": str(network.folder), "TALLYSTICK_AS": "bank-b"}
    told = [json.loads(CliRunner().invoke(command(), words, env=env).stdout) for _ in range(2)]
    assert [(each["payee"], each["amount"], each["settled_before"]) for each in told] == [
        (paid.reference.account.hex(), "1.50", before) for before in (False, True)
    ]


async def test_a_donation_is_paid_as_often_as_somebody_likes(network: RunningNetwork) -> None:
    async with opened(network) as till:
        sticker = str(till.shop.request(None, "USD", "new-roof", several=True))
        with pytest.raises(NotSent, match="specify how much"):
            await till.customer.pay_request(sticker)
        for _ in range(2):
            given = await till.customer.pay_request(sticker, "2.00")
            assert isinstance(given, Settled)
            assert not given.settled_before
        named = [await till.customer.pay_request(sticker, "3.00", id="sunday") for _ in range(2)]
        assert [each.settled_before for each in named if isinstance(each, Settled)] == [False, True]
        other = await till.customer.pay_request(sticker, "4.00", id="sunday")
        assert isinstance(other, Settled)
        assert (other.settled_before, str(other.amount)) == (True, "3.00")


async def test_a_request_that_has_ended_is_not_paid_but_known_if_it_was(
    network: RunningNetwork,
) -> None:
    async with opened(network) as till:
        paid, missed = (
            str(till.shop.request("1.00", "USD", name, until=timedelta(days=1))) for name in "ab"
        )
        await till.customer.pay_request(paid)
        now_ms = till.customer.now_ms
        till.customer.now_ms = lambda: now_ms() + 2 * 86_400_000
        assert (await till.customer.pay_request(paid)).settled_before  # type: ignore[union-attr]
        with pytest.raises(NotSent, match="has expired"):
            await till.customer.pay_request(missed)


async def test_a_shop_after_a_restart_names_its_orders_again(network: RunningNetwork) -> None:
    async with opened(network) as till:
        kept = str(till.shop.request("1.00", "USD", "order-1005"))
        await till.customer.pay_request(PaymentRequest.read(kept))
        before = await till.next()
    async with network.wallet("bank-b") as shop:
        assert (await shop.history(limit=1))[0].order == ""
        shop.expect(kept)
        line = (await shop.history(limit=1))[0]
        assert (line.order, line.place) == ("order-1005", before.place)


async def test_a_bank_that_replaces_its_keys_ends_the_badges_of_the_old_ones(
    network: RunningNetwork,
) -> None:
    new_key, root = LocalSigner.generate(), network.account("bank-d")
    async with network.wallet("bank-d") as old, network.wallet("bank-d", root, new_key) as new:
        paid, stolen = (old.request("1.00", "USD", name) for name in "ab")
        async with network.wallet("bank-a") as customer:
            assert await customer.pay_request(paid)
            assert await old.replace_keys([new_key.key])
            for _ in range(600):  # retry until f+1 validators have the block
                with suppress(NotSent):
                    await customer.confirm_request(new.request("1.00", "USD", "c"))
                    break
                await asyncio.sleep(0.1)
            assert await customer.pay_request(new.request("1.00", "USD", "c"))
            with pytest.raises(NotSent, match="'s current keys"):
                await customer.pay_request(stolen)
            assert (await customer.pay_request(paid)).settled_before  # type: ignore[union-attr]
