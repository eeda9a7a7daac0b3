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

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.cli.payment_file import command, loader
from tallystick.wallet.cli.payment_file import duplicate_detection as earlier
from tallystick.wallet.cli.payment_file.journal import Journal
from tallystick.wallet.submission import bulk
from tests.unit.wallet.desk import Desk
from tests.unit.wallet.fake_node import FakeNode, rejecting, settling, silent
from tests.unit.wallet.test_client import one_id_once


def pay(desk: Desk, path: Path, *words: str) -> Any:
    """Run `pay --file --json` and return the exit code and the parsed output."""
    done = desk.run("pay", "--file", str(path), "--json", *words)
    assert "Traceback" not in done.output
    return done.exit_code, json.loads(done.stdout)


def results(path: Path) -> list[dict[str, str]]:
    with path.with_name(f"{path.name}.results.csv").open(newline="") as file:
        return list(csv.DictReader(file))


def save_as(path: Path, old: str, new: str, name: str = "") -> Path:
    """Replace text in the file and save it, optionally under another name."""
    other = path.with_name(name or path.name)
    other.write_text(path.read_text("utf-8").replace(old, new), "utf-8")
    return other


def test_a_dry_run_shows_what_would_be_paid_and_touches_nothing(desk: Desk) -> None:
    other = desk.network.accounts[0].hex()
    path = desk.file(
        f"a,{desk.creditor},4.00,USD", f"b,{desk.creditor},1250.75,USD", f"c,{other},7,JPY"
    )
    (desk.folder / "wallets" / "bank-a.password").unlink()
    before = sorted(desk.folder.rglob("*"))
    code, said = pay(desk, path, "--dry-run")
    assert (code, said["payments"], said["payees"]) == (0, 3, 2)
    assert said["totals"] == [
        {"asset": "JPY", "amount": "7", "payments": 1, "payees": 1},
        {"asset": "USD", "amount": "1254.75", "payments": 2, "payees": 1},
    ]
    assert [(row["id"], row["payee"], row["state"]) for row in said["lines"]] == [
        ("a", desk.creditor, "new"), ("b", desk.creditor, "new"), ("c", other, "new"),
    ]  # fmt: skip
    assert {row["payer"] for row in said["lines"]} == {desk.network.accounts[1].hex()}
    shown = desk.run("pay", "--file", str(path), "--dry-run").stdout
    assert "To pay: 3 payments to 2 payees" in shown
    assert "1254.75 USD in 2 payments" in shown
    assert (desk.node.asked, sorted(desk.folder.rglob("*"))) == ([], before)


def test_a_dry_run_says_what_was_paid_before(desk: Desk) -> None:
    path = desk.file(f"a,{desk.creditor},4.00,USD")
    assert pay(desk, path)[0] == 0
    save_as(path, "USD\n", f"USD\nb,{desk.creditor},5.00,USD\n")
    said = pay(desk, path, "--dry-run")[1]
    assert [(row["state"], row.get("height")) for row in said["lines"]] == [("already paid", 1), ("new", None)]  # fmt: skip
    assert said["totals"] == [{"asset": "USD", "amount": "5.00", "payments": 1, "payees": 1}]
    assert "already paid, in block 1" in desk.run("pay", "--file", str(path), "--dry-run").stdout


def test_a_dry_run_refuses_what_a_run_would_refuse(desk: Desk) -> None:
    path = desk.file(f"a,{desk.creditor},4.001,USD")
    code, said = pay(desk, path, "--dry-run")
    assert (code, said["faults"][0]["column"]) == (2, "amount")
    assert desk.run("pay", desk.creditor, "1.00", "USD", "--dry-run").exit_code == 2
    assert desk.node.asked == []


