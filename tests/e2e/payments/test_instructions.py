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
from unittest.mock import AsyncMock

import pytest
from msgspec import structs
from typer.testing import CliRunner

from localnet.waiting import TIMEOUT_S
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
from tallystick.__main__ import app
from tallystick.errors import Archived, NotFound, NotSent, RefundTooLarge, Unreachable, Untrusted
from tallystick.network.proofs.history_entries import Party
from tallystick.network.wire.genesis import Parameters
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.transactions.codec import decode
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.testing import RunningNetwork
from tallystick.wallet.core import instruction_builder
from tallystick.wallet.core.deal import to_wire_legs
from tallystick.wallet.core.payment_request import Share
from tallystick.wallet.history.entries import LineAnswer
from tallystick.wallet.history.receipt_checks import verify_history_line
from tallystick.wallet.submission.used_ids import NoOutcome, Word
from tests.networks import run_network
from tests.virtual_clock import LIFETIME_S, VirtualClock

GUIDES = Path(__file__).resolve().parents[3] / "docs/guides"
HIGH_LIMITS = {"one_payment": "9000000.00", "in_24_hours": "90000000.00"}
POLICY = {
    "asset": [{"code": "BOND27", "issuer": "central-bank", "supply_cap": "1000000.00"}],
    "limit": [
        {"asset": "BOND27", "tier": 2, **HIGH_LIMITS},
        {"asset": "USD", "tier": 2, **HIGH_LIMITS},
        {
            "asset": "USD",
            "tier": 1,
            "one_payment": "500.00",
            "in_24_hours": "5000.00",
            "review_limit": "5000.00",
        },
    ],
}


def load_guide_example(guide: str, name: str) -> dict[str, Any]:
    page = (GUIDES / guide).read_text("utf-8")
    (code,) = re.findall(rf"```python\n# {name}\n(.*?)```", page, re.DOTALL)
    namespace: dict[str, Any] = {}
    exec(code, namespace)
    return namespace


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

    def open_wallet(self) -> Wallet:
        token = self.net.account_token(self.bank, self.account)
        return Wallet(self.net.file, self.key, self.account, token)

    def issue_badge(self) -> str:
        return str(
            Wallet(self.net.file, self.net.signer(self.bank)).sign_payee_credential(
                self.account, "Market"
            )
        )


@pytest.fixture(scope="module")
def net(tmp_path_factory: pytest.TempPathFactory, clock: VirtualClock) -> Iterator[RunningNetwork]:
    folder = tmp_path_factory.mktemp("instructions") / "net"
    with run_network(folder, members=1, parameters=Parameters(window_ms=1_000)) as network:
        with network.blocking_wallet("central-bank") as governor:
            assert governor.apply_change(POLICY)
        network.start_books()
        yield network


def reason_code(outcome: object) -> str:
    assert isinstance(outcome, Rejected | Expired | Interim), outcome
    return outcome.reason.code


async def get_funds(wallet: Wallet, asset: str = "USD") -> tuple[str, str]:
    await wallet.learn_assets()
    balance = await wallet.balance()
    return str(balance.available[asset]), str(balance.reserved[asset])


