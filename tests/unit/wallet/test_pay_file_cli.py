"""`pay --file` previews a file and pays it exactly once, despite spreadsheet edits and disk
failures.
"""

import csv
import json
import os
import shutil
import signal
import time
from pathlib import Path
from typing import Any

import pytest

from tallystick.cli.pay.payment_file import command, loader
from tallystick.cli.pay.payment_file import duplicate_detection as earlier
from tallystick.cli.pay.payment_file.journal import Journal
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.submission import bulk
from tests.unit.wallet.desk import CliHarness
from tests.unit.wallet.fake_node import FakeNode, never_respond, reject_with, settle_all
from tests.unit.wallet.test_client import reject_reused_ids


def pay_file(desk: CliHarness, path: Path, *args: str) -> Any:
    """Run `pay --file --json` and return the exit code and the parsed output."""
    result = desk.run("pay", "--file", str(path), "--json", *args)
    assert "Traceback" not in result.output
    return result.exit_code, json.loads(result.stdout)


def read_results(path: Path) -> list[dict[str, str]]:
    with path.with_name(f"{path.name}.results.csv").open(newline="") as file:
        return list(csv.DictReader(file))


def save_as(path: Path, old: str, new: str, name: str = "") -> Path:
    """Replace text in the file and save it, optionally under another name."""
    target = path.with_name(name or path.name)
    target.write_text(path.read_text("utf-8").replace(old, new), "utf-8")
    return target


def test_dry_run_previews_payments_without_side_effects(desk: CliHarness) -> None:
    other_payee = desk.network.accounts[0].hex()
    path = desk.file(
        f"a,{desk.creditor},4.00,USD", f"b,{desk.creditor},1250.75,USD", f"c,{other_payee},7,JPY"
    )
    (desk.folder / "wallets" / "bank-a.password").unlink()
    files_before = sorted(desk.folder.rglob("*"))
    code, report = pay_file(desk, path, "--dry-run")
    assert (code, report["payments"], report["payees"]) == (0, 3, 2)
    assert report["totals"] == [
        {"asset": "JPY", "amount": "7", "payments": 1, "payees": 1},
        {"asset": "USD", "amount": "1254.75", "payments": 2, "payees": 1},
    ]
    assert [(row["id"], row["payee"], row["state"]) for row in report["lines"]] == [
        ("a", desk.creditor, "new"),
        ("b", desk.creditor, "new"),
        ("c", other_payee, "new"),
    ]
    assert {row["payer"] for row in report["lines"]} == {desk.network.accounts[1].hex()}
    output = desk.run("pay", "--file", str(path), "--dry-run").stdout
    assert "To pay: 3 payments to 2 payees" in output
    assert "1254.75 USD in 2 payments" in output
    assert (desk.node.asked, sorted(desk.folder.rglob("*"))) == ([], files_before)


def test_dry_run_reports_already_paid_lines(desk: CliHarness) -> None:
    path = desk.file(f"a,{desk.creditor},4.00,USD")
    assert pay_file(desk, path)[0] == 0
    save_as(path, "USD\n", f"USD\nb,{desk.creditor},5.00,USD\n")
    report = pay_file(desk, path, "--dry-run")[1]
    assert [(row["state"], row.get("height")) for row in report["lines"]] == [
        ("already paid", 1),
        ("new", None),
    ]
    assert report["totals"] == [{"asset": "USD", "amount": "5.00", "payments": 1, "payees": 1}]
    assert "already paid, in block 1" in desk.run("pay", "--file", str(path), "--dry-run").stdout


def test_dry_run_validates_like_real_run(desk: CliHarness) -> None:
    path = desk.file(f"a,{desk.creditor},4.001,USD")
    code, report = pay_file(desk, path, "--dry-run")
    assert (code, report["faults"][0]["column"]) == (2, "amount")
    assert desk.run("pay", desk.creditor, "1.00", "USD", "--dry-run").exit_code == 2
    assert desk.node.asked == []


