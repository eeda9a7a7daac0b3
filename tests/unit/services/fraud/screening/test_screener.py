"""A bank screens its directory and its messages, remembers decisions, and can erase a hit."""

import gc
import weakref

import pytest
from msgspec.structs import replace
from prometheus_client import CollectorRegistry, generate_latest
from sqlalchemy import select, update
from structlog.testing import capture_logs

from tallystick.common.errors import OperationalError
from tallystick.deploy.bank.record_kinds import KINDS
from tallystick.network.iso20022.messages import iter_messages
from tallystick.network.wire.errors import Refused
from tallystick.services.books.people.erasure import delete_records, erase_subject
from tallystick.services.compliance.screening import hits as screening_hits
from tallystick.services.compliance.screening.lists import mark_lists_for_reimport
from tallystick.services.compliance.stops.orders import clear_hit, confirm_hit
from tallystick.services.database.tables.cases import ACCESS_LOG
from tallystick.services.database.tables.screening import BLOCKED, HITS, LISTS, REQUESTS
from tallystick.services.fraud.screening import loaded_lists, rescreening
from tallystick.services.fraud.screening.administration import read_bank_status
from tallystick.services.fraud.screening.entries import ListEntry, SanctionsList
from tallystick.services.fraud.screening.list_import import import_list
from tallystick.services.iso.screening.named_parties import extract_parties
from tallystick.services.personal_data import payee_directory
from tallystick.services.personal_data.record_kinds import DataSubject
from tests.books.ledgers import ALDER, BIRCH
from tests.unit.network.iso20022.samples import (
    agent_xml,
    party_xml,
    sample_document,
)
from tests.unit.services.fraud.screening.screening_bank import (
    VARNIK,
    blocked_payments,
    screening_bank,
)
from tests.unit.services.fraud.screening.screening_requests import (
    CREDITOR_IBAN,
    bank,
    parties,
    request_screening,
)

__all__ = ["bank", "parties"]  # fixtures

BRINEHOLM = ListEntry("8", "organization", "Brineholm Bank", identifiers=("BRINFRPP",))


async def read_rows(bank, table) -> list:
    return await bank.database.read(lambda connection: connection.execute(select(table)).all())


async def test_cleared_hit_recurs_when_entry_or_name_changes(parties, database, tmp_path):
    async with screening_bank(database, parties.fake_ledger, tmp_path) as bank:
        await bank.name(parties.payee, "Oskel Varnik", CREDITOR_IBAN)
        await bank.name(parties.twin, "Oskel Varnik", "DE02120300000000202051")
        assert await bank.is_hit(parties.own, parties.payee) is None  # no list, so no result
        await bank.publish_list(VARNIK)
        assert await bank.is_hit(parties.own, parties.payee)
        ((alert, details),) = await bank.read_alerts()
        assert (alert.account, alert.title) == (parties.own.account, "test")
        assert ("test 7: Dates of birth", "1961") in details.facts
        (blocked,) = await database.read(blocked_payments, bytes.fromhex(details.hit))
        assert (blocked.digest, blocked.amount_minor) == (alert.digest, 500)
        with pytest.raises(Refused):
            await database.write_durably(clear_hit, BIRCH, details.hit, 2)
        await bank.clear_latest_hit()
        bank.restart()
        await bank.publish_list(VARNIK, BRINEHOLM)
        assert await bank.is_hit(parties.own, parties.payee) is False
        assert await bank.is_hit(parties.own, parties.twin)
        await bank.publish_list(replace(VARNIK, birth_dates=("1975",)))
        assert await bank.is_hit(parties.own, parties.payee)
        await bank.clear_latest_hit()
        await bank.name(parties.payee, "Oskel Varnick", CREDITOR_IBAN)
        assert await bank.is_hit(parties.own, parties.payee)
        await request_screening(bank, parties, sample_document(), position=5)
        await bank.run_until_idle()
        assert await read_rows(bank, REQUESTS) != []


