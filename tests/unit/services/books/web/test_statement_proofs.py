"""If no proofs were collected for a past period, the statement page generates them and offers the
file.
"""

from collections.abc import Iterator

import pytest

from tallystick.network.proofs.statement_file import statement_from_bytes
from tallystick.network.proofs.statement_verifier import verify_statement
from tallystick.services.books.statements.historical_proofs.replay import generate_proofs
from tests.books.ledgers import ALDER, EverydayScenario, build_everyday_scenario
from tests.books.page_client import PageClient, PagesHarness


@pytest.fixture(scope="module")
def day() -> EverydayScenario:
    return build_everyday_scenario()


@pytest.fixture(scope="module")
def pages(
    day: EverydayScenario, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[PagesHarness]:
    with PagesHarness(tmp_path_factory.mktemp("books"), day.fake_ledger) as harness:
        yield harness


def test_statement_page_generates_proofs_for_past_day(
    pages: PagesHarness, day: EverydayScenario
) -> None:
    page_client = PageClient(pages).sign_in(pages.bank(day.alice))
    path = f"/accounts/{day.alice.account.hex()}/statement"
    page = page_client.open(f"{path}?period=2026-01-05")
    (link,) = page.links(f"{path}/proofs")
    assert "Generate proofs" in page_client.open(link).text
    assert page_client.send(link).status == 303
    assert "Replayed 0 of 14 blocks" in page_client.open(link).text
    pages.run(generate_proofs(pages.database, day.fake_ledger.genesis))
    (file,) = page_client.open(link).links(f"{path}/proven")
    statement = statement_from_bytes(page_client.download(file))
    assert verify_statement(statement, day.fake_ledger.genesis).ok


def test_proofs_require_completed_period_and_bank_token(
    pages: PagesHarness, day: EverydayScenario
) -> None:
    path = f"/accounts/{day.alice.account.hex()}/statement"
    bank = PageClient(pages).sign_in(pages.bank(day.alice))
    assert "With proofs" not in bank.open(f"{path}?period=2026-01").text
    assert "2026-01 has not ended yet" in bank.open(f"{path}/proofs?period=2026-01").text
    app = PageClient(pages).sign_in(pages.customer(day.alice))
    assert app.open(f"{path}/proofs?period=2026-01-05").status == 403


def test_feed_based_service_does_not_offer_historical_proofs(
    day: EverydayScenario, tmp_path
) -> None:
    path = f"/accounts/{day.alice.account.hex()}/statement"
    with PagesHarness(tmp_path, day.fake_ledger, banks=(str(ALDER),), feed=True) as pages:
        token = pages.bank(day.alice)
        page = PageClient(pages).sign_in(token).open(f"{path}/proofs?period=2026-01-05")
        reply = pages.get(f"/v1{path}/proven?period=2026-01-05", token)
    assert "cannot generate proofs" in page.text
    assert "Generate proofs" not in page.text
    assert b"cannot replay the ledger" in reply.body
