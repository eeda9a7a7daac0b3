"""The examples in the payment files guide run as written."""

import re
import shlex
from pathlib import Path
from typing import Any

import pytest

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.core.payment_columns import KNOWN
from tallystick.wallet.core.payment_file import parse_payment_file
from tests.e2e.commands import copy_login
from tests.unit.wallet.cli_harness import CliHarness
from tests.unit.wallet.fake_node import FakeNode, settle_all
from tests.unit.wallet.networks import small_network

PAGE = Path(__file__).resolve().parents[4] / "docs/guides/payment-files.md"
BLOCK = re.compile(r"^```(csv|console) ?(\S*)\n(.*?)^```$", re.DOTALL | re.MULTILINE)
ERROR_ROW = re.compile(r"^\| `([^`]+)` \| (\w+) \| (.+) \|$", re.MULTILINE)


@pytest.fixture
def wallet_cli(wallet_cli: CliHarness, monkeypatch: pytest.MonkeyPatch) -> CliHarness:
    monkeypatch.chdir(wallet_cli.folder)
    return wallet_cli


def reject_large_amounts_once(node: FakeNode, transactions: list[bytes]) -> Any:
    """Reject amounts above 10,000.00 for insufficient funds the first time, and settle them on
    retry.
    """
    ordered = [decode(receipt.transaction) for receipt in node.ledger.receipts.values()]
    ordered_amounts = [earlier.amount_minor for earlier in ordered]  # type: ignore[union-attr]
    for raw in transactions:
        transaction = decode(raw)
        if (
            transaction not in ordered
            and 1_000_000 < transaction.amount_minor not in ordered_amounts
        ):  # type: ignore[union-attr]
            node.ledger.add_block([raw], RejectReason.INSUFFICIENT_FUNDS)
    return settle_all(node, transactions)


def test_guide_examples_run_as_written(wallet_cli: CliHarness) -> None:
    copy_login(wallet_cli.folder, "bank-a", "tara-novak")
    commands = 0
    wallet_cli.node.manner = reject_large_amounts_once
    # tests/e2e/payments/test_payees.py runs the rest of the page, which needs a books service.
    page = PAGE.read_text("utf-8").partition("\n## Payee directory\n")[0]
    for kind, name, text in BLOCK.findall(page):
        if kind == "csv":
            (wallet_cli.folder / name).write_text(text, "utf-8")
            continue
        for example in text.split("$ tallystick ")[1:]:
            command, _, expected = example.partition("\n")
            result = wallet_cli.run(*shlex.split(command))
            output = (result.stdout + result.stderr).replace(f"{wallet_cli.folder}/", "")
            assert [line.rstrip() for line in output.splitlines()] == expected.splitlines()
            commands += 1
    assert commands == 7


def test_guide_error_messages_match_parser() -> None:
    network = small_network()
    rows = [row for row in ERROR_ROW.findall(PAGE.read_text("utf-8")) if row[1] in KNOWN]
    assert len(rows) == 8
    for cell, column, message in rows:
        valid_line = {
            "id": "a",
            "creditor": network.accounts[2].hex(),
            "amount": "4",
            "asset": "USD",
        }
        line = valid_line | {column: cell}
        text = "\t".join(line) + "\n" + "\t".join(line.values()) + "\n"
        if column == "amount" and "." in cell:
            text = text.replace("\t", ",")
        (error,) = parse_payment_file(text.encode(), network.terms, network.accounts[1]).errors
        assert error.column == column
        assert message in error.sentence