async def test_marketplace_example_captures_partially_and_pays_out(
    net: RunningNetwork,
) -> None:
    guide = load_guide_example("accept-payments.md", "market.py")
    alice, shop = Customer.new(net, "bank-a", "200.00"), Customer.new(net, "bank-b")
    seller, fees = Customer.new(net, "bank-a"), net.account("bank-b").hex()
    async with (
        alice.open_wallet() as payer,
        shop.open_wallet() as market,
        seller.open_wallet() as seller_wallet,
    ):
        request_text = guide["check_out"](market, shop.issue_badge(), "order-1001", "120.00")
        assert not await guide["may_pack"](market, request_text)
        held = await payer.pay_request(request_text)
        assert isinstance(held, Interim)
        assert held.is_authorized
        assert not held
        assert await payer.pay_request(request_text) == held
        assert await get_funds(payer) == ("80.00", "120.00")
        assert reason_code(await payer.cancel(held)) == "NOT_CANCELLABLE"
        assert not verify_receipt(held.receipt, net.file.genesis, request=request_text)
        status = await market.request_status(request_text)
        assert (bool(status), status.authorized, status.paid) == (False, 120, 0)
        assert await guide["may_pack"](market, request_text)
        with pytest.raises(NotSent, match=r"CAPTURE_TOO_LARGE: only 120\.00 USD"):
            await market.capture(request_text, "120.01")

        shipment = request_text, "order-1001", "95.00", seller.account.hex(), fees
        payout = await guide["ship"](market, *shipment)
        async with shop.open_wallet() as second_wallet:
            repeated_payout = await guide["ship"](second_wallet, *shipment)
            second_capture = await second_wallet.capture(str(status.authorizations[0]), "10.00")
        assert (repeated_payout, repeated_payout.settled_before) == (payout, True)
        assert reason_code(second_capture) == "ALREADY_CAPTURED"
        assert "refund" in second_capture.advice

        paid = await payer.wait_for_outcome(held, timeout_s=TIMEOUT_S)
        assert paid.amount == 95
        assert await payer.pay_request(request_text) == paid
        assert verify_receipt(paid.receipt, net.file.genesis, request=request_text)
        assert await get_funds(payer) == ("105.00", "0.00")
        entries = await payer.history(receipts=True, limit=2)
        assert [(entry.moved, entry.amount, entry.received) for entry in entries] == [
            (25, 95, False),
            (-120, 120, False),
        ]
        async with seller_wallet.incoming(after="0") as payments:
            share = await anext(payments)
        assert (share.amount, share.counterparty) == (Decimal("85.50"), shop.account)

        status = await market.request_status(request_text)
        assert (status.state, status.refundable, status.authorized) == ("paid", 95, 0)
        net.fund(shop.account, "200.00")
        with pytest.raises(RefundTooLarge, match=r"only 95\.00 USD"):
            await market.refund(paid, "95.01")
        returns = load_guide_example("accept-payments.md", "returns.py")
        assert (await returns["refund_customer"](market, request_text)).amount == 95
        assert (await market.refund(paid)).settled_before
        assert (await returns["return_payout"](seller_wallet, share.place)).amount == Decimal(
            "85.50"
        )
        assert (await market.request_status(request_text)).state == "refunded"


async def test_authorization_can_be_voided_frozen_or_expire(
    net: RunningNetwork, clock: VirtualClock
) -> None:
    alice, shop = Customer.new(net, "bank-a", "100.00"), Customer.new(net, "bank-b")
    async with (
        alice.open_wallet() as payer,
        shop.open_wallet() as market,
        net.wallet("bank-a") as bank,
    ):
        expiring_authorization = await payer.authorize(
            shop.account, "5.00", "USD", until=timedelta(seconds=LIFETIME_S)
        )
        request = market.request("20.00", "USD", "o-2", capture="manual", badge=shop.issue_badge())
        first_authorization = await payer.pay_request(request)
        voided = await market.void(request, id="void-2")
        assert isinstance(voided, Settled)
        assert await market.void(request, id="void-2") == voided
        with pytest.raises(NotFound, match="no open authorization"):
            await market.capture(request)

        signed = decode(first_authorization.receipt.transaction)
        short_instruction = structs.replace(
            signed, id=bytes(32), settle_by_ms=signed.valid_until_ms, witnesses=()
        )
        assert (
            reason_code(
                short_authorization := await payer.send_once(short_instruction, wait="ordered")
            )
            == "AWAITING_CAPTURE"
        )
        assert (await market.request_status(request)).state == "open"
        assert await market.void(short_authorization)

        held = await payer.authorize(shop.account, "30.00", "USD", id="room-3")
        longer_lifetime = timedelta(days=30)
        assert (
            await payer.authorize(shop.account, "30.00", "USD", id="room-3", until=longer_lifetime)
            == held
        )
        assert reason_code(await payer.pay(shop.account, "30.00", "USD", id="room-3")) == "ID_TAKEN"
        assert await bank.restrict(alice.account, RestrictionFlag.NO_DEBITS)
        declined = await market.capture(held.reference)
        assert reason_code(declined) == "DECLINED"
        assert "still open" in declined.advice
        assert await bank.lift(alice.account, RestrictionFlag.NO_DEBITS)
        first, second = await market.capture(held), await market.capture(held)
        assert (first, first.settled_before, second.settled_before) == (second, False, True)

        clock.advance(LIFETIME_S)
        assert (
            reason_code(await payer.wait_for_outcome(expiring_authorization, timeout_s=TIMEOUT_S))
            == "AUTHORIZATION_EXPIRED"
        )
        assert reason_code(await market.capture(expiring_authorization)) == "AUTHORIZATION_EXPIRED"
        assert await get_funds(payer) == ("70.00", "0.00")
        assert await market.authorizations() == []


