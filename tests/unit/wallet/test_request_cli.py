"""Tests the CLI commands that create and pay payment requests."""

import json
import re
import time

import pytest

from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.cli import pay
from tallystick.wallet.client import Wallet
from tests.unit.wallet.desk import Desk
from tests.unit.wallet.fake_node import received, settling


def test_the_text_of_a_request_is_paid_by_one_command(desk: Desk) -> None:
    shop = Wallet(desk.folder, desk.network.signers[2])
    text = str(shop.request("12.50", "USD", "order-1001"))
    first = desk.run("pay", text)
    assert first.exit_code == 0, first.output
    assert "to bank-b (bank-b), for order-1001" in first.output
    assert "settled" in first.output
    told = json.loads(desk.run("pay", text, "12.50", "--json").stdout)
    assert (told["payee"], told["amount"]) == (desk.creditor, "12.50")
    assert (told["settled_before"], len(set(desk.node.asked))) == (True, 1)
    wrong = desk.run("pay", text, "12.00")
    assert (wrong.exit_code, "asks for 12.50 USD" in wrong.output) == (2, True)


@pytest.mark.parametrize(("answer", "code"), [("n", 2), ("y", 0)])
def test_a_person_is_asked_whether_the_payee_is_right(
    desk: Desk, monkeypatch: pytest.MonkeyPatch, answer: str, code: int
) -> None:
    text = str(Wallet(desk.folder, desk.network.signers[2]).request("12.50", "USD", "order-1001"))
    monkeypatch.setattr(pay, "is_interactive", lambda: True)
    done = desk.run("pay", text, input=f"{answer}\n")
    assert "Pay 12.50 USD to bank-b (bank-b), for order-1001?" in done.stderr
    assert (done.exit_code, bool(desk.ledger.receipts)) == (code, code == 0)
    assert "?" not in desk.run("pay", text, "--yes").stderr


def test_a_request_is_paid_from_its_file(desk: Desk) -> None:
    file = desk.folder / "order.txt"
    request = Wallet(desk.folder, desk.network.signers[2]).request("12.50", "USD", "order-1001")
    file.write_text(f"\N{BYTE ORDER MARK}{request.link('https://books.example')}\r\n", "utf-8")
    assert json.loads(desk.run("pay", str(file), "--json").stdout)["amount"] == "12.50"


def test_a_donation_without_an_answer_names_the_id_under_which_it_is_repeated(desk: Desk) -> None:
    shop = Wallet(desk.folder, desk.network.signers[2])
    text = str(shop.request(None, "USD", "new-roof", several=True))
    desk.node.manner = received
    lost = desk.run("pay", text, "2.00", "--timeout", "1")
    assert lost.exit_code == 3, lost.output
    (id_,) = re.findall(r"--id (\w{64})", lost.output)
    desk.node.manner = settling
    assert desk.run("pay", text, "2.00", "--id", id_).exit_code == 0
    assert len({decode(raw).id for raw in desk.node.asked}) == 1


def test_a_badge_of_replaced_keys_shows_no_name_and_what_was_paid_stays_paid(desk: Desk) -> None:
    shop = Wallet(desk.folder, desk.network.signers[2])
    paid, stolen = (str(shop.request("12.50", "USD", name)) for name in ("order-1", "order-2"))
    assert desk.run("pay", paid).exit_code == 0
    desk.node.root_keys = (desk.network.signers[0].key,)
    refused = desk.run("pay", stolen)
    assert (refused.exit_code, "order-2" in refused.output) == (2, False)
    assert json.loads(desk.run("pay", paid, "--json").stdout)["settled_before"]
    assert len(desk.node.asked) == 1


def test_a_mistyped_text_pays_nothing(desk: Desk) -> None:
    text = str(Wallet(desk.folder, desk.network.signers[2]).request("12.50", "USD", "order-1001"))
    assert desk.run("pay", text[:-3]).exit_code == 2
    assert desk.run("pay", text, "12.50", "USD").exit_code == 2
    assert not desk.ledger.receipts


def test_a_bank_asks_and_a_customer_of_it_asks_with_its_badge(desk: Desk) -> None:
    said = desk.run("request", "12.50", "USD", "--for", "order-1001", "--qr")
    assert said.exit_code == 0, said.output
    assert said.stdout.startswith("TALLYSTICK:")
    assert "█" in said.stdout or "▀" in said.stdout

    shop, badge = "07" * 20, desk.folder / "badge.txt"
    made = desk.run("account", "badge", shop, "Corner Shop", "--out", str(badge))
    assert made.exit_code == 0, made.output
    sticker = desk.folder / "sticker.svg"
    words = ("request", "any", "USD", "--for", "till 3", "--several", "--account", shop)
    asked = desk.run(*words, "--badge", str(badge), "--out", str(sticker), "--json")
    assert asked.exit_code == 0, asked.output
    found = Wallet(desk.folder).read_request(json.loads(asked.stdout)["request"])
    assert (found.name, found.several, found.amount_minor) == ("Corner Shop", True, 0)
    assert found.until_ms > time.time() * 1_000
    assert sticker.read_text().startswith("<svg")
    assert desk.run(*words, "--badge", str(badge), "--out", "sticker.pdf").exit_code == 2