@pytest.mark.control("PCI 3.2.1", "payment files that contain a card number are rejected")
def test_card_number_id_is_refused_unless_already_paid(
    desk: CliHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = desk.file(f"Rent,{desk.creditor},4.00,USD", f"4111111111111111,{desk.creditor},5.00,USD")
    for args in ((), ("--dry-run",), ("--new-payments",)):
        code, report = pay_file(desk, path, *args)
        [error] = report["faults"]
        assert (code, error["line"], "payment card number (…1111)" in error["sentence"]) == (
            2,
            3,
            True,
        )
    single_payment = desk.run("pay", desk.creditor, "5.00", "USD", "--id", "4111111111111111")
    assert (single_payment.exit_code, "payment card number (…1111)" in single_payment.output) == (
        2,
        True,
    )
    with monkeypatch.context() as patch:  # simulate a release that accepted it
        patch.setattr(loader, "find_texts_with_card_numbers", lambda _: [])
        assert pay_file(desk, path)[0] == 0
    assert pay_file(desk, path)[0] == 0
    path.with_name(f"{path.name}.journal").unlink()
    assert pay_file(desk, path)[0] == 0
    assert {row["outcome"] for row in read_results(path)} == {"settled"}
    assert len(desk.ledger.receipts) == 2


def test_rerun_reports_earlier_payments_as_already_paid(desk: CliHarness) -> None:
    path = desk.file(f"a,{desk.creditor},4.00,USD")
    assert pay_file(desk, path)[1]["results"][0]["settled_before"] is False
    save_as(path, "USD\n", f"USD\nb,{desk.creditor},5.00,USD\n")
    code, report = pay_file(desk, path)
    assert (code, len(set(desk.node.asked))) == (0, 2)
    rows = [(row["outcome"], row["settled_before"], row.get("detail")) for row in report["results"]]
    assert rows == [("settled", True, "already paid, in block 1"), ("settled", False, None)]
    assert report["summary"] == [{"outcome": "settled", "reason": None, "payments": 2}]
    assert report["settled_before"] == 1
    assert [row["detail"] for row in read_results(path)] == ["already paid, in block 1", ""]
    output = desk.run("pay", "--file", str(path)).stdout
    assert "already paid" in output
    assert "in blocks 1 to 2" in output


def test_already_paid_lines_are_detected_without_journal(desk: CliHarness) -> None:
    desk.node.manner = reject_reused_ids
    path = desk.file(f"a,{desk.creditor},4.00,USD")
    pay_file(desk, path)
    for journal in desk.folder.glob("*.journal"):
        journal.unlink()
    report = pay_file(desk, path, "--valid-for", "700")[1]
    assert report["results"][0]["detail"] == "already paid, in block 1"


def test_results_file_lists_parties_and_escapes_formulas(
    desk: CliHarness,
) -> None:
    path = desk.file(f"-A1,{desk.creditor},4,USD", f"-7,{desk.creditor},5.5,USD")
    assert pay_file(desk, path)[0] == 0
    payer = desk.network.accounts[1].hex()
    rows = [
        (row["id"], row["payer"], row["payee"], row["amount"], row["asset"])
        for row in read_results(path)
    ]
    assert rows == [
        ("'-A1", payer, desk.creditor, "4.00", "USD"),
        ("-7", payer, desk.creditor, "5.50", "USD"),
    ]


def test_overlapping_runs_pay_once_and_report_paid(
    desk: CliHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The journal's last entry is the second run's transaction, which the ledger rejected."""
    desk.node.manner = reject_reused_ids
    path = desk.file(f"a,{desk.creditor},4.00,USD")
    pay_file(desk, path)
    journal = path.with_name("payments.csv.journal")
    first_journal = journal.read_bytes()
    journal.unlink()
    (desk.folder / "payment-journals.txt").unlink()
    pay_file(desk, path, "--valid-for", "700")
    journal.write_bytes(first_journal + journal.read_bytes())
    advance_three_days(monkeypatch)
    code, report = pay_file(desk, path)
    assert (code, report["results"][0]["detail"]) == (0, "already paid, in block 1")


ORIGINAL_IDS = ("0001", "2026-12", "SAL-7")
MANGLED_IDS = {"0001": "1", "2026-12": "Dec-26", "SAL-7": "sal-7"}


def write_salary_file(desk: CliHarness) -> Path:
    return desk.file(
        *(f"{id_},{desk.creditor},{amount}.00,USD" for amount, id_ in enumerate(ORIGINAL_IDS, 10))
    )


@pytest.mark.parametrize("name", ["payments.csv", "payments (2).csv"])
def test_ids_changed_by_spreadsheet_need_confirmation(desk: CliHarness, name: str) -> None:
    path = write_salary_file(desk)
    assert pay_file(desk, path)[0] == 0
    sent_count = len(desk.node.asked)
    for old, new in MANGLED_IDS.items():
        path = save_as(path, f"{old},", f"{new},", name)
    code, report = pay_file(desk, path)
    assert (code, len(desk.node.asked)) == (2, sent_count)
    for error, (old, new) in zip(report["faults"], MANGLED_IDS.items(), strict=True):
        assert f"the id is {new!r}, and was {old!r} when this payment was sent" in error["sentence"]
        assert "pass --new-payments" in error["sentence"]
    assert [error["line"] for error in report["faults"]] == [2, 3, 4]
    assert pay_file(desk, path, "--dry-run")[0] == 2
    code, report = pay_file(desk, path, "--new-payments")
    assert (code, [row["settled_before"] for row in report["results"]]) == (0, [False] * 3)
    assert pay_file(desk, path)[0] == 0, "it is asked once"


def test_legacy_journal_recovers_ids_from_results(desk: CliHarness) -> None:
    path = write_salary_file(desk)
    pay_file(desk, path)
    journal = path.with_name("payments.csv.journal")
    lines = [json.loads(line) for line in journal.read_text().splitlines()]
    journal.write_text(
        "".join(json.dumps({"raw": entry["raw"]}) + "\n" for entry in lines if "raw" in entry)
    )
    assert [row["settled_before"] for row in pay_file(desk, path)[1]["results"]] == [True] * 3
    journal.write_text(
        "".join(json.dumps({"raw": entry["raw"]}) + "\n" for entry in lines if "raw" in entry)
    )
    assert (
        "was '2026-12'"
        in pay_file(desk, save_as(path, "2026-12", "Dec-26"))[1]["faults"][0]["sentence"]
    )
    path.with_name("payments.csv.results.csv").unlink()
    assert "was '0001'" in pay_file(desk, save_as(path, "0001", "1"))[1]["faults"][0]["sentence"]


def test_same_payment_under_two_ids_pays_twice(desk: CliHarness) -> None:
    rent = [f"{id_},{desk.creditor},900.00,USD" for id_ in ("1", "01", "rent-b")]
    path = desk.file(*rent[:2])
    assert pay_file(desk, path)[1]["payments"] == 2
    path = desk.file(*rent)
    code, report = pay_file(desk, path)
    assert (code, [row["settled_before"] for row in report["results"]]) == (0, [True, True, False])


def test_new_ids_in_same_file_need_no_confirmation(desk: CliHarness) -> None:
    path = desk.file(f"salary-2026-11,{desk.creditor},900.00,USD")
    pay_file(desk, path)
    code, report = pay_file(desk, save_as(path, "2026-11", "2026-12"))
    assert (code, report["results"][0]["settled_before"]) == (0, False)


def test_moved_file_is_matched_to_existing_journal(desk: CliHarness) -> None:
    """The fake node would settle every new transaction, even under a used id."""
    path = desk.file(f"a,{desk.creditor},4.00,USD")
    pay_file(desk, path)
    archive = desk.folder / "archive" / "december"
    archive.mkdir(parents=True)
    moved = Path(shutil.copy(path, archive / "paid.csv"))
    code, report = pay_file(desk, moved)
    assert (code, report["results"][0]["detail"]) == (0, "already paid, in block 1")
    assert len(set(desk.node.asked)) == 1
    mangled = desk.file(f"A,{desk.creditor},4.00,USD", name="archive/other.csv")
    assert pay_file(desk, mangled)[0] == 2


def test_corrected_line_warns_that_original_payment_may_still_settle(desk: CliHarness) -> None:
    desk.node.manner = never_respond
    path = desk.file(f"0003,{desk.creditor},7.00,USD")
    assert pay_file(desk, path, "--timeout", "0.2")[0] == 3
    (error,) = pay_file(desk, save_as(path, "7.00", "7.50"))[1]["faults"]
    message = error["sentence"]
    assert message.startswith(
        f"0003 was already signed for 7.00 USD to {desk.creditor}, and the outcome is not known"
    )
    assert "may still settle" in message
    assert f"tallystick receipt show {desk.network.accounts[1].hex()} 0003" in message
    assert message.endswith("a new id would pay 7.50 USD in addition")


def test_corrected_rejected_line_needs_new_id(
    desk: CliHarness,
) -> None:
    desk.node.manner = reject_with(RejectReason.INSUFFICIENT_FUNDS)
    path = desk.file(f"-a3,{desk.creditor},700.00,USD")
    assert pay_file(desk, path)[0] == 1
    (error,) = pay_file(desk, save_as(path, "700.00", "7.00"))[1]["faults"]
    assert error["sentence"] == (
        "-a3 was rejected before (INSUFFICIENT_FUNDS), so its id cannot be reused. Nothing was paid; pass --pay-rejected to pay the line under a new id"
    )


@pytest.mark.parametrize("words", [(), ("--dry-run",), ("--new-payments",)])
def test_renamed_copy_cannot_change_payment_under_used_id(
    desk: CliHarness, monkeypatch: pytest.MonkeyPatch, words: tuple[str, ...]
) -> None:
    path = desk.file(f"0003,{desk.creditor},7.00,USD")
    pay_file(desk, path)
    other_payee = desk.network.accounts[0].hex()
    copy = save_as(path, f"{desk.creditor},7.00", f"{other_payee},7.50", "corrected.csv")
    code, report = pay_file(desk, copy, *words)
    assert (code, len(desk.node.asked)) == (2, 1)
    assert report["faults"][0]["sentence"] == (
        f"0003 already paid 7.00 USD to {desk.creditor} in block 1; a new id would pay 7.50 USD to {other_payee} in addition"
    )
    advance_three_days(
        monkeypatch
    )  # the ledger has forgotten the id, so next month's file may reuse it
    assert pay_file(desk, copy, *words)[0] == 0


def test_journal_search_is_limited(desk: CliHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    old_file = desk.file(f"0001,{desk.creditor},4.00,USD", name="old.csv")
    pay_file(desk, old_file)
    pay_file(desk, desk.file(f"b,{desk.creditor},5.00,USD", name="new.csv"))
    os.utime(desk.folder / "old.csv.journal", (1, 1))
    path = desk.file(f"1,{desk.creditor},4.00,USD")
    desk.node.lags = True  # otherwise the ledger would also report the id
    monkeypatch.setattr(earlier, "JOURNALS_MAX", 2)
    assert pay_file(desk, path, "--dry-run")[0] == 2
    monkeypatch.setattr(earlier, "JOURNALS_MAX", 1)
    assert pay_file(desk, path, "--dry-run")[0] == 0


def advance_three_days(monkeypatch: pytest.MonkeyPatch) -> None:
    now_ns = time.time_ns
    monkeypatch.setattr("time.time_ns", lambda: now_ns() + 3 * 86_400 * 10**9)


def test_ids_reused_next_month_are_paid_with_warning(
    desk: CliHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The ledger reserves ids for two days, and many programs number every file from 1."""
    november = desk.file(f"1,{desk.creditor},4.00,USD", name="november.csv")
    pay_file(desk, november)
    advance_three_days(monkeypatch)
    december = save_as(november, "", "", "december.csv")
    code, report = pay_file(desk, december)
    assert (code, report["results"][0]["settled_before"]) == (0, False)
    assert "sent before under the same ids, from another file" in report["warnings"][0]
    assert "november.csv.journal): line 2" in report["warnings"][0]
    assert len(set(desk.node.asked)) == 2
    assert pay_file(desk, december)[1]["warnings"] == []


@pytest.mark.parametrize(("answer", "code", "sent"), [("n", 2, 1), ("y", 0, 2)])
def test_interactive_run_asks_to_confirm_new_payments(
    desk: CliHarness, monkeypatch: pytest.MonkeyPatch, answer: str, code: int, sent: int
) -> None:
    path = desk.file(f"1,{desk.creditor},4.00,USD")
    pay_file(desk, path)
    advance_three_days(monkeypatch)
    copy = save_as(path, "", "", "copy.csv")
    monkeypatch.setattr(command, "is_interactive", lambda: True)
    result = desk.run("pay", "--file", str(copy), input=f"{answer}\n")
    assert "Are these new payments?" in result.stderr
    assert (result.exit_code, len(set(desk.node.asked))) == (code, sent)


@pytest.mark.parametrize(
    ("option", "where"),
    [
        ("--results", "absent/results.csv"),
        ("--results", "payments.csv"),
        ("--receipts", "payments.csv/receipts"),
    ],
)
def test_unwritable_path_fails_before_sending(desk: CliHarness, option: str, where: str) -> None:
    path = desk.file(f"a,{desk.creditor},4.00,USD")
    content = path.read_bytes()
    code, report = pay_file(desk, path, option, str(desk.folder / where))
    assert (code, where.split("/", maxsplit=1)[0] in report["error"]["sentence"]) == (2, True)
    assert (desk.node.asked, path.read_bytes()) == ([], content)


def test_receipts_path_that_is_a_file_gives_clear_error(desk: CliHarness) -> None:
    path = desk.file(f"a,{desk.creditor},4.00,USD")
    code, report = pay_file(desk, path, "--receipts", str(path))
    assert (code, report["error"]["sentence"]) == (
        2,
        f"{path} is a file, but receipts need a directory",
    )
    assert report["error"]["hint"] == "Pass a directory to --receipts."
    assert desk.node.asked == []


def test_failure_to_write_results_only_warns(desk: CliHarness) -> None:
    """Simulates a full disk or a deleted output directory."""
    out_dir = desk.folder / "out"
    out_dir.mkdir()

    def remove_dir_and_settle(node: FakeNode, transactions: list[bytes]) -> Any:
        shutil.rmtree(out_dir)
        return settle_all(node, transactions)

    desk.node.manner = remove_dir_and_settle
    path = desk.file(f"a,{desk.creditor},4.00,USD")
    args = ("--results", str(out_dir / "results.csv"), "--receipts", str(out_dir / "receipts"))
    result = desk.run("pay", "--file", str(path), *args)
    assert result.exit_code == 0, result.output
    assert "warning: not written" in result.stderr
    assert "settled" in result.stdout


@pytest.mark.usefixtures("ctrl_c_is_heard")
def test_interrupted_run_reports_progress_and_resumes(
    desk: CliHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    paid_first = [f"a{n},{desk.creditor},4.00,USD" for n in range(2)]
    path = desk.file(*paid_first)
    pay_file(desk, path)

    def settle_then_interrupt(node: FakeNode, transactions: list[bytes]) -> Any:
        """Settle the first request, then simulate Ctrl-C."""
        if len(transactions) == bulk.CHUNK_TRANSACTIONS:
            return settle_all(node, transactions)
        os.kill(os.getpid(), signal.SIGINT)
        return never_respond(node, transactions)

    monkeypatch.setattr(bulk, "CHUNK_TRANSACTIONS", 2)
    monkeypatch.setattr(bulk, "WORKERS_PER_NODE", 1)
    desk.node.manner = settle_then_interrupt
    path = desk.file(*paid_first, f"b,{desk.creditor},5.00,USD")
    result = desk.run("pay", "--file", str(path))
    assert result.exit_code == 3, result.output
    assert "Interrupted. Of 3 payments: 2 settled, 1 not known yet." in result.stderr
    assert "Run the same command again to resume. Nothing is paid twice." in result.stderr
    assert [row["outcome"] for row in read_results(path)] == ["settled", "settled", "unknown"]
    desk.node.manner = settle_all
    code, report = pay_file(desk, path)
    assert (code, [row["settled_before"] for row in report["results"]]) == (0, [True, True, False])


def test_opening_torn_journal_does_not_modify_it(desk: CliHarness) -> None:
    path = desk.file(f"a,{desk.creditor},4.00,USD")
    pay_file(desk, path)
    journal_path = path.with_name("payments.csv.journal")
    torn = journal_path.read_bytes() + b'{"raw":"ab'
    journal_path.write_bytes(torn)
    journal = Journal.open(journal_path, desk.network.digester)
    assert journal_path.read_bytes() == torn
    ((key, signed),) = journal.signed.items()
    assert (journal.names[key], journal.settled[signed.reference.digest]) == ("a", 1)
    assert decode(signed.raw).id == key[1]
    journal.record_signed([])
    assert journal_path.read_bytes() + b'{"raw":"ab' == torn
