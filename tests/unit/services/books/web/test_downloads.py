"""A page's list can be downloaded as an Excel or CSV file with the same filters."""

import csv
import io
from collections.abc import Iterator

import pytest

from tests.books.ledgers import EverydayScenario, build_everyday_scenario
from tests.books.page_client import PageClient, PagesHarness
from tests.books.workbooks import read_sheets


@pytest.fixture(scope="module")
def day() -> EverydayScenario:
    return build_everyday_scenario()


@pytest.fixture(scope="module")
def harness(
    day: EverydayScenario, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[PagesHarness]:
    with PagesHarness(tmp_path_factory.mktemp("books"), day.fake_ledger) as running:
        yield running


@pytest.fixture(scope="module")
def treasurer(harness: PagesHarness, day: EverydayScenario) -> PageClient:
    return PageClient(harness).sign_in(harness.bank(day.alice))


def parse_csv_rows(content: bytes) -> list[dict[str, str]]:
    text = content.decode("utf-8")
    assert text.startswith("\ufeff"), "Excel reads other characters without it"
    return list(csv.DictReader(io.StringIO(text[1:], newline="")))


def test_payments_download_uses_page_filters(treasurer: PageClient) -> None:
    link = next(iter(treasurer.open("/payments?state=rejected&asset=USD").links("/payments/file")))
    rows = parse_csv_rows(treasurer.download(link.replace("xlsx", "csv")))
    assert {row["status"] for row in rows} == {"rejected"}
    assert "5000.01" in {row["amount"] for row in rows}
    assert all(row["why"] for row in rows)
    ((_, *sheet_rows),) = read_sheets(treasurer.download(link))
    assert len(sheet_rows) == len(rows)


def test_accounts_and_rule_changes_can_be_downloaded_for_given_day(
    treasurer: PageClient, harness: PagesHarness, day: EverydayScenario
) -> None:
    rows = parse_csv_rows(treasurer.download("/accounts/file?format=csv&day=2026-01-05"))
    alice_balances = {
        row["asset"]: row["balance"] for row in rows if row["account"] == day.alice.account.hex()
    }
    assert alice_balances["USD"] == "29984.99"
    assert parse_csv_rows(treasurer.download("/rules/file?format=csv")) == []
    ((header,),) = read_sheets(treasurer.download("/rules/file"))
    assert header[5:7] == ["Before", "After"]


def test_statement_csv_has_byte_order_mark_and_dates(
    treasurer: PageClient, day: EverydayScenario
) -> None:
    path = f"/accounts/{day.alice.account.hex()}/statement/file?format=csv&period=2026-01"
    rows = parse_csv_rows(treasurer.download(path))
    assert rows[3]["time"] == "2026-01-05 09:00:02"
    assert treasurer.open(f"{path}&decimal=maybe").status == 400
