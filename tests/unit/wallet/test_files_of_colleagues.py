"""Resuming a payment file on another computer, without its journal: the network reports what was
paid or rejected.
"""

from pathlib import Path
from typing import Any

import pytest

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.cli.payment_file import command, network_lookup
from tallystick.wallet.core.payment_table import tables_in
from tallystick.wallet.core.retry_ids import id_text_of_attempt
from tallystick.wallet.core.tx_builder import parse_id
from tests.unit.wallet.desk import Desk
from tests.unit.wallet.fake_node import FakeNode, rejecting
from tests.unit.wallet.test_client import one_id_once
from tests.unit.wallet.test_pay_file_cli import days_later, pay, results, save_as


def go_to_another_computer(desk: Desk) -> None:
    """Simulate another computer by deleting the files that were written while paying."""
    for pattern in ("*.journal", "*.results.csv", "payment-journals.txt"):
        for each in desk.folder.glob(pattern):
            each.unlink()


def paid_minor(desk: Desk) -> int:
    """Return the total amount of all settled payments, in minor units."""
    receipts = desk.ledger.receipts.values()
    return sum(
        decode(each.transaction).amount_minor for each in receipts if not each.outcome.reason
    )  # type: ignore[union-attr]


def test_a_list_that_a_colleague_has_begun_is_finished_and_nothing_paid_twice(desk: Desk) -> None:
    """The fake node would settle every new transaction, even under a used id."""
    path = desk.file(f"0001,{desk.creditor},4.00,USD", f"0002,{desk.creditor},5.00,USD")
    pay(desk, path)
    go_to_another_computer(desk)
    save_as(path, "5.00,USD\n", f"5.00,USD\n0003,{desk.creditor},6.00,USD\n")
    preview = pay(desk, path, "--dry-run")[1]
    assert [row["state"] for row in preview["lines"]] == ["already paid", "already paid", "new"]
    code, said = pay(desk, path)
    assert (code, [row["settled_before"] for row in said["results"]]) == (0, [True, True, False])
    assert results(path)[0]["detail"] == "already paid, in block 1"
    assert paid_minor(desk) == 1_500


