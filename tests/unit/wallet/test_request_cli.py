"""Tests the CLI commands that create and pay payment requests."""

import json
import re
import time

import pytest

from tallystick.cli.pay import commands as pay
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.client import Wallet
from tests.unit.wallet.desk import CliHarness
from tests.unit.wallet.fake_node import reply_received, settle_all


def test_pay_command_pays_request_once(desk: CliHarness) -> None:
    shop = Wallet(desk.folder, desk.network.signers[2])
    text = str(shop.request("12.50", "USD", "order-1001"))
    first = desk.run("pay", text)
    assert first.exit_code == 0, first.output
    assert "to bank-b (bank-b), for order-1001" in first.output
    assert "settled" in first.output
    document = json.loads(desk.run("pay", text, "12.50", "--json").stdout)
    assert (document["payee"], document["amount"]) == (desk.creditor, "12.50")
    assert (document["settled_before"], len(set(desk.node.asked))) == (True, 1)
    wrong_amount = desk.run("pay", text, "12.00")
    assert (wrong_amount.exit_code, "asks for 12.50 USD" in wrong_amount.output) == (2, True)


@pytest.mark.parametrize(("answer", "code"), [("n", 2), ("y", 0)])
def test_interactive_pay_prompts_for_payee_confirmation(
    desk: CliHarness, monkeypatch: pytest.MonkeyPatch, answer: str, code: int
) -> None:
    text = str(Wallet(desk.folder, desk.network.signers[2]).request("12.50", "USD", "order-1001"))
    monkeypatch.setattr(pay, "is_interactive", lambda: True)
    result = desk.run("pay", text, input=f"{answer}\n")
    assert "Pay 12.50 USD to bank-b (bank-b), for order-1001?" in result.stderr
    assert (result.exit_code, bool(desk.ledger.receipts)) == (code, code == 0)
    assert "?" not in desk.run("pay", text, "--yes").stderr


def test_request_is_paid_from_file(desk: CliHarness) -> None:
    path = desk.folder / "order.txt"
    request = Wallet(desk.folder, desk.network.signers[2]).request("12.50", "USD", "order-1001")
    path.write_text(f"\N{BYTE ORDER MARK}{request.link('https://books.example')}\r\n", "utf-8")
    assert json.loads(desk.run("pay", str(path), "--json").stdout)["amount"] == "12.50"


def test_unanswered_donation_prints_id_for_retry(desk: CliHarness) -> None:
    shop = Wallet(desk.folder, desk.network.signers[2])
    text = str(shop.request(None, "USD", "new-roof", several=True))
    desk.node.manner = reply_received
    timed_out = desk.run("pay", text, "2.00", "--timeout", "1")
    assert timed_out.exit_code == 3, timed_out.output
    (id_,) = re.findall(r"--id (\w{64})", timed_out.output)
    desk.node.manner = settle_all
    assert desk.run("pay", text, "2.00", "--id", id_).exit_code == 0
    assert len({decode(raw).id for raw in desk.node.asked}) == 1


def test_replaced_bank_keys_block_only_unpaid_requests(desk: CliHarness) -> None:
    shop = Wallet(desk.folder, desk.network.signers[2])
    paid_request, unpaid_request = (
        str(shop.request("12.50", "USD", name)) for name in ("order-1", "order-2")
    )
    assert desk.run("pay", paid_request).exit_code == 0
    desk.node.root_keys = (desk.network.signers[0].key,)
    result = desk.run("pay", unpaid_request)
    assert (result.exit_code, "order-2" in result.output) == (2, False)
    assert json.loads(desk.run("pay", paid_request, "--json").stdout)["settled_before"]
    assert len(desk.node.asked) == 1


def test_mistyped_request_pays_nothing(desk: CliHarness) -> None:
    text = str(Wallet(desk.folder, desk.network.signers[2]).request("12.50", "USD", "order-1001"))
    assert desk.run("pay", text[:-3]).exit_code == 2
    assert desk.run("pay", text, "12.50", "USD").exit_code == 2
    assert not desk.ledger.receipts


def test_request_command_works_for_bank_and_customer(desk: CliHarness) -> None:
    bank_result = desk.run("request", "12.50", "USD", "--for", "order-1001", "--qr")
    assert bank_result.exit_code == 0, bank_result.output
    assert bank_result.stdout.startswith("TALLYSTICK:")
    assert "█" in bank_result.stdout or "▀" in bank_result.stdout

    shop, badge = "07" * 20, desk.folder / "badge.txt"
    badge_result = desk.run("account", "badge", shop, "Corner Shop", "--out", str(badge))
    assert badge_result.exit_code == 0, badge_result.output
    sticker = desk.folder / "sticker.svg"
    args = ("request", "any", "USD", "--for", "till 3", "--several", "--account", shop)
    shop_result = desk.run(*args, "--badge", str(badge), "--out", str(sticker), "--json")
    assert shop_result.exit_code == 0, shop_result.output
    request = Wallet(desk.folder).read_request(json.loads(shop_result.stdout)["request"])
    assert (request.name, request.several, request.amount_minor) == ("Corner Shop", True, 0)
    assert request.until_ms > time.time() * 1_000
    assert sticker.read_text().startswith("<svg")
    assert desk.run(*args, "--badge", str(badge), "--out", "sticker.pdf").exit_code == 2