async def test_list_change_and_new_entry_are_screened_once(bank, parties, monkeypatch):
    monkeypatch.setattr(rescreening, "PAGE_SIZE", 1)
    await bank.name(parties.own, "Oskel Varnik")
    await bank.name(parties.twin, "Marta Quill")
    await bank.name(parties.payee, "Oskel Varnik", bank=BIRCH)
    await bank.publish_list(BRINEHOLM)
    await bank.run_until_idle()
    assert await bank.read_alerts() == []
    await bank.publish_list(BRINEHOLM, VARNIK)
    await bank.run_until_idle()
    await bank.name(parties.payee, "Brineholm Bank Ltd")
    await bank.run_until_idle()
    bank.restart()
    await bank.screener.reload_lists()
    await bank.run_until_idle()
    alerts = [
        (row.bank, row.account, details.screened_name) for row, details in await bank.read_alerts()
    ]
    assert alerts == [
        (ALDER, parties.own.account, "Oskel Varnik"),
        (ALDER, None, "Brineholm Bank Ltd"),
    ]


async def test_rescreening_resumes_after_a_restart_and_wraps_after_a_list_change(
    bank, parties, monkeypatch
):
    def record_page(*arguments):
        page, cursor = read_page(*arguments)
        screened.extend(party.name for party in page)
        return page, cursor

    def restart():
        bank.background = rescreening.BackgroundScreening(bank.screener, lambda: clock_ms)

    screened, read_page = [], rescreening.bank_parties.read_directory_page
    monkeypatch.setattr(rescreening.bank_parties, "read_directory_page", record_page)
    monkeypatch.setattr(rescreening, "PAGE_SIZE", 1)
    monkeypatch.setattr(rescreening, "REPORT_INTERVAL_MS", 0)
    for holder, name in (parties.own, "Ada"), (parties.payee, "Bo"), (parties.twin, "Cy"):
        await bank.name(holder, name)
    clock_ms = parties.fake_ledger.now_ms + 2 * rescreening.LATE_ENTRY_MS
    await bank.publish_list(BRINEHOLM)
    for _ in range(2):
        restart()
        await bank.background.screen_directories()
    await bank.publish_list(VARNIK)
    await bank.run_until_idle()
    assert (len(set(screened[:3])), screened[3:]) == (3, screened[:2])
    monkeypatch.setattr(parties.fake_ledger, "now_ms", clock_ms)
    await bank.name(parties.birch, "Oskel Varnik", CREDITOR_IBAN)  # while the service is down
    restart()
    await bank.run_until_idle()
    assert (screened[5:], len(await bank.read_alerts())) == (["Oskel Varnik"], 1)


async def test_more_new_entries_than_one_step_compares_are_all_screened(bank, parties, monkeypatch):
    monkeypatch.setattr(rescreening, "NEWEST_MAX", 2)
    await bank.publish_list(VARNIK)
    await bank.run_until_idle()
    for holder, name in (parties.own, "Oskel"), (parties.payee, "Oskell"), (parties.twin, "Oskal"):
        await bank.name(holder, f"{name} Varnik")
    await bank.run_until_idle()
    assert len(await bank.read_alerts()) == 3


async def test_entry_that_commits_behind_a_large_import_is_screened(bank, parties, monkeypatch):
    monkeypatch.setattr(rescreening, "NEWEST_MAX", 2)
    ledger = parties.fake_ledger
    await bank.publish_list(VARNIK)
    await bank.run_until_idle()
    for holder, name in (parties.own, "Ada"), (parties.payee, "Bo"):
        await bank.name(holder, name)
    await bank.run_until_idle()
    monkeypatch.setattr(ledger, "now_ms", ledger.now_ms - 1)
    await bank.name(parties.twin, "Oskel Varnik")
    ledger.now_ms += rescreening.LATE_ENTRY_MS + 2
    await bank.run_until_idle()
    assert len(await bank.read_alerts()) == 1


