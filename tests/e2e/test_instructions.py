"""Authorizations, splits, deals and redemptions on real nodes, through the SDK and the CLI.

The examples of the two guides run here too.
"""

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
import typer
from msgspec import structs
from typer.testing import CliRunner

from tallystick import (
    Deal,
    Expired,
    Interim,
    LocalSigner,
    PaymentRequest,
    Rejected,
    Settled,
    Wallet,
    receipt_to_bytes,
    verify_receipt,
)
from tallystick.errors import Archived, NotFound, NotSent, RefundTooLarge, Unreachable, Untrusted
from tallystick.network.wire.genesis import Parameters
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.transactions.codec import decode
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.testing import RunningNetwork, running_network
from tallystick.wallet.cli import mount
from tallystick.wallet.core import instruction_builder
from tallystick.wallet.core.deal import wire_legs
from tallystick.wallet.core.payment_request import Share
from tallystick.wallet.history.entries import LineAnswer, PartyAnswer
from tallystick.wallet.history.receipt_checks import proven
from tallystick.wallet.submission.used_ids import NoOutcome, Word

pytestmark = pytest.mark.slow

GUIDES = Path(__file__).resolve().parents[2] / "docs/guides"
MOST = {"one_payment": "9000000.00", "in_24_hours": "90000000.00"}
POLICY = {
    "asset": [{"code": "BOND27", "issuer": "central-bank", "supply_cap": "1000000.00"}],
    "limit": [
        {"asset": "BOND27", "tier": 2, **MOST},
        {"asset": "USD", "tier": 2, **MOST},
        {"asset": "USD", "tier": 1, "one_payment": "500.00", "in_24_hours": "5000.00", "people_decide": "5000.00"},
    ],
}  # fmt: skip


def example(guide: str, name: str) -> dict[str, Any]:
    page = (GUIDES / guide).read_text("utf-8")
    (code,) = re.findall(rf"```python\n# {name}\n(.*?)```", page, re.DOTALL)
    names: dict[str, Any] = {}
    exec(code, names)
    return names


@dataclass
class Customer:
    """An account whose wallets use a token that is bound to it."""

    net: RunningNetwork
    bank: str
    key: LocalSigner
    account: AccountId

    @classmethod
    def new(cls, net: RunningNetwork, bank: str, usd: str = "", tier: int = 1) -> "Customer":
        key = LocalSigner.generate()
        account = net.open_account(bank, key, tier)
        if usd:
            net.fund(account, usd)
        return cls(net, bank, key, account)

    def wallet(self) -> Wallet:
        token = self.net.account_token(self.bank, self.account)
        return Wallet(self.net.file, self.key, self.account, token)

    def badge(self) -> str:
        return str(
            Wallet(self.net.file, self.net.signer(self.bank)).sign_badge(self.account, "Market")
        )


