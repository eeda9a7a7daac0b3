"""CLI input and output with realistic amounts, names, paths and terminal sizes."""

import json
import os
import re
from collections.abc import Callable
from pathlib import Path

import pytest
from msgspec.structs import replace

from tallystick.common.terminal_output import SafeStream
from tallystick.network.proofs.json_format import receipt_to_bytes
from tallystick.network.wire.genesis import genesis_to_json
from tallystick.wallet.cli.output import show_table
from tallystick.wallet.cli.proof_files import read_proof
from tests.unit.wallet.desk import Desk


@pytest.mark.parametrize("amount", ["1,000.00", "1.000,00", "1 000.00", "4,50", "1'000"])
def test_an_amount_with_separators_is_a_wrong_command_line_that_shows_how_to_type_it(
    desk: Desk, amount: str
) -> None:
    done = desk.run("issue", desk.creditor, amount, "USD")
    assert done.exit_code == 2
    assert "such as 1000.00" in " ".join(done.stderr.replace("│", " ").split())
    assert desk.node.asked == []


@pytest.mark.parametrize(
    "words", [("status",), ("account", "show", "11" * 20), ("account", "balance"), ("issue",)]
)
def test_a_name_that_nobody_has_is_told_with_the_names_there_are(
    desk: Desk, words: tuple[str, ...]
) -> None:
    words = (*words, desk.creditor, "1", "USD") if words == ("issue",) else words
    done = desk.run(*words, "--as", "bank-x")
    assert done.exit_code == 2, done.output
    assert "'bank-x'" in done.stderr
    assert "one of: bank-a." in done.stderr


def test_a_name_with_a_token_alone_may_read(desk: Desk) -> None:
    (desk.folder / "tokens" / "regulator.jwt").write_text("t1\n")
    assert desk.run("status", "--as", "regulator").exit_code == 0


@pytest.mark.parametrize(
    "words",
    [
        ("receipt", "verify", "FOLDER"),
        ("receipt", "verify", "x", "--genesis", "FOLDER"),
        ("record", "verify", "FOLDER"),
        ("evidence", "verify", "FOLDER"),
        ("checkpoint", "verify", "FOLDER"),
        ("approval", "show", "FOLDER"),
        ("approval", "sign", "FOLDER"),
        ("approval", "send", "FOLDER"),
        ("keys", "export", "FOLDER", "--password-file", "PASSWORD"),
        ("keys", "new", "FOLDER", "--force", "--password-file", "PASSWORD"),
        ("keys", "list", "PASSWORD"),
        ("account", "balance", "--password-file", "FOLDER"),
        ("account", "balance", "--token-file", "FOLDER"),
        ("account", "balance", "--network", "PASSWORD"),
        ("record", "show", "rules", "--out", "FOLDER"),
        ("receipt", "show", "11" * 20, "a", "--out", "FOLDER", "--force"),
    ],
)
def test_a_folder_in_the_place_of_a_file_is_a_sentence(desk: Desk, words: tuple[str, ...]) -> None:
    (desk.folder / "folder").mkdir()
    places = {
        "FOLDER": str(desk.folder / "folder"),
        "PASSWORD": str(desk.folder / "wallets" / "bank-a.password"),
    }
    done = desk.run(*(places.get(word, word) for word in words), "--json")
    assert isinstance(done.exception, SystemExit), done.exception
    assert done.exit_code in (1, 2)
    assert json.loads(done.stdout)["error"]["sentence"]


def test_whoever_signs_leaves_the_request_readable_for_the_next(desk: Desk) -> None:
    from tests.unit.wallet.test_accidents import signed_by_all

    path = signed_by_all(desk)
    path.chmod(0o664)
    done = desk.run("approval", "sign", str(path), "--json")
    assert done.exit_code == 0, done.output
    assert path.stat().st_mode & 0o777 == 0o664


def test_a_request_for_signatures_finds_the_account_of_the_participant(desk: Desk) -> None:
    out = desk.folder / "ask.json"
    done = desk.run("issue", desk.creditor, "4.00", "USD", "--approvals", str(out))
    assert done.exit_code == 0, done.output
    said = json.loads(desk.run("approval", "show", str(out), "--json").stdout)
    assert said["transaction"]["account"] == desk.network.accounts[1].hex()


def test_a_proof_goes_into_a_pipe_that_stays_one(desk: Desk) -> None:
    desk.run("issue", desk.creditor, "4.00", "USD", "--id", "INV-1")
    reader, writer = os.pipe()
    account = desk.network.accounts[1].hex()
    done = desk.run("receipt", "show", account, "INV-1", "--out", f"/dev/fd/{writer}")
    os.close(writer)
    assert done.exit_code == 0, done.output
    with os.fdopen(reader, "rb") as pipe:
        assert json.load(pipe)["format"] == "tallystick/receipt"


