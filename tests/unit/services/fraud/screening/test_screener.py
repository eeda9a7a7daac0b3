"""A bank screens its directory and its messages, remembers decisions, and can erase a hit."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace
from prometheus_client import CollectorRegistry, generate_latest
from sqlalchemy import select, update
from structlog.testing import capture_logs

from tallystick.cli.record_kinds import KINDS
from tallystick.network.iso20022.messages import read_in_parts
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.services.books.database import open_database
from tallystick.services.books.erasure import delete_records, erase
from tallystick.services.books.store import screening_hits
from tallystick.services.books.store.case_tables import ACCESS_LOG
from tallystick.services.books.store.screening_lists import require_imports
from tallystick.services.books.store.screening_requests import incoming_key, outgoing_key
from tallystick.services.books.store.screening_tables import BLOCKED, HITS, LISTS, REQUESTS
from tallystick.services.fraud.screening import rescreening
from tallystick.services.fraud.screening.administration import bank_status
from tallystick.services.fraud.screening.entries import ListEntry, SanctionsList
from tallystick.services.fraud.screening.list_import import import_list, remove_list
from tallystick.services.iso.data_subjects import data_subjects_of
from tallystick.services.iso.named_parties import parties_in
from tallystick.services.iso.screening import MessageScreening, MessageToScreen
from tallystick.services.personal_data import payee_directory
from tallystick.services.personal_data.record_kinds import DataSubject
from tests.books.ledgers import ALDER, BIRCH, Town
from tests.unit.network.iso20022.samples import agent, document, one, party
from tests.unit.services.fraud.screening.screening_bank import (
    VARNIK,
    blocked_payments,
    screening_bank,
)

CREDITOR_IBAN = "FR1420041010050500013M02606"
OTHER = ListEntry("8", "organization", "Brineholm Bank", identifiers=("BRINFRPP",))


@pytest.fixture(scope="module")
def people():
    town = Town()
    own, (payee, twin) = town.open(ALDER), (town.open(BIRCH), town.open(BIRCH))
    roots = {"gateway": town.root(ALDER), "birch": town.root(BIRCH)}
    return SimpleNamespace(town=town, own=own, payee=payee, twin=twin, **roots)


@pytest.fixture
async def bank(people, tmp_path):
    database = open_database(f"sqlite:///{tmp_path / 'books.sqlite'}")
    async with screening_bank(database, people.town, tmp_path) as opened:
        yield opened
    await database.close()


async def send(bank, people, text: str, position: int | None = None) -> None:
    """Request the screening of a message as the gateway does."""
    message, account = one(text), people.gateway.account
    (subjects,) = data_subjects_of(bank.vault, [(message.content, message.canonical)], {})
    key = outgoing_key(account, bytes(32)) if position is None else incoming_key(position)
    until_ms = people.town.now_ms if position is None else 0
    request = MessageToScreen(message.canonical, subjects, key, account, position, until_ms)
    await MessageScreening(bank.database, bank.vault, ALDER, lambda: 0).request([request])


async def rows(bank, table) -> list:
    return await bank.database.read(lambda connection: connection.execute(select(table)).all())


async def test_a_cleared_namesake_pays_until_the_entry_or_the_name_changes(
    people, database, tmp_path
):
    async with screening_bank(database, people.town, tmp_path) as bank:
        await bank.name(people.payee, "Oskel Varnik", CREDITOR_IBAN)
        await bank.name(people.twin, "Oskel Varnik", "DE02120300000000202051")
        assert await bank.is_hit(people.own, people.payee) is None  # no list, so no result
        await bank.publish(VARNIK)
        assert await bank.is_hit(people.own, people.payee)
        ((alert, details),) = await bank.alerts()
        assert (alert.account, alert.title) == (people.own.account, "test")
        assert ("test 7: Dates of birth", "1961") in details.facts
        (blocked,) = await database.read(blocked_payments, bytes.fromhex(details.hit))
        assert (blocked.digest, blocked.amount_minor) == (alert.digest, 500)
        with pytest.raises(Refused):
            await database.keep(screening_hits.clear_hit, BIRCH, details.hit, 2)
        await bank.clear_latest()
        bank.restart()
        await bank.publish(VARNIK, OTHER)
        assert await bank.is_hit(people.own, people.payee) is False
        assert await bank.is_hit(people.own, people.twin)
        await bank.publish(replace(VARNIK, birth_dates=("1975",)))
        assert await bank.is_hit(people.own, people.payee)
        await bank.clear_latest()
        await bank.name(people.payee, "Oskel Varnick", CREDITOR_IBAN)
        assert await bank.is_hit(people.own, people.payee)
        await send(bank, people, document(), position=5)
        await bank.settle()
        assert await rows(bank, REQUESTS) != []


async def test_a_list_change_and_a_new_entry_are_screened_once(bank, people, monkeypatch):
    monkeypatch.setattr(rescreening, "PAGE", 1)
    await bank.name(people.own, "Oskel Varnik")
    await bank.name(people.twin, "Marta Quill")
    await bank.name(people.payee, "Oskel Varnik", bank=BIRCH)
    await bank.publish(OTHER)
    await bank.settle()
    assert await bank.alerts() == []
    await bank.publish(OTHER, VARNIK)
    await bank.settle()
    await bank.name(people.payee, "Brineholm Bank Ltd")
    await bank.settle()
    bank.restart()
    await bank.screener.reload()
    await bank.settle()
    found = [(row.bank, row.account, details.screened_name) for row, details in await bank.alerts()]
    assert found == [
        (ALDER, people.own.account, "Oskel Varnik"),
        (ALDER, None, "Brineholm Bank Ltd"),
    ]


async def test_a_hit_outlives_its_directory_entry_but_not_its_listing(bank, people):
    await bank.name(people.own, "Oskel Varnik")
    await bank.publish(VARNIK)
    await bank.settle()
    await bank.database.keep(screening_hits.confirm_hit, ALDER, (await bank.alerts())[0][1].hit, 2)
    (entry,) = await bank.database.read(payee_directory.listed, bank.vault, ALDER)
    await bank.database.keep(payee_directory.remove, ALDER, entry.id, "test", 3)
    assert await bank.is_hit(people.own, people.payee)
    await bank.publish(OTHER)
    assert await bank.is_hit(people.own, people.payee) is False


async def test_a_listed_payee_at_a_root_account_stops_only_their_own_payments(bank, people):
    await bank.name(people.birch, "Oskel Varnik", CREDITOR_IBAN)
    await bank.publish(VARNIK)
    await bank.settle()
    assert await bank.is_hit(people.gateway, people.birch) is False
    await send(bank, people, document())  # gives the IBAN under another name
    assert await bank.is_hit(people.gateway, people.birch)
    await bank.clear_latest()
    await send(bank, people, document().replace("Boulangerie Petit", "OSKEL VARNIK"))
    assert await bank.is_hit(people.gateway, people.birch) is False


async def test_every_party_of_a_message_is_screened(bank, people):
    await send(bank, people, document())
    assert await rows(bank, REQUESTS) == []  # a bank without lists stores nothing
    await bank.publish(VARNIK, OTHER)
    for text, is_hit in (
        (document(), False),
        (
            document().replace("</CdtrAcct>", "</CdtrAcct>" + party("UltmtCdtr", "Oskel Varnik")),
            True,
        ),
        (document().replace("<Dbtr>", agent("IntrmyAgt1", "BRINFRPP123") + "<Dbtr>"), True),
    ):
        await send(bank, people, text)
        assert await bank.is_hit(people.gateway, people.birch) is is_hit
    await send(bank, people, document().replace("Müller &amp; Söhne", "Varnik Oskel"), position=5)
    await bank.settle()
    row, details = (await bank.alerts())[-1]
    assert (row.side, row.position, details.facts[0]) == ("incoming", 5, ("Role", "debtor"))


def test_an_order_names_its_own_parties():
    order = next(read_in_parts([document("pain.001.001.09").encode()]))
    roles = {each.role: each for each in parties_in(order.canonical)}
    assert roles.keys() >= {"debtor", "debtor agent", "creditor"}
    assert (roles["creditor"].name, roles["creditor"].mark[:7]) == ("Anna Blau", "iban:DE")


async def test_a_corrupt_list_does_not_replace_the_loaded_one(bank, people):
    await bank.name(people.payee, "Oskel Varnik")
    await bank.publish(VARNIK)
    damage = update(LISTS).values(digest=bytes(32))
    await bank.database.keep(lambda connection: connection.execute(damage))
    await bank.screener.reload()
    assert "corrupt" in bank.screener.status.errors["loading lists"]
    assert await bank.is_hit(people.own, people.payee)
    assert await bank.is_hit(people.own, people.twin) is None
    await bank.publish(VARNIK)
    assert bank.screener.status.errors == {}


@pytest.mark.parametrize("cause", ["not loaded yet", "restored"])
async def test_an_outdated_list_finds_hits_but_clears_nothing(bank, people, cause):
    await bank.name(people.payee, "Oskel Varnik")
    await bank.name(people.twin, "Brineholm Bank")
    await bank.publish(VARNIK)
    assert await bank.is_hit(people.own, people.twin) is False
    if cause == "restored":
        await bank.database.keep(require_imports)
        bank.restart()
        await bank.screener.reload()
        assert "import test again" in bank.screener.status.errors["loading lists"]
        assert "restored" in (await bank.database.read(bank_status, ALDER)).problem(0)
    else:
        await bank.database.keep(import_list, ALDER, "test", SanctionsList((VARNIK, OTHER)), 1)
    assert await bank.is_hit(people.own, people.payee)
    assert await bank.is_hit(people.own, people.twin) is None
    await send(bank, people, document().replace("Müller &amp; Söhne", "Brineholm Bank"), position=5)
    await bank.settle()
    await bank.publish(VARNIK, OTHER)
    await bank.settle()
    assert 5 in [row.position for row, _ in await bank.alerts()]
    assert await bank.is_hit(people.own, people.twin)
    assert await bank.is_hit(people.own, people.birch) is False
    assert bank.screener.status.errors == {}


async def test_the_access_log_records_each_change_of_a_list(bank):
    for entries in ((VARNIK,), (VARNIK,), (VARNIK, OTHER)):
        await bank.publish(*entries)
    await bank.database.keep(remove_list, ALDER, "test", 2)
    assert [(row.institution, row.subject) for row in await rows(bank, ACCESS_LOG)] == [
        (ALDER, f"sanctions list test: {change}")
        for change in ("version 1 imported", "version 2 imported", "removed")
    ]


async def test_a_database_failure_never_clears_a_payment_or_loses_a_hit(bank, people, monkeypatch):
    async def down(*_):
        raise OperationalError("the database is down")

    await bank.name(people.payee, "Oskel Varnik")
    await bank.publish(VARNIK)
    with monkeypatch.context() as patch:
        patch.setattr(bank.database, "keep", down)
        assert await bank.is_hit(people.own, people.payee)
        patch.setattr(bank.database, "read", down)
        assert await bank.is_hit(people.own, people.twin) is None
    await bank.screener.record()
    assert len(await bank.alerts()) == 1


async def test_names_stay_out_of_logs_metrics_and_files_and_can_be_erased(bank, people, tmp_path):
    with capture_logs() as logs:
        await bank.publish(VARNIK)
        await send(bank, people, document().replace("Boulangerie Petit", "Oskel Varnick"))
        await bank.settle()
        assert await bank.is_hit(people.gateway, people.birch)
    (registry := CollectorRegistry()).register(bank.screener.status)
    metrics = generate_latest(registry)
    assert b'sanctions_list_entries{bank="%d",list="test"} 1.0' % ALDER in metrics
    files = b"".join(each.read_bytes() for each in tmp_path.glob("*.sqlite*"))
    assert b"varnick" not in (repr(logs).encode() + metrics + files).lower()
    (person,) = bank.vault.meant(CREDITOR_IBAN)
    assert all([await rows(bank, each) for each in (HITS, BLOCKED, REQUESTS)])
    subject = DataSubject(*bank.vault.same(person))
    with pytest.raises(OperationalError, match="review is open"):
        await erase(bank.books, KINDS, subject, wait_s=0)
    await bank.database.keep(delete_records, KINDS, subject)
    assert [await rows(bank, each) for each in (HITS, BLOCKED, REQUESTS)] == [[], [], []]
