"""The directory, earlier decisions and signed exemptions spare officers only the intended hits."""

import pytest
from msgspec.structs import replace

from tallystick.services.compliance.screening.hits import ScreenedParty
from tallystick.services.fraud.screening.entries import ListEntry, SanctionsList
from tallystick.services.fraud.screening.hit_alerts import Finding, record_findings
from tallystick.services.fraud.screening.list_import import import_list
from tallystick.services.iso.screening.customer_sides import mark_customers
from tallystick.services.iso.screening.eea_instant import mark_eea_instant
from tallystick.services.iso.screening.named_parties import extract_parties
from tests.books.hub_customers import BAKER, ERIKA, MAX, make_order
from tests.books.ledgers import ALDER
from tests.unit.services.fraud.screening.review_desk import OLGA, OMAR, OTHERS, desk
from tests.unit.services.fraud.screening.screening_bank import VARNIK
from tests.unit.services.fraud.screening.screening_requests import bank, parties

__all__ = ["bank", "desk", "parties"]  # fixtures

NAMESAKE = "Oskel Varnik", ERIKA[1]
LISTED = "Zandovar", BAKER[1]


async def find_hits(bank, debtor, creditor, *others, records=False, **options):
    """Return the roles of a payment's parties that have an uncleared match."""
    message, screener = make_order(debtor, 1, creditor).message, bank.screener
    named = mark_customers(message.name, (*extract_parties(message.canonical), *others), **options)
    named = mark_eea_instant(named, message.canonical, "EUR", "BANKDEFF")
    lists = screener.lists[ALDER]
    expanded = lists.expand_free_text_parties(named)
    evidence = await screener.matcher.match_parties(ALDER, lists, expanded, True)
    findings = [Finding(ALDER, *match, None) for match in evidence.matches.items()]
    if records:
        await bank.database.write(record_findings, bank.vault, findings, 1)
    states = await bank.database.read(screener.read_party_states, findings)
    return sorted(party.role for party in states if states[party] != "cleared")


async def test_directory_details_need_the_own_side_the_account_and_the_name(bank, parties):
    await bank.publish_list(VARNIK)
    await bank.name(parties.gateway, *NAMESAKE, birth_date="1988-07-07")
    await bank.name(parties.birch, NAMESAKE[0], BAKER[1], birth_date="1988-07-07")
    for name in ("Oskel Varnik", "Varnik, Oskel", "Herr Oskel Varnik"):
        assert await find_hits(bank, (name, ERIKA[1]), BAKER) == []
    assert await find_hits(bank, BAKER, NAMESAKE, is_incoming=True) == []
    assert await find_hits(bank, NAMESAKE, MAX, is_incoming=True) == ["debtor"]
    assert await find_hits(bank, NAMESAKE, NAMESAKE, is_incoming=True) == ["debtor, creditor"]
    for debtor in ("Oskel Varnick", ERIKA[1]), (NAMESAKE[0], MAX[1]), (NAMESAKE[0], BAKER[1]):
        assert await find_hits(bank, debtor, BAKER) == ["debtor"]
    await bank.publish_list(replace(VARNIK, identifiers=(ERIKA[1],)))
    assert await find_hits(bank, NAMESAKE, BAKER) == ["debtor"]


async def test_details_that_are_added_later_lift_no_hit(bank, parties):
    await bank.publish_list(VARNIK)
    assert await find_hits(bank, NAMESAKE, BAKER, records=True) == ["debtor"]
    await bank.name(parties.gateway, *NAMESAKE, birth_date="1988-07-07")
    assert await find_hits(bank, NAMESAKE, BAKER) == ["debtor"]


async def test_clearance_of_a_directory_entry_covers_the_customers_messages(bank, parties):
    await bank.publish_list(VARNIK)
    await bank.name(parties.gateway, *NAMESAKE, birth_date="1961-07-07")
    await bank.run_until_idle()
    assert await find_hits(bank, NAMESAKE, BAKER, records=True) == ["debtor"]
    assert len(await bank.read_alerts()) == 1
    await bank.clear_latest_hit()
    assert await find_hits(bank, NAMESAKE, BAKER) == []


def test_own_customer_of_a_return_is_that_of_its_original():
    original = extract_parties(make_order(ERIKA, 1, BAKER).message.canonical)
    for is_incoming, customer in (True, ERIKA), (False, BAKER):
        marked = mark_customers("pacs.004.001.09", (), original, is_incoming=is_incoming)
        assert [party.name for party in marked if party.is_own] == [customer[0]]


async def test_clearance_covers_other_spellings_and_a_new_entry_id(bank):
    await bank.publish_list(VARNIK)
    await find_hits(bank, MAX, NAMESAKE, records=True)
    await bank.clear_latest_hit()
    assert await find_hits(bank, MAX, ("Dr. VARNIK, Óskel", ERIKA[1])) == []
    assert await find_hits(bank, MAX, ("Oskel Varnick", ERIKA[1])) == ["creditor"]
    assert await find_hits(bank, MAX, ("Varnik, Oskel", BAKER[1])) == ["creditor"]
    for changes in {}, {"aliases": ("Oz Varn",)}, {"nationalities": ("FR",)}:
        await bank.publish_list(replace(VARNIK, id="Q70", **changes))
        assert await find_hits(bank, MAX, NAMESAKE) == (["creditor"] if changes else [])


async def test_exemption_applies_only_while_it_is_signed_and_the_customer_is_clear(desk):
    async def pay(debtor=ERIKA, *others):
        return await find_hits(bank, debtor, LISTED, *others, is_instant=True)

    bank = desk.bank
    await bank.name(desk.parties.gateway, *ERIKA)
    await desk.set_up(exempt_lists=["test"])
    await desk.approve(OLGA)
    assert await pay() == ["creditor"]
    await desk.approve(OMAR)
    assert await pay() == []
    assert await find_hits(bank, LISTED, ERIKA, is_incoming=True, is_instant=True) == []
    assert await find_hits(bank, ERIKA, LISTED) == ["creditor"]
    assert await pay(MAX) == await pay((MAX[0], ERIKA[1])) == ["creditor"]
    assert await pay(ERIKA, ScreenedParty("Quarnwick", "ultimate debtor")) == ["ultimate debtor"]
    await bank.publish_list(VARNIK, *OTHERS, ListEntry("9", "person", ERIKA[0]))
    assert await pay() == ["creditor", "debtor"]


@pytest.mark.parametrize("cause", ["other list", "own hit", "creditor's hit", "withdrawn"])
async def test_exemption_leaves_other_controls_in_force(desk, cause):
    bank = desk.bank
    await bank.name(desk.parties.gateway, *ERIKA)
    await desk.set_up(exempt_lists=["test"])
    await desk.approve()
    if cause == "other list":
        await desk.write(import_list, ALDER, "un", SanctionsList(tuple(OTHERS)), 1)
        await bank.screener.reload_lists()
    elif cause == "withdrawn":
        await desk.set_up()
    else:
        await find_hits(bank, MAX, NAMESAKE if cause == "own hit" else LISTED, records=True)
    assert await find_hits(bank, ERIKA, LISTED, is_instant=True) == ["creditor"]
