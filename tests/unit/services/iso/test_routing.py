"""Which ledger account a message pays, and whose account an order may debit."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from tallystick.network.iso20022.messages import read_in_parts
from tallystick.network.iso20022.values import Agent
from tallystick.services.books.database import open_database
from tallystick.services.iso.message_ids import key_of
from tallystick.services.iso.payment_routes import Route
from tallystick.services.iso.routing import DirectoryRouter
from tallystick.services.personal_data.payee_directory import add
from tallystick.services.personal_data.payee_entry import Payee
from tallystick.services.personal_data.tables import bind
from tallystick.services.personal_data.vault import open_vault
from tests.books.ledgers import ALDER, BIRCH, CEDAR, filled_books
from tests.unit.network.iso20022.samples import IBAN, UETR, account, agent, document, one
from tests.unit.services.iso.interbank.conftest import town

__all__ = ["town"]

OWN = Agent("BANKDEFF", None, None, None, None)
LISTED = "FR1420041010050500013M02606"
"""Has its own ledger account at Birch."""
UNLISTED, ITALIAN = "FR7630006000011234567890189", "IT60X0542811101000000123456"
OTHER_GERMAN = "DE02120300000000202051"
RETURNED = UETR.replace("3f", "4f")


@pytest.fixture
async def paid(town, tmp_path):
    """Return a function that names the account that Alder pays for a message, or the reason."""
    roots = {"birch": town.root(BIRCH), "cedar": town.root(CEDAR), "customer": town.open(BIRCH)}
    town.seal(town.issues(roots["birch"], 10_000_00, "EUR"))
    for id_ in (key_of(one(document())), key_of(one(pacs004("BANKFRPP", RETURNED)))):
        town.seal(town.pays(roots["birch"], town.root(ALDER), 1250_75, "EUR", id_))
    database = open_database(f"sqlite:///{tmp_path / 'books.sqlite'}")
    books = await filled_books(database, town)
    settings = SimpleNamespace(people_keys="sqlite:///keys.sqlite")
    vault = open_vault(settings, tmp_path / "books.toml")
    await database.keep(bind, vault)
    payees = [
        Payee("Birch", roots["birch"].account, bic="BANKFRPP"),
        Payee("Cedar", roots["cedar"].account, bic="BANKITMM"),
        Payee("Boulangerie Petit", roots["customer"].account, LISTED),
    ]
    await database.keep(add, vault, ALDER, payees, (), "test", 0)
    names = {holder.account: name for name, holder in roots.items()}

    async def paid(text: str, codes: dict[str, str] | None = None, own: Agent = OWN) -> str:
        message = next(read_in_parts([text.encode()]))
        assert message.faults == ()
        routing = DirectoryRouter(books, vault, ALDER, lambda: town.now_ms, own, codes)
        (route,) = await routing.routes([message])
        return names[route.payee] if isinstance(route, Route) else route.reason

    yield paid
    vault.close()
    await database.close()


def pacs004(instructed: str, uetr: str = UETR) -> str:
    return document("pacs.004.001.10").replace("BANKFRPPXXX", instructed).replace(UETR, uetr)


def order(to: str, agents: str = "", debited: str = IBAN, bank: str = "BANKDEFF") -> str:
    text = document("pain.001.001.09").replace(account("CdtrAcct"), account("CdtrAcct", to))
    text = text.replace(account("DbtrAcct"), account("DbtrAcct", debited))
    text = text.replace("<BICFI>BANKDEFF</BICFI>", bank and f"<BICFI>{bank}</BICFI>")
    return text.replace("</Amt>", f"</Amt>{agents}")


async def test_the_instructed_agent_is_paid_in_every_message_between_banks(paid):
    for name, at_birch in (("pacs.008.001.08", "customer"), ("pacs.009.001.08", "birch")):
        expected = {
            "BANKFRPPXXX": at_birch,
            "BANKFRPP123": at_birch,
            "BANKITMM": "cedar",
            "TINYFRPP": "RC04",
            "BANKDEFF": at_birch,
        }
        found = {bic: await paid(document(name).replace("BANKFRPPXXX", bic)) for bic in expected}
        assert found == expected
    assert await paid(document().replace(">BANKFRPP<", ">TINYFRPP<").replace(LISTED, UNLISTED)) == "birch"  # fmt: skip


async def test_a_return_goes_only_to_the_bank_that_paid(paid):
    assert await paid(pacs004("BANKFRPP")) == "birch"
    assert await paid(pacs004("BANKITMM")) == "AGNT"
    assert await paid(pacs004("BANKFRPP", RETURNED)) == "AG09"


async def test_an_order_finds_its_bank_by_iban_branch_bank_code_or_intermediary(paid):
    birch = agent("CdtrAgt", "BANKFRPP")
    assert await paid(order(LISTED)) == "customer"
    assert await paid(order(UNLISTED, agent("CdtrAgt", "BANKFRPP123"))) == "birch"
    assert await paid(order(UNLISTED)) == "RC07"
    assert await paid(order(UNLISTED), {"FR30006": "BANKFRPP"}) == "birch"
    assert await paid(order(ITALIAN), {"IT05428": "BANKITMM"}) == "cedar"
    assert await paid(order(LISTED, agent("IntrmyAgt1", "BANKITMM") + birch)) == "cedar"
    assert await paid(order(UNLISTED, agent("IntrmyAgt1", "TINYFRPP") + birch)) == "birch"


async def test_an_order_that_debits_another_banks_account_is_refused(paid):
    own_code = {"DE37040044": "BANKDEFF"}
    assert await paid(order(LISTED, bank="BANKDEFF500")) == "customer"
    assert await paid(order(LISTED, bank=""), own_code) == "customer"
    assert await paid(order(LISTED, bank="BANKITMM")) == "AGNT"
    assert await paid(order(LISTED, debited=ITALIAN, bank="")) == "AC02"
    assert await paid(order(LISTED, debited=ITALIAN), {"IT05428": "BANKDEFF"}) == "customer"
    assert await paid(order(LISTED, debited=OTHER_GERMAN, bank=""), own_code) == "AC02"
    french = replace(OWN, bic="MINEFRPP")
    assert await paid(order(LISTED, debited=LISTED, bank=""), own=french) == "AC02"
