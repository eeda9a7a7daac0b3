"""Exported files open in LibreOffice with correct number, date and text cells, including in a
German locale.
"""

import csv
import io
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tallystick.services.books.store import payment_references
from tests.books.ledgers import Everyday, everyday
from tests.books.visitor import PagesStage, Visitor
from tests.books.workbooks import GERMAN, Cell, opened

pytestmark = pytest.mark.campaign

REFERENCE = "Müller, Miete; =1+1"


@pytest.fixture(scope="module")
def soffice() -> str:
    found = shutil.which("soffice")
    if found is None:
        pytest.skip("no LibreOffice is installed (on Debian: apt-get install libreoffice-calc)")
    return found


@pytest.fixture(scope="module")
def day() -> Everyday:
    return everyday()


@pytest.fixture(scope="module")
def treasurer(day: Everyday, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Visitor]:
    with PagesStage(tmp_path_factory.mktemp("books"), day.town) as stage:
        visitor = Visitor(stage).signed_in(stage.bank(day.alice))
        place = "{}-{}".format(*day.places["CAP_PER_PAYMENT"])
        paid = stage.get(f"/v1/payments/{place}", stage.bank(day.alice)).document
        named = [((day.alice.account, bytes.fromhex(paid["id"])), REFERENCE)]
        stage.run(stage.database.keep(payment_references.store_references, stage.vault, named, 1))
        yield visitor


@pytest.mark.parametrize("form", ["xlsx", "csv"])
def test_a_statement_opens_with_german_settings(
    treasurer: Visitor, day: Everyday, soffice: str, tmp_path: Path, form: str
) -> None:
    path = f"/accounts/{day.alice.account.hex()}/statement/file?period=2026-01&format={form}"
    file = tmp_path / f"statement.{form}"
    file.write_bytes(treasurer.download(path, Accept_Language="de-DE,de;q=0.9"))
    head, *rows = opened(soffice, file, GERMAN if form == "csv" else "")
    names = [cell.value for cell in head]
    at = {name: names.index(name) for name in names if name}
    reference, amount, time, account = (
        at[each]
        for each in (
            ("Reference", "Payment amount", "Time", "Account")
            if form == "xlsx"
            else ("reference", "payment_amount", "time", "account")
        )
    )
    (rejected,) = [row for row in rows if "Müller" in row[reference].value]
    assert rejected[reference].value.replace("'", "") == REFERENCE
    assert rejected[amount] == Cell("float", "5000.01")
    assert (rejected[time].kind, rejected[time].value[:10]) == ("date", "2026-01-06")
    assert rejected[account] == Cell("string", day.alice.account.hex())
    assert not [cell for row in rows for cell in row if cell.formula]
    kinds = {row[at["Balance" if form == "xlsx" else "balance"]].kind for row in rows}
    assert kinds == {"float"}


def test_the_plain_table_for_programs_stays_what_it_was(treasurer: Visitor, day: Everyday) -> None:
    stage = treasurer.stage
    path = f"/v1/accounts/{day.alice.account.hex()}/statement?format=csv"
    text = stage.get(path, stage.bank(day.alice), {"Accept-Language": "de"}).body.decode()
    first, *_ = csv.DictReader(io.StringIO(text, newline=""))
    assert (first["entry"], first["balance"]) == ("opening balance", "0.00")
