"""Tests the CLI commands that create and pay payment requests."""

import json
import re
import time

import pytest

from tallystick.cli.pay import commands as pay
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.client import Wallet
from tests.unit.wallet.cli_harness import CliHarness
from tests.unit.wallet.fake_node import reply_received, settle_all


def test_pay_command_pays_request_once(wallet_cli: CliHarness) -> None:
    shop = Wallet(wallet_cli.folder, wallet_cli.network.signers[2])
    text = str(shop.request("12.50", "USD", "order-1001"))
    first = wallet_cli.run("pay", text)
    assert first.exit_code == 0, first.output
    assert "to bank-b (bank-b), for order-1001" in first.output
    assert "settled" in first.output
    document = json.loads(wallet_cli.run("pay", text, "12.50", "--json").stdout)
    assert (document["payee"], document["amount"]) == (wallet_cli.creditor, "12.50")
    assert (document["settled_before"], len(set(wallet_cli.node.asked))) == (True, 1)
    wrong_amount = wallet_cli.run("pay", text, "12.00")
    assert (wrong_amount.exit_code, "asks for 12.50 USD" in wrong_amount.output) == (2, True)


@pytest.mark.parametrize(("answer", "code"), [("n", 2), ("y", 0)])
def test_interactive_pay_prompts_for_payee_confirmation(
    wallet_cli: CliHarness, monkeypatch: pytest.MonkeyPatch, answer: str, code: int
) -> None:
    text = str(
        Wallet(wallet_cli.folder, wallet_cli.network.signers[2]).request(
            "12.50", "USD", "order-1001"
        )
    )
    monkeypatch.setattr(pay, "is_interactive", lambda: True)
    result = wallet_cli.run("pay", text, input=f"{answer}\n")
    assert "Pay 12.50 USD to bank-b (bank-b), for order-1001?" in result.stderr
    assert (result.exit_code, bool(wallet_cli.ledger.receipts)) == (code, code == 0)
    assert "?" not in wallet_cli.run("pay", text, "--yes").stderr


def test_request_is_paid_from_file(wallet_cli: CliHarness) -> None:
    path = wallet_cli.folder / "order.txt"
    request = Wallet(wallet_cli.folder, wallet_cli.network.signers[2]).request(
        "12.50", "USD", "order-1001"
    )
    path.write_text(f"\N{BYTE ORDER MARK}{request.link('https://books.example')}\r\n", "utf-8")
    assert json.loads(wallet_cli.run("pay", str(path), "--json").stdout)["amount"] == "12.50"


def test_unanswered_donation_prints_id_for_retry(wallet_cli: CliHarness) -> None:
    shop = Wallet(wallet_cli.folder, wallet_cli.network.signers[2])
    text = str(shop.request(None, "USD", "new-roof", several=True))
    wallet_cli.node.manner = reply_received
    timed_out = wallet_cli.run("pay", text, "2.00", "--timeout", "1")
    assert timed_out.exit_code == 3, timed_out.output
    (id_,) = re.findall(r"--id (\w{64})", timed_out.output)
    wallet_cli.node.manner = settle_all
    assert wallet_cli.run("pay", text, "2.00", "--id", id_).exit_code == 0
    assert len({decode(raw).id for raw in wallet_cli.node.asked}) == 1


def test_replaced_bank_keys_block_only_unpaid_requests(wallet_cli: CliHarness) -> None:
    shop = Wallet(wallet_cli.folder, wallet_cli.network.signers[2])
    paid_request, unpaid_request = (
        str(shop.request("12.50", "USD", name)) for name in ("order-1", "order-2")
    )
    assert wallet_cli.run("pay", paid_request).exit_code == 0
    wallet_cli.node.root_keys = (wallet_cli.network.signers[0].key,)
    result = wallet_cli.run("pay", unpaid_request)
    assert (result.exit_code, "order-2" in result.output) == (2, False)
    assert json.loads(wallet_cli.run("pay", paid_request, "--json").stdout)["settled_before"]
    assert len(wallet_cli.node.asked) == 1


def test_mistyped_request_pays_nothing(wallet_cli: CliHarness) -> None:
    text = str(
        Wallet(wallet_cli.folder, wallet_cli.network.signers[2]).request(
            "12.50", "USD", "order-1001"
        )
    )
    assert wallet_cli.run("pay", text[:-3]).exit_code == 2
    assert wallet_cli.run("pay", text, "12.50", "USD").exit_code == 2
    assert not wallet_cli.ledger.receipts


def test_request_command_works_for_bank_and_customer(wallet_cli: CliHarness) -> None:
    bank_result = wallet_cli.run("request", "12.50", "USD", "--for", "order-1001", "--qr")
    assert bank_result.exit_code == 0, bank_result.output
    assert bank_result.stdout.startswith("TALLYSTICK:")
    assert "█" in bank_result.stdout or "▀" in bank_result.stdout

    shop, badge = "07" * 20, wallet_cli.folder / "badge.txt"
    badge_result = wallet_cli.run("account", "badge", shop, "Corner Shop", "--out", str(badge))
    assert badge_result.exit_code == 0, badge_result.output
    sticker = wallet_cli.folder / "sticker.svg"
    args = ("request", "any", "USD", "--for", "till 3", "--several", "--account", shop)
    shop_result = wallet_cli.run(*args, "--badge", str(badge), "--out", str(sticker), "--json")
    assert shop_result.exit_code == 0, shop_result.output
    request = Wallet(wallet_cli.folder).read_request(json.loads(shop_result.stdout)["request"])
    assert (request.name, request.several, request.amount_minor) == ("Corner Shop", True, 0)
    assert request.until_ms > time.time() * 1_000
    assert sticker.read_text().startswith("<svg")
    assert wallet_cli.run(*args, "--badge", str(badge), "--out", "sticker.pdf").exit_code == 2
