"""Statements of any length have the same lines in all three formats and are safe to open in a
spreadsheet.
"""

import csv
import io
import json
from collections.abc import Iterator
from decimal import Decimal

import pytest

from tallystick.network.proofs.json_format import receipt_from_bytes
from tallystick.network.proofs.verifier import Verifier
from tallystick.services.books.api import bounds, table_export
from tests.books.ledgers import Everyday, everyday
from tests.books.stage import BooksStage
from tests.books.workbooks import sheets_in


@pytest.fixture(scope="module")
def day() -> Everyday:
    return everyday()


@pytest.fixture(scope="module")
def stage(day: Everyday, tmp_path_factory: pytest.TempPathFactory) -> Iterator[BooksStage]:
    folder = tmp_path_factory.mktemp("books")
    with BooksStage(folder, day.town, zone="Europe/Zurich") as running:
        yield running


def path_of(day: Everyday, query: str) -> str:
    return f"/v1/accounts/{day.bob.account.hex()}/statement{query}"


def test_three_forms_tell_the_same_lines(
    stage: BooksStage, day: Everyday, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tallystick.services.books.queries.LIMIT_MAX", 3)  # many pages
    token = stage.bank(day.bob)
    whole = stage.get(path_of(day, ""), token)
    assert whole.headers["content-type"] == "application/json"
    lines = whole.document["lines"]
    history = stage.get(f"/v1/accounts/{day.bob.account.hex()}/history?order=oldest", token)
    assert lines == history.document["lines"]
    text = stage.get(path_of(day, "?format=jsonl"), token).body.decode()
    assert [json.loads(line) for line in text.splitlines()] == lines
    table = stage.get(path_of(day, ""), token, {"Accept": "text/csv"})
    assert table.headers["content-type"] == "text/csv"
    rows = list(csv.DictReader(io.StringIO(table.body.decode(), newline="")))
    payments = [row for row in rows if row["entry"] == "payment"]
    assert [f"{row['height']}-{row['index']}" for row in payments] == [x["place"] for x in lines]
    assert payments[0]["time"].endswith("+01:00")


def test_a_table_adds_up_and_says_what_there_was_before_and_after(
    stage: BooksStage, day: Everyday
) -> None:
    body = stage.get(path_of(day, "?format=csv&asset=usd"), stage.supervisor).body.decode()
    assert body.count("\r\n") == body.count("\n")
    opening, *payments, closing = csv.DictReader(io.StringIO(body, newline=""))
    assert (opening["entry"], opening["balance"]) == ("opening balance", "0.00")
    moved = sum(Decimal(row["amount"]) for row in payments)
    assert any(row["amount"].startswith("-") for row in payments)
    assert closing["balance"] == str(moved) == f"{day.town.balance(day.bob) / 100:.2f}"


def test_a_day_ends_where_the_next_one_begins(stage: BooksStage, day: Everyday) -> None:
    token = stage.bank(day.alice)
    base = f"/v1/accounts/{day.alice.account.hex()}/statement?period="
    first, second, third = (
        stage.get(f"{base}2026-01-{date:02}", token).document for date in (5, 6, 7)
    )
    assert len(first["lines"]) == 6
    assert second["first_height"] == first["last_height"] + 1
    for before, after in ((first, second), (second, third)):
        closing = [each["closing_minor"] for each in before["totals"]]
        assert closing == [each["opening_minor"] for each in after["totals"]]
    assert third["lines"] == []
    month = stage.get(f"{base}2026-01", token).document
    assert month["lines"] == first["lines"] + second["lines"]


def test_the_file_has_a_name_that_is_safe_everywhere(stage: BooksStage, day: Everyday) -> None:
    reply = stage.get(path_of(day, "?format=csv&period=2026-01"), stage.supervisor)
    name = f"statement-{day.bob.account.hex()[:12]}-2026-01.csv"
    assert reply.headers["content-disposition"] == f'attachment; filename="{name}"'
    bad = stage.get(path_of(day, '?format=csv&period=2026"%0d%0aX:1'), stage.supervisor)
    assert (bad.status, bad.code) == (400, "BAD_REQUEST")


@pytest.mark.parametrize(
    ("query", "sentence"),
    [
        ("?format=xls", "format must be one of json, csv, jsonl, xlsx."),
        ("?period=2026-13", "The period must be a year, a month or a day"),
        ("?period=2026&since=2026-01-01", "Specify the period in only one way"),
        ("?since=2026-01-02&until=2026-01-01", "`until` must not be earlier than `since`."),
        ("?first_height=5&last_height=3", "Invalid block range"),
    ],
)
def test_a_wrong_period_is_named(
    stage: BooksStage, day: Everyday, query: str, sentence: str
) -> None:
    reply = stage.get(path_of(day, query), stage.supervisor)
    assert (reply.status, reply.code) == (400, "BAD_REQUEST")
    assert sentence in reply.document["detail"]


def test_a_rejected_payment_keeps_its_amount(stage: BooksStage, day: Everyday) -> None:
    path = f"/v1/accounts/{day.alice.account.hex()}/statement?format=csv"
    body = stage.get(path, stage.bank(day.alice)).body.decode()
    rows = list(csv.DictReader(io.StringIO(body, newline="")))
    place = "{}-{}".format(*day.places["CAP_PER_PAYMENT"])
    (rejected,) = [row for row in rows if f"{row['height']}-{row['index']}" == place]
    assert (rejected["amount"], rejected["payment_amount"]) == ("0.00", "5000.01")


def test_a_workbook_has_the_rows_of_the_table(stage: BooksStage, day: Everyday) -> None:
    token = stage.bank(day.bob)
    reply = stage.get(path_of(day, "?format=xlsx"), token)
    assert reply.headers["content-disposition"].endswith('.xlsx"')
    (sheet,) = sheets_in(reply.body)
    table = csv.reader(io.StringIO(stage.get(path_of(day, "?format=csv"), token).body.decode()))
    head, *rows = sheet
    assert head[:2] == ["Entry", "Time"]
    assert len(rows) == len(list(table)) - 1


def test_statements_at_once_are_bounded(
    stage: BooksStage, day: Everyday, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bounds, "EXPORTS_PER_PRINCIPAL_MAX", 1)
    room = table_export.new_export_limiter()
    with (
        room.of("token:tester", 1),
        pytest.raises(Exception, match="Try again when one has finished"),
    ):
        room.of("token:tester", 1).__enter__()


def test_a_receipt_by_place_and_by_id_is_the_file_that_verifies(
    stage: BooksStage, day: Everyday
) -> None:
    place = "{}-{}".format(*day.places["SETTLED"])
    by_place = stage.get(f"/v1/receipts/{place}", stage.bank(day.alice))
    assert by_place.status == 200, by_place.body
    receipt = receipt_from_bytes(by_place.body)
    assert Verifier(day.town.genesis).receipt(receipt).ok
    path = f"/v1/receipts/{receipt.outcome.account.hex()}/{receipt.outcome.id.hex()}"
    assert stage.get(path, stage.bank(day.bob)).body == by_place.body
    assert stage.get(path, stage.customer(day.bob)).code == "FORBIDDEN"
    assert stage.get(path, stage.bank(day.carol)).code == "FOREIGN_ACCOUNT"
