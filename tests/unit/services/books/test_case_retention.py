"""A case is never disclosed to its customer, prevents an early erasure, and survives a restore."""

from datetime import date

import pytest
from sqlalchemy import text

from tallystick.cli.personal_data.report import document_of, lines_of
from tallystick.cli.record_kinds import KINDS
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.services.books import key_reconciliation
from tallystick.services.books.case_views import CaseOutcome
from tallystick.services.books.cases.actions import CaseAction, CaseChange, change_case, open_case
from tallystick.services.books.cases.filing import file_alerts
from tallystick.services.books.erasure import confidential_obstacles, erase, subject_data
from tallystick.services.books.person_separation import separate
from tallystick.services.books.queries.access_log import verify_log
from tallystick.services.books.queries.cases import case_file
from tallystick.services.books.store.alerts import raise_alerts
from tallystick.services.personal_data.identifiers import account_mark
from tests.books.investigated import ANNA, LISTED_NAME, mule_town
from tests.books.keys import share_one_key
from tests.books.ledgers import ALDER, filled_books
from tests.unit.services.books.test_backup import Site

STORY = mule_town()
NOW, TODAY = STORY.town.now_ms, date(2026, 6, 1)
CLOSE = CaseChange(CaseAction.DECIDE, "Mule account.", outcome=CaseOutcome.REPORTED)
MULE = account_mark(STORY.mule.account)


@pytest.fixture
async def books(database, vault):
    return await filled_books(database, STORY.town, vault)


async def investigate(books):
    """Open case 1 with a rule's alert and a confirmed hit on the payee."""
    await books.database.keep(raise_alerts, [STORY.fan_in()])
    await books.database.keep(STORY.raise_hit, books.keys, STORY.mule.account)
    await file_alerts(books, NOW)
    hit = (await books.ask(case_file, ANNA, 1)).alerts[0].id
    await change_case(books, ANNA, 1, CaseChange(CaseAction.CONFIRM_HIT, "Same.", alert=hit), NOW)


async def subject(books, text):
    return (await subject_data(books, KINDS, *books.keys.meant(text))).subject


async def test_a_data_subject_report_is_the_same_with_and_without_a_case(books, vault):
    async def report():
        known = await subject_data(books, KINDS, vault.person(MULE))
        return document_of(known, 5, TODAY), lines_of(known, 5, TODAY)

    before = await report()
    await investigate(books)
    vault.hold(*vault.meant(LISTED_NAME), "court order", NOW)
    assert await report() == before


async def test_erasure_waits_for_the_decision_and_the_retention_period(books, vault):
    await investigate(books)
    mule = await subject(books, STORY.mule.account.hex())

    async def obstacles(today):
        return await books.database.read(confidential_obstacles, vault, KINDS, mule, 5, today)

    assert "is open" in (await obstacles(date(2099, 1, 1)))[0]
    with pytest.raises(OperationalError, match="nothing was erased"):
        await erase(books, KINDS, mule, wait_s=0)
    await change_case(books, ANNA, 1, CLOSE, 1_800_000_000_000)
    assert "until 2032-01-15" in (await obstacles(date(2032, 1, 14)))[0]
    assert await obstacles(date(2032, 1, 15)) == []

    vault.hold(*vault.meant(LISTED_NAME), "court order", NOW)
    with pytest.raises(OperationalError, match="legal hold"):
        await erase(books, KINDS, mule, wait_s=0)
    vault.hold(*vault.meant(LISTED_NAME), "", NOW)
    _, certified = await erase(books, KINDS, mule, wait_s=0)
    assert "cases" not in certified
    with pytest.raises(Refused, match="no case 1"):
        await books.ask(case_file, ANNA, 1)
    assert (await books.database.read(verify_log, vault, ALDER)).error is None
    assert await open_case(books, ANNA, STORY.other.account, "Numbers are not reused.", NOW) == 2


async def test_erasing_a_counterparty_or_an_officer_keeps_the_case(books, vault):
    await investigate(books)
    await change_case(books, ANNA, 1, CLOSE, NOW)
    for table in ("compliance_alerts", "compliance_case_events", "access_log"):
        dump = text(f"SELECT * FROM {table}")
        stored = repr(await books.database.read(lambda store, sql=dump: store.execute(sql).all()))
        assert not any(each in stored for each in (LISTED_NAME, "anna", CLOSE.text))
    for each in (LISTED_NAME, "user:anna.keller"):
        await erase(books, KINDS, await subject(books, each), wait_s=0)
    case = await books.ask(case_file, ANNA, 1)
    assert [each.source for each in case.alerts] == ["rule"]
    assert (case.history[-1].author, case.history[-1].text) == ("(erased)", CLOSE.text)
    assert (await books.database.read(verify_log, vault, ALDER)).error is None
    assert (await key_reconciliation.compare(books)).messages() == {}


@pytest.mark.slow
async def test_a_case_follows_its_account_when_two_people_are_separated(books, vault):
    share_one_key(vault, account_mark(STORY.other.account), MULE)
    await open_case(books, ANNA, STORY.mule.account, "A victim called.", NOW)
    await separate(books, KINDS, vault.person(MULE), [MULE])
    await erase(books, KINDS, await subject(books, STORY.other.account.hex()), wait_s=0)
    assert (await books.ask(case_file, ANNA, 1)).history[0].text == "A victim called."


@pytest.mark.slow
async def test_a_restore_brings_back_cases_and_an_earlier_head_shows_what_was_lost(url, tmp_path):
    site = Site(url, tmp_path)
    async with site.running() as books:
        await open_case(books, ANNA, site.erika.account, "A victim called.", NOW)
        before = await books.ask(case_file, ANNA, 1)
    backup = site.back_up()
    async with site.running() as books:
        await change_case(books, ANNA, 1, CLOSE, NOW)
        head = (await books.database.read(verify_log, books.keys, ALDER)).head
    await site.restore(backup)
    async with site.running() as books:
        assert await books.ask(case_file, ANNA, 1) == before
        assert (await books.database.read(verify_log, books.keys, ALDER)).error is None
        assert (await books.database.read(verify_log, books.keys, ALDER, head)).error is not None
        await books.database.keep(
            raise_alerts, [STORY.fan_in(account=site.erika.account, position=None)]
        )
        assert await file_alerts(books, NOW) == 1