@pytest.mark.control("PCI 3.2.1", "payment files that contain a card number are rejected")
def test_a_card_number_is_no_id_unless_it_was_paid_before(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = desk.file(f"Rent,{desk.creditor},4.00,USD", f"4111111111111111,{desk.creditor},5.00,USD")
    for words in ((), ("--dry-run",), ("--new-payments",)):
        code, said = pay(desk, path, *words)
        [fault] = said["faults"]
        assert (code, fault["line"], "payment card number (…1111)" in fault["sentence"]) == (
            2,
            3,
            True,
        )
    once = desk.run("pay", desk.creditor, "5.00", "USD", "--id", "4111111111111111")
    assert (once.exit_code, "payment card number (…1111)" in once.output) == (2, True)
    with monkeypatch.context() as earlier:  # simulate a release that accepted it
        earlier.setattr(loader, "card_numbers_among", lambda _: [])
        assert pay(desk, path)[0] == 0
    assert pay(desk, path)[0] == 0
    path.with_name(f"{path.name}.journal").unlink()
    assert pay(desk, path)[0] == 0
    assert {row["outcome"] for row in results(path)} == {"settled"}
    assert len(desk.ledger.receipts) == 2


def test_what_was_paid_already_is_not_called_settled_now(desk: Desk) -> None:
    path = desk.file(f"a,{desk.creditor},4.00,USD")
    assert pay(desk, path)[1]["results"][0]["settled_before"] is False
    save_as(path, "USD\n", f"USD\nb,{desk.creditor},5.00,USD\n")
    code, said = pay(desk, path)
    assert (code, len(set(desk.node.asked))) == (0, 2)
    told = [(row["outcome"], row["settled_before"], row.get("detail")) for row in said["results"]]
    assert told == [("settled", True, "already paid, in block 1"), ("settled", False, None)]
    assert said["summary"] == [{"outcome": "settled", "reason": None, "payments": 2}]  # fmt: skip
    assert said["settled_before"] == 1
    assert [row["detail"] for row in results(path)] == ["already paid, in block 1", ""]
    shown = desk.run("pay", "--file", str(path)).stdout
    assert "already paid" in shown
    assert "in blocks 1 to 2" in shown


def test_without_its_journal_what_was_paid_is_already_paid_too(desk: Desk) -> None:
    desk.node.manner = one_id_once
    path = desk.file(f"a,{desk.creditor},4.00,USD")
    pay(desk, path)
    for each in desk.folder.glob("*.journal"):
        each.unlink()
    said = pay(desk, path, "--valid-for", "700")[1]
    assert said["results"][0]["detail"] == "already paid, in block 1"


def test_the_results_say_who_paid_what_to_whom_and_nothing_in_them_is_a_formula(
    desk: Desk,
) -> None:
    path = desk.file(f"-A1,{desk.creditor},4,USD", f"-7,{desk.creditor},5.5,USD")
    assert pay(desk, path)[0] == 0
    payer = desk.network.accounts[1].hex()
    told = [(row["id"], row["payer"], row["payee"], row["amount"], row["asset"]) for row in results(path)]  # fmt: skip
    assert told == [("'-A1", payer, desk.creditor, "4.00", "USD"), ("-7", payer, desk.creditor, "5.50", "USD")]  # fmt: skip


def test_two_runs_of_one_file_that_met_pay_once_and_both_say_so_for_ever(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The journal's last entry is the second run's transaction, which the ledger rejected."""
    desk.node.manner = one_id_once
    path = desk.file(f"a,{desk.creditor},4.00,USD")
    pay(desk, path)
    journal = path.with_name("payments.csv.journal")
    first = journal.read_bytes()
    journal.unlink()
    (desk.folder / "payment-journals.txt").unlink()
    pay(desk, path, "--valid-for", "700")
    journal.write_bytes(first + journal.read_bytes())
    days_later(monkeypatch)
    code, said = pay(desk, path)
    assert (code, said["results"][0]["detail"]) == (0, "already paid, in block 1")


BEFORE = ("0001", "2026-12", "SAL-7")
SPOILT = {"0001": "1", "2026-12": "Dec-26", "SAL-7": "sal-7"}


def salaries(desk: Desk) -> Path:
    return desk.file(*(f"{id_},{desk.creditor},{n}.00,USD" for n, id_ in enumerate(BEFORE, 10)))


@pytest.mark.parametrize("name", ["payments.csv", "payments (2).csv"])
def test_a_file_whose_ids_a_spreadsheet_changed_stops_and_asks(desk: Desk, name: str) -> None:
    path = salaries(desk)
    assert pay(desk, path)[0] == 0
    asked = len(desk.node.asked)
    for old, new in SPOILT.items():
        path = save_as(path, f"{old},", f"{new},", name)
    code, said = pay(desk, path)
    assert (code, len(desk.node.asked)) == (2, asked)
    for fault, (old, new) in zip(said["faults"], SPOILT.items(), strict=True):
        assert f"the id is {new!r}, and was {old!r} when this payment was sent" in fault["sentence"]
        assert "pass --new-payments" in fault["sentence"]
    assert [fault["line"] for fault in said["faults"]] == [2, 3, 4]
    assert pay(desk, path, "--dry-run")[0] == 2
    code, said = pay(desk, path, "--new-payments")
    assert (code, [row["settled_before"] for row in said["results"]]) == (0, [False] * 3)
    assert pay(desk, path)[0] == 0, "it is asked once"


def test_the_journal_of_an_earlier_release_knows_the_ids_by_its_results(desk: Desk) -> None:
    path = salaries(desk)
    pay(desk, path)
    journal = path.with_name("payments.csv.journal")
    lines = [json.loads(line) for line in journal.read_text().splitlines()]
    journal.write_text("".join(json.dumps({"raw": e["raw"]}) + "\n" for e in lines if "raw" in e))
    assert [row["settled_before"] for row in pay(desk, path)[1]["results"]] == [True] * 3
    journal.write_text("".join(json.dumps({"raw": e["raw"]}) + "\n" for e in lines if "raw" in e))
    assert "was '2026-12'" in pay(desk, save_as(path, "2026-12", "Dec-26"))[1]["faults"][0]["sentence"]  # fmt: skip
    path.with_name("payments.csv.results.csv").unlink()
    assert "was '0001'" in pay(desk, save_as(path, "0001", "1"))[1]["faults"][0]["sentence"]


def test_the_same_payment_twice_in_one_file_is_two_payments(desk: Desk) -> None:
    rent = [f"{id_},{desk.creditor},900.00,USD" for id_ in ("1", "01", "rent-b")]
    path = desk.file(*rent[:2])
    assert pay(desk, path)[1]["payments"] == 2
    path = desk.file(*rent)
    code, said = pay(desk, path)
    assert (code, [row["settled_before"] for row in said["results"]]) == (0, [True, True, False])


def test_next_month_under_the_same_name_is_no_question(desk: Desk) -> None:
    path = desk.file(f"salary-2026-11,{desk.creditor},900.00,USD")
    pay(desk, path)
    code, said = pay(desk, save_as(path, "2026-11", "2026-12"))
    assert (code, said["results"][0]["settled_before"]) == (0, False)


def test_a_file_that_was_moved_is_known_by_the_journal_that_stayed(desk: Desk) -> None:
    """The fake node would settle every new transaction, even under a used id."""
    path = desk.file(f"a,{desk.creditor},4.00,USD")
    pay(desk, path)
    away = desk.folder / "archive" / "december"
    away.mkdir(parents=True)
    moved = Path(shutil.copy(path, away / "paid.csv"))
    code, said = pay(desk, moved)
    assert (code, said["results"][0]["detail"]) == (0, "already paid, in block 1")
    assert len(set(desk.node.asked)) == 1
    spoilt = desk.file(f"A,{desk.creditor},4.00,USD", name="archive/other.csv")
    assert pay(desk, spoilt)[0] == 2


def test_a_corrected_line_is_told_that_the_first_payment_may_still_settle(desk: Desk) -> None:
    desk.node.manner = silent
    path = desk.file(f"0003,{desk.creditor},7.00,USD")
    assert pay(desk, path, "--timeout", "0.2")[0] == 3
    (fault,) = pay(desk, save_as(path, "7.00", "7.50"))[1]["faults"]
    said = fault["sentence"]
    assert said.startswith(f"0003 was already signed for 7.00 USD to {desk.creditor}, and the outcome is not known")  # fmt: skip
    assert "may still settle" in said
    assert f"tallystick receipt show {desk.network.accounts[1].hex()} 0003" in said
    assert said.endswith("a new id would pay 7.50 USD in addition")


def test_a_rejected_line_that_was_corrected_needs_a_new_id_and_nothing_was_paid(
    desk: Desk,
) -> None:
    desk.node.manner = rejecting(RejectReason.INSUFFICIENT_FUNDS)
    path = desk.file(f"-a3,{desk.creditor},700.00,USD")
    assert pay(desk, path)[0] == 1
    (fault,) = pay(desk, save_as(path, "700.00", "7.00"))[1]["faults"]
    assert fault["sentence"] == (
        "-a3 was rejected before (INSUFFICIENT_FUNDS), so its id cannot be reused. Nothing was paid; pass --pay-rejected to pay the line under a new id"
    )


@pytest.mark.parametrize("words", [(), ("--dry-run",), ("--new-payments",)])
def test_a_renamed_copy_promises_no_other_payment_under_a_used_id(
    desk: Desk, monkeypatch: pytest.MonkeyPatch, words: tuple[str, ...]
) -> None:
    path = desk.file(f"0003,{desk.creditor},7.00,USD")
    pay(desk, path)
    other = desk.network.accounts[0].hex()
    copy = save_as(path, f"{desk.creditor},7.00", f"{other},7.50", "corrected.csv")
    code, said = pay(desk, copy, *words)
    assert (code, len(desk.node.asked)) == (2, 1)
    assert said["faults"][0]["sentence"] == (
        f"0003 already paid 7.00 USD to {desk.creditor} in block 1; a new id would pay 7.50 USD to {other} in addition"
    )
    days_later(monkeypatch)  # the ledger has forgotten the id, so next month's file may reuse it
    assert pay(desk, copy, *words)[0] == 0


def test_so_many_journals_are_asked(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    old = desk.file(f"0001,{desk.creditor},4.00,USD", name="old.csv")
    pay(desk, old)
    pay(desk, desk.file(f"b,{desk.creditor},5.00,USD", name="new.csv"))
    os.utime(desk.folder / "old.csv.journal", (1, 1))
    path = desk.file(f"1,{desk.creditor},4.00,USD")
    desk.node.lags = True  # otherwise the ledger would also report the id
    monkeypatch.setattr(earlier, "JOURNALS_MAX", 2)
    assert pay(desk, path, "--dry-run")[0] == 2
    monkeypatch.setattr(earlier, "JOURNALS_MAX", 1)
    assert pay(desk, path, "--dry-run")[0] == 0


def days_later(monkeypatch: pytest.MonkeyPatch) -> None:
    now_ns = time.time_ns
    monkeypatch.setattr("time.time_ns", lambda: now_ns() + 3 * 86_400 * 10**9)


def test_next_months_file_with_the_same_ids_is_paid_with_a_warning(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The ledger reserves ids for two days, and many programs number every file from 1."""
    november = desk.file(f"1,{desk.creditor},4.00,USD", name="november.csv")
    pay(desk, november)
    days_later(monkeypatch)
    december = save_as(november, "", "", "december.csv")
    code, said = pay(desk, december)
    assert (code, said["results"][0]["settled_before"]) == (0, False)
    assert "sent before under the same ids, from another file" in said["warnings"][0]
    assert "november.csv.journal): line 2" in said["warnings"][0]
    assert len(set(desk.node.asked)) == 2
    assert pay(desk, december)[1]["warnings"] == []


@pytest.mark.parametrize(("answer", "code", "sent"), [("n", 2, 1), ("y", 0, 2)])
def test_a_person_is_asked_whether_these_are_new_payments(
    desk: Desk, monkeypatch: pytest.MonkeyPatch, answer: str, code: int, sent: int
) -> None:
    path = desk.file(f"1,{desk.creditor},4.00,USD")
    pay(desk, path)
    days_later(monkeypatch)
    copy = save_as(path, "", "", "copy.csv")
    monkeypatch.setattr(command, "is_interactive", lambda: True)
    done = desk.run("pay", "--file", str(copy), input=f"{answer}\n")
    assert "Are these new payments?" in done.stderr
    assert (done.exit_code, len(set(desk.node.asked))) == (code, sent)


@pytest.mark.parametrize(
    ("option", "where"),
    [
        ("--results", "absent/results.csv"),
        ("--results", "payments.csv"),
        ("--receipts", "payments.csv/receipts"),
    ],
)
def test_a_path_that_cannot_be_written_is_found_before_anything_is_sent(
    desk: Desk, option: str, where: str
) -> None:
    path = desk.file(f"a,{desk.creditor},4.00,USD")
    content = path.read_bytes()
    code, said = pay(desk, path, option, str(desk.folder / where))
    assert (code, where.split("/", maxsplit=1)[0] in said["error"]["sentence"]) == (2, True)
    assert (desk.node.asked, path.read_bytes()) == ([], content)


def test_a_file_in_the_place_of_the_folder_for_receipts_is_named(desk: Desk) -> None:
    path = desk.file(f"a,{desk.creditor},4.00,USD")
    code, said = pay(desk, path, "--receipts", str(path))
    assert (code, said["error"]["sentence"]) == (
        2,
        f"{path} is a file, but receipts need a directory",
    )
    assert said["error"]["hint"] == "Pass a directory to --receipts."
    assert desk.node.asked == []


def test_results_that_cannot_be_written_after_all_change_no_outcome(desk: Desk) -> None:
    """Simulates a full disk or a deleted output directory."""
    place = desk.folder / "out"
    place.mkdir()

    def removing(node: FakeNode, raws: list[bytes]) -> Any:
        shutil.rmtree(place)
        return settling(node, raws)

    desk.node.manner = removing
    path = desk.file(f"a,{desk.creditor},4.00,USD")
    words = ("--results", str(place / "results.csv"), "--receipts", str(place / "receipts"))
    done = desk.run("pay", "--file", str(path), *words)
    assert done.exit_code == 0, done.output
    assert "warning: not written" in done.stderr
    assert "settled" in done.stdout


@pytest.mark.usefixtures("ctrl_c_is_heard")
def test_whoever_interrupts_a_file_is_told_what_stands(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    paid_first = [f"a{n},{desk.creditor},4.00,USD" for n in range(2)]
    path = desk.file(*paid_first)
    pay(desk, path)

    def interrupted(node: FakeNode, raws: list[bytes]) -> Any:
        """Settle the first request, then simulate Ctrl-C."""
        if len(raws) == bulk.CHUNK_TRANSACTIONS:
            return settling(node, raws)
        os.kill(os.getpid(), signal.SIGINT)
        return silent(node, raws)

    monkeypatch.setattr(bulk, "CHUNK_TRANSACTIONS", 2)
    monkeypatch.setattr(bulk, "WORKERS_PER_NODE", 1)
    desk.node.manner = interrupted
    path = desk.file(*paid_first, f"b,{desk.creditor},5.00,USD")
    done = desk.run("pay", "--file", str(path))
    assert done.exit_code == 3, done.output
    assert "Interrupted. Of 3 payments: 2 settled, 1 not known yet." in done.stderr
    assert "Run the same command again to resume. Nothing is paid twice." in done.stderr
    assert [row["outcome"] for row in results(path)] == ["settled", "settled", "unknown"]
    desk.node.manner = settling
    code, said = pay(desk, path)
    assert (code, [row["settled_before"] for row in said["results"]]) == (0, [True, True, False])


def test_a_journal_tells_ids_and_blocks_and_is_read_without_being_changed(desk: Desk) -> None:
    path = desk.file(f"a,{desk.creditor},4.00,USD")
    pay(desk, path)
    place = path.with_name("payments.csv.journal")
    torn = place.read_bytes() + b'{"raw":"ab'
    place.write_bytes(torn)
    journal = Journal.open(place, desk.network.digester)
    assert place.read_bytes() == torn
    ((key, signed),) = journal.signed.items()
    assert (journal.names[key], journal.settled[signed.reference.digest]) == ("a", 1)
    assert decode(signed.raw).id == key[1]
    journal.note([])
    assert place.read_bytes() + b'{"raw":"ab' == torn