async def test_clean_result_is_cached_until_entry_or_list_changes(bank, parties, monkeypatch):
    await bank.name(parties.payee, "Corner Bakery", CREDITOR_IBAN)
    await bank.name(parties.twin, "Brineholm Bank")
    await bank.publish_list(VARNIK)
    for payee in (parties.payee, parties.twin):
        assert await bank.is_hit(parties.own, payee) is False
    with monkeypatch.context() as patched:
        patched.delattr(payee_directory, "decode_payee")
        assert await bank.is_hit(parties.own, parties.payee) is False
    await bank.name(parties.payee, "Oskel Varnik", CREDITOR_IBAN)
    assert [await bank.is_hit(parties.own, parties.payee) for _ in range(2)] == [True, True]
    await bank.publish_list(VARNIK, BRINEHOLM)
    assert await bank.is_hit(parties.own, parties.twin) is True


async def test_removed_directory_entry_no_longer_supplies_payee_name(bank, parties):
    await bank.name(parties.payee, "Corner Bakery")
    await bank.publish_list(VARNIK)
    assert await bank.is_hit(parties.own, parties.payee) is False
    (entry_id,) = bank.screener.lists[ALDER].clear_entries
    await bank.database.write_durably(payee_directory.remove_payee, ALDER, entry_id, "test", 2)
    assert await bank.is_hit(parties.own, parties.payee) is None


async def test_hit_survives_payee_removal_but_not_delisting(bank, parties):
    await bank.name(parties.own, "Oskel Varnik")
    await bank.publish_list(VARNIK)
    await bank.run_until_idle()
    await bank.database.write_durably(confirm_hit, ALDER, (await bank.read_alerts())[0][1].hit, 2)
    (entry,) = await bank.database.read(payee_directory.list_entries, bank.vault, ALDER)
    await bank.database.write_durably(payee_directory.remove_payee, ALDER, entry.id, "test", 3)
    assert await bank.is_hit(parties.own, parties.payee)
    await bank.publish_list(BRINEHOLM)
    await bank.name(parties.payee, "Corner Bakery")
    assert await bank.is_hit(parties.own, parties.payee) is False


async def test_sanctioned_payee_at_root_account_blocks_only_payments_to_that_payee(bank, parties):
    await bank.name(parties.birch, "Oskel Varnik", CREDITOR_IBAN)
    await bank.publish_list(VARNIK)
    await bank.run_until_idle()
    assert await bank.is_hit(parties.gateway, parties.birch) is False
    await request_screening(bank, parties, sample_document())  # gives the IBAN under another name
    assert await bank.is_hit(parties.gateway, parties.birch)
    await bank.clear_latest_hit()
    await request_screening(
        bank, parties, sample_document().replace("Boulangerie Petit", "OSKEL VARNIK")
    )
    assert await bank.is_hit(parties.gateway, parties.birch) is False


async def test_every_message_party_is_screened(bank, parties):
    await request_screening(bank, parties, sample_document())
    assert await read_rows(bank, REQUESTS) == []  # a bank without lists stores nothing
    await bank.publish_list(VARNIK, BRINEHOLM)
    for text, is_hit in (
        (sample_document(), False),
        (
            sample_document().replace(
                "</CdtrAcct>", "</CdtrAcct>" + party_xml("UltmtCdtr", "Oskel Varnik")
            ),
            True,
        ),
        (
            sample_document().replace("<Dbtr>", agent_xml("IntrmyAgt1", "BRINFRPP123") + "<Dbtr>"),
            True,
        ),
    ):
        await request_screening(bank, parties, text)
        assert await bank.is_hit(parties.gateway, parties.birch) is is_hit
    await request_screening(
        bank, parties, sample_document().replace("Müller &amp; Söhne", "Varnik Oskel"), position=5
    )
    await bank.run_until_idle()
    row, details = (await bank.read_alerts())[-1]
    assert (row.side, row.position, details.facts[0]) == ("incoming", 5, ("Role", "debtor"))