def test_a_receipt_is_checked_for_what_its_reader_expects(desk: Desk) -> None:
    desk.run("pay", desk.creditor, "4.00", "USD", "--id", "INV-1")
    payer, out = desk.network.accounts[1].hex(), str(desk.folder / "r.json")
    desk.run("receipt", "show", payer, "INV-1", "--out", out)
    verify = ("receipt", "verify", out, "--genesis", str(desk.folder / "genesis.json"))
    said = json.loads(desk.run(*verify, "--json").stdout)
    assert (said["payer"], said["payee"]) == (payer, desk.creditor)
    assert (said["amount"], said["asset"]) == ("4.00", "USD")
    expected = ("--payee", desk.creditor, "--payer", payer, "--amount", "4.00", "--asset", "USD")
    assert desk.run(*verify, *expected, "--reference", "INV-1").exit_code == 0
    other = desk.run(*verify, "--reference", "INV-2")
    assert (other.exit_code, "does not match the expected payment" in other.stdout) == (1, True)


class Window:
    """A fake terminal with a fixed width."""

    encoding = "utf-8"

    def __init__(self) -> None:
        self.text = ""

    def write(self, text: str) -> int:
        self.text += text
        return len(text)

    def flush(self) -> None:
        pass

    def isatty(self) -> bool:
        return True


@pytest.mark.parametrize("columns", [30, 60, 200])
def test_a_narrow_window_cuts_nothing_off(monkeypatch: pytest.MonkeyPatch, columns: int) -> None:
    window = Window()
    monkeypatch.setenv("COLUMNS", str(columns))
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr("sys.stdout", window)
    show_table(("file", "address", "readers"), [("bank-a.keystore.json", "ab" * 20, "owner")] * 2)
    plain = re.sub(r"\x1b\[[0-9;]*m", "", window.text)
    assert plain.count("ab" * 20) == 2
    assert plain.count("owner") == 2


def test_what_an_encoding_lacks_is_written_out() -> None:
    class Latin(Window):
        encoding = "ascii"

    window = Latin()
    printed = SafeStream(window)  # type: ignore[arg-type]
    printed.write("Zürich …")
    assert (window.text, printed.lost) == ("Z\\xfcrich \\u2026", None)


@pytest.mark.parametrize(
    "saved",
    [
        lambda text: text.replace("\n", "\r\n"),
        lambda text: text.rstrip("\n"),
        lambda text: text + "\n\n",
        lambda text: "\ufeff" + text,
        lambda text: json.dumps(json.loads(text), indent=4),
        lambda text: json.dumps(json.loads(text)),
    ],
)
def test_a_receipt_that_mail_or_an_editor_has_saved_again_still_verifies(
    desk: Desk, saved: Callable[[str], str]
) -> None:
    desk.run("pay", desk.creditor, "4.00", "USD")
    (receipt,) = desk.ledger.receipts.values()
    path, genesis = desk.folder / "r.json", str(desk.folder / "genesis.json")
    text = saved(receipt_to_bytes(receipt).decode())
    for encoding in ("utf-8", "utf-16"):
        path.write_bytes(text.removeprefix("\ufeff" * (encoding == "utf-16")).encode(encoding))
        done = desk.run("receipt", "verify", str(path), "--genesis", genesis)
        assert done.exit_code == 0, done.output


def test_a_proof_that_is_all_brackets_is_refused_as_it_is(tmp_path: Path) -> None:
    path = tmp_path / "r.json"
    content = b'{"a":' + b"[" * 100 + b"0," * 1_000 + b"0" + b"]" * 100 + b"}"
    path.write_bytes(content)
    assert read_proof(path) == content


def test_an_empty_token_file_is_told_as_one(desk: Desk) -> None:
    (desk.folder / "empty").write_text("\n")
    done = desk.run("status", "--token-file", str(desk.folder / "empty"))
    assert (done.exit_code, "contains no token" in done.stderr) == (2, True)


def test_a_receipt_of_another_network_says_which_file_to_name(desk: Desk) -> None:
    desk.run("pay", desk.creditor, "4.00", "USD")
    (receipt,) = desk.ledger.receipts.values()
    path, other = desk.folder / "r.json", desk.folder / "other.json"
    path.write_bytes(receipt_to_bytes(receipt))
    other.write_bytes(genesis_to_json(replace(desk.network.genesis, name="another")))
    done = desk.run("receipt", "verify", str(path), "--genesis", str(other))
    assert (done.exit_code, "--genesis" in done.stderr) == (1, True)


@pytest.mark.parametrize("group", ["record", "checkpoint", "evidence", "receipt"])
def test_a_file_of_another_kind_is_told_with_where_the_right_one_comes_from(
    desk: Desk, group: str
) -> None:
    genesis = str(desk.folder / "genesis.json")
    done = desk.run(group, "verify", str(desk.folder / "network.json"), "--genesis", genesis)
    assert done.exit_code == 1
    assert "continues with other nodes" not in done.stderr


def test_a_new_key_goes_where_a_link_leads_and_into_a_pipe(desk: Desk) -> None:
    password = str(desk.folder / "wallets" / "bank-a.password")
    link = desk.folder / "key.json"
    link.symlink_to("vault.json")
    reader, writer = os.pipe()
    for path in (str(link), f"/dev/fd/{writer}"):
        done = desk.run("keys", "new", path, "--password-file", password, "--fast")
        assert done.exit_code == 0, done.output
    os.close(writer)
    with os.fdopen(reader, "rb") as pipe:
        assert json.load(pipe)["version"] == 3
    assert link.is_symlink()
    assert (desk.folder / "vault.json").stat().st_mode & 0o777 == 0o600
