"""A case is never disclosed to its customer, prevents an early erasure, and survives a restore."""

from datetime import date

import pytest
from sqlalchemy import text

from tallystick.cli.personal_data.report import format_subject_data, subject_data_to_json
from tallystick.common.errors import OperationalError
from tallystick.deploy.bank.record_kinds import KINDS
from tallystick.network.wire.errors import Refused
from tallystick.services.books.backup import key_reconciliation
from tallystick.services.books.people.erasure import (
    erase_subject,
    find_confidential_blockers,
    load_subject_data,
)
from tallystick.services.books.people.person_separation import separate_person
from tallystick.services.compliance.alerts import raise_alerts
from tallystick.services.compliance.cases.access_log_queries import verify_access_log_chain
from tallystick.services.compliance.cases.actions import (
    CaseAction,
    CaseChange,
    change_case,
    open_case,
)
from tallystick.services.compliance.cases.filing import file_alerts
from tallystick.services.compliance.cases.queries import load_case_file
from tallystick.services.compliance.cases.views import CaseOutcome
from tallystick.services.personal_data.identifiers import ledger_account_identifier
from tests.books.keys import share_one_key
from tests.books.ledgers import ALDER, load_books
from tests.books.mule_scenario import ANNA, LISTED_NAME, build_mule_scenario
from tests.unit.services.books.installation import Installation

STORY = build_mule_scenario()
NOW, TODAY = STORY.fake_ledger.now_ms, date(2026, 6, 1)
CLOSE = CaseChange(CaseAction.DECIDE, "Mule account.", outcome=CaseOutcome.REPORTED)
MULE = ledger_account_identifier(STORY.mule.account)


@pytest.fixture
async def books(database, vault):
    return await load_books(database, STORY.fake_ledger, vault)


async def open_investigation(books):
    """Open case 1 with a rule's alert and a confirmed hit on the payee."""
    await books.database.write_durably(raise_alerts, [STORY.make_fan_in_alert()])
    await books.database.write_durably(STORY.store_sanctions_hit, books.keys, STORY.mule.account)
    await file_alerts(books, NOW)
    hit = (await books.run_query(load_case_file, ANNA, 1)).alerts[0].id
    await change_case(books, ANNA, 1, CaseChange(CaseAction.CONFIRM_HIT, "Same.", alert=hit), NOW)


async def find_subject(books, text):
    return (await load_subject_data(books, KINDS, *books.keys.search_persons(text))).subject


async def test_data_subject_report_does_not_reveal_compliance_case(books, vault):
    async def build_report():
        data = await load_subject_data(books, KINDS, vault.get_or_create_person(MULE))
        return subject_data_to_json(data, 5, TODAY), format_subject_data(data, 5, TODAY)

    before = await build_report()
    await open_investigation(books)
    vault.set_legal_hold(*vault.search_persons(LISTED_NAME), "court order", NOW)
    assert await build_report() == before


async def test_erasure_waits_for_decision_and_retention_period(books, vault):
    await open_investigation(books)
    mule = await find_subject(books, STORY.mule.account.hex())

    async def list_obstacles(today):
        return await books.database.read(find_confidential_blockers, vault, KINDS, mule, 5, today)

    assert "is open" in (await list_obstacles(date(2099, 1, 1)))[0]
    with pytest.raises(OperationalError, match="nothing was erased"):
        await erase_subject(books, KINDS, mule)
    await change_case(books, ANNA, 1, CLOSE, 1_800_000_000_000)
    assert "until 2032-01-15" in (await list_obstacles(date(2032, 1, 14)))[0]
    assert await list_obstacles(date(2032, 1, 15)) == []

    vault.set_legal_hold(*vault.search_persons(LISTED_NAME), "court order", NOW)
    with pytest.raises(OperationalError, match="legal hold"):
        await erase_subject(books, KINDS, mule)
    vault.set_legal_hold(*vault.search_persons(LISTED_NAME), "", NOW)
    _, certified = await erase_subject(books, KINDS, mule)
    assert "cases" not in certified
    with pytest.raises(Refused, match="no case 1"):
        await books.run_query(load_case_file, ANNA, 1)
    assert (await books.database.read(verify_access_log_chain, vault, ALDER)).error is None
    assert await open_case(books, ANNA, STORY.other.account, "Numbers are not reused.", NOW) == 2


async def test_erasing_counterparty_or_officer_keeps_case(books, vault):
    await open_investigation(books)
    await change_case(books, ANNA, 1, CLOSE, NOW)
    for table in ("compliance_alerts", "compliance_case_events", "access_log"):
        dump = text(f"SELECT * FROM {table}")
        stored = repr(await books.database.read(lambda store, sql=dump: store.execute(sql).all()))
        assert not any(secret in stored for secret in (LISTED_NAME, "anna", CLOSE.text))
    for name in (LISTED_NAME, "user:anna.keller"):
        await erase_subject(books, KINDS, await find_subject(books, name))
    case = await books.run_query(load_case_file, ANNA, 1)
    assert [alert.source for alert in case.alerts] == ["rule"]
    assert (case.history[-1].author, case.history[-1].text) == ("(erased)", CLOSE.text)
    assert (await books.database.read(verify_access_log_chain, vault, ALDER)).error is None
    assert (await key_reconciliation.find_key_store_differences(books)).alert_messages() == {}


async def test_case_follows_account_when_subjects_are_separated(books, vault):
    share_one_key(vault, ledger_account_identifier(STORY.other.account), MULE)
    await open_case(books, ANNA, STORY.mule.account, "A victim called.", NOW)
    await separate_person(books, KINDS, vault.get_or_create_person(MULE), [MULE])
    await erase_subject(books, KINDS, await find_subject(books, STORY.other.account.hex()))
    assert (await books.run_query(load_case_file, ANNA, 1)).history[0].text == "A victim called."


async def test_restore_recovers_cases_and_audit_log_head_reveals_lost_entries(url, tmp_path):
    site = Installation(url, tmp_path)
    async with site.running() as books:
        await open_case(books, ANNA, site.erika.account, "A victim called.", NOW)
        before = await books.run_query(load_case_file, ANNA, 1)
    backup = site.back_up()
    async with site.running() as books:
        await change_case(books, ANNA, 1, CLOSE, NOW)
        head = (await books.database.read(verify_access_log_chain, books.keys, ALDER)).head
    await site.restore(backup)
    async with site.running() as books:
        assert await books.run_query(load_case_file, ANNA, 1) == before
        assert (await books.database.read(verify_access_log_chain, books.keys, ALDER)).error is None
        assert (
            await books.database.read(verify_access_log_chain, books.keys, ALDER, head)
        ).error is not None
        await books.database.write_durably(
            raise_alerts, [STORY.make_fan_in_alert(account=site.erika.account, position=None)]
        )
        assert await file_alerts(books, NOW) == 1