def test_payment_order_parties_are_extracted():
    order = next(iter_messages([sample_document("pain.001.001.09").encode()]))
    roles = {order_party.role: order_party for order_party in extract_parties(order.canonical)}
    assert roles.keys() >= {"debtor", "debtor agent", "creditor"}
    assert (roles["creditor"].name, roles["creditor"].mark[:7]) == ("Anna Blau", "iban:DE")


async def test_corrupt_list_does_not_replace_loaded_list(bank, parties):
    await bank.name(parties.payee, "Oskel Varnik")
    await bank.publish_list(VARNIK)
    corrupt_digest = update(LISTS).values(digest=bytes(32))
    await bank.database.write_durably(lambda connection: connection.execute(corrupt_digest))
    await bank.screener.reload_lists()
    assert "import it again" in bank.screener.status.list_error
    assert await bank.is_hit(parties.own, parties.payee)
    assert await bank.is_hit(parties.own, parties.twin) is None
    await bank.publish_list(VARNIK)
    assert (bank.screener.status.list_error, bank.screener.status.errors) == ("", {})


@pytest.mark.parametrize("cause", ["not loaded yet", "restored"])
async def test_outdated_list_reports_hits_but_never_clears_payment(bank, parties, cause):
    await bank.name(parties.payee, "Oskel Varnik")
    await bank.name(parties.twin, "Brineholm Bank")
    await bank.publish_list(VARNIK)
    assert await bank.is_hit(parties.own, parties.twin) is False
    if cause == "restored":
        await bank.database.write_durably(mark_lists_for_reimport)
        bank.restart()
        await bank.screener.reload_lists()
        assert "import test again" in bank.screener.status.list_error
        assert "restored" in (await bank.database.read(read_bank_status, ALDER)).describe_problem(0)
    else:
        await bank.database.write_durably(
            import_list, ALDER, "test", SanctionsList((VARNIK, BRINEHOLM)), 1
        )
    assert await bank.is_hit(parties.own, parties.payee)
    assert await bank.is_hit(parties.own, parties.twin) is None
    await request_screening(
        bank, parties, sample_document().replace("Müller &amp; Söhne", "Brineholm Bank"), position=5
    )
    await bank.run_until_idle()
    await bank.publish_list(VARNIK, BRINEHOLM)
    await bank.run_until_idle()
    assert 5 in [row.position for row, _ in await bank.read_alerts()]
    assert await bank.is_hit(parties.own, parties.twin)
    assert await bank.is_hit(parties.own, parties.birch) is False
    assert (bank.screener.status.list_error, bank.screener.status.errors) == ("", {})


async def test_access_log_records_each_list_change(bank):
    for entries in ((VARNIK,), (VARNIK,), (VARNIK, BRINEHOLM)):
        await bank.publish_list(*entries)
    await bank.remove_list("test")
    assert [(row.institution, row.subject) for row in await read_rows(bank, ACCESS_LOG)] == [
        (ALDER, f"sanctions list test: {change}")
        for change in ("version 1 imported", "version 2 imported", "removed")
    ]


async def test_database_failure_never_clears_payment_or_loses_hit(bank, parties, monkeypatch):
    async def raise_database_down(*_):
        raise OperationalError("the database is down")

    await bank.name(parties.payee, "Oskel Varnik")
    await bank.publish_list(VARNIK)
    with monkeypatch.context() as patch:
        patch.setattr(bank.database, "write_durably", raise_database_down)
        assert await bank.is_hit(parties.own, parties.payee)
        patch.setattr(bank.database, "read", raise_database_down)
        assert await bank.is_hit(parties.own, parties.twin) is None
    await bank.screener.flush_findings()
    assert len(await bank.read_alerts()) == 1


