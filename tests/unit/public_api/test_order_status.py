"""Held payments, held refunds and order status, on real nodes with the books service."""

import asyncio
import json
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from tallystick import (
    Interim,
    LocalSigner,
    PaymentRequest,
    Wallet,
    receipt_to_bytes,
    verify_receipt,
)
from tallystick.errors import Denied, Held, NotSent, RefundTooLarge
from tallystick.network.wire.genesis import Parameters
from tallystick.testing import RunningNetwork, running_network
from tests.unit.wallet.desk import command

LIMIT = {"asset": "USD", "tier": 1, "one_payment": "100.00", "people_decide": "500.00"}
"""Customers' payments above 100.00 need a manual review."""


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    folder = tmp_path_factory.mktemp("orders") / "network"
    with running_network(folder, parameters=Parameters(window_ms=1_000)) as running:
        running.start_books()
        running.raise_level()
        with running.blocking_wallet("central-bank") as governor:
            assert governor.change({"limit": [LIMIT]})
        yield running


def invoke(network: RunningNetwork, bank: str, *words: object) -> tuple[int, Any]:
    env = {"TALLYSTICK_NETWORK": str(network.folder), "TALLYSTICK_AS": bank}
    done = CliRunner().invoke(command(), [*map(str, words), "--json"], env=env)
    return done.exit_code, json.loads(done.stdout)


@dataclass
class Market:
    """A shop at bank-b with a token bound to its account, and a buyer at bank-a."""

    shop: Wallet
    buyer: Wallet
    shops_bank: Wallet
    buyers_bank: Wallet

    def order(self, amount: str | None, **how: Any) -> PaymentRequest:
        badge = self.shops_bank.sign_badge(self.shop.account, "Corner Shop")
        return self.shop.request(amount, "USD", "order-1", badge=badge, **how)

    async def status(self, request: PaymentRequest) -> tuple[str, ...]:
        """Return the state and the processing, refunded, refunding and refundable amounts."""
        await self.shop.balance(confirmed=True)
        found = await self.shop.request_status(request)
        assert bool(found) is (found.state == "paid")
        amounts = found.processing, found.refunded, found.refunding, found.refundable
        return found.state.value, *map(str, amounts)


@pytest.fixture
async def market(network: RunningNetwork) -> AsyncIterator[Market]:
    shop_key, buyer_key = LocalSigner.generate(), LocalSigner.generate()
    shop, buyer = (
        network.open_account("bank-b", shop_key),
        network.open_account("bank-a", buyer_key),
    )
    network.fund(buyer, "1000.00")
    token = network.account_token("bank-b", shop)
    async with (
        Wallet.connect(network.file, shop_key, shop, token) as shops_wallet,
        network.wallet("bank-a", buyer, buyer_key) as buyers_wallet,
        network.wallet("bank-b") as shops_bank,
        network.wallet("bank-a") as buyers_bank,
    ):
        yield Market(shops_wallet, buyers_wallet, shops_bank, buyers_bank)


