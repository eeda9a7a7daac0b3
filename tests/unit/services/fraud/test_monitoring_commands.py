"""Tests `tallystick fraud rules` from the starter file to a rollback."""

import asyncio
import csv
import json
from pathlib import Path

import pytest
from typer.testing import CliRunner

from tallystick.cli.fraud.commands import fraud_app
from tallystick.services.database.read_snapshot import Books
from tallystick.services.fraud.monitoring.quantities import Asset
from tallystick.services.fraud.monitoring.starter_rules import render_starter_rules
from tallystick.services.sql.connections import open_database
from tallystick.wallet.keys.signers import LocalSigner
from tests.books.ledgers import ALDER, BIRCH, FakeLedger, load_books
from tests.unit.services.fraud.rule_files import build_rule_file

HISTORY = """\
id,time,payer,payee,payer_bank,payee_bank,amount,currency,label
p1,2027-03-01 09:00,ann,bob,Alder,Birch,50.00,USD,0
p2,2027-03-02 09:00,ann,=bob,Alder,Birch,150.00,USD,1
p3,2027-03-03 09:00,ann,bob,Alder,Birch,250.00,USD,0
p4,2027-03-04 09:00,ann,bob,Alder,Birch,350.00,USD,1
p5,2027-03-05 09:00,bob,carl,Birch,Birch,950.00,USD,1
"""
BACKTEST = ("--history", "history.csv", "--own-bank", "Alder")


@pytest.fixture(autouse=True)
def config_dir(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    lines = ["[[monitoring]]", "bank = 2", "[monitoring.officers]"]
    for number, name in enumerate(("anna", "ben"), 1):
        signer = LocalSigner(bytes([number]) * 32)
        Path(f"{name}.json").write_text(json.dumps(signer.to_keystore("secret", fast=True)))
        lines.append(f'{name} = "0x{signer.key.hex().upper()}"')
    Path("fraud.toml").write_text("\n".join(lines))
    Path("password").write_text("secret\n")
    Path("history.csv").write_text(HISTORY)


def run_rules(*args, by=""):
    officer = ("--as", by, "-k", f"{by}.json", "--password-file", "password") if by else ()
    return CliRunner().invoke(fraud_app, ["rules", *args, *officer], catch_exceptions=False)


def run_rules_json(*args, by=""):
    result = run_rules(*args, "--json", by=by)
    assert result.exit_code == 0, result.output
    return json.loads(result.stdout)


def propose(condition):
    Path("draft.toml").write_text(build_rule_file(condition))
    return run_rules_json("propose", "draft.toml", by="anna")["proposed"]["version"]


def test_starter_file_is_valid_in_any_asset():
    Path("fraud.toml").unlink()
    Path("draft.toml").write_text(render_starter_rules(2, Asset("JPY", 0), 2_000_000))
    assert '"amount < 2,000,000 JPY"' in Path("draft.toml").read_text()
    assert len(run_rules_json("check", "draft.toml")["rules"]) == 5
    assert (
        "No payment was in the scope of fan-in"
        in run_rules("backtest", "draft.toml", *BACKTEST).stdout
    )


def test_rules_can_be_proposed_backtested_activated_and_rolled_back():
    first = propose("amount > 200")
    assert (
        "a different person must approve it" in run_rules("activate", first[:8], by="anna").stderr
    )
    assert run_rules_json("activate", first[:8], by="ben")["active"]["version"] == first
    second = propose("amount > 100")
    report = run_rules_json("backtest", second[:8], *BACKTEST, "--output", "flagged.csv")
    assert (report["payments"], report["changes"]) == (4, {"test": "changed"})
    assert report["draft"] == {"flagged": 3, "fraud": 2, "precision": 2 / 3, "recall": 1, "held": 0}
    assert (report["active"]["recall"], report["added"]["fraud"], report["removed"]["flagged"]) == (
        0.5,
        1,
        0,
    )
    rows = csv.DictReader(Path("flagged.csv").read_text("utf-8-sig").splitlines())
    assert [(row["payment"], row["payee"], row["active_rules"]) for row in rows] == [
        ("p2", "'=bob", ""),
        ("p3", "bob", "test"),
        ("p4", "bob", "test"),
    ]
    text = run_rules("backtest", "draft.toml", *BACKTEST, "--since", "2027-03-02").stdout
    assert "3 payments from 2027-03-02" in text
    assert "1 (1 fraud) newly flagged, 0 (0 fraud) no longer flagged" in text
    run_rules_json("activate", second[:8], by="ben")
    assert run_rules_json("rollback", by="anna")["active"]["version"] == first
    assert f"{first[:12]}: active; written by anna" in run_rules("status").stdout


@pytest.mark.parametrize(
    ("words", "error"),
    [
        (("check", "history.csv"), "history.csv: line 1:"),
        (("backtest", "missing.toml"), "missing.toml: No such file"),
        (("backtest", "draft.toml"), "specify --history FILE"),
        (("backtest", "draft.toml", "--history", "history.csv"), "specify --own-bank"),
        (("backtest", "draft.toml", *BACKTEST, "--since", "2028-01-01"), "no payments since"),
        (("status", "--bank", "7"), "no [[monitoring]] table for bank 7"),
    ],
)
def test_invalid_arguments_give_actionable_error(words, error):
    Path("draft.toml").write_text(build_rule_file("amount > 1"))
    result = run_rules(*words)
    assert result.exit_code == 1
    assert error in result.stderr


def test_officers_cannot_share_key():
    key = LocalSigner(bytes([1]) * 32).key.hex()
    Path("fraud.toml").write_text(
        f'[[monitoring]]\nbank = 2\nofficers = {{a = "{key}", b = "{key}"}}'
    )
    assert "each with a different key" in run_rules("status").stderr


def test_backtest_validates_draft_and_uses_ledger(monkeypatch):
    fake_ledger, url = FakeLedger(), f"sqlite:///{Path.cwd()}/books.sqlite"
    alice, bob = fake_ledger.open(ALDER), fake_ledger.open(BIRCH)
    fake_ledger.seal(
        fake_ledger.make_issue(alice, 1_000_00),
        fake_ledger.make_transfer(alice, bob, 300_00),
        fake_ledger.make_transfer(alice, bob, 1),
    )

    async def fill_books():
        books = await load_books(open_database(url), fake_ledger)
        await books.database.close()

    asyncio.run(fill_books())
    monkeypatch.setattr(
        "tallystick.services.fraud.configured_data.open_books_database",
        lambda _: Books(open_database(url), fake_ledger.genesis),
    )
    Path("customers.csv").write_text(f"account,kind\n{alice.account.hex()},person\n")
    Path("fraud.toml").write_text('books = "books.toml"\ncustomers = "customers.csv"')
    draft = build_rule_file("amount > 100", fields='asset = "USD"\ncustomer = "person"')
    for text, expected in (
        (draft, "Amount: 300.00 USD (rule: more than 100.00 USD)"),
        (draft.replace("USD", "UDS"), "the network has no asset UDS"),
        (draft.replace("bank = 2", "bank = 9"), "its banks are 1 (Central Bank), 2 (Alder Bank)"),
    ):
        Path("draft.toml").write_text(text)
        assert expected in run_rules("backtest", "draft.toml").output
