"""`pay --file` previews a file and pays it exactly once, despite spreadsheet edits and disk
failures.
"""

import json
import os
import shutil
import signal
from pathlib import Path
from typing import Any

import pytest

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.payment_files import duplicate_detection as earlier
from tallystick.wallet.payment_files import loader
from tallystick.wallet.payment_files.journal import Journal
from tallystick.wallet.submission import bulk
from tests.unit.wallet.cli_harness import CliHarness
from tests.unit.wallet.fake_cluster import reject_reused_ids
from tests.unit.wallet.fake_node import FakeNode, never_respond, reject_with, settle_all
from tests.unit.wallet.payment_files import (
    advance_three_days,
    pay_file,
    read_results,
    run_file,
    save_as,
)


def test_dry_run_previews_payments_without_side_effects(wallet_cli: CliHarness) -> None:
    other_payee = wallet_cli.network.accounts[0].hex()
    path = wallet_cli.file(
        f"a,{wallet_cli.creditor},4.00,USD",
        f"b,{wallet_cli.creditor},1250.75,USD",
        f"c,{other_payee},7,JPY",
    )
    (wallet_cli.folder / "wallets" / "bank-a.password").unlink()
    files_before = sorted(wallet_cli.folder.rglob("*"))
    code, report = pay_file(wallet_cli, path, "--dry-run")
    assert (code, report["payments"], report["payees"]) == (0, 3, 2)
    assert report["totals"] == [
        {"asset": "JPY", "amount": "7", "payments": 1, "payees": 1},
        {"asset": "USD", "amount": "1254.75", "payments": 2, "payees": 1},
    ]
    assert [(row["id"], row["payee"], row["state"]) for row in report["lines"]] == [
        ("a", wallet_cli.creditor, "new"),
        ("b", wallet_cli.creditor, "new"),
        ("c", other_payee, "new"),
    ]
    assert {row["payer"] for row in report["lines"]} == {wallet_cli.network.accounts[1].hex()}
    output = run_file(wallet_cli, path, "--dry-run").stdout
    assert "To pay: 3 payments to 2 payees" in output
    assert "1254.75 USD in 2 payments" in output
    assert (wallet_cli.node.asked, sorted(wallet_cli.folder.rglob("*"))) == ([], files_before)


def test_dry_run_reports_already_paid_lines(wallet_cli: CliHarness) -> None:
    path = wallet_cli.file(f"a,{wallet_cli.creditor},4.00,USD")
    assert pay_file(wallet_cli, path)[0] == 0
    save_as(path, "USD\n", f"USD\nb,{wallet_cli.creditor},5.00,USD\n")
    report = pay_file(wallet_cli, path, "--dry-run")[1]
    assert [(row["state"], row.get("height")) for row in report["lines"]] == [
        ("already paid", 1),
        ("new", None),
    ]
    assert report["totals"] == [{"asset": "USD", "amount": "5.00", "payments": 1, "payees": 1}]
    assert "already paid, in block 1" in run_file(wallet_cli, path, "--dry-run").stdout


def test_dry_run_validates_like_real_run(wallet_cli: CliHarness) -> None:
    path = wallet_cli.file(f"a,{wallet_cli.creditor},4.001,USD")
    code, report = pay_file(wallet_cli, path, "--dry-run")
    assert (code, report["faults"][0]["column"]) == (2, "amount")
    assert wallet_cli.run("pay", wallet_cli.creditor, "1.00", "USD", "--dry-run").exit_code == 2
    assert wallet_cli.node.asked == []