async def test_an_order_goes_from_open_to_refunded_through_holds(
    market: Market, network: RunningNetwork
) -> None:
    shop, request = market.shop, market.order("300.00")
    assert await market.status(request) == ("open", "0.00", "0.00", "0.00", "0.00")
    held = await market.buyer.pay_request(request, may_wait=True)
    assert await market.status(request) == ("processing", "300.00", "0.00", "0.00", "0.00")
    assert await market.buyers_bank.deny(held)
    assert await market.status(request) == ("open", "0.00", "0.00", "0.00", "0.00")
    assert await market.buyers_bank.let_go(await market.buyer.pay_request(request, may_wait=True))
    assert await market.status(request) == ("paid", "0.00", "0.00", "0.00", "300.00")
    code, shown = await asyncio.to_thread(invoke, network, "bank-b", "request-status", request)
    assert (code, shown["state"], shown["refundable"]) == (0, "paid", "300.00")
    place = shown["paid_by"]

    assert await shop.refund(f"{place}-1", "50.00", name="line-1")  # a webhook-id
    assert await market.status(request) == ("paid", "0.00", "50.00", "0.00", "250.00")
    rest = await shop.refund(place, may_wait=True)
    assert isinstance(rest, Interim)
    assert await market.status(request) == ("refunding", "0.00", "50.00", "250.00", "0.00")
    assert (await shop.refund(place, may_wait=True)).reference == rest.reference
    with pytest.raises(Held):
        await shop.refund(place)
    with pytest.raises(RefundTooLarge) as refused:
        await shop.refund(place, "0.01", name="line-2")
    assert (refused.value.code, refused.value.refundable) == ("REFUND_TOO_LARGE", 0)
    assert not refused.value.retryable

    assert await market.shops_bank.deny(rest)
    assert await market.status(request) == ("paid", "0.00", "50.00", "0.00", "250.00")
    assert await market.shops_bank.let_go(await shop.refund(place, may_wait=True))
    assert await market.status(request) == ("refunded", "0.00", "300.00", "0.00", "0.00")
    assert (await shop.refund(place)).settled_before  # type: ignore[union-attr]
    assert (await shop.balance()).amounts["USD"] == 0
    lines = await shop.history(newest_first=False, receipts=True)
    assert [(str(each.moved), each.status) for each in lines] == [
        ("300.00", "settled"),
        ("-50.00", "settled"),
        ("-250.00", "held"),
        ("250.00", "rejected"),
        ("-250.00", "held"),
        ("0.00", "settled"),
    ]


@pytest.mark.parametrize("receipts", [True, False])
async def test_returned_funds_of_a_hold_are_not_an_incoming_payment(
    market: Market, network: RunningNetwork, receipts: bool
) -> None:
    buyer, payee = market.buyer, market.shop.account
    start = str((await buyer.balance()).height)
    assert await market.buyers_bank.deny(await buyer.pay(payee, "200.00", "USD", may_wait=True))
    assert await buyer.cancel(await buyer.pay(payee, "201.00", "USD", may_wait=True))
    expiring = await buyer.pay(payee, "202.00", "USD", may_wait=True, valid_for_s=3)
    assert not await buyer.end_of(expiring.reference)
    returned = (await buyer.history(limit=1, receipts=receipts))[0]
    assert (returned.moved, returned.received) == (Decimal("202.00"), False)
    with pytest.raises(NotSent, match="only a payment that this account received"):
        await buyer.refund(returned)
    network.fund(buyer.account, "7.00")
    async with buyer.incoming(after=start, receipts=receipts) as payments:
        assert (await anext(payments)).moved == Decimal("7.00")