async def test_split_request_pays_all_shares_and_refunds_per_leg(
    net: RunningNetwork,
) -> None:
    alice, shop = Customer.new(net, "bank-a", "300.00"), Customer.new(net, "bank-b")
    seller = Customer.new(net, "bank-b")
    async with (
        alice.open_wallet() as payer,
        shop.open_wallet() as market,
        seller.open_wallet() as seller_wallet,
    ):
        check_out = load_guide_example("accept-payments.md", "split_order.py")["check_out"]
        request = PaymentRequest.read(check_out(market, shop.issue_badge(), seller.account.hex()))

        shares = tuple(
            sorted(
                [Share(shop.account, 1), Share(seller.account, 9_999)],
                key=lambda share: share.account,
            )
        )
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
        assert [entry.moved for entry in await payer.history(receipts=True, limit=1)] in (
            [-10, -90],
            [-90, -10],
        )

        own_leg = next(index for index, leg in enumerate(paid.legs) if leg.payee == shop.account)
        with pytest.raises(NotSent, match="can refund only what it received"):
            await market.refund(status.paid_by, leg=1 - own_leg)
        assert (await market.refund(status.paid_by, leg=own_leg)).amount == 10
        assert (await seller_wallet.refund(status.paid_by)).amount == 90
        assert (await seller_wallet.refund(status.paid_by)).settled_before
        assert await get_funds(payer) == ("290.00", "0.00")


async def test_multi_day_holds_can_be_released_denied_or_cancelled(net: RunningNetwork) -> None:
    alice, weekend = Customer.new(net, "bank-a", "3000.00"), timedelta(days=4)
    first_payee, second_payee = net.account("bank-b"), net.account("central-bank")
    async with alice.open_wallet() as payer, net.wallet("bank-a") as bank:
        single = await payer.pay(first_payee, "600.00", "USD", id="rent", review_until=weekend)
        assert (
            await payer.pay(first_payee, "600.00", "USD", id="rent", review_until=weekend) == single
        )
        split = await payer.pay_split(
            {first_payee: "400.00", second_payee: "400.00"}, "USD", review_until=weekend
        )
        third = await payer.pay(first_payee, "700.00", "USD", review_until=weekend)
        held_payments = await bank.held_payments()
        assert [len(held_payment.outcome.legs) for held_payment in held_payments] == [1, 2, 1]
        assert held_payments[0].until_ms - held_payments[0].since_ms > 3 * 86_400_000
        assert await bank.release(held_payments[0].digest)
        assert await bank.deny(held_payments[1])
        assert await payer.cancel(third)
        assert reason_code(await payer.wait_for_outcome(split, timeout_s=TIMEOUT_S)) == "DENIED"
        assert (await payer.pay(first_payee, "600.00", "USD", id="rent")).settled_before
        assert await get_funds(payer) == ("2400.00", "0.00")
        assert sum(entry.moved for entry in await payer.history(receipts=True)) == 2400


async def test_third_party_captures_only_once_the_other_ledger_has_locked(net: RunningNetwork):
    guide = load_guide_example("other-ledgers.md", "agent.py")
    payee, capturer = Customer.new(net, "bank-b"), Customer.new(net, "central-bank")
    async with payee.open_wallet() as seller, capturer.open_wallet() as agent:
        for is_locked, remainder in (False, "300.00"), (True, "50.00"):
            async with Customer.new(net, "bank-a", "300.00").open_wallet() as buyer:
                await guide["reserve_cash"](buyer, seller.account.hex(), agent.account.hex())
                (cash,) = await agent.authorizations()
                assert not await seller.capture(cash)
                assert not await buyer.void(cash)
                lock_asset = AsyncMock(return_value=is_locked)
                for _ in "first call", "retry":
                    assert await guide["settle"](agent, cash, lock_asset) is is_locked
                assert await get_funds(buyer) == (remainder, "0.00")
        assert await get_funds(seller) == ("250.00", "0.00")


