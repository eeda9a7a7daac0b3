"""The free text and the countries of a gateway's messages are screened."""

import pytest

from tallystick.common.errors import OperationalError
from tallystick.network.iso20022.messages import iter_messages
from tallystick.services.compliance.screening.lists import EMBARGO_LIST
from tallystick.services.fraud.screening.administration import read_bank_status
from tallystick.services.fraud.screening.embargoes import read_embargoes, replace_embargoes
from tallystick.services.fraud.screening.entries import ListEntry
from tallystick.services.fraud.screening.free_text import PhraseFinder
from tallystick.services.iso.screening.named_parties import extract_parties
from tests.books.ledgers import ALDER
from tests.unit.network.iso20022.samples import sample_document
from tests.unit.services.fraud.screening.screening_bank import VARNIK
from tests.unit.services.fraud.screening.screening_requests import (
    CREDITOR_IBAN,
    bank,
    parties,
    request_screening,
)

__all__ = ["bank", "parties"]

ENTRIES = (
    ListEntry("1", "person", "VARNIK, Oskel Yurievich"),
    ListEntry("2", "organization", "Bank of Drovenhal Ltd", identifiers=("DROVFRPP",)),
    ListEntry("3", "organization", "Quorvex S.A.", aliases=("RENT",)),
    ListEntry("4", "vessel", "HARVEST"),
)


@pytest.mark.parametrize(
    ("text", "phrases"),
    [
        ("Invoice 17 for Oskel Varnik, March", ["Oskel Varnik"]),
        ("/RFB/VARNIK/OSKEL/YURIEVICH/17", ["VARNIK/OSKEL/YURIEVICH"]),
        ("b/o Mr Oskel Y. Warnik", ["Oskel Y. Warnik"]),
        ("для Оскел Варник", ["Оскел Варник"]),
        ("via bank of drovenhal ltd.", ["bank of drovenhal"]),
        ("onward to DROVFRPPXXX", ["DROVFRPPXXX"]),
        ("goods from Quorvex", ["Quorvex"]),
        ("Rent and harvest bonus for Oskel, bank fees", []),
        ("Oskel Oskel", []),
        ("", []),
    ],
)
def test_listed_names_are_found_in_free_text(text, phrases):
    assert PhraseFinder(ENTRIES).find_phrases(text) == phrases


async def screen_message(bank, parties, old: str = "", new: str = "") -> bool | None:
    await request_screening(bank, parties, sample_document().replace(old, new))
    await bank.run_until_idle()
    return await bank.is_hit(parties.gateway, parties.birch)


async def test_sanctioned_name_in_remittance_text_creates_one_hit_until_cleared(bank, parties):
    await bank.publish_list(VARNIK)
    assert await screen_message(bank, parties) is False
    for number in (1, 2):
        assert await screen_message(bank, parties, "2026-117", f"{number} for Oskel Varnik")
    details = [details for _, details in await bank.read_alerts()]
    assert len({alert.hit for alert in details}) == 1
    assert details[0].screened_name == "Oskel Varnik"
    assert ("Role", "remittance text") in details[0].facts
    await bank.clear_latest_hit()
    assert await screen_message(bank, parties, "2026-117", "3 for Oskel Varnik") is False


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("<Ctry>FR</Ctry>", "<Ctry>KP</Ctry>"),
        ("<Ctry>FR</Ctry></PstlAdr>", "<Ctry>FR</Ctry></PstlAdr><CtryOfRes>KP</CtryOfRes>"),
        ("<BICFI>BANKFRPP</BICFI>", "<BICFI>BANKKPPY</BICFI>"),
        (CREDITOR_IBAN, "BY13NBRB3600900000002Z00AB00"),
    ],
)
async def test_party_in_embargoed_country_is_a_hit(bank, parties, old, new):
    await bank.database.write_durably(replace_embargoes, ALDER, ["kp, by"], 1)
    await bank.publish_list(VARNIK)
    assert await screen_message(bank, parties) is False
    assert await screen_message(bank, parties, old, new)
    await bank.remove_list(EMBARGO_LIST)
    await bank.screener.reload_lists()
    assert await screen_message(bank, parties, old, new) is False


@pytest.mark.parametrize(
    ("line", "locations"),
    [
        ("Nampo, North Korea", ("DE", "KP")),
        ("IRAN", ("DE", "IR")),
        ("Pierre, SD", ("DE",)),
        ("Tehran Iran 11369", ("DE", "IR")),
        ("Nampo North Korea", ("DE", "KP")),
        ("Rue du Col", ("DE",)),
    ],
)
def test_country_is_detected_at_end_of_unstructured_address(line, locations):
    address = "<TwnNm>Bonn</TwnNm><Ctry>DE</Ctry>", f"<AdrLine>{line}</AdrLine>"
    order = next(iter_messages([sample_document("pain.001.001.03").replace(*address).encode()]))
    roles = {party.role: party for party in extract_parties(order.canonical)}
    assert roles["creditor"].locations == locations


async def test_payments_are_not_cleared_by_embargo_list_without_sanctions_list(bank, parties):
    await bank.database.write_durably(replace_embargoes, ALDER, ["KP"], 1)
    await bank.screener.reload_lists()
    assert await screen_message(bank, parties) is None
    assert "No list" in (await bank.database.read(read_bank_status, ALDER)).describe_problem(0)


async def test_invalid_country_leaves_embargoes_unchanged(bank):
    await bank.database.write_durably(replace_embargoes, ALDER, ["KP", "IR"], 1)
    with pytest.raises(OperationalError, match="country code: IRAN, UK"):
        await bank.database.write_durably(replace_embargoes, ALDER, ["UK", "Iran"], 2)
    assert await bank.database.read(read_embargoes, ALDER) == ["IR", "KP"]
