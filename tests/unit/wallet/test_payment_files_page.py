"""The examples in the payment files guide run as written."""

import re
import shlex
from pathlib import Path
from typing import Any

import pytest

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.core.payment_columns import KNOWN
from tallystick.wallet.core.payment_file import parse
from tests.unit.wallet.desk import Desk
from tests.unit.wallet.fake_node import FakeNode, settling
from tests.unit.wallet.networks import small_network

PAGE = Path(__file__).resolve().parents[3] / "docs/guides/payment-files.md"
BLOCK = re.compile(r"^```(csv|console) ?(\S*)\n(.*?)^```$", re.DOTALL | re.MULTILINE)
REFUSED = re.compile(r"^\| `([^`]+)` \| (\w+) \| (.+) \|$", re.MULTILINE)


@pytest.fixture
def desk(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> Desk:
    monkeypatch.chdir(desk.folder)
    return desk


def money_comes_later(node: FakeNode, raws: list[bytes]) -> Any:
    """Reject amounts above 10,000.00 for insufficient funds the first time, and settle them on
    retry.
    """
    known = [decode(each.transaction) for each in node.ledger.receipts.values()]
    seen = [each.amount_minor for each in known]  # type: ignore[union-attr]
    for raw in raws:
        said = decode(raw)
        if said not in known and 1_000_000 < said.amount_minor not in seen:  # type: ignore[union-attr]
            node.ledger.order([raw], RejectReason.INSUFFICIENT_FUNDS)
    return settling(node, raws)


def test_the_examples_run_as_they_are_written(desk: Desk) -> None:
    commands = 0
    desk.node.manner = money_comes_later
    for kind, name, text in BLOCK.findall(PAGE.read_text("utf-8")):
        if kind == "csv":
            (desk.folder / name).write_text(text, "utf-8")
            continue
        for said in text.split("$ tallystick ")[1:]:
            command, _, shown = said.partition("\n")
            done = desk.run(*shlex.split(command))
            told = (done.stdout + done.stderr).replace(f"{desk.folder}/", "")
            assert [line.rstrip() for line in told.splitlines()] == shown.splitlines()
            commands += 1
    assert commands == 7


def test_what_is_refused_is_refused_in_these_words() -> None:
    network = small_network()
    rows = [row for row in REFUSED.findall(PAGE.read_text("utf-8")) if row[1] in KNOWN]
    assert len(rows) == 8
    for cell, column, sentence in rows:
        good = {"id": "a", "creditor": network.accounts[2].hex(), "amount": "4", "asset": "USD"}
        line = good | {column: cell}
        text = "\t".join(line) + "\n" + "\t".join(line.values()) + "\n"
        if column == "amount" and "." in cell:
            text = text.replace("\t", ",")
        (fault,) = parse(text.encode(), network.terms, network.accounts[1]).faults
        assert fault.column == column
        assert sentence in fault.sentence