async def test_deal_settles_once_and_reports_failure_reasons(net: RunningNetwork) -> None:
    guide = load_guide_example("delivery-versus-payment.md", "trade.py")
    party_a, party_b = (
        Customer.new(net, "bank-a", tier=2),
        Customer.new(net, "bank-b", "1000000.00", 2),
    )
    until = datetime.now(UTC) + timedelta(hours=1)
    text = guide["write_terms"](party_a.account.hex(), party_b.account.hex(), until)
    deal = Deal.read(text)
    mismatched_deal = Deal(
        "trade-42",
        [
            (party_a.account, party_b.account, "1000", "BOND27"),
            (party_b.account, party_a.account, "998499.99", "USD"),
        ],
        until,
    )
    async with (
        party_a.open_wallet() as seller,
        party_b.open_wallet() as buyer,
        net.wallet("central-bank") as issuer,
        net.wallet("bank-a") as bank,
    ):
        assert (await buyer.deal_status(deal)).state == "open"
        assert reason_code(await seller.commit(deal)) == "INSUFFICIENT_FUNDS"
        assert await issuer.issue(party_a.account, "1000", "BOND27")
        side = await seller.commit(deal)
        assert reason_code(side) == "AWAITING_COUNTERPARTY"
        assert await seller.commit(text) == side
        assert await get_funds(seller, "BOND27") == ("0.00", "1000.00")
        with pytest.raises(NotSent, match="ALREADY_COMMITTED"):
            await seller.commit(mismatched_deal)

        assert await seller.cancel_deal(deal)
        assert (await seller.cancel_deal(deal)).settled_before
        assert reason_code(await seller.commit(deal)) == "CANCELLED"
        assert (await seller.deal_status(deal)).state == "cancelled"
        side = await seller.commit(deal, again=True)

        (pending,) = await buyer.pending_deals(awaiting_me=True)
        assert not deal.differences(pending.deal)
        assert await seller.pending_deals(awaiting_me=True) == []
        assert (await buyer.deal_status(deal)).state == "awaiting you"
        assert reason_code(await buyer.commit(mismatched_deal)) == "TERMS_DIFFER"
        assert "998499.99 in ours and 998500.00 in theirs" in str(
            await buyer.deal_status(mismatched_deal)
        )

        assert await bank.restrict(party_a.account, RestrictionFlag.NO_DEBITS)
        declined = await buyer.commit(deal)
        assert reason_code(declined) == "DECLINED"
        assert "counterparty" in declined.advice
        assert await bank.lift(party_a.account, RestrictionFlag.NO_DEBITS)

        assert isinstance(await guide["confirm"](buyer, deal, text), Settled)
        assert await seller.wait_for_outcome(side, timeout_s=TIMEOUT_S)
        later_deal = Deal(deal.name, deal.legs, until + timedelta(days=3))
        with pytest.raises(NotSent, match=r"DEAL_SETTLED.*the deadline is"):
            await seller.commit(later_deal)
        assert (await seller.commit(deal)).settled_before
        assert await buyer.deal_status(deal)
        assert reason_code(await seller.cancel_deal(deal, again=True)) == "NOT_PENDING"
        with pytest.raises(NotSent, match="DEAL_SETTLED"):
            await buyer.commit(mismatched_deal)
        for wallet, moved in ((seller, 998_500), (buyer, 1_500)):
            entries = await wallet.history(receipts=True)
            assert sum(entry.moved for entry in entries if entry.asset == "USD") == moved
        assert await get_funds(seller) == ("998500.00", "0.00")

        assert reason_code(await buyer.redeem("1000", "BOND27")) == "NOT_ISSUER"
        assert await buyer.pay(issuer.account, "1000", "BOND27")
        assert await issuer.redeem("1000", "BOND27", id="maturity")
        assert (await issuer.redeem("1000", "BOND27", id="maturity")).settled_before
        (redemption,) = await issuer.history(receipts=True, limit=1)
        assert str(redemption).startswith("-1000.00 BOND27 redeemed")