def test_a_copy_that_was_found_paid_while_another_run_paid_it_stays_paid(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Both runs start together, so the second does not see the first's journal and learns from the
    network what was paid.
    """
    path = desk.file(f"0001,{desk.creditor},4.00,USD")
    pay(desk, path)
    journal, hidden = path.with_name(f"{path.name}.journal"), desk.folder / "written later"
    journal.rename(hidden)
    copy = save_as(path, "", "", "copy.csv")
    assert pay(desk, copy)[1]["results"][0]["settled_before"]
    hidden.rename(journal)
    days_later(monkeypatch)
    code, said = pay(desk, copy)
    assert (code, said["results"][0]["settled_before"], paid_minor(desk)) == (0, True, 400)


def test_ids_that_a_spreadsheet_changed_on_the_way_are_known_without_a_journal(desk: Desk) -> None:
    desk.node.manner = one_id_once
    path = desk.file(f"0001,{desk.creditor},4.00,USD", f"Sal-7,{desk.creditor},5.00,USD")
    pay(desk, path)
    go_to_another_computer(desk)
    save_as(path, "0001", "1")
    code, said = pay(desk, path)
    assert (code, len(said["faults"]), paid_minor(desk)) == (2, 1, 900)
    assert "the id is '1', and was '0001' when this payment was made on " in said["faults"][0]["sentence"]  # fmt: skip
    assert "restore the original id, or pass --new-payments" in said["faults"][0]["sentence"]
    assert pay(desk, path, "--new-payments")[0] == 0
    assert paid_minor(desk) == 1_300


def test_of_a_long_list_some_lines_tell_that_all_ids_were_changed(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(network_lookup, "RESPELLED_MAX", 4)
    path = desk.file(*(f"{n:04},{desk.creditor},{n}.00,USD" for n in range(1, 10)))
    pay(desk, path)
    go_to_another_computer(desk)
    path = desk.file(*(f"{n},{desk.creditor},{n}.00,USD" for n in range(1, 10)))
    assert len(pay(desk, path, "--dry-run")[1]["faults"]) == 9


def test_days_later_what_is_paid_is_left_out_or_paid_once_more_as_a_person_says(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """By then the ledger accepts the id again, and the file may be next month's."""
    path = desk.file(f"1,{desk.creditor},4.00,USD")
    pay(desk, path)
    go_to_another_computer(desk)
    days_later(monkeypatch)
    save_as(path, "4.00,USD\n", f"4.00,USD\n2,{desk.creditor},5.00,USD\n")
    code, said = pay(desk, path)
    assert (code, paid_minor(desk)) == (2, 400)
    assert "in block 1: remove the line" in said["faults"][0]["sentence"]
    assert pay(desk, path, "--skip-bad")[0] == 0
    assert paid_minor(desk) == 900
    assert pay(desk, path, "--new-payments")[0] == 0
    assert paid_minor(desk) == 1_300


def test_a_dry_run_without_a_node_says_what_it_cannot_know(desk: Desk) -> None:
    path = desk.file(f"1,{desk.creditor},4.00,USD")
    desk.stop_node()
    code, said = pay(desk, path, "--dry-run")
    desk._do(desk.node.start(desk.folder))
    assert (code, said["payments"]) == (0, 1)
    assert (
        "could not check whether any of these payments were made from another computer"
        in said["warnings"][0]
    )


def poor(node: FakeNode, raws: list[bytes]) -> Any:
    """Reject amounts of 100.00 or more for insufficient funds, and accept each id only once."""
    for raw in raws:
        known = any(raw == each.transaction for each in node.ledger.receipts.values())
        if not known and decode(raw).amount_minor >= 10_000:  # type: ignore[union-attr]
            node.ledger.order([raw], RejectReason.INSUFFICIENT_FUNDS)
    return one_id_once(node, raws)


def again(desk: Desk, path: Path) -> list[tuple[str, str, bool]]:
    said = pay(desk, path, "--pay-rejected")[1]
    return [(row["id"], row["outcome"], row.get("settled_before", False)) for row in said["results"]]  # fmt: skip


def test_only_what_was_rejected_is_paid_again_and_once_on_all_computers(desk: Desk) -> None:
    desk.node.manner = poor
    lines = [f"0001,{desk.creditor},4.00,USD", f"0002,{desk.creditor},700.00,USD"]
    path = desk.file(*lines)
    assert pay(desk, path)[0] == 1
    assert results(path)[1]["reason"] == "INSUFFICIENT_FUNDS"
    assert (
        "--pay-rejected to retry them under new ids" in desk.run("pay", "--file", str(path)).stdout
    )
    first = ("0001", "settled", True)
    assert again(desk, path) == [first, ("0002/again-1", "rejected", False)]
    desk.node.manner = one_id_once  # the account has been funded
    assert again(desk, path) == [first, ("0002/again-2", "settled", False)]
    for _ in range(2):
        assert again(desk, path) == [first, ("0002/again-2", "settled", True)]
        assert pay(desk, path)[1]["results"][1]["detail"].startswith("already paid as 0002/again-2, in block")  # fmt: skip
        go_to_another_computer(desk)
    assert paid_minor(desk) == 70_400


def test_a_rejected_line_is_corrected_and_paid_once(desk: Desk) -> None:
    desk.node.manner = rejecting(RejectReason.INSUFFICIENT_FUNDS)
    path = desk.file(f"0002,{desk.creditor},700.00,USD", f"0003,{desk.creditor},5.00,USD")
    pay(desk, path)
    desk.node.manner = one_id_once
    corrected = save_as(path, "700.00", "7.00")
    assert [each[:2] for each in again(desk, corrected)] == [
        ("0002/again-1", "settled"),
        ("0003/again-1", "settled"),
    ]
    go_to_another_computer(desk)
    code, said = pay(desk, save_as(path, "7.00", "700.00"), "--pay-rejected")
    assert (code, paid_minor(desk)) == (2, 1_200)
    assert "0002/again-1 already paid 7.00 USD" in said["faults"][0]["sentence"]


def test_results_with_letters_of_other_scripts_open_in_excel(desk: Desk) -> None:
    path = desk.file(f"Miete März,{desk.creditor},7.00,USD")
    assert pay(desk, path)[0] == 0
    written = path.with_name("payments.csv.results.csv").read_bytes()
    assert written.startswith(b"\xef\xbb\xbfline,id")
    assert "Miete März" in written.decode()
    assert pay(desk, desk.file(f"a,{desk.creditor},7.00,USD", name="plain.csv"))[0] == 0
    assert path.with_name("plain.csv.results.csv").read_bytes().startswith(b"line,id")


def test_a_line_that_nobody_has_sent_is_left_to_the_command_without_the_option(desk: Desk) -> None:
    path = desk.file(f"0002,{desk.creditor},7.00,USD")
    code, said = pay(desk, path, "--pay-rejected")
    assert (code, said["results"], desk.node.asked) == (0, [], [])
    assert (
        "0002 has not been paid or rejected yet; run the command without"
        in said["skipped"][0]["sentence"]
    )


def test_a_new_id_follows_from_the_old_one_however_that_is_written() -> None:
    def text(id_text: str) -> str:
        return id_text_of_attempt(id_text, parse_id(id_text), 1)

    assert text("Miete März") == text("Miete  Ma\u0308rz") == "Miete März/again-1"
    assert text("AB" * 32) == text("0x" + "ab" * 32) == "ab" * 32 + "/again-1"
    uetr = "eb6305c9-1f7f-49de-aed0-16487c27b42d"
    assert text(uetr) == text(uetr.upper())
    assert parse_id(text("x" * 140)) == parse_id(parse_id("x" * 140).hex() + "/again-1")


def test_what_a_colleague_paid_before_his_computer_broke_down_gets_its_reference_in_the_books(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """References are uploaded after a file is paid, so the colleague's computer never sent them to
    the books service.
    """
    told: set[str] = set()

    async def note(wallet: object, named: list[tuple[bytes, bytes, str]]) -> None:
        assert all(parse_id(text) == id_ for _, id_, text in named)
        told.update(text for _, _, text in named)

    desk.node.manner = poor
    path = desk.file(f"0001,{desk.creditor},4.00,USD", f"0002,{desk.creditor},700.00,USD")
    pay(desk, path)
    save_as(path, "700.00", "7.00")
    pay(desk, path, "--pay-rejected")
    go_to_another_computer(desk)
    monkeypatch.setattr(command, "note_references", note)
    pay(desk, path, "--pay-rejected")
    assert told == {"0001", "0002/again-1"}


@pytest.mark.parametrize(
    ("his", "mine"),
    [("1", "0001"), ("1.10", "1.1"), ("2026-12-07", "07.12.2026"), ("Dec-26", "2026-12")],
)
def test_whichever_of_the_two_lists_went_through_a_spreadsheet(
    desk: Desk, his: str, mine: str
) -> None:
    pay(desk, desk.file(f"{his},{desk.creditor},4.00,USD"))
    go_to_another_computer(desk)
    code, said = pay(desk, desk.file(f"{mine},{desk.creditor},4.00,USD"))
    assert (code, paid_minor(desk)) == (2, 400)
    assert f"the id is '{mine}', and was '{his}'" in said["faults"][0]["sentence"]


def test_a_changed_id_is_known_of_a_line_that_was_rejected_and_then_paid(desk: Desk) -> None:
    desk.node.manner = poor
    pay(desk, desk.file(f"0002,{desk.creditor},700.00,USD"))
    go_to_another_computer(desk)
    desk.node.manner = one_id_once
    code, said = pay(desk, desk.file(f"2,{desk.creditor},700.00,USD"))
    assert (code, paid_minor(desk)) == (2, 0), "the colleague may pay it as 0002/again-1"
    assert "was '0002' when this payment was rejected" in said["faults"][0]["sentence"]
    pay(desk, desk.file(f"0002,{desk.creditor},7.00,USD"), "--pay-rejected")
    go_to_another_computer(desk)
    code, said = pay(desk, desk.file(f"2,{desk.creditor},7.00,USD"))
    assert (code, paid_minor(desk)) == (2, 700)
    assert "was '0002' when this payment was made" in said["faults"][0]["sentence"]


def test_a_line_that_was_corrected_and_paid_stays_paid_for_the_command_without_the_option(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    desk.node.manner = poor
    path = desk.file(f"0002,{desk.creditor},700.00,USD")
    pay(desk, path)
    pay(desk, save_as(path, "700.00", "7.00"), "--pay-rejected")
    for _ in ("on his computer", "on another one"):
        code, said = pay(desk, path)
        assert (code, said["settled_before"], paid_minor(desk)) == (0, 1, 700)
        go_to_another_computer(desk)
    days_later(monkeypatch)
    code, said = pay(desk, path)
    assert (code, paid_minor(desk)) == (2, 700)
    assert "0002/again-1 was already paid" in said["faults"][0]["sentence"]


def test_no_id_becomes_a_formula_where_semicolons_separate_columns(desk: Desk) -> None:
    desk.node.manner = poor
    path = desk.file(f"a;=1+1,{desk.creditor},700.00,USD")
    pay(desk, path)
    assert results(path)[0]["id"] == "a;'=1+1"
    said = pay(desk, save_as(path, "700.00", "7.00"))[1]
    assert "was rejected before (INSUFFICIENT_FUNDS)" in said["faults"][0]["sentence"]


def test_results_as_a_workbook_keep_ids_as_texts_and_have_amounts_as_numbers(desk: Desk) -> None:
    desk.node.manner = poor
    path = desk.file(f"0001,{desk.creditor},4.1,USD", f"=<März>_x0041_,{desk.creditor},700.00,USD")
    book = desk.folder / "results.xlsx"
    pay(desk, path, "--results", str(book))
    _, first, second = tables_in(book.read_bytes())[0].rows()
    assert (first.cells[1], second.cells[1], second.cells[4]) == ("0001", "=<März>_x0041_", "rejected")  # fmt: skip
    assert (first.numbers[2].shown.text, 1 in first.numbers) == ("4.10", False)
    said = pay(desk, save_as(path, "700.00", "7.00"), "--results", str(book))[1]
    assert "was rejected before (INSUFFICIENT_FUNDS)" in said["faults"][0]["sentence"]


def test_a_list_that_nobody_corrected_does_not_pay_beside_the_corrected_one(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    desk.node.manner = poor
    line = f"0002,{desk.creditor},700.00,USD"
    pay(desk, desk.file(line))
    pay(desk, desk.file(line.replace("700.00", "7.00")), "--pay-rejected")
    go_to_another_computer(desk)
    days_later(monkeypatch)
    said = pay(desk, desk.file(line), "--dry-run")[1]
    assert (said["payments"], said["rejected_before"]) == (0, 1)