@pytest.mark.control("PCI 3.2.1", "payment files that contain a card number are rejected")
def test_card_number_id_is_refused_unless_already_paid(
    wallet_cli: CliHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = wallet_cli.file(
        f"Rent,{wallet_cli.creditor},4.00,USD", f"4111111111111111,{wallet_cli.creditor},5.00,USD"
    )
    for args in ((), ("--dry-run",), ("--new-payments",)):
        code, report = pay_file(wallet_cli, path, *args)
        [error] = report["faults"]
        assert (code, error["line"], "payment card number (…1111)" in error["sentence"]) == (
            2,
            3,
            True,
        )
    single_payment = wallet_cli.run(
        "pay", wallet_cli.creditor, "5.00", "USD", "--id", "4111111111111111"
    )
    assert (single_payment.exit_code, "payment card number (…1111)" in single_payment.output) == (
        2,
        True,
    )
    with monkeypatch.context() as patch:  # simulate a release that accepted it
        patch.setattr(loader, "find_texts_with_card_numbers", lambda _: [])
        assert pay_file(wallet_cli, path)[0] == 0
    assert pay_file(wallet_cli, path)[0] == 0
    path.with_name(f"{path.name}.journal").unlink()
    assert pay_file(wallet_cli, path)[0] == 0
    assert {row["outcome"] for row in read_results(path)} == {"settled"}
    assert len(wallet_cli.ledger.receipts) == 2


def test_rerun_reports_earlier_payments_as_already_paid(wallet_cli: CliHarness) -> None:
    path = wallet_cli.file(f"a,{wallet_cli.creditor},4.00,USD")
    assert pay_file(wallet_cli, path)[1]["results"][0]["settled_before"] is False
    save_as(path, "USD\n", f"USD\nb,{wallet_cli.creditor},5.00,USD\n")
    code, report = pay_file(wallet_cli, path)
    assert (code, len(set(wallet_cli.node.asked))) == (0, 2)
    rows = [(row["outcome"], row["settled_before"], row.get("detail")) for row in report["results"]]
    assert rows == [("settled", True, "already paid, in block 1"), ("settled", False, None)]
    assert report["summary"] == [{"outcome": "settled", "reason": None, "payments": 2}]
    assert report["settled_before"] == 1
    assert [row["detail"] for row in read_results(path)] == ["already paid, in block 1", ""]
    output = run_file(wallet_cli, path).stdout
    assert "already paid" in output
    assert "in blocks 1 to 2" in output


def test_already_paid_lines_are_detected_without_journal(wallet_cli: CliHarness) -> None:
    wallet_cli.node.manner = reject_reused_ids
    path = wallet_cli.file(f"a,{wallet_cli.creditor},4.00,USD")
    pay_file(wallet_cli, path)
    for journal in wallet_cli.folder.glob("*.journal"):
        journal.unlink()
    report = pay_file(wallet_cli, path, "--valid-for", "700")[1]
    assert report["results"][0]["detail"] == "already paid, in block 1"


def test_results_file_lists_parties_and_escapes_formulas(
    wallet_cli: CliHarness,
) -> None:
    path = wallet_cli.file(f"-A1,{wallet_cli.creditor},4,USD", f"-7,{wallet_cli.creditor},5.5,USD")
    assert pay_file(wallet_cli, path)[0] == 0
    payer = wallet_cli.network.accounts[1].hex()
    rows = [
        (row["id"], row["payer"], row["payee"], row["amount"], row["asset"])
        for row in read_results(path)
    ]
    assert rows == [
        ("'-A1", payer, wallet_cli.creditor, "4.00", "USD"),
        ("-7", payer, wallet_cli.creditor, "5.50", "USD"),
    ]


def test_overlapping_runs_pay_once_and_report_paid(
    wallet_cli: CliHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The journal's last entry is the second run's transaction, which the ledger rejected."""
    wallet_cli.node.manner = reject_reused_ids
    path = wallet_cli.file(f"a,{wallet_cli.creditor},4.00,USD")
    pay_file(wallet_cli, path)
    journal = path.with_name("payments.csv.journal")
    first_journal = journal.read_bytes()
    journal.unlink()
    (wallet_cli.folder / "payment-journals.txt").unlink()
    pay_file(wallet_cli, path, "--valid-for", "700")
    journal.write_bytes(first_journal + journal.read_bytes())
    advance_three_days(monkeypatch)
    code, report = pay_file(wallet_cli, path)
    assert (code, report["results"][0]["detail"]) == (0, "already paid, in block 1")


ORIGINAL_IDS = ("0001", "2026-12", "SAL-7")
MANGLED_IDS = {"0001": "1", "2026-12": "Dec-26", "SAL-7": "sal-7"}


def write_salary_file(wallet_cli: CliHarness) -> Path:
    return wallet_cli.file(
        *(
            f"{id_},{wallet_cli.creditor},{amount}.00,USD"
            for amount, id_ in enumerate(ORIGINAL_IDS, 10)
        )
    )


@pytest.mark.parametrize("name", ["payments.csv", "payments (2).csv"])
def test_ids_changed_by_spreadsheet_need_confirmation(wallet_cli: CliHarness, name: str) -> None:
    path = write_salary_file(wallet_cli)
    assert pay_file(wallet_cli, path)[0] == 0
    sent_count = len(wallet_cli.node.asked)
    for old, new in MANGLED_IDS.items():
        path = save_as(path, f"{old},", f"{new},", name)
    code, report = pay_file(wallet_cli, path)
    assert (code, len(wallet_cli.node.asked)) == (2, sent_count)
    for error, (old, new) in zip(report["faults"], MANGLED_IDS.items(), strict=True):
        assert f"the id is {new!r}, and was {old!r} when this payment was sent" in error["sentence"]
        assert "pass --new-payments" in error["sentence"]
    assert [error["line"] for error in report["faults"]] == [2, 3, 4]
    assert pay_file(wallet_cli, path, "--dry-run")[0] == 2
    code, report = pay_file(wallet_cli, path, "--new-payments")
    assert (code, [row["settled_before"] for row in report["results"]]) == (0, [False] * 3)
    assert pay_file(wallet_cli, path)[0] == 0, "it is asked once"


def test_legacy_journal_recovers_ids_from_results(wallet_cli: CliHarness) -> None:
    path = write_salary_file(wallet_cli)
    pay_file(wallet_cli, path)
    journal = path.with_name("payments.csv.journal")
    lines = [json.loads(line) for line in journal.read_text().splitlines()]
    journal.write_text(
        "".join(json.dumps({"raw": entry["raw"]}) + "\n" for entry in lines if "raw" in entry)
    )
    assert [row["settled_before"] for row in pay_file(wallet_cli, path)[1]["results"]] == [True] * 3
    journal.write_text(
        "".join(json.dumps({"raw": entry["raw"]}) + "\n" for entry in lines if "raw" in entry)
    )
    assert (
        "was '2026-12'"
        in pay_file(wallet_cli, save_as(path, "2026-12", "Dec-26"))[1]["faults"][0]["sentence"]
    )
    path.with_name("payments.csv.results.csv").unlink()
    assert (
        "was '0001'" in pay_file(wallet_cli, save_as(path, "0001", "1"))[1]["faults"][0]["sentence"]
    )


def test_same_payment_under_two_ids_pays_twice(wallet_cli: CliHarness) -> None:
    rent = [f"{id_},{wallet_cli.creditor},900.00,USD" for id_ in ("1", "01", "rent-b")]
    path = wallet_cli.file(*rent[:2])
    assert pay_file(wallet_cli, path)[1]["payments"] == 2
    path = wallet_cli.file(*rent)
    code, report = pay_file(wallet_cli, path)
    assert (code, [row["settled_before"] for row in report["results"]]) == (0, [True, True, False])


def test_new_ids_in_same_file_need_no_confirmation(wallet_cli: CliHarness) -> None:
    path = wallet_cli.file(f"salary-2026-11,{wallet_cli.creditor},900.00,USD")
    pay_file(wallet_cli, path)
    code, report = pay_file(wallet_cli, save_as(path, "2026-11", "2026-12"))
    assert (code, report["results"][0]["settled_before"]) == (0, False)


def test_moved_file_is_matched_to_existing_journal(wallet_cli: CliHarness) -> None:
    """The fake node would settle every new transaction, even under a used id."""
    path = wallet_cli.file(f"a,{wallet_cli.creditor},4.00,USD")
    pay_file(wallet_cli, path)
    archive = wallet_cli.folder / "archive" / "december"
    archive.mkdir(parents=True)
    moved = Path(shutil.copy(path, archive / "paid.csv"))
    code, report = pay_file(wallet_cli, moved)
    assert (code, report["results"][0]["detail"]) == (0, "already paid, in block 1")
    assert len(set(wallet_cli.node.asked)) == 1
    mangled = wallet_cli.file(f"A,{wallet_cli.creditor},4.00,USD", name="archive/other.csv")
    assert pay_file(wallet_cli, mangled)[0] == 2


def test_corrected_line_warns_that_original_payment_may_still_settle(
    wallet_cli: CliHarness,
) -> None:
    wallet_cli.node.manner = never_respond
    path = wallet_cli.file(f"0003,{wallet_cli.creditor},7.00,USD")
    assert pay_file(wallet_cli, path, "--timeout", "0.2")[0] == 3
    (error,) = pay_file(wallet_cli, save_as(path, "7.00", "7.50"))[1]["faults"]
    message = error["sentence"]
    assert message.startswith(
        f"0003 was already signed for 7.00 USD to {wallet_cli.creditor}, and the outcome is not known"
    )
    assert "may still settle" in message
    assert f"tallystick receipt show {wallet_cli.network.accounts[1].hex()} 0003" in message
    assert message.endswith("a new id would pay 7.50 USD in addition")


def test_corrected_rejected_line_needs_new_id(
    wallet_cli: CliHarness,
) -> None:
    wallet_cli.node.manner = reject_with(RejectReason.INSUFFICIENT_FUNDS)
    path = wallet_cli.file(f"-a3,{wallet_cli.creditor},700.00,USD")
    assert pay_file(wallet_cli, path)[0] == 1
    (error,) = pay_file(wallet_cli, save_as(path, "700.00", "7.00"))[1]["faults"]
    assert error["sentence"] == (
        "-a3 was rejected before (INSUFFICIENT_FUNDS), so its id cannot be reused. Nothing was paid; pass --pay-rejected to pay the line under a new id"
    )


@pytest.mark.parametrize("words", [(), ("--dry-run",), ("--new-payments",)])
def test_renamed_copy_cannot_change_payment_under_used_id(
    wallet_cli: CliHarness, monkeypatch: pytest.MonkeyPatch, words: tuple[str, ...]
) -> None:
    path = wallet_cli.file(f"0003,{wallet_cli.creditor},7.00,USD")
    pay_file(wallet_cli, path)
    other_payee = wallet_cli.network.accounts[0].hex()
    copy = save_as(path, f"{wallet_cli.creditor},7.00", f"{other_payee},7.50", "corrected.csv")
    code, report = pay_file(wallet_cli, copy, *words)
    assert (code, len(wallet_cli.node.asked)) == (2, 1)
    assert report["faults"][0]["sentence"] == (
        f"0003 already paid 7.00 USD to {wallet_cli.creditor} in block 1; a new id would pay 7.50 USD to {other_payee} in addition"
    )
    advance_three_days(monkeypatch)
    assert pay_file(wallet_cli, copy, *words)[0] == 2


def test_journal_search_is_limited(wallet_cli: CliHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    old_file = wallet_cli.file(f"0001,{wallet_cli.creditor},4.00,USD", name="old.csv")
    pay_file(wallet_cli, old_file)
    pay_file(wallet_cli, wallet_cli.file(f"b,{wallet_cli.creditor},5.00,USD", name="new.csv"))
    os.utime(wallet_cli.folder / "old.csv.journal", (1, 1))
    path = wallet_cli.file(f"1,{wallet_cli.creditor},4.00,USD")
    wallet_cli.node.lags = True  # otherwise the ledger would also report the id
    monkeypatch.setattr(earlier, "JOURNALS_MAX", 2)
    assert pay_file(wallet_cli, path, "--dry-run")[0] == 2
    monkeypatch.setattr(earlier, "JOURNALS_MAX", 1)
    assert pay_file(wallet_cli, path, "--dry-run")[0] == 0


@pytest.mark.parametrize(
    ("option", "where"),
    [
        ("--results", "absent/results.csv"),
        ("--results", "payments.csv"),
        ("--receipts", "payments.csv/receipts"),
    ],
)
def test_unwritable_path_fails_before_sending(
    wallet_cli: CliHarness, option: str, where: str
) -> None:
    path = wallet_cli.file(f"a,{wallet_cli.creditor},4.00,USD")
    content = path.read_bytes()
    code, report = pay_file(wallet_cli, path, option, str(wallet_cli.folder / where))
    assert (code, where.split("/", maxsplit=1)[0] in report["error"]["sentence"]) == (2, True)
    assert (wallet_cli.node.asked, path.read_bytes()) == ([], content)


def test_receipts_path_that_is_a_file_gives_clear_error(wallet_cli: CliHarness) -> None:
    path = wallet_cli.file(f"a,{wallet_cli.creditor},4.00,USD")
    code, report = pay_file(wallet_cli, path, "--receipts", str(path))
    assert (code, report["error"]["sentence"]) == (
        2,
        f"{path} is a file, but receipts need a directory",
    )
    assert report["error"]["hint"] == "Pass a directory to --receipts."
    assert wallet_cli.node.asked == []


def test_failure_to_write_results_only_warns(wallet_cli: CliHarness) -> None:
    """Simulates a full disk or a deleted output directory."""
    out_dir = wallet_cli.folder / "out"
    out_dir.mkdir()

    def remove_dir_and_settle(node: FakeNode, transactions: list[bytes]) -> Any:
        shutil.rmtree(out_dir)
        return settle_all(node, transactions)

    wallet_cli.node.manner = remove_dir_and_settle
    path = wallet_cli.file(f"a,{wallet_cli.creditor},4.00,USD")
    args = ("--results", str(out_dir / "results.csv"), "--receipts", str(out_dir / "receipts"))
    result = run_file(wallet_cli, path, *args)
    assert result.exit_code == 0, result.output
    assert "warning: not written" in result.stderr
    assert "settled" in result.stdout


@pytest.mark.usefixtures("ctrl_c_is_heard")
def test_interrupted_run_reports_progress_and_resumes(
    wallet_cli: CliHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    paid_first = [f"a{n},{wallet_cli.creditor},4.00,USD" for n in range(2)]
    path = wallet_cli.file(*paid_first)
    pay_file(wallet_cli, path)

    def settle_then_interrupt(node: FakeNode, transactions: list[bytes]) -> Any:
        """Settle the first request, then simulate Ctrl-C."""
        if len(transactions) == bulk.CHUNK_TRANSACTIONS:
            return settle_all(node, transactions)
        os.kill(os.getpid(), signal.SIGINT)
        return never_respond(node, transactions)

    monkeypatch.setattr(bulk, "CHUNK_TRANSACTIONS", 2)
    monkeypatch.setattr(bulk, "WORKERS_PER_NODE", 1)
    wallet_cli.node.manner = settle_then_interrupt
    path = wallet_cli.file(*paid_first, f"b,{wallet_cli.creditor},5.00,USD")
    result = run_file(wallet_cli, path)
    assert result.exit_code == 3, result.output
    assert "Interrupted. Of 3 payments: 2 settled, 1 not known yet." in result.stderr
    assert "Run the same command again to resume. Nothing is paid twice." in result.stderr
    assert [row["outcome"] for row in read_results(path)] == ["settled", "settled", "unknown"]
    wallet_cli.node.manner = settle_all
    code, report = pay_file(wallet_cli, path)
    assert (code, [row["settled_before"] for row in report["results"]]) == (0, [True, True, False])


def test_opening_torn_journal_does_not_modify_it(wallet_cli: CliHarness) -> None:
    path = wallet_cli.file(f"a,{wallet_cli.creditor},4.00,USD")
    pay_file(wallet_cli, path)
    journal_path = path.with_name("payments.csv.journal")
    torn = journal_path.read_bytes() + b'{"raw":"ab'
    journal_path.write_bytes(torn)
    journal = Journal.open(journal_path, wallet_cli.network.digester)
    assert journal_path.read_bytes() == torn
    ((key, signed),) = journal.signed.items()
    assert (journal.names[key], journal.settled[signed.reference.digest]) == ("a", 1)
    assert decode(signed.raw).id == key[1]
    journal.record_signed([])
    assert journal_path.read_bytes() + b'{"raw":"ab' == torn
