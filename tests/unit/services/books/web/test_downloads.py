"""A page's list can be downloaded as an Excel or CSV file with the same filters."""

import csv
import io
from collections.abc import Iterator

import pytest

from tests.books.ledgers import Everyday, everyday
from tests.books.visitor import PagesStage, Visitor
from tests.books.workbooks import sheets_in


@pytest.fixture(scope="module")
def day() -> Everyday:
    return everyday()


@pytest.fixture(scope="module")
def stage(day: Everyday, tmp_path_factory: pytest.TempPathFactory) -> Iterator[PagesStage]:
    with PagesStage(tmp_path_factory.mktemp("books"), day.town) as running:
        yield running


@pytest.fixture(scope="module")
def treasurer(stage: PagesStage, day: Everyday) -> Visitor:
    return Visitor(stage).signed_in(stage.bank(day.alice))


def rows_of(content: bytes) -> list[dict[str, str]]:
    text = content.decode("utf-8")
    assert text.startswith("\ufeff"), "Excel reads other characters without it"
    return list(csv.DictReader(io.StringIO(text[1:], newline="")))


def test_payments_leave_with_the_filters_of_their_page(treasurer: Visitor) -> None:
    link = next(iter(treasurer.open("/payments?state=rejected&asset=USD").links("/payments/file")))
    rows = rows_of(treasurer.download(link.replace("xlsx", "csv")))
    assert {row["status"] for row in rows} == {"rejected"}
    assert "5000.01" in {row["amount"] for row in rows}
    assert all(row["why"] for row in rows)
    ((_, *same),) = sheets_in(treasurer.download(link))
    assert len(same) == len(rows)


def test_accounts_and_changes_of_rules_leave_as_they_were_on_a_day(
    treasurer: Visitor, stage: PagesStage, day: Everyday
) -> None:
    rows = rows_of(treasurer.download("/accounts/file?format=csv&day=2026-01-05"))
    alice = {row["asset"]: row["balance"] for row in rows if row["account"] == day.alice.account.hex()}  # fmt: skip
    assert alice["USD"] == "29984.99"
    assert rows_of(treasurer.download("/rules/file?format=csv")) == []
    ((head,),) = sheets_in(treasurer.download("/rules/file"))
    assert head[5:7] == ["Before", "After"]


def test_a_statement_for_people_has_a_byte_order_mark_and_dates(
    treasurer: Visitor, day: Everyday
) -> None:
    path = f"/accounts/{day.alice.account.hex()}/statement/file?format=csv&period=2026-01"
    rows = rows_of(treasurer.download(path))
    assert rows[3]["time"] == "2026-01-05 09:00:02"
    assert treasurer.open(f"{path}&decimal=maybe").status == 400