async def test_screened_names_do_not_leak_and_can_be_erased(bank, parties, tmp_path):
    with capture_logs() as logs:
        await bank.publish_list(VARNIK)
        await request_screening(
            bank, parties, sample_document().replace("Boulangerie Petit", "Oskel Varnick")
        )
        await bank.run_until_idle()
        assert await bank.is_hit(parties.gateway, parties.birch)
    (registry := CollectorRegistry()).register(bank.screener.status)
    metrics = generate_latest(registry)
    assert b'sanctions_list_entries{bank="%d",list="test"} 1.0' % ALDER in metrics
    files = b"".join(path.read_bytes() for path in tmp_path.glob("*.sqlite*"))
    assert b"varnick" not in (repr(logs).encode() + metrics + files).lower()
    (person,) = bank.vault.search_persons(CREDITOR_IBAN)
    assert all([await read_rows(bank, table) for table in (HITS, BLOCKED, REQUESTS)])
    subject = DataSubject(*bank.vault.get_ids_and_identifiers(person))
    with pytest.raises(OperationalError, match="review is open"):
        await erase_subject(bank.books, KINDS, subject)
    await bank.database.write_durably(delete_records, KINDS, subject)
    assert [await read_rows(bank, table) for table in (HITS, BLOCKED)] == [[], []]
    (request,) = await read_rows(bank, REQUESTS)
    assert (request.people, request.sealed) == (bytes(16), b"")


async def test_birth_date_in_directory_rules_out_namesake(bank, parties):
    await bank.publish_list(VARNIK)
    await bank.name(parties.payee, "Oskel Varnik", CREDITOR_IBAN, birth_date="1988-05-01")
    await bank.name(parties.twin, "Oskel Varnik", "DE89370400440532013000")
    assert await bank.is_hit(parties.own, parties.payee) is False
    assert await bank.is_hit(parties.own, parties.twin) is True


async def test_birth_date_added_later_does_not_lift_open_hit(bank, parties):
    await bank.publish_list(VARNIK)
    await bank.name(parties.payee, "Oskel Varnik")
    await bank.run_until_idle()
    await bank.name(parties.payee, "Oskel Varnik", birth_date="1988-05-01")
    assert await bank.is_hit(parties.own, parties.payee) is True


async def test_birth_date_in_message_does_not_rule_out_hit(bank):
    await bank.publish_list(VARNIK)
    party = screening_hits.ScreenedParty("Oskel Varnik", "creditor", birth_date="1988-05-01")
    assert bank.screener.lists[ALDER].find_matches(party)


async def test_importing_old_list_again_does_not_reset_its_age(bank):
    day_ms, old_list = 86_400_000, SanctionsList((VARNIK,), "1970-01-01")
    for now_ms in (2 * day_ms, 401 * day_ms):
        version, _ = await bank.database.write_durably(import_list, ALDER, "un", old_list, now_ms)
    assert version.age_ms(401 * day_ms) == 400 * day_ms
    assert "400 days old" in version.describe_staleness(401 * day_ms)
    assert not version.describe_staleness(3 * day_ms)


async def test_importing_a_list_does_not_index_the_others_again(bank, monkeypatch):
    await bank.publish_list(VARNIK)
    indexed = []
    index_list = loaded_lists._index_list

    def record_list(version, content):
        indexed.append(version.name)
        return index_list(version, content)

    monkeypatch.setattr(loaded_lists, "_index_list", record_list)
    small = SanctionsList((ListEntry("1", "person", "VARNICK, Oskel"),))
    await bank.database.write_durably(import_list, ALDER, "small", small, 2)
    await bank.screener.reload_lists()
    party = screening_hits.ScreenedParty("Oskel Varnik", "payee")
    matches = bank.screener.lists[ALDER].find_matches(party)
    assert (indexed, [match.list_name for match in matches]) == (["small"], ["test", "small"])


async def test_replaced_index_is_freed_without_a_garbage_collection(bank, parties):
    """The service's full collections are rare, and skip the lists that it started with."""
    await bank.publish_list(VARNIK)
    await bank.run_until_idle()
    (indexed,) = bank.screener.lists[ALDER].indexed.values()
    references = weakref.ref(indexed.names), weakref.ref(indexed.phrases)
    del indexed
    gc.disable()
    try:
        await bank.publish_list(VARNIK, BRINEHOLM)
        await bank.run_until_idle()
        assert [reference() for reference in references] == [None, None]
    finally:
        gc.enable()
