"""Runs docs/guides/payees.md on a real network. A clerk pays by name, and only confirmed payees are
paid.
"""

import json
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest
from typer.testing import CliRunner, Result

from tallystick.testing import RunningNetwork, running_network
from tallystick.wallet.cli.payment_file import payee_lookup
from tests.unit.wallet.desk import command

PAGE = Path(__file__).resolve().parents[2] / "docs/guides/payees.md"
BLOCK = re.compile(r"^```(csv|console) ?(\S*)\n(.*?)^```$", re.DOTALL | re.MULTILINE)


@pytest.fixture(scope="module")
def net(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with running_network(tmp_path_factory.mktemp("payees") / "net") as running:
        running.start_books()
        running.fund(running.account("bank-a"), "10000.00", "USD")
        yield running


@pytest.fixture
def folder(net: RunningNetwork, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("TALLYSTICK_NETWORK", str(net.folder))
    monkeypatch.setenv("COLUMNS", "200")
    monkeypatch.chdir(tmp_path)
    return tmp_path


def run(*words: str, said: str | None = None) -> Result:
    done = CliRunner().invoke(command(), words, input=said)
    assert "Traceback" not in done.output
    return done


def looked_at(file: str) -> dict[str, object]:
    return dict(json.loads(run("pay", "--file", file, "--as", "bank-a", "--dry-run", "--json").stdout))  # fmt: skip


def test_the_page_does_what_it_says(net: RunningNetwork, folder: Path) -> None:
    named = {"SHOP": net.account("bank-b").hex(), "BAKERY": net.account("central-bank").hex()}
    commands = 0
    for kind, name, text in BLOCK.findall(PAGE.read_text("utf-8")):
        if kind == "csv":
            for word, meant in named.items():
                text = text.replace(word, meant)
            (folder / name).write_text(text, "utf-8")
            continue
        for said in text.split("$ tallystick ")[1:]:
            words, *shown = said.splitlines()
            done = run(*(named.get(word, word) for word in shlex.split(words)))
            assert done.exit_code == 0, done.output
            if "--dry-run" in words:
                named["CODE"] = str(looked_at("payments.csv")["payees_code"])
            lines = [line.replace("CODE", named.get("CODE", "")) for line in shown]
            assert [line for line in lines if line not in done.output] == []
            commands += 1
    assert commands == 4


def test_who_is_paid_by_name_is_who_was_seen(net: RunningNetwork, folder: Path) -> None:
    """The directory changes between the dry run and the payment, and again after the payment."""
    shop, other = net.account("bank-b").hex(), net.account("central-bank").hex()
    clerk = ("--as", "bank-a")
    assert run("payees", "add", "Eva Lind", shop, *clerk).exit_code == 0
    Path("list.csv").write_text("id,creditor,amount,asset\neva-1,Eva Lind,3.00,USD\n")
    seen = looked_at("list.csv")
    assert [(row["payee"], row["payee_name"]) for row in seen["lines"]] == [(shop, "Eva Lind")]  # type: ignore[attr-defined]
    paying = ("pay", "--file", "list.csv", *clerk)
    unseen = run(*paying)
    assert (unseen.exit_code, "they have not been confirmed" in unseen.stderr) == (2, True)
    taken = run("payees", "add", "Eva Lind", other, *clerk)
    assert (taken.exit_code, shop in taken.stderr) == (2, True)
    assert run("payees", "add", "Eva Lind", other, "--replace", *clerk).exit_code == 0
    late = run(*paying, "--payees", str(seen["payees_code"]))
    assert (late.exit_code, "does not match these payees" in late.stderr) == (2, True)
    assert not Path("list.csv.journal").exists(), "nothing was signed"
    code = str(looked_at("list.csv")["payees_code"])
    assert run(*paying, "--payees", code).exit_code == 0
    again = run(*paying, "--payees", code)
    assert (again.exit_code, "already paid" in again.stdout) == (0, True)
    assert run("payees", "add", "Eva Lind", shop, "--replace", *clerk).exit_code == 0
    changed = run(*paying, "--payees", str(seen["payees_code"]))
    assert (changed.exit_code, f"eva-1 already paid 3.00 USD to {other}" in changed.stderr) == (2, True)  # fmt: skip


def test_a_name_that_is_unknown_or_of_two_stops_the_file_at_its_cell(
    net: RunningNetwork, folder: Path
) -> None:
    shop, other = net.account("bank-b").hex(), net.account("central-bank").hex()
    Path("namesakes.csv").write_text(
        f"Name;Konto;IBAN;Account\nLi Wei;;DE89370400440532013000;{shop}\nLi Wei;;FR1420041010050500013M02606;{other}\n"
    )
    done = run("payees", "import", "namesakes.csv", "--as", "bank-a")
    assert (done.exit_code, "ignored columns: Konto" in done.stderr) == (0, True), done.output
    Path("list.csv").write_text(
        "id,creditor,amount,asset\n1,Li Wei,1,USD\n2,Nobody,1,USD\n3,DE89370400440532013001,1,USD\n"
    )
    faults = looked_at("list.csv")["faults"]
    said = [(each["line"], each["column"], each["sentence"]) for each in faults]  # type: ignore[attr-defined]
    assert [each[:2] for each in said] == [(2, "creditor"), (3, "creditor"), (4, "creditor")]
    assert "DE89370400440532013000" in said[0][2]
    assert "FR1420041010050500013M02606" in said[0][2]
    assert "nor a payee in your bank's directory" in said[1][2]
    assert "check digits are wrong" in said[2][2]


def test_at_a_terminal_the_clerk_is_shown_the_payees_and_asked(
    net: RunningNetwork, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop = net.account("bank-b").hex()
    assert run("payees", "add", "Ole Berg", shop, "--as", "bank-a").exit_code == 0
    Path("ole.csv").write_text("id,creditor,amount,asset\nole-1,Ole Berg,4.00,USD\n")
    monkeypatch.setattr(payee_lookup, "is_interactive", lambda: True)
    paying = ("pay", "--file", "ole.csv", "--as", "bank-a")
    no = run(*paying, said="n\n")
    assert (no.exit_code, f"Ole Berg: Ole Berg, {shop} at bank-b" in no.stderr) == (2, True)
    assert not Path("ole.csv.journal").exists(), "nothing was signed"
    assert run(*paying, said="y\n").exit_code == 0
