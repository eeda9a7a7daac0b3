"""Exported files open in LibreOffice with correct number, date and text cells, including in a
German locale.
"""

import csv
import io
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tallystick.services.database.store import payment_references
from tests.books.ledgers import EverydayScenario, build_everyday_scenario
from tests.books.page_client import PageClient, PagesHarness
from tests.books.workbooks import GERMAN_CSV_FILTER, Cell, read_with_libreoffice

REFERENCE = "Müller, Miete; =1+1"


@pytest.fixture(scope="module")
def soffice() -> str:
    executable = shutil.which("soffice")
    if executable is None:
        pytest.skip("no LibreOffice is installed (on Debian: apt-get install libreoffice-calc)")
    return executable


@pytest.fixture(scope="module")
def scenario() -> EverydayScenario:
    return build_everyday_scenario()


@pytest.fixture(scope="module")
def treasurer(
    scenario: EverydayScenario, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[PageClient]:
    with PagesHarness(tmp_path_factory.mktemp("books"), scenario.fake_ledger) as harness:
        page_client = PageClient(harness).sign_in(harness.bank(scenario.alice))
        place = "{}-{}".format(*scenario.places["CAP_PER_PAYMENT"])
        payment = harness.get(f"/v1/payments/{place}", harness.bank(scenario.alice)).document
        references = [((scenario.alice.account, bytes.fromhex(payment["id"])), REFERENCE)]
        harness.run(
            harness.database.write_durably(
                payment_references.store_references, harness.vault, references, 1
            )
        )
        yield page_client


@pytest.mark.parametrize("form", ["xlsx", "csv"])
def test_statement_opens_with_german_settings(
    treasurer: PageClient, scenario: EverydayScenario, soffice: str, tmp_path: Path, form: str
) -> None:
    path = f"/accounts/{scenario.alice.account.hex()}/statement/file?period=2026-01&format={form}"
    file = tmp_path / f"statement.{form}"
    file.write_bytes(treasurer.download(path, Accept_Language="de-DE,de;q=0.9"))
    header, *rows = read_with_libreoffice(soffice, file, GERMAN_CSV_FILTER if form == "csv" else "")
    names = [cell.value for cell in header]
    column_by_name = {name: names.index(name) for name in names if name}
    reference_column, amount_column, time_column, account_column = (
        column_by_name[column_name]
        for column_name in (
            ("Reference", "Payment amount", "Time", "Account")
            if form == "xlsx"
            else ("reference", "payment_amount", "time", "account")
        )
    )
    (rejected,) = [row for row in rows if "Müller" in row[reference_column].value]
    assert rejected[reference_column].value.replace("'", "") == REFERENCE
    assert rejected[amount_column] == Cell("float", "5000.01")
    assert (rejected[time_column].kind, rejected[time_column].value[:10]) == ("date", "2026-01-06")
    assert rejected[account_column] == Cell("string", scenario.alice.account.hex())
    assert not [cell for row in rows for cell in row if cell.formula]
    kinds = {row[column_by_name["Balance" if form == "xlsx" else "balance"]].kind for row in rows}
    assert kinds == {"float"}


def test_api_csv_ignores_reader_language(treasurer: PageClient, scenario: EverydayScenario) -> None:
    harness = treasurer.harness
    path = f"/v1/accounts/{scenario.alice.account.hex()}/statement?format=csv"
    text = harness.get(path, harness.bank(scenario.alice), {"Accept-Language": "de"}).body.decode()
    first_row, *_ = csv.DictReader(io.StringIO(text, newline=""))
    assert (first_row["entry"], first_row["balance"]) == ("opening balance", "0.00")
