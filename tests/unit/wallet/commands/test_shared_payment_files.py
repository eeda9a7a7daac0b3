"""Resuming a payment file on another computer, without its journal: the network reports what was
paid or rejected.
"""

from pathlib import Path
from typing import Any

import pytest

from tallystick.cli.pay.payment_file import command
from tallystick.common.clock import unix_ms
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.core.payment_table import read_tables
from tallystick.wallet.core.retry_ids import retry_id_text
from tallystick.wallet.core.tx_builder import parse_id
from tallystick.wallet.payment_files import network_lookup
from tests.unit.wallet.cli_harness import CliHarness
from tests.unit.wallet.fake_cluster import reject_reused_ids
from tests.unit.wallet.fake_node import FakeNode, reject_with
from tests.unit.wallet.payment_files import (
    advance_three_days,
    pay_file,
    read_results,
    run_file,
    save_as,
)


def delete_local_state(wallet_cli: CliHarness) -> None:
    """Simulate another computer by deleting the files that were written while paying."""
    for pattern in ("*.journal", "*.results.csv", "payment-journals.txt"):
        for path in wallet_cli.folder.glob(pattern):
            path.unlink()


def total_paid_minor(wallet_cli: CliHarness) -> int:
    """Return the total amount of all settled payments, in minor units."""
    receipts = wallet_cli.ledger.receipts.values()
    return sum(
        decode(receipt.transaction).amount_minor
        for receipt in receipts
        if not receipt.outcome.reason
    )  # type: ignore[union-attr]


def test_file_resumed_elsewhere_pays_only_new_lines(wallet_cli: CliHarness) -> None:
    """The fake node would settle every new transaction, even under a used id."""
    path = wallet_cli.file(
        f"0001,{wallet_cli.creditor},4.00,USD", f"0002,{wallet_cli.creditor},5.00,USD"
    )
    pay_file(wallet_cli, path)
    delete_local_state(wallet_cli)
    save_as(path, "5.00,USD\n", f"5.00,USD\n0003,{wallet_cli.creditor},6.00,USD\n")
    preview = pay_file(wallet_cli, path, "--dry-run")[1]
    assert [row["state"] for row in preview["lines"]] == ["already paid", "already paid", "new"]
    code, report = pay_file(wallet_cli, path)
    assert (code, [row["settled_before"] for row in report["results"]]) == (0, [True, True, False])
    assert read_results(path)[0]["detail"] == "already paid, in block 1"
    assert total_paid_minor(wallet_cli) == 1_500