async def test_wrong_payments_do_not_pay_an_order_and_pages_are_joined(
    market: Market, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tallystick.services.books.queries.payment_requests.LIMIT_MAX", 2)
    request = market.order("5.00")
    for amount in ("0.01", "5.00", "5.00"):
        await market.buyer.pay(market.shop.account, amount, "USD", payload_root=request.commitment)
    assert await market.status(request) == ("paid", "0.00", "0.00", "0.00", "5.00")
    status = await market.shop.request_status(str(request))
    assert [each.verdict for each in status.payments] == ["too little", "paid", "paid twice"]
    assert status.paid_by == status.payments[1].entry.place
    with pytest.raises(NotSent, match="belongs to account"):
        await market.buyer.request_status(request)
    with pytest.raises(Denied):
        await market.buyer.books.request_payments(request.payee, request.commitment, False)


async def test_an_unpaid_order_expires_by_the_ledgers_time(market: Market) -> None:
    now_ms = market.shop.now_ms
    market.shop.now_ms = lambda: now_ms() - 3_600_000
    request = market.order("5.00", until=timedelta(minutes=1))
    assert (await market.status(request))[0] == "expired"


async def test_each_retry_of_a_request_leaves_one_rejection(market: Market) -> None:
    request = market.order("300.00")
    for _ in range(3):
        assert not await market.buyer.pay_request(request)
        await market.buyer.balance(confirmed=True)
    reasons = [each.reason for each in await market.buyer.history(status="rejected")]
    assert reasons == ["CAP_PER_PAYMENT"] * 3


async def test_a_receipt_is_matched_to_its_request(
    market: Market, network: RunningNetwork, tmp_path: Path
) -> None:
    request, other, large = market.order("5.00"), market.order("5.00"), market.order("300.00")
    buyer, genesis = market.buyer, network.file.genesis
    paid: Any = await buyer.pay_request(request)
    cent: Any = await buyer.pay(request.payee, "0.01", "USD", payload_root=request.commitment)
    held: Any = await buyer.pay_request(large, may_wait=True)
    assert verify_receipt(paid.receipt, genesis, request=str(request))
    for outcome, asked in ((paid, other), (cent, request), (held, large)):
        verdict = verify_receipt(outcome.receipt, genesis, request=asked)
        assert not verdict
        assert verdict.failed is not None
        assert verdict.failed.name == "request"
    genuine = verify_receipt(held.receipt, genesis)
    assert (genuine.ok, bool(genuine)) == (True, False)

    (file := tmp_path / "receipt.json").write_bytes(receipt_to_bytes(paid.receipt))
    words = "receipt", "verify", file, "--genesis", network.genesis_file, "--request"
    assert [invoke(network, "bank-b", *words, each)[0] for each in (request, other)] == [0, 1]


async def test_a_new_account_holds_zero_of_each_known_asset(market: Market) -> None:
    balance = await market.shop.balance()
    assert (str(balance.amounts["USD"]), balance.minor["EUR"], balance.amounts) == ("0.00", 0, {})
    with pytest.raises(KeyError):
        balance.amounts["UDS"]


def test_a_line_of_a_file_is_held_and_never_paid_twice(
    network: RunningNetwork, tmp_path: Path
) -> None:
    with network.blocking_wallet("central-bank") as governor:
        assert governor.change({"limit": [LIMIT | {"tier": 3}]})
    payer, payee = network.account("bank-c"), network.account("bank-d").hex()
    network.fund(payer, "1000.00")
    with network.blocking_wallet("bank-c") as bank:
        reviewer = network.open_account("bank-c", key := LocalSigner.generate())
        assert bank.appoint([reviewer])
        now = bank.wallet.now_ms() // 1_000
    settle_by = datetime.fromtimestamp(now + 3_600, UTC).isoformat()
    rows = f"id,creditor,amount,asset,settle_by\nA,{payee},10.00,USD,\nB,{payee},200.00,USD,{settle_by}\n"

    def pay(name: str, *options: str) -> tuple[int, list[str]]:
        (file := tmp_path / name).write_text(rows)
        code, shown = invoke(network, "bank-c", "pay", "--file", file, *options)
        return code, [each["outcome"] for each in shown["results"]]

    assert pay("list.csv", "--may-wait") == (3, ["settled", "held"])
    assert pay("list.csv") == pay("copy.csv") == (3, ["settled", "held"])
    with network.blocking_wallet("bank-c", reviewer, key) as officer:
        (held,) = officer.waiting()
        assert held.until_ms == (now + 3_600) * 1_000
        assert officer.let_go(held)
        assert officer.balance(payer, confirmed=True).amounts["USD"] == Decimal("790.00")
    assert pay("list.csv", "--may-wait") == (0, ["settled", "settled"])
    assert invoke(network, "bank-c", "record", "show", f"account/{payer.hex()}")[0] == 0
    env = {"TALLYSTICK_NETWORK": str(network.folder), "TALLYSTICK_AS": "bank-c"}
    shown = CliRunner().invoke(command(), ["record", "show", f"account/{payer.hex()}"], env=env)
    assert "holds_ended: 1" in shown.stdout


async def test_payments_and_the_ledgers_height_need_no_particular_node(
    market: Market, network: RunningNetwork
) -> None:
    network.stop_node(market.buyer.endpoints.all[0].name)
    async with network.wallet("bank-a", market.buyer.account, market.buyer.signer) as buyer:
        buyer.endpoints.well(buyer.endpoints.all[0])
        assert await buyer.reader.height(30.0) > 0
        assert all(
            await asyncio.gather(*(buyer.pay_request(market.order("1.00")) for _ in range(20)))
        )