async def test_deal_legs_in_two_assets_are_refunded_separately(
    net: RunningNetwork,
) -> None:
    party_a, party_b = (
        Customer.new(net, "bank-a", "50.00", 2),
        Customer.new(net, "bank-b", "50.00", 2),
    )
    legs = [
        (party_a.account, party_b.account, "3", "BOND27"),
        (party_a.account, party_b.account, "7.00", "USD"),
        (party_b.account, party_a.account, "9.00", "USD"),
    ]
    deal = Deal("with-coupon", legs, datetime.now(UTC) + timedelta(hours=1))
    async with (
        party_a.open_wallet() as wallet_a,
        party_b.open_wallet() as wallet_b,
        net.wallet("central-bank") as issuer,
    ):
        assert await issuer.issue(party_a.account, "3", "BOND27")
        async with wallet_b.incoming() as payments:
            await wallet_a.commit(deal)
            assert await wallet_b.commit(deal)
            bond = await anext(payments)
            assert payments.place == bond.place
            coupon = await anext(payments)
            assert (bond.amount, coupon.amount, payments.place) == (3, 7, coupon.place)
        async with wallet_b.incoming(after=bond.place) as payments:
            assert await anext(payments) == coupon
        with pytest.raises(NotSent, match=r"leg \d \(3\.00 BOND27\) and leg \d \(7\.00 USD\)"):
            await wallet_b.refund(bond.payment_place)
        line = LineAnswer(
            place=bond.payment_place,
            time_ms=bond.time_ms,
            account=party_b.account.hex(),
            asset="BOND27",
            exponent=2,
            moved_minor="300",
            balance_minor="300",
            amount_minor="300",
            status="settled",
            id=bond.id.hex(),
            other=Party(party_a.account.hex()),
            leg=bond.leg,
            receipt=json.loads(receipt_to_bytes(bond.receipt)),
        )
        assert verify_history_line(wallet_b.checker, party_b.account, line).received
        for tampered_fields in (
            {"moved_minor": "301"},
            *({"leg": n} for n in range(4) if n != bond.leg),
        ):
            with pytest.raises(Untrusted):
                verify_history_line(
                    wallet_b.checker, party_b.account, structs.replace(line, **tampered_fields)
                )
        for is_repeat in (False, True):
            part = await wallet_b.refund(bond.place, "1", idempotency_key="first")
            assert (part.amount, part.asset, part.settled_before) == (1, "BOND27", is_repeat)
        assert (await wallet_b.refund(bond)).amount == 2
        assert (await wallet_b.refund(replace(coupon, receipt=None))).amount == 7


async def test_only_payers_deal_receipt_proves_that_request_was_paid(net: RunningNetwork) -> None:
    party_a, party_b = Customer.new(net, "bank-a", "50.00"), Customer.new(net, "bank-b", "50.00")
    shop = Customer.new(net, "bank-b")
    async with (
        party_a.open_wallet() as wallet_a,
        party_b.open_wallet() as wallet_b,
        shop.open_wallet() as market,
    ):
        request = market.request("5.00", "USD", "till", several=True, badge=shop.issue_badge())
        legs = [
            (party_a.account, shop.account, "5.00", "USD"),
            (party_b.account, party_a.account, "1.00", "USD"),
        ]
        deal = Deal(request.commitment.hex(), legs, datetime.now(UTC) + timedelta(hours=1))
        await wallet_b.commit(deal)
        sides = await wallet_a.commit(deal), await wallet_b.commit(deal)
    verdicts = [verify_receipt(side.receipt, net.file.genesis, request=request) for side in sides]
    assert [*map(bool, sides), *map(bool, verdicts)] == [True, True, True, False]