def test_concurrently_paid_copy_is_not_paid_again(
    wallet_cli: CliHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Both runs start together, so the second does not see the first's journal and learns from the
    network what was paid.
    """
    path = wallet_cli.file(f"0001,{wallet_cli.creditor},4.00,USD")
    pay_file(wallet_cli, path)
    journal, hidden = path.with_name(f"{path.name}.journal"), wallet_cli.folder / "written later"
    journal.rename(hidden)
    copy = save_as(path, "", "", "copy.csv")
    assert pay_file(wallet_cli, copy)[1]["results"][0]["settled_before"]
    hidden.rename(journal)
    advance_three_days(monkeypatch)
    code, report = pay_file(wallet_cli, copy)
    assert (code, report["results"][0]["settled_before"], total_paid_minor(wallet_cli)) == (
        0,
        True,
        400,
    )


def test_reformatted_id_is_detected_without_journal(wallet_cli: CliHarness) -> None:
    wallet_cli.node.manner = reject_reused_ids
    path = wallet_cli.file(
        f"0001,{wallet_cli.creditor},4.00,USD", f"Sal-7,{wallet_cli.creditor},5.00,USD"
    )
    pay_file(wallet_cli, path)
    delete_local_state(wallet_cli)
    save_as(path, "0001", "1")
    code, report = pay_file(wallet_cli, path)
    assert (code, len(report["faults"]), total_paid_minor(wallet_cli)) == (2, 1, 900)
    assert (
        "the id is '1', and was '0001' when this payment was made on "
        in report["faults"][0]["sentence"]
    )
    assert "restore the original id, or pass --new-payments" in report["faults"][0]["sentence"]
    assert pay_file(wallet_cli, path, "--new-payments")[0] == 0
    assert total_paid_minor(wallet_cli) == 1_300


def test_sampling_detects_reformatted_ids_in_long_file(
    wallet_cli: CliHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(network_lookup, "RESPELLED_MAX", 4)
    path = wallet_cli.file(*(f"{n:04},{wallet_cli.creditor},{n}.00,USD" for n in range(1, 10)))
    pay_file(wallet_cli, path)
    delete_local_state(wallet_cli)
    path = wallet_cli.file(*(f"{n},{wallet_cli.creditor},{n}.00,USD" for n in range(1, 10)))
    assert len(pay_file(wallet_cli, path, "--dry-run")[1]["faults"]) == 9


def test_line_paid_elsewhere_days_ago_is_not_paid_again(
    wallet_cli: CliHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """By then the ledger would accept the id again."""
    path = wallet_cli.file(f"1,{wallet_cli.creditor},4.00,USD")
    pay_file(wallet_cli, path)
    delete_local_state(wallet_cli)
    advance_three_days(monkeypatch)
    wallet_cli.ledger.time_ms = unix_ms()
    save_as(path, "4.00,USD\n", f"4.00,USD\n2,{wallet_cli.creditor},5.00,USD\n")
    for options in (("--new-payments",), ()):
        assert pay_file(wallet_cli, path, *options)[0] == 0
        assert total_paid_minor(wallet_cli) == 900


def test_dry_run_without_node_warns_about_unchecked_ids(wallet_cli: CliHarness) -> None:
    path = wallet_cli.file(f"1,{wallet_cli.creditor},4.00,USD")
    wallet_cli.stop_node()
    code, report = pay_file(wallet_cli, path, "--dry-run")
    wallet_cli._run_on_loop(wallet_cli.node.start(wallet_cli.folder))
    assert (code, report["payments"]) == (0, 1)
    assert (
        "could not check whether any of these payments were made from another computer"
        in report["warnings"][0]
    )


def reject_large_payments(node: FakeNode, transactions: list[bytes]) -> Any:
    """Reject amounts of 100.00 or more for insufficient funds, and accept each id only once."""
    for raw in transactions:
        is_known = any(raw == receipt.transaction for receipt in node.ledger.receipts.values())
        if not is_known and decode(raw).amount_minor >= 10_000:  # type: ignore[union-attr]
            node.ledger.add_block([raw], RejectReason.INSUFFICIENT_FUNDS)
    return reject_reused_ids(node, transactions)


def pay_rejected(wallet_cli: CliHarness, path: Path) -> list[tuple[str, str, bool]]:
    report = pay_file(wallet_cli, path, "--pay-rejected")[1]
    return [
        (row["id"], row["outcome"], row.get("settled_before", False)) for row in report["results"]
    ]


def test_pay_rejected_option_retries_only_rejected_lines_once(wallet_cli: CliHarness) -> None:
    wallet_cli.node.manner = reject_large_payments
    lines = [f"0001,{wallet_cli.creditor},4.00,USD", f"0002,{wallet_cli.creditor},700.00,USD"]
    path = wallet_cli.file(*lines)
    assert pay_file(wallet_cli, path)[0] == 1
    assert read_results(path)[1]["reason"] == "INSUFFICIENT_FUNDS"
    assert "--pay-rejected to retry them under new ids" in run_file(wallet_cli, path).stdout
    first = ("0001", "settled", True)
    assert pay_rejected(wallet_cli, path) == [first, ("0002/again-1", "rejected", False)]
    wallet_cli.node.manner = reject_reused_ids  # the account has been funded
    assert pay_rejected(wallet_cli, path) == [first, ("0002/again-2", "settled", False)]
    for _ in range(2):
        assert pay_rejected(wallet_cli, path) == [first, ("0002/again-2", "settled", True)]
        assert pay_file(wallet_cli, path)[1]["results"][1]["detail"].startswith(
            "already paid as 0002/again-2, in block"
        )
        delete_local_state(wallet_cli)
    assert total_paid_minor(wallet_cli) == 70_400


def test_corrected_rejected_line_is_paid_once(wallet_cli: CliHarness) -> None:
    wallet_cli.node.manner = reject_with(RejectReason.INSUFFICIENT_FUNDS)
    path = wallet_cli.file(
        f"0002,{wallet_cli.creditor},700.00,USD", f"0003,{wallet_cli.creditor},5.00,USD"
    )
    pay_file(wallet_cli, path)
    wallet_cli.node.manner = reject_reused_ids
    corrected = save_as(path, "700.00", "7.00")
    assert [row[:2] for row in pay_rejected(wallet_cli, corrected)] == [
        ("0002/again-1", "settled"),
        ("0003/again-1", "settled"),
    ]
    delete_local_state(wallet_cli)
    code, report = pay_file(wallet_cli, save_as(path, "7.00", "700.00"), "--pay-rejected")
    assert (code, total_paid_minor(wallet_cli)) == (2, 1_200)
    assert "0002/again-1 already paid 7.00 USD" in report["faults"][0]["sentence"]


def test_results_csv_has_bom_only_for_non_ascii_text(wallet_cli: CliHarness) -> None:
    path = wallet_cli.file(f"Miete März,{wallet_cli.creditor},7.00,USD")
    assert pay_file(wallet_cli, path)[0] == 0
    content = path.with_name("payments.csv.results.csv").read_bytes()
    assert content.startswith(b"\xef\xbb\xbfline,id")
    assert "Miete März" in content.decode()
    assert (
        pay_file(
            wallet_cli, wallet_cli.file(f"a,{wallet_cli.creditor},7.00,USD", name="plain.csv")
        )[0]
        == 0
    )
    assert path.with_name("plain.csv.results.csv").read_bytes().startswith(b"line,id")


def test_pay_rejected_option_skips_unsent_lines(wallet_cli: CliHarness) -> None:
    path = wallet_cli.file(f"0002,{wallet_cli.creditor},7.00,USD")
    code, report = pay_file(wallet_cli, path, "--pay-rejected")
    assert (code, report["results"], wallet_cli.node.asked) == (0, [], [])
    assert (
        "0002 has not been paid or rejected yet; run the command without"
        in report["skipped"][0]["sentence"]
    )


def test_retry_id_is_independent_of_id_spelling() -> None:
    def retry_id(id_text: str) -> str:
        return retry_id_text(id_text, parse_id(id_text), 1)

    assert retry_id("Miete März") == retry_id("Miete  Ma\u0308rz") == "Miete März/again-1"
    assert retry_id("AB" * 32) == retry_id("0x" + "ab" * 32) == "ab" * 32 + "/again-1"
    uetr = "eb6305c9-1f7f-49de-aed0-16487c27b42d"
    assert retry_id(uetr) == retry_id(uetr.upper())
    assert parse_id(retry_id("x" * 140)) == parse_id(parse_id("x" * 140).hex() + "/again-1")


def test_references_are_uploaded_for_payments_made_elsewhere(
    wallet_cli: CliHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """References are uploaded after a file is paid, so the colleague's computer never sent them to
    the books service.
    """
    uploaded: set[str] = set()

    async def record_references(wallet: object, references: list[tuple[bytes, bytes, str]]) -> None:
        assert all(parse_id(text) == id_ for _, id_, text in references)
        uploaded.update(text for _, _, text in references)

    wallet_cli.node.manner = reject_large_payments
    path = wallet_cli.file(
        f"0001,{wallet_cli.creditor},4.00,USD", f"0002,{wallet_cli.creditor},700.00,USD"
    )
    pay_file(wallet_cli, path)
    save_as(path, "700.00", "7.00")
    pay_file(wallet_cli, path, "--pay-rejected")
    delete_local_state(wallet_cli)
    monkeypatch.setattr(command, "upload_references", record_references)
    pay_file(wallet_cli, path, "--pay-rejected")
    assert uploaded == {"0001", "0002", "0002/again-1"}


@pytest.mark.parametrize(
    ("first_id", "second_id"),
    [("1", "0001"), ("1.10", "1.1"), ("2026-12-07", "07.12.2026"), ("Dec-26", "2026-12")],
)
def test_id_reformatting_is_detected_in_both_directions(
    wallet_cli: CliHarness, first_id: str, second_id: str
) -> None:
    pay_file(wallet_cli, wallet_cli.file(f"{first_id},{wallet_cli.creditor},4.00,USD"))
    delete_local_state(wallet_cli)
    code, report = pay_file(
        wallet_cli, wallet_cli.file(f"{second_id},{wallet_cli.creditor},4.00,USD")
    )
    assert (code, total_paid_minor(wallet_cli)) == (2, 400)
    assert f"the id is '{second_id}', and was '{first_id}'" in report["faults"][0]["sentence"]


def test_reformatted_id_of_rejected_line_is_detected(wallet_cli: CliHarness) -> None:
    wallet_cli.node.manner = reject_large_payments
    pay_file(wallet_cli, wallet_cli.file(f"0002,{wallet_cli.creditor},700.00,USD"))
    delete_local_state(wallet_cli)
    wallet_cli.node.manner = reject_reused_ids
    code, report = pay_file(wallet_cli, wallet_cli.file(f"2,{wallet_cli.creditor},700.00,USD"))
    assert (code, total_paid_minor(wallet_cli)) == (2, 0), (
        "the colleague may pay it as 0002/again-1"
    )
    assert "was '0002' when this payment was rejected" in report["faults"][0]["sentence"]
    pay_file(wallet_cli, wallet_cli.file(f"0002,{wallet_cli.creditor},7.00,USD"), "--pay-rejected")
    delete_local_state(wallet_cli)
    code, report = pay_file(wallet_cli, wallet_cli.file(f"2,{wallet_cli.creditor},7.00,USD"))
    assert (code, total_paid_minor(wallet_cli)) == (2, 700)
    assert "was '0002' when this payment was made" in report["faults"][0]["sentence"]


def test_corrected_line_stays_paid_without_pay_rejected_option(
    wallet_cli: CliHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    wallet_cli.node.manner = reject_large_payments
    path = wallet_cli.file(f"0002,{wallet_cli.creditor},700.00,USD")
    pay_file(wallet_cli, path)
    pay_file(wallet_cli, save_as(path, "700.00", "7.00"), "--pay-rejected")
    for _ in ("on the same computer", "on another one"):
        code, report = pay_file(wallet_cli, path)
        assert (code, report["settled_before"], total_paid_minor(wallet_cli)) == (0, 1, 700)
        delete_local_state(wallet_cli)
    advance_three_days(monkeypatch)
    code, report = pay_file(wallet_cli, path)
    assert (code, report["settled_before"], total_paid_minor(wallet_cli)) == (0, 1, 700)


def test_results_escape_formulas_after_semicolons(wallet_cli: CliHarness) -> None:
    wallet_cli.node.manner = reject_large_payments
    path = wallet_cli.file(f"a;=1+1,{wallet_cli.creditor},700.00,USD")
    pay_file(wallet_cli, path)
    assert read_results(path)[0]["id"] == "a;'=1+1"
    report = pay_file(wallet_cli, save_as(path, "700.00", "7.00"))[1]
    assert "was rejected before (INSUFFICIENT_FUNDS)" in report["faults"][0]["sentence"]


def test_xlsx_results_keep_ids_as_text_and_amounts_numeric(wallet_cli: CliHarness) -> None:
    wallet_cli.node.manner = reject_large_payments
    path = wallet_cli.file(
        f"0001,{wallet_cli.creditor},4.1,USD", f"=<März>_x0041_,{wallet_cli.creditor},700.00,USD"
    )
    workbook = wallet_cli.folder / "results.xlsx"
    pay_file(wallet_cli, path, "--results", str(workbook))
    _, first, second = read_tables(workbook.read_bytes())[0].rows()
    assert (first.cells[1], second.cells[1], second.cells[4]) == (
        "0001",
        "=<März>_x0041_",
        "rejected",
    )
    assert (first.numbers[2].displayed.text, 1 in first.numbers) == ("4.10", False)
    report = pay_file(wallet_cli, save_as(path, "700.00", "7.00"), "--results", str(workbook))[1]
    assert "was rejected before (INSUFFICIENT_FUNDS)" in report["faults"][0]["sentence"]


def test_uncorrected_file_does_not_pay_corrected_line_again(
    wallet_cli: CliHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    wallet_cli.node.manner = reject_large_payments
    line = f"0002,{wallet_cli.creditor},700.00,USD"
    pay_file(wallet_cli, wallet_cli.file(line))
    pay_file(wallet_cli, wallet_cli.file(line.replace("700.00", "7.00")), "--pay-rejected")
    delete_local_state(wallet_cli)
    advance_three_days(monkeypatch)
    report = pay_file(wallet_cli, wallet_cli.file(line), "--dry-run")[1]
    assert (report["payments"], report["rejected_before"]) == (0, 1)