@pytest.fixture(scope="module")
def net(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    folder = tmp_path_factory.mktemp("instructions") / "net"
    with running_network(folder, members=1, parameters=Parameters(window_ms=1_000)) as network:
        with network.blocking_wallet("central-bank") as governor:
            with pytest.raises(NotSent, match="level 5, but the network is at level 1"):
                governor.redeem("1.00", "USD")
            with pytest.raises(NotSent, match="Manual capture requires protocol level 5"):
                governor.request("1.00", "USD", "too early", capture="manual")
            network.raise_level(5)
            assert governor.change(POLICY)
        network.start_books()
        yield network


def reason(outcome: object) -> str:
    assert isinstance(outcome, Rejected | Expired | Interim), outcome
    return outcome.reason.code


async def funds(wallet: Wallet, asset: str = "USD") -> tuple[str, str]:
    await wallet.learn_assets()
    balance = await wallet.balance()
    return str(balance.available[asset]), str(balance.reserved[asset])


async def test_the_guides_market_captures_part_and_pays_its_seller_and_its_fee(
    net: RunningNetwork,
) -> None:
    guide = example("authorize-and-split.md", "market.py")
    alice, shop = Customer.new(net, "bank-a", "200.00"), Customer.new(net, "bank-b")
    seller, fees = Customer.new(net, "bank-a"), net.account("bank-b").hex()
    async with alice.wallet() as payer, shop.wallet() as market, seller.wallet() as selling:
        text = guide["check_out"](market, shop.badge(), "order-1001", "120.00")
        assert not await guide["may_pack"](market, text)
        held = await payer.pay_request(text)
        assert isinstance(held, Interim)
        assert held.is_authorized
        assert not held
        assert await payer.pay_request(text) == held
        assert await funds(payer) == ("80.00", "120.00")
        assert reason(await payer.cancel(held)) == "NOT_CANCELLABLE"
        assert not verify_receipt(held.receipt, net.file.genesis, request=text)
        status = await market.request_status(text)
        assert (bool(status), status.authorized, status.paid) == (False, 120, 0)
        assert await guide["may_pack"](market, text)
        with pytest.raises(NotSent, match=r"CAPTURE_TOO_LARGE: only 120\.00 USD"):
            await market.capture(text, "120.01")

        shipment = text, "order-1001", "95.00", seller.account.hex(), fees
        payout = await guide["ship"](market, *shipment)
        async with shop.wallet() as elsewhere:
            again = await guide["ship"](elsewhere, *shipment)
            twice = await elsewhere.capture(str(status.authorizations[0]), "10.00")
        assert (again, again.settled_before) == (payout, True)
        assert reason(twice) == "ALREADY_CAPTURED"
        assert "refund" in twice.advice

        paid = await payer.wait_for_outcome(held, timeout_s=20)
        assert paid.amount == 95
        assert await payer.pay_request(text) == paid
        assert verify_receipt(paid.receipt, net.file.genesis, request=text)
        assert await funds(payer) == ("105.00", "0.00")
        lines = await payer.history(receipts=True, limit=2)
        assert [(it.moved, it.amount, it.received) for it in lines] == [(25, 95, False), (-120, 120, False)]  # fmt: skip
        async with selling.incoming(after="0") as payments:
            share = await anext(payments)
        assert (share.amount, share.counterparty) == (Decimal("85.50"), shop.account)

        status = await market.request_status(text)
        assert (status.state, status.refundable, status.authorized) == ("paid", 95, 0)
        net.fund(shop.account, "200.00")
        with pytest.raises(RefundTooLarge, match=r"only 95\.00 USD"):
            await market.refund(paid, "95.01")
        returns = example("authorize-and-split.md", "returns.py")
        assert (await returns["refund_customer"](market, text)).amount == 95
        assert (await market.refund(paid)).settled_before
        assert (await returns["return_payout"](selling, share.place)).amount == Decimal("85.50")
        assert (await market.request_status(text)).state == "refunded"


async def test_an_authorization_can_be_voided_frozen_or_left_to_expire(net: RunningNetwork) -> None:
    alice, shop = Customer.new(net, "bank-a", "100.00"), Customer.new(net, "bank-b")
    async with alice.wallet() as payer, shop.wallet() as market, net.wallet("bank-a") as bank:
        brief = await payer.authorize(shop.account, "5.00", "USD", until=timedelta(seconds=4))
        request = market.request("20.00", "USD", "o-2", capture="manual", badge=shop.badge())
        held_once = await payer.pay_request(request)
        voided = await market.void(request, id="void-2")
        assert isinstance(voided, Settled)
        assert await market.void(request, id="void-2") == voided
        with pytest.raises(NotFound, match="no open authorization"):
            await market.capture(request)

        signed = decode(held_once.receipt.transaction)
        early = structs.replace(signed, id=bytes(32), settle_by_ms=signed.valid_until_ms, witnesses=())  # fmt: skip
        assert reason(short := await payer.send_once(early, wait="ordered")) == "AWAITING_CAPTURE"
        assert (await market.request_status(request)).state == "open"
        assert await market.void(short)

        held = await payer.authorize(shop.account, "30.00", "USD", id="room-3")
        longer = timedelta(days=30)
        assert (
            await payer.authorize(shop.account, "30.00", "USD", id="room-3", until=longer) == held
        )
        assert reason(await payer.pay(shop.account, "30.00", "USD", id="room-3")) == "ID_TAKEN"
        assert await bank.restrict(alice.account, RestrictionFlag.NO_DEBITS)
        declined = await market.capture(held.reference)
        assert reason(declined) == "DECLINED"
        assert "still open" in declined.advice
        assert await bank.lift(alice.account, RestrictionFlag.NO_DEBITS)
        first, second = await market.capture(held), await market.capture(held)
        assert (first, first.settled_before, second.settled_before) == (second, False, True)

        assert reason(await payer.wait_for_outcome(brief, timeout_s=60)) == "AUTHORIZATION_EXPIRED"
        assert reason(await market.capture(brief)) == "AUTHORIZATION_EXPIRED"
        assert await funds(payer) == ("70.00", "0.00")
        assert await market.authorizations() == []


async def test_a_split_request_pays_every_share_and_each_payee_refunds_its_own(
    net: RunningNetwork,
) -> None:
    alice, shop = Customer.new(net, "bank-a", "300.00"), Customer.new(net, "bank-b")
    seller = Customer.new(net, "bank-b")
    async with alice.wallet() as payer, shop.wallet() as market, seller.wallet() as selling:
        check_out = example("authorize-and-split.md", "split_order.py")["check_out"]
        request = PaymentRequest.read(check_out(market, shop.badge(), seller.account.hex()))

        shares = tuple(sorted([Share(shop.account, 1), Share(seller.account, 9_999)], key=lambda it: it.account))  # fmt: skip
        forged = structs.replace(request, shares=shares, key=seller.key.key)
        forged = structs.replace(forged, signature=seller.key.sign(forged.split_digest, None))
        with pytest.raises(NotSent, match="not signed by a current key of the payee"):
            await payer.pay_request(str(forged))

        assert await payer.pay(shop.account, "10.00", "USD", payload_root=request.commitment)
        status = await market.request_status(request, receipts=False)
        assert (status.state, status.payments[0].verdict) == ("open", "wrong split")

        paid = await payer.pay_request(str(request))
        assert sorted(leg.amount for leg in paid.legs) == [10, 90]
        assert (await payer.pay_request(request)).settled_before
        assert verify_receipt(paid.receipt, net.file.genesis, request=request)
        status = await market.request_status(request)
        assert (status.state, status.paid) == ("paid", 10)
        assert [it.moved for it in await payer.history(receipts=True, limit=1)] in ([-10, -90], [-90, -10])  # fmt: skip

        own = next(n for n, leg in enumerate(paid.legs) if leg.payee == shop.account)
        with pytest.raises(NotSent, match="can refund only what it received"):
            await market.refund(status.paid_by, leg=1 - own)
        assert (await market.refund(status.paid_by, leg=own)).amount == 10
        assert (await selling.refund(status.paid_by)).amount == 90
        assert (await selling.refund(status.paid_by)).settled_before
        assert await funds(payer) == ("290.00", "0.00")


async def test_a_hold_lasts_over_a_weekend_and_reviewers_decide_it(net: RunningNetwork) -> None:
    alice, weekend = Customer.new(net, "bank-a", "3000.00"), timedelta(days=4)
    one, two = net.account("bank-b"), net.account("central-bank")
    async with alice.wallet() as payer, net.wallet("bank-a") as bank:
        plain = await payer.pay(one, "600.00", "USD", id="rent", review_until=weekend)
        assert await payer.pay(one, "600.00", "USD", id="rent", review_until=weekend) == plain
        split = await payer.pay_split({one: "400.00", two: "400.00"}, "USD", review_until=weekend)
        third = await payer.pay(one, "700.00", "USD", review_until=weekend)
        cases = await bank.waiting()
        assert [len(each.outcome.legs) for each in cases] == [1, 2, 1]
        assert cases[0].until_ms - cases[0].since_ms > 3 * 86_400_000
        assert await bank.release(cases[0].digest)
        assert await bank.deny(cases[1])
        assert await payer.cancel(third)
        assert reason(await payer.wait_for_outcome(split, timeout_s=20)) == "DENIED"
        assert (await payer.pay(one, "600.00", "USD", id="rent")).settled_before
        assert await funds(payer) == ("2400.00", "0.00")
        assert sum(it.moved for it in await payer.history(receipts=True)) == 2400


async def test_a_deal_settles_once_and_explains_why_it_does_not(net: RunningNetwork) -> None:
    guide = example("delivery-versus-payment.md", "trade.py")
    a, b = Customer.new(net, "bank-a", tier=2), Customer.new(net, "bank-b", "1000000.00", 2)
    until = datetime.now(UTC) + timedelta(hours=1)
    text = guide["write_terms"](a.account.hex(), b.account.hex(), until)
    deal = Deal.read(text)
    wrong = Deal("trade-42", [(a.account, b.account, "1000", "BOND27"), (b.account, a.account, "998499.99", "USD")], until)  # fmt: skip
    async with (
        a.wallet() as seller,
        b.wallet() as buyer,
        net.wallet("central-bank") as issuer,
        net.wallet("bank-a") as bank,
    ):
        assert (await buyer.deal_status(deal)).state == "open"
        assert reason(await seller.commit(deal)) == "INSUFFICIENT_FUNDS"
        assert await issuer.issue(a.account, "1000", "BOND27")
        side = await seller.commit(deal)
        assert reason(side) == "AWAITING_COUNTERPARTY"
        assert await seller.commit(text) == side
        assert await funds(seller, "BOND27") == ("0.00", "1000.00")
        with pytest.raises(NotSent, match="ALREADY_COMMITTED"):
            await seller.commit(wrong)

        assert await seller.cancel_deal(deal)
        assert (await seller.cancel_deal(deal)).settled_before
        assert reason(await seller.commit(deal)) == "CANCELLED"
        assert (await seller.deal_status(deal)).state == "cancelled"
        side = await seller.commit(deal, again=True)

        (pending,) = await buyer.pending_deals(awaiting_me=True)
        assert not deal.differences(pending.deal)
        assert await seller.pending_deals(awaiting_me=True) == []
        assert (await buyer.deal_status(deal)).state == "awaiting you"
        assert reason(await buyer.commit(wrong)) == "TERMS_DIFFER"
        assert "998499.99 in ours and 998500.00 in theirs" in str(await buyer.deal_status(wrong))

        assert await bank.restrict(a.account, RestrictionFlag.NO_DEBITS)
        declined = await buyer.commit(deal)
        assert reason(declined) == "DECLINED"
        assert "counterparty" in declined.advice
        assert await bank.lift(a.account, RestrictionFlag.NO_DEBITS)

        assert isinstance(await guide["confirm"](buyer, deal, text), Settled)
        assert await seller.wait_for_outcome(side, timeout_s=20)
        later = Deal(deal.name, deal.legs, until + timedelta(days=3))
        with pytest.raises(NotSent, match=r"DEAL_SETTLED.*the deadline is"):
            await seller.commit(later)
        assert (await seller.commit(deal)).settled_before
        assert await buyer.deal_status(deal)
        assert reason(await seller.cancel_deal(deal, again=True)) == "NOT_PENDING"
        with pytest.raises(NotSent, match="DEAL_SETTLED"):
            await buyer.commit(wrong)
        for wallet, moved in ((seller, 998_500), (buyer, 1_500)):
            lines = await wallet.history(receipts=True)
            assert sum(it.moved for it in lines if it.asset == "USD") == moved

        assert reason(await buyer.redeem("1000", "BOND27")) == "NOT_ISSUER"
        assert await buyer.pay(issuer.account, "1000", "BOND27")
        assert await issuer.redeem("1000", "BOND27", id="maturity")
        assert (await issuer.redeem("1000", "BOND27", id="maturity")).settled_before
        (line,) = await issuer.history(receipts=True, limit=1)
        assert str(line).startswith("-1000.00 BOND27 redeemed")


async def test_two_assets_of_one_deal_arrive_and_are_refunded_separately(
    net: RunningNetwork,
) -> None:
    a, b = Customer.new(net, "bank-a", "50.00", 2), Customer.new(net, "bank-b", "50.00", 2)
    legs = [(a.account, b.account, "3", "BOND27"), (a.account, b.account, "7.00", "USD"), (b.account, a.account, "9.00", "USD")]  # fmt: skip
    deal = Deal("with-coupon", legs, datetime.now(UTC) + timedelta(hours=1))
    async with a.wallet() as one, b.wallet() as other, net.wallet("central-bank") as issuer:
        assert await issuer.issue(a.account, "3", "BOND27")
        async with other.incoming() as payments:
            await one.commit(deal)
            assert await other.commit(deal)
            bond = await anext(payments)
            assert payments.place == bond.place
            coupon = await anext(payments)
            assert (bond.amount, coupon.amount, payments.place) == (3, 7, coupon.place)
        async with other.incoming(after=bond.place) as payments:
            assert await anext(payments) == coupon
        with pytest.raises(NotSent, match=r"leg \d \(3\.00 BOND27\) and leg \d \(7\.00 USD\)"):
            await other.refund(bond.payment_place)
        line = LineAnswer(
            place=bond.payment_place, time_ms=bond.time_ms, account=b.account.hex(),
            asset="BOND27", exponent=2, moved_minor="300", balance_minor="300", amount_minor="300",
            status="settled", id=bond.id.hex(), other=PartyAnswer(a.account.hex()), leg=bond.leg,
            receipt=json.loads(receipt_to_bytes(bond.receipt)),
        )  # fmt: skip
        assert proven(other.checker, b.account, line).received
        for lie in ({"moved_minor": "301"}, *({"leg": n} for n in range(4) if n != bond.leg)):
            with pytest.raises(Untrusted):
                proven(other.checker, b.account, structs.replace(line, **lie))
        for is_repeat in (False, True):
            part = await other.refund(bond.place, "1", name="first")
            assert (part.amount, part.asset, part.settled_before) == (1, "BOND27", is_repeat)
        assert (await other.refund(bond)).amount == 2
        assert (await other.refund(replace(coupon, receipt=None))).amount == 7


async def test_one_payment_in_a_deal_has_one_proof(net: RunningNetwork) -> None:
    a, b = Customer.new(net, "bank-a", "50.00"), Customer.new(net, "bank-b", "50.00")
    shop = Customer.new(net, "bank-b")
    async with a.wallet() as one, b.wallet() as other, shop.wallet() as market:
        request = market.request("5.00", "USD", "till", several=True, badge=shop.badge())
        legs = [(a.account, shop.account, "5.00", "USD"), (b.account, a.account, "1.00", "USD")]
        deal = Deal(request.commitment.hex(), legs, datetime.now(UTC) + timedelta(hours=1))
        await other.commit(deal)
        sides = await one.commit(deal), await other.commit(deal)
    verdicts = [verify_receipt(each.receipt, net.file.genesis, request=request) for each in sides]
    assert [*map(bool, sides), *map(bool, verdicts)] == [True, True, True, False]


async def test_a_deal_whose_earlier_side_is_not_found_is_not_reported_as_failed(
    net: RunningNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    a, b = Customer.new(net, "bank-a", "50.00"), Customer.new(net, "bank-b", "50.00")
    legs = [(a.account, b.account, "5.00", "USD"), (b.account, a.account, "1.00", "USD")]
    deal = Deal("lost", legs, datetime.now(UTC) + timedelta(hours=1))
    async with a.wallet() as one, b.wallet() as other:
        terms = {"settle_by_ms": deal.settle_by_ms, "request": deal.name_hash}
        ours = {"account": a.account, "id": bytes(32), "now_ms": one.now_ms()}
        side = instruction_builder.instruction(
            one.terms, wire_legs(deal, one.terms), **ours, **terms
        )
        await one.send_once(side, wait="ordered")
        for call in (one.commit, one.cancel_deal):
            with pytest.raises(Archived, match="has committed to"):
                await call(deal)
        assert await other.commit(deal)
        for call in (one.commit, one.deal_status):
            with pytest.raises(Archived, match="has settled"):
                await call(deal)

        async def pruned(*_: object) -> NoOutcome:
            return NoOutcome(Word.LEDGER)

        monkeypatch.setattr(other.used_ids, "outcome_ever", pruned)
        monkeypatch.setattr(other, "now_ms", lambda: deal.settle_by_ms + 1)
        for call in (other.commit, other.cancel_deal):
            with pytest.raises(Unreachable, match="whether this deal was committed"):
                await call(deal)


def test_the_commands_authorize_capture_split_and_deal(net: RunningNetwork, tmp_path: Path) -> None:
    app = typer.Typer()
    mount(app)

    def run(*words: str, bank: str = "", code: int = 0, as_json: bool = True) -> Any:
        options = ["--network", str(net.folder), "--as", bank] if bank else []
        done = CliRunner().invoke(app, [*words, *options, *["--json"] * as_json])
        assert done.exit_code == code, done.output
        return json.loads(done.stdout) if as_json else done.output

    a, b, c = (net.account(name).hex() for name in ("bank-a", "bank-b", "central-bank"))
    net.fund(a, "500.00")
    order = run("request", "120.00", "USD", "--for", "o-9", "--capture", "manual", bank="bank-b")
    said = run("pay", order["request"], bank="bank-a", code=3, as_json=False)
    assert "cannot take it back" in said
    assert "not been paid" in said
    assert run("account", "balance", bank="bank-a")["reserved"] == {"USD": "120.00"}
    assert "reserved" in run("account", "balance", bank="bank-a", as_json=False)
    assert run("request-status", order["request"], bank="bank-b", code=3)["state"] == "authorized"
    (listed,) = run("authorizations", bank="bank-b")["authorizations"]
    captured = run("capture", listed["authorization"], "95.00", bank="bank-b")
    assert (captured["amount"], captured["authorized"]) == ("95.00", "120.00")
    assert "ALREADY_CAPTURED" in run("void", order["request"], bank="bank-b", code=1, as_json=False)
    assert run("authorize", b, "1.00", "USD", bank="bank-a", code=3)["type"] == "authorization"
    assert "leg 1" in run("split", "USD", f"{b}=9.00", f"{c}=1.00", bank="bank-a", as_json=False)
    assert run("redeem", "1.00", "USD", bank="central-bank")["type"] == "redemption"

    until = (datetime.now(UTC) + timedelta(hours=1)).isoformat()
    ours, theirs, approval = (str(tmp_path / name) for name in ("ours", "theirs", "approval"))
    for file, amount in ((ours, "2.00"), (theirs, "2.01")):
        legs = "--leg", f"{a} {b} 1.00 USD", "--leg", f"{b} {a} {amount} USD"
        run("deal", "new", "swap-1", *legs, "--settle-by", until, "--out", file)
    assert not run("deal", "compare", ours, theirs, code=1)["match"]
    run("deal", "commit", ours, "--approvals", approval, bank="bank-a")
    assert f"2.00 USD from {b}" in run("approval", "sign", approval, bank="bank-a", as_json=False)
    assert run("approval", "send", approval, bank="bank-a", code=3)["type"] == "deal"
    assert "differs: the USD leg" in run(
        "deal", "commit", theirs, bank="bank-b", code=1, as_json=False
    )
    (listed,) = run("deal", "list", "--awaiting-me", bank="bank-b")["deals"]
    assert run("deal", "commit", listed["deal"], bank="bank-b")["outcome"] == "settled"
    assert run("deal", "status", ours, bank="bank-a")["state"] == "settled"
    history = run("account", "history", bank="bank-a", as_json=False)
    assert "95.00 captured" in history
    assert "1.00 paid from" in history
    assert "Waiting for the counterparty" not in history
    declined = run("authorize", b, "9000.00", "USD", bank="bank-a", code=1, as_json=False)
    assert "Authorized" not in declined
    assert "The authorization was for 9000.00 USD. Nothing is reserved." in declined