async def test_deal_with_missing_earlier_side_is_not_reported_failed(
    net: RunningNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    party_a, party_b = Customer.new(net, "bank-a", "50.00"), Customer.new(net, "bank-b", "50.00")
    legs = [
        (party_a.account, party_b.account, "5.00", "USD"),
        (party_b.account, party_a.account, "1.00", "USD"),
    ]
    deal = Deal("lost", legs, datetime.now(UTC) + timedelta(hours=1))
    async with party_a.open_wallet() as wallet_a, party_b.open_wallet() as wallet_b:
        terms = {"settle_by_ms": deal.settle_by_ms, "request": deal.name_hash}
        common_args = {"account": party_a.account, "id": bytes(32), "now_ms": wallet_a.now_ms()}
        side = instruction_builder.build_instruction(
            wallet_a.terms, to_wire_legs(deal, wallet_a.terms), **common_args, **terms
        )
        await wallet_a.send_once(side, wait="ordered")
        for call in (wallet_a.commit, wallet_a.cancel_deal):
            with pytest.raises(Archived, match="has committed to"):
                await call(deal)
        assert await wallet_b.commit(deal)
        for call in (wallet_a.commit, wallet_a.deal_status):
            with pytest.raises(Archived, match="has settled"):
                await call(deal)

        async def return_no_outcome(*_: object) -> NoOutcome:
            return NoOutcome(Word.LEDGER)

        monkeypatch.setattr(wallet_b.used_ids, "outcome_ever", return_no_outcome)
        monkeypatch.setattr(wallet_b, "now_ms", lambda: deal.settle_by_ms + 1)
        for call in (wallet_b.commit, wallet_b.cancel_deal):
            with pytest.raises(Unreachable, match="whether this deal was committed"):
                await call(deal)


def test_cli_authorizes_captures_splits_and_settles_deal(
    net: RunningNetwork, tmp_path: Path
) -> None:

    def run_cli(*args: str, bank: str = "", code: int = 0, as_json: bool = True) -> Any:
        options = ["--network", str(net.folder), "--as", bank] if bank else []
        result = CliRunner().invoke(app, [*args, *options, *(["--json"] if as_json else [])])
        assert result.exit_code == code, result.output
        return json.loads(result.stdout) if as_json else result.output

    bank_a, bank_b, central_bank = (
        net.account(name).hex() for name in ("bank-a", "bank-b", "central-bank")
    )
    net.fund(bank_a, "500.00")
    order = run_cli(
        "request", "120.00", "USD", "--for", "o-9", "--capture", "manual", bank="bank-b"
    )
    output = run_cli("pay", order["request"], bank="bank-a", code=3, as_json=False)
    assert "cannot take it back" in output
    assert "not been paid" in output
    assert run_cli("account", "balance", bank="bank-a")["reserved"] == {"USD": "120.00"}
    assert "reserved" in run_cli("account", "balance", bank="bank-a", as_json=False)
    assert (
        run_cli("request-status", order["request"], bank="bank-b", code=3)["state"] == "authorized"
    )
    (listed,) = run_cli("authorizations", bank="bank-b")["authorizations"]
    captured = run_cli("capture", listed["authorization"], "95.00", bank="bank-b")
    assert (captured["amount"], captured["authorized"]) == ("95.00", "120.00")
    assert "ALREADY_CAPTURED" in run_cli(
        "void", order["request"], bank="bank-b", code=1, as_json=False
    )
    assert (
        run_cli("authorize", bank_b, "1.00", "USD", bank="bank-a", code=3)["type"]
        == "authorization"
    )
    assert "leg 1" in run_cli(
        "split", "USD", f"{bank_b}=9.00", f"{central_bank}=1.00", bank="bank-a", as_json=False
    )
    assert run_cli("redeem", "1.00", "USD", "--id=r", bank="central-bank")["type"] == "redemption"

    until = (datetime.now(UTC) + timedelta(hours=1)).isoformat()
    our_terms, their_terms, approval = (
        str(tmp_path / name) for name in ("ours", "theirs", "approval")
    )
    for file, amount in ((our_terms, "2.00"), (their_terms, "2.01")):
        legs = "--leg", f"{bank_a} {bank_b} 1.00 USD", "--leg", f"{bank_b} {bank_a} {amount} USD"
        run_cli("deal", "new", "swap-1", *legs, "--settle-by", until, "--out", file)
    assert not run_cli("deal", "compare", our_terms, their_terms, code=1)["match"]
    run_cli("deal", "commit", our_terms, "--approvals", approval, bank="bank-a")
    assert f"2.00 USD from {bank_b}" in run_cli(
        "approval", "sign", approval, bank="bank-a", as_json=False
    )
    assert run_cli("approval", "send", approval, bank="bank-a", code=3)["type"] == "deal"
    assert "differs: the USD leg" in run_cli(
        "deal", "commit", their_terms, bank="bank-b", code=1, as_json=False
    )
    (listed,) = run_cli("deal", "list", "--awaiting-me", bank="bank-b")["deals"]
    assert run_cli("deal", "commit", listed["deal"], bank="bank-b")["outcome"] == "settled"
    assert run_cli("deal", "status", our_terms, bank="bank-a")["state"] == "settled"
    with net.blocking_wallet("bank-a") as wallet:
        wallet.balance(confirmed=True)
        wallet.history(limit=1)  # waits until the books service has the balance's block
    history = run_cli("account", "history", bank="bank-a", as_json=False)
    assert "95.00 captured" in history
    assert "1.00 paid from" in history
    assert "Waiting for the counterparty" not in history
    declined = run_cli("authorize", bank_b, "9000.00", "USD", bank="bank-a", code=1, as_json=False)
    assert "Authorized" not in declined
    assert "The authorization was for 9000.00 USD. Nothing is reserved." in declined
