"""Which ledger account a message pays, and whose account an order may debit."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from tallystick.network.iso20022.messages import iter_messages
from tallystick.network.iso20022.values import Agent
from tallystick.services.iso.messages.message_ids import derive_message_key
from tallystick.services.iso.payment.payment_routes import Route
from tallystick.services.iso.payment.routing import DirectoryRouter
from tallystick.services.personal_data.payee_directory import add_payees
from tallystick.services.personal_data.payee_entry import Payee
from tallystick.services.personal_data.tables import pair_with_key_database
from tallystick.services.personal_data.vault import open_vault
from tallystick.services.sql.connections import open_database
from tests.books.ledgers import ALDER, BIRCH, CEDAR, load_books
from tests.unit.network.iso20022.samples import (
    IBAN,
    UETR,
    account_xml,
    agent_xml,
    parse_single_message,
    sample_document,
)
from tests.unit.services.iso.delivery.conftest import fake_ledger

__all__ = ["fake_ledger"]

OWN_AGENT = Agent("BANKDEFF", None, None, None, None)
LISTED_IBAN = "FR1420041010050500013M02606"
"""Has its own ledger account at Birch."""
UNLISTED_IBAN, ITALIAN_IBAN = "FR7630006000011234567890189", "IT60X0542811101000000123456"
OTHER_GERMAN_IBAN = "DE02120300000000202051"
RETURNED_UETR = UETR.replace("3f", "4f")


@pytest.fixture
async def route_payee(fake_ledger, tmp_path):
    """Return a function that names the account that Alder pays for a message, or the reason."""
    roots = {
        "birch": fake_ledger.get_root_holder(BIRCH),
        "cedar": fake_ledger.get_root_holder(CEDAR),
        "customer": fake_ledger.open(BIRCH),
    }
    fake_ledger.seal(fake_ledger.make_issue(roots["birch"], 10_000_00, "EUR"))
    for id_ in (
        derive_message_key(parse_single_message(sample_document())),
        derive_message_key(parse_single_message(make_pacs004("BANKFRPP", RETURNED_UETR))),
    ):
        fake_ledger.seal(
            fake_ledger.make_transfer(
                roots["birch"], fake_ledger.get_root_holder(ALDER), 1250_75, "EUR", id_
            )
        )
    database = open_database(f"sqlite:///{tmp_path / 'books.sqlite'}")
    books = await load_books(database, fake_ledger)
    settings = SimpleNamespace(people_keys="sqlite:///keys.sqlite")
    vault = open_vault(settings, tmp_path / "books.toml")
    await database.write_durably(pair_with_key_database, vault)
    payees = [
        Payee("Birch", roots["birch"].account, bic="BANKFRPP"),
        Payee("Cedar", roots["cedar"].account, bic="BANKITMM"),
        Payee("Boulangerie Petit", roots["customer"].account, LISTED_IBAN),
    ]
    await database.write_durably(add_payees, vault, ALDER, payees, (), "test", 0)
    names = {holder.account: name for name, holder in roots.items()}

    async def resolve_payee(
        text: str, codes: dict[str, str] | None = None, own: Agent = OWN_AGENT
    ) -> str:
        message = next(iter_messages([text.encode()]))
        assert message.faults == ()
        router = DirectoryRouter(books, vault, ALDER, lambda: fake_ledger.now_ms, own, codes)
        (route,) = await router.resolve_routes([message])
        return names[route.payee] if isinstance(route, Route) else route.reason

    yield resolve_payee
    vault.close()
    await database.close()


def make_pacs004(instructed: str, uetr: str = UETR) -> str:
    return sample_document("pacs.004.001.10").replace("BANKFRPPXXX", instructed).replace(UETR, uetr)


def make_order(
    creditor_iban: str, agents: str = "", debtor_iban: str = IBAN, bank: str = "BANKDEFF"
) -> str:
    text = sample_document("pain.001.001.09").replace(
        account_xml("CdtrAcct"), account_xml("CdtrAcct", creditor_iban)
    )
    text = text.replace(account_xml("DbtrAcct"), account_xml("DbtrAcct", debtor_iban))
    text = text.replace("<BICFI>BANKDEFF</BICFI>", bank and f"<BICFI>{bank}</BICFI>")
    return text.replace("</Amt>", f"</Amt>{agents}")


async def test_interbank_messages_pay_instructed_agent(route_payee):
    for name, at_birch in (("pacs.008.001.08", "customer"), ("pacs.009.001.08", "birch")):
        expected = {
            "BANKFRPPXXX": at_birch,
            "BANKFRPP123": at_birch,
            "BANKITMM": "cedar",
            "TINYFRPP": "RC04",
            "BANKDEFF": at_birch,
        }
        actual = {
            bic: await route_payee(sample_document(name).replace("BANKFRPPXXX", bic))
            for bic in expected
        }
        assert actual == expected
    assert (
        await route_payee(
            sample_document()
            .replace(">BANKFRPP<", ">TINYFRPP<")
            .replace(LISTED_IBAN, UNLISTED_IBAN)
        )
        == "birch"
    )


async def test_return_goes_only_to_original_payer_bank(route_payee):
    assert await route_payee(make_pacs004("BANKFRPP")) == "birch"
    assert await route_payee(make_pacs004("BANKITMM")) == "AGNT"
    assert await route_payee(make_pacs004("BANKFRPP", RETURNED_UETR)) == "AG09"


async def test_order_routes_by_iban_branch_bank_code_or_intermediary(route_payee):
    birch = agent_xml("CdtrAgt", "BANKFRPP")
    assert await route_payee(make_order(LISTED_IBAN)) == "customer"
    assert (
        await route_payee(make_order(UNLISTED_IBAN, agent_xml("CdtrAgt", "BANKFRPP123"))) == "birch"
    )
    assert await route_payee(make_order(UNLISTED_IBAN)) == "RC07"
    assert await route_payee(make_order(UNLISTED_IBAN), {"FR30006": "BANKFRPP"}) == "birch"
    assert await route_payee(make_order(ITALIAN_IBAN), {"IT05428": "BANKITMM"}) == "cedar"
    assert (
        await route_payee(make_order(LISTED_IBAN, agent_xml("IntrmyAgt1", "BANKITMM") + birch))
        == "cedar"
    )
    assert (
        await route_payee(make_order(UNLISTED_IBAN, agent_xml("IntrmyAgt1", "TINYFRPP") + birch))
        == "birch"
    )


async def test_order_debiting_another_banks_account_is_refused(route_payee):
    own_code = {"DE37040044": "BANKDEFF"}
    assert await route_payee(make_order(LISTED_IBAN, bank="BANKDEFF500")) == "customer"
    assert await route_payee(make_order(LISTED_IBAN, bank=""), own_code) == "customer"
    assert await route_payee(make_order(LISTED_IBAN, bank="BANKITMM")) == "AGNT"
    assert await route_payee(make_order(LISTED_IBAN, debtor_iban=ITALIAN_IBAN, bank="")) == "AC02"
    assert (
        await route_payee(
            make_order(LISTED_IBAN, debtor_iban=ITALIAN_IBAN), {"IT05428": "BANKDEFF"}
        )
        == "customer"
    )
    assert (
        await route_payee(make_order(LISTED_IBAN, debtor_iban=OTHER_GERMAN_IBAN, bank=""), own_code)
        == "AC02"
    )
    french = replace(OWN_AGENT, bic="MINEFRPP")
    assert (
        await route_payee(make_order(LISTED_IBAN, debtor_iban=LISTED_IBAN, bank=""), own=french)
        == "AC02"
    )


async def test_order_to_own_hub_customer_is_not_blamed_on_an_unknown_bank(route_payee):
    for bic, reason in ("BANKDEFFXXX", "AG01"), ("NEWBDEFF", "RC04"):
        assert await route_payee(make_order(OTHER_GERMAN_IBAN, agent_xml("CdtrAgt", bic))) == reason
