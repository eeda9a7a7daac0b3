"""If no proofs were collected for a past period, the statement page generates them and offers the
file.
"""

from collections.abc import Iterator

import pytest

from tallystick.network.proofs.statement_file import statement_from_bytes
from tallystick.network.proofs.statement_verifier import verify_statement
from tallystick.services.books.historical_proofs.replay import make_proofs
from tests.books.ledgers import Everyday, everyday
from tests.books.visitor import PagesStage, Visitor


@pytest.fixture(scope="module")
def day() -> Everyday:
    return everyday()


@pytest.fixture(scope="module")
def stage(day: Everyday, tmp_path_factory: pytest.TempPathFactory) -> Iterator[PagesStage]:
    with PagesStage(tmp_path_factory.mktemp("books"), day.town) as running:
        yield running


def test_a_past_day_gets_its_proofs_from_its_page(stage: PagesStage, day: Everyday) -> None:
    visitor = Visitor(stage).signed_in(stage.bank(day.alice))
    path = f"/accounts/{day.alice.account.hex()}/statement"
    page = visitor.open(f"{path}?period=2026-01-05")
    (link,) = page.links(f"{path}/proofs")
    assert "Generate proofs" in visitor.open(link).text
    assert visitor.send(link).status == 303
    assert "Replayed 0 of 5 blocks" in visitor.open(link).text
    stage.run(make_proofs(stage.database, day.town.genesis))
    (file,) = visitor.open(link).links(f"{path}/proven")
    statement = statement_from_bytes(visitor.download(file))
    assert verify_statement(statement, day.town.genesis).ok


def test_what_is_not_over_yet_has_no_proofs_and_customers_ask_their_bank(
    stage: PagesStage, day: Everyday
) -> None:
    path = f"/accounts/{day.alice.account.hex()}/statement"
    bank = Visitor(stage).signed_in(stage.bank(day.alice))
    assert "With proofs" not in bank.open(f"{path}?period=2026-01").text
    assert "2026-01 has not ended yet" in bank.open(f"{path}/proofs?period=2026-01").text
    app = Visitor(stage).signed_in(stage.customer(day.alice))
    assert app.open(f"{path}/proofs?period=2026-01-05").status == 403
