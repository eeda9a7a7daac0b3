"""What customers see of limits, voids, declined refunds and seizures on a running network."""

import json
import re
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tallystick import RestrictionFlag, Settled, verify_receipt
from tallystick.errors import NotFound, NotSent
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.testing import RunningNetwork
from tests.e2e.commands import run_wallet_command
from tests.e2e.wallets import connect_new_customer, rejection_reason
from tests.networks import run_network


@pytest.fixture(scope="module")
def net(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with run_network(tmp_path_factory.mktemp("declined") / "net", members=1) as network:
        network.start_books()
        yield network


def test_limits_of_unknown_account_are_refused(net: RunningNetwork) -> None:
    regulator = net.blocking_wallet("regulator", signer=net.signer("central-bank"))
    with regulator, pytest.raises(NotSent) as refusal:
        regulator.limits("ab" * 20)
    assert refusal.value.reason is RejectReason.UNKNOWN_ACCOUNT


def test_reported_limit_matches_enforced_limit(net: RunningNetwork, tmp_path: Path) -> None:
    shop = net.account("bank-b")
    limit = {"asset": "USD", "tier": 0, "one_payment": "100.00", "in_24_hours": "100.00"}
    with net.blocking_wallet("central-bank") as governor:
        assert governor.apply_change(
            {"limit": [limit | {"in_24_hours": "9000", "one_payment": "9000"}]}
        )
        payer = connect_new_customer(net, tier=0)
        assert governor.apply_change({"limit": [limit]})
    with payer, net.blocking_wallet("bank-b") as payee, net.blocking_wallet("bank-a") as bank:
        first = payer.authorize(shop, "30.00", "USD")
        assert payer.limits().assets["USD"].more_at_ms is not None
        assert payee.capture(first, "10.00")
        assert payee.void(payer.authorize(shop, "20.00", "USD"))
        assert payer.pay(shop, "5.00", "USD")
        usage = payer.limits().assets["USD"]
        assert (usage.sent, usage.next_payment, usage.bound) == (15, 85, "R04")
        assert rejection_reason(payer.pay(shop, "85.01", "USD")) is RejectReason.ROLLING_TOTAL

        file, account = tmp_path / "rule.toml", payer.account.hex()
        file.write_text(
            f'[[bank_rule]]\nasset = "USD"\naccount = "{account}"\nmeasure = "amount sent"\n'
            'per = "Monthly"\nthreshold = "25.00"\naction = "reject"\nvisible = true\n'
        )
        payer.history()  # waits until the books service has indexed the payments
        replay = "rules", "replay", file, "--bank", "Bank-A"
        output = run_wallet_command(*replay, "--books", net.folder / "books/books.toml")
        assert "would have rejected 1 payment (30.00 USD)" in output
        assert "pass --books" in run_wallet_command(*replay, "--config", "node.toml", code=1)
        assert bank.apply_change(file)
        options = "--as", "bank-a", "--network", net.folder
        assert run_wallet_command("account", "balance", account, *options).split()[-1] == "25.00"


def test_repeated_void_returns_first_result(net: RunningNetwork) -> None:
    with connect_new_customer(net) as payer, connect_new_customer(net, "bank-b") as shop:
        with net.blocking_wallet("bank-b") as bank:
            badge = bank.sign_payee_credential(shop.account, "Shop")
        request = str(shop.request("20.00", "USD", "order 1", capture="manual", badge=badge))
        with pytest.raises(NotFound):
            shop.void(request)
        assert payer.pay_request(request).reserved
        first = shop.void(request)
        assert (bool(first), first.paid, first.action) == (True, False, "void")
        assert str(first).startswith("voided: ")
        verdict = verify_receipt(first.receipt, net.file.genesis)
        assert (bool(verdict), verdict.paid, verdict.reserved) == (True, False, False)
        retry = payer.pay_request(request)
        assert (rejection_reason(retry), retry.reserved) == (RejectReason.VOIDED, False)
        assert "again=True" in retry.advice
        assert payer.balance().reserved["USD"] == 0

        second = payer.pay_request(request, again=True)
        repeated = shop.void(request)
        assert (repeated, first.settled_before, repeated.settled_before) == (first, False, True)
        assert payer.balance().reserved["USD"] == 20
        assert shop.void(second)
        assert payer.balance().reserved["USD"] == 0


def test_cancel_request_voids_authorization_and_marks_late_payments(
    net: RunningNetwork,
) -> None:
    with connect_new_customer(net) as payer, connect_new_customer(net, "bank-b") as shop:
        with net.blocking_wallet("bank-b") as bank:
            badge = bank.sign_payee_credential(shop.account, "Shop")
        manual = shop.request("20.00", "USD", "order 2", capture="manual", badge=badge)
        assert payer.pay_request(manual).reserved
        assert shop.cancel_request(manual).state == "cancelled"
        assert rejection_reason(payer.pay_request(manual)) is RejectReason.VOIDED
        assert payer.pay_request(manual, again=True).reserved
        status = shop.cancel_request(manual)
        assert (status.state, len(status.authorizations)) == ("cancelled", 1)

        late, early = (shop.request("5.00", "USD", "order 3", badge=badge) for _ in range(2))
        assert payer.pay_request(early).paid
        status = shop.cancel_request(early)
        assert (status.state, status.cancelled) == ("paid", True)
        assert not shop.cancel_request(late)
        assert payer.pay_request(late).paid
        status = shop.request_status(late)
        assert (status.state, status.paid, status.paid_by) == ("cancelled", 0, None)
        assert status.payments[0].verdict == "too late"
        assert shop.refund(status.payments[0].entry).paid
        marker = next(entry for entry in shop.history() if entry.is_marker)
        assert str(marker) == f"entry {marker.place}: a marker, not a payment"


def test_refund_of_an_unsettled_outcome_is_not_sent(net: RunningNetwork) -> None:
    with connect_new_customer(net) as payer, connect_new_customer(net, "bank-b") as shop:
        authorization = payer.authorize(shop.account, "5.00", "USD")
        assert shop.void(authorization)
        for outcome in (authorization, shop.capture(authorization)):
            with pytest.raises(NotSent, match="only a settled payment can be refunded"):
                shop.refund(outcome)


def test_cli_reports_void_and_cancelled_request(net: RunningNetwork, tmp_path: Path) -> None:
    shop, payer = (("--as", bank, "--network", net.folder) for bank in ("bank-b", "bank-a"))
    net.fund(net.account("bank-a"), "7.00")
    request = run_wallet_command(
        "request", "7.00", "USD", "--for", "order 4", "--capture", "manual", *shop
    ).strip()
    assert "reserved   yes" in run_wallet_command("pay", request, *payer, code=3)
    void = json.loads(run_wallet_command("void", request, *shop, "--json"))
    run_wallet_command(
        "receipt", "show", void["account"], void["id"], "-o", tmp_path / "void.json", *shop
    )
    verified = run_wallet_command(
        "receipt", "verify", tmp_path / "void.json", "--genesis", net.genesis_file
    )
    assert "voided. This receipt does not prove a payment" in verified
    assert "paid       no" in verified
    assert "--again" in run_wallet_command("pay", request, *payer, code=1)
    assert "reserved   yes" in run_wallet_command("pay", request, "--again", *payer, code=3)
    status = json.loads(run_wallet_command("request-cancel", request, *shop, "--json"))
    assert (status["state"], status["authorizations"]) == ("cancelled", [])
    assert "cancelled" in run_wallet_command("request-status", request, *shop, code=1)


def test_declined_refund_is_retried_and_paid_once(net: RunningNetwork) -> None:
    with (
        connect_new_customer(net) as payer,
        connect_new_customer(net, "bank-b") as shop,
        net.blocking_wallet("bank-a") as bank,
    ):
        paid = payer.pay(shop.account, "40.00", "USD")
        assert bank.restrict(payer.account, RestrictionFlag.NO_CREDITS)
        for may_wait in (False, True):
            declined = shop.refund(paid, allow_hold=may_wait)
            assert rejection_reason(declined) is RejectReason.DECLINED
            assert "Repeat the refund" in declined.advice
        assert "--allow-hold" not in shop.pay(payer.account, "1.00", "USD", allow_hold=True).advice
        assert bank.lift(payer.account)
        refunded = shop.refund(paid)
        assert isinstance(refunded, Settled)
        assert (refunded.amount, shop.refund(paid)) == (40, refunded)
        assert payer.balance().amounts["USD"] == 5000


def test_seizure_appears_in_histories_and_export_hides_controls(
    net: RunningNetwork, tmp_path: Path
) -> None:
    with (
        connect_new_customer(net) as holder,
        connect_new_customer(net) as blocked,
        connect_new_customer(net) as reviewer,
        net.blocking_wallet("bank-a") as bank,
    ):
        options = "--as", "bank-a", "--network", net.folder
        run_wallet_command("holds", "set-reviewers", reviewer.account.hex(), *options)
        assert bank.restrict(blocked.account, RestrictionFlag.NO_DEBITS)
        assert bank.restrict(holder.account, RestrictionFlag.REVIEW)
        run_wallet_command("controls", "block", holder.account.hex(), "600.00", "USD", *options)
        assert (
            rejection_reason(holder.pay(reviewer.account, "1.00", "USD")) is RejectReason.DECLINED
        )
        plan = bank.plan_seizure(
            holder.account, blocked.account, "500.00", "USD", cosigner=reviewer.account
        )
        assert reviewer.endorse(plan)
        seized = bank.seize(plan)
        assert isinstance(seized, Settled)
        with closing(
            blocked.incoming(after=blocked.history(newest_first=False)[0].place)
        ) as payments:
            assert next(payments).amount == 500
        for wallet, moved in ((holder, -500), (blocked, 500)):
            for receipts in (False, True):
                (entry,) = wallet.history(limit=1, receipts=receipts)
                assert (entry.kind, entry.moved, entry.received) == ("seize", moved, moved > 0)
        assert "seized" in run_wallet_command("account", "history", holder.account.hex(), *options)

        run_wallet_command("payees", "add", "Carla Beispiel", holder.account.hex(), *options)
        file, config = tmp_path / "export.json", net.folder / "books/books.toml"
        run_wallet_command(
            "personal-data", "export", holder.account.hex(), "--config", config, "--output", file
        )
        (account,) = json.loads(file.read_text())["accounts"]
        assert [payment["status"] for payment in account["payments"]] == [
            "settled",
            "rejected",
            "settled",
        ]
        assert not re.search("(?i)restrict|review|finding|block|600\\.00", file.read_text())
