"""Runs the payee directory examples of docs/guides/payment-files.md on a real network. A clerk pays
by name, and only confirmed payees are paid.
"""

import json
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest
from typer.testing import CliRunner, Result

from tallystick.cli.pay.payment_file import payee_lookup
from tallystick.testing import RunningNetwork
from tests.e2e.commands import copy_login
from tests.networks import run_network
from tests.unit.wallet.cli_harness import make_wallet_app

PAGE = Path(__file__).resolve().parents[3] / "docs/guides/payment-files.md"
CODE_BLOCK = re.compile(r"^```(csv|console) ?(\S*)\n(.*?)^```$", re.DOTALL | re.MULTILINE)


@pytest.fixture(scope="module")
def net(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with run_network(tmp_path_factory.mktemp("payees") / "net", members=1) as running:
        running.start_books()
        running.fund(running.account("bank-a"), "10000.00", "USD")
        yield running


@pytest.fixture
def folder(net: RunningNetwork, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("TALLYSTICK_NETWORK", str(net.folder))
    monkeypatch.setenv("COLUMNS", "200")
    monkeypatch.chdir(tmp_path)
    return tmp_path


def run_cli(*args: str, said: str | None = None) -> Result:
    result = CliRunner().invoke(make_wallet_app(), args, input=said)
    assert "Traceback" not in result.output
    return result


def dry_run_file(file: str) -> dict[str, object]:
    return dict(
        json.loads(
            run_cli(
                "pay", "--file", file, "--batch", "2026-12", "--as", "bank-a", "--dry-run", "--json"
            ).stdout
        )
    )


def test_guide_commands_print_documented_output(net: RunningNetwork, folder: Path) -> None:
    placeholders = {
        "SHOP": net.account("bank-b").hex(),
        "BAKERY": net.account("central-bank").hex(),
    }
    for login in "tara-novak", "payees":
        copy_login(net.folder, "bank-a", login)
    command_count = 0
    section = PAGE.read_text("utf-8").partition("\n## Payee directory\n")[2]
    for kind, name, text in CODE_BLOCK.findall(section):
        if kind == "csv":
            for token, value in placeholders.items():
                text = text.replace(token, value)
            (folder / name).write_text(text, "utf-8")
            continue
        for step in text.split("$ tallystick ")[1:]:
            command_line, *expected_lines = step.splitlines()
            result = run_cli(
                *(placeholders.get(token, token) for token in shlex.split(command_line))
            )
            assert result.exit_code == 0, result.output
            if "--dry-run" in command_line:
                placeholders["CODE"] = str(dry_run_file("payments.csv")["payees_code"])
            lines = [line.replace("CODE", placeholders.get("CODE", "")) for line in expected_lines]
            assert [line for line in lines if line not in result.output] == []
            command_count += 1
    assert command_count == 4


def test_pay_by_name_requires_confirmed_payees(net: RunningNetwork, folder: Path) -> None:
    """The directory changes between the dry run and the payment, and again after the payment."""
    shop, other = net.account("bank-b").hex(), net.account("central-bank").hex()
    clerk_args = ("--as", "bank-a")
    assert run_cli("payees", "add", "Eva Lind", shop, *clerk_args).exit_code == 0
    Path("list.csv").write_text("id,creditor,amount,asset\neva-1,Eva Lind,3.00,USD\n")
    preview = dry_run_file("list.csv")
    assert [(row["payee"], row["payee_name"]) for row in preview["lines"]] == [(shop, "Eva Lind")]  # type: ignore[attr-defined]
    pay_args = ("pay", "--file", "list.csv", "--batch", "2026-12", *clerk_args)
    unconfirmed = run_cli(*pay_args)
    assert (unconfirmed.exit_code, "they have not been confirmed" in unconfirmed.stderr) == (
        2,
        True,
    )
    duplicate = run_cli("payees", "add", "Eva Lind", other, *clerk_args)
    assert (duplicate.exit_code, shop in duplicate.stderr) == (2, True)
    assert run_cli("payees", "add", "Eva Lind", other, "--replace", *clerk_args).exit_code == 0
    stale = run_cli(*pay_args, "--payees", str(preview["payees_code"]))
    assert (stale.exit_code, "does not match these payees" in stale.stderr) == (2, True)
    assert not Path("list.csv.journal").exists(), "nothing was signed"
    payees_code = str(dry_run_file("list.csv")["payees_code"])
    assert run_cli(*pay_args, "--payees", payees_code).exit_code == 0
    repeated = run_cli(*pay_args, "--payees", payees_code)
    assert (repeated.exit_code, "already paid" in repeated.stdout) == (0, True)
    assert run_cli("payees", "add", "Eva Lind", shop, "--replace", *clerk_args).exit_code == 0
    changed = run_cli(*pay_args, "--payees", str(preview["payees_code"]))
    assert (changed.exit_code, f"eva-1 already paid 3.00 USD to {other}" in changed.stderr) == (
        2,
        True,
    )


def test_unknown_or_ambiguous_payee_is_reported_by_cell(net: RunningNetwork, folder: Path) -> None:
    shop, other = net.account("bank-b").hex(), net.account("central-bank").hex()
    Path("namesakes.csv").write_text(
        f"Name;Konto;IBAN;Account\nLi Wei;;DE89370400440532013000;{shop}\nLi Wei;;FR1420041010050500013M02606;{other}\n"
    )
    result = run_cli("payees", "import", "namesakes.csv", "--as", "bank-a")
    assert (result.exit_code, "ignored columns: Konto" in result.stderr) == (0, True), result.output
    Path("list.csv").write_text(
        "id,creditor,amount,asset\n1,Li Wei,1,USD\n2,Nobody,1,USD\n3,DE89370400440532013001,1,USD\n"
    )
    errors = dry_run_file("list.csv")["faults"]
    located_errors = [(error["line"], error["column"], error["sentence"]) for error in errors]  # type: ignore[attr-defined]
    assert [error[:2] for error in located_errors] == [
        (2, "creditor"),
        (3, "creditor"),
        (4, "creditor"),
    ]
    assert "DE89370400440532013000" in located_errors[0][2]
    assert "FR1420041010050500013M02606" in located_errors[0][2]
    assert "nor a payee in your bank's directory" in located_errors[1][2]
    assert "check digits are wrong" in located_errors[2][2]


def test_other_names_of_one_customer_need_the_option(net: RunningNetwork, folder: Path) -> None:
    account = net.account("bank-a").hex()
    Path("customers.csv").write_text(
        "name,account,iban,customer_number\n"
        f"Ida Sand,{account},NL91ABNA0417164300,K-7\nOmar Haddad,{account},BE68539007547034,K-7\n"
    )
    further_name = (
        "Mei Tanaka",
        account,
        "--iban",
        "CH9300762011623852957",
        "--customer-number",
        "K-7",
    )
    for command in ("import", "customers.csv"), ("add", *further_name):
        refused = run_cli("payees", *command, "--as", "bank-a")
        assert (refused.exit_code, "--allow-other-names" in refused.stderr) == (2, True)
        accepted = run_cli("payees", *command, "--allow-other-names", "--as", "bank-a")
        assert (accepted.exit_code, "added: " in accepted.stdout) == (0, True), accepted.output


def test_interactive_pay_prompts_to_confirm_payees(
    net: RunningNetwork, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop = net.account("bank-b").hex()
    assert run_cli("payees", "add", "Ole Berg", shop, "--as", "bank-a").exit_code == 0
    Path("ole.csv").write_text("id,creditor,amount,asset\nole-1,Ole Berg,4.00,USD\n")
    monkeypatch.setattr(payee_lookup, "is_interactive", lambda: True)
    pay_args = ("pay", "--file", "ole.csv", "--batch", "2026-12", "--as", "bank-a")
    declined = run_cli(*pay_args, said="n\n")
    assert (declined.exit_code, f"Ole Berg: Ole Berg, {shop} at bank-b" in declined.stderr) == (
        2,
        True,
    )
    assert not Path("ole.csv.journal").exists(), "nothing was signed"
    assert run_cli(*pay_args, said="y\n").exit_code == 0
