"""Alerts become cases, officers decide them, and the access log makes later changes visible."""

import asyncio
from dataclasses import replace

import pytest
from sqlalchemy import text

from tallystick.network.wire.errors import Refused
from tallystick.services.books.case_views import CaseOutcome
from tallystick.services.books.cases import filing
from tallystick.services.books.cases.actions import TEXT_MAX, CaseChange, change_case, open_case
from tallystick.services.books.cases.actions import CaseAction as Do
from tallystick.services.books.cases.filing import file_alerts
from tallystick.services.books.fraud_dispositions import record_disposition
from tallystick.services.books.queries.access_log import verify_log
from tallystick.services.books.queries.cases import CaseQuery, case_file, list_cases
from tallystick.services.books.queries.review_statistics import review_statistics
from tallystick.services.books.rebuild import rebuild
from tallystick.services.books.store.alerts import AlertSource, raise_alerts
from tallystick.services.books.store.screening_hits import hits
from tallystick.services.books.visibility import ComplianceDetail, Viewer
from tests.books.investigated import ANNA, BIRCH_OFFICER, DAY_MS, LISTED_NAME, mule_town
from tests.books.ledgers import ALDER, BIRCH, CAP_MINOR, filled_books
from tests.books.noticed import GATHERS, noticed_town
from tests.books.waiting import waiting_town

STORY = mule_town()
NOW = STORY.town.now_ms
CLOSE = CaseChange(Do.DECIDE, "Rent from flatmates.", outcome=CaseOutcome.NOT_SUSPICIOUS)
SUPERVISOR = Viewer("token:supervisor", everything=True)


@pytest.fixture
async def books(database, vault):
    """Books with case 1 of Alder Bank, which has one alert."""
    filled = await filled_books(database, STORY.town, vault)
    await alert(filled, STORY.fan_in())
    return filled


async def alert(books, *alerts):
    await books.database.keep(raise_alerts, alerts)
    await file_alerts(books, NOW)


async def numbers(books, officer=ANNA, now_ms=NOW, **query):
    page = await books.ask(list_cases, officer, CaseQuery(**query), now_ms)
    return [each.number for each in page.cases]


async def test_alerts_are_filed_once_by_bank_and_customer(books, monkeypatch):
    at_birch = STORY.fan_in(bank=BIRCH, account=STORY.collector.account)
    new = [STORY.fan_in(0), STORY.fan_in(1, account=STORY.other.account), at_birch]
    assert await books.database.keep(raise_alerts, [STORY.fan_in(), *new, *new]) == 3
    assert sum(await asyncio.gather(*(file_alerts(books, NOW) for _ in range(3)))) == 3
    assert (await numbers(books), await numbers(books, BIRCH_OFFICER)) == ([1, 2], [1])
    assert len((await books.ask(case_file, ANNA, 1)).alerts) == 2
    with pytest.raises(Refused, match="no case 2"):
        await books.ask(case_file, BIRCH_OFFICER, 2)
    with pytest.raises(Refused, match="no case 2"):
        await change_case(books, BIRCH_OFFICER, 2, CLOSE, NOW)

    await change_case(books, ANNA, 1, CLOSE, NOW)
    monkeypatch.setattr(filing, "CASE_ALERTS_MAX", 2)
    await alert(books, *map(STORY.fan_in, (2, 3, 4)))
    later = await books.ask(case_file, ANNA, 4)
    assert [(each.number, each.alerts) for each in later.other_cases] == [(3, 2), (1, 2)]
    assert len(later.earlier_alerts) == 4


async def test_the_accounts_of_one_customer_share_a_case(books, monkeypatch):
    both = STORY.mule.account, STORY.other.account
    for module in ("cases.filing", "queries.cases"):
        monkeypatch.setattr(
            f"tallystick.services.books.{module}.customer_accounts", lambda *_: both
        )
    await alert(books, STORY.fan_in(0, account=both[1]))
    assert await numbers(books) == await numbers(books, account=both[1]) == [1]
    assert (
        tuple(each.party.account for each in (await books.ask(case_file, ANNA, 1)).accounts) == both
    )


async def test_high_scores_without_a_verdict_become_alerts_of_the_payers_bank(database, vault):
    story = noticed_town()
    books = await filled_books(database, story.town, vault)
    await database.keep(story.write_notices)
    reviewed = story.place("yesterday")
    await record_disposition(books, ANNA.viewer, reviewed, 1, is_fraud=False, compliance=True)
    assert (await file_alerts(books, NOW), await file_alerts(books, NOW)) == (6, 0)
    alerts = {each.payment.place: each for each in (await books.ask(case_file, ANNA, 1)).alerts}
    assert set(alerts) == set(map(story.place, ("abroad", "at home", "let go", "waits")))
    assert GATHERS in alerts[story.place("at home")].details.reasons
    assert GATHERS not in alerts[story.place("abroad")].details.reasons
    assert alerts[story.place("let go")].ended.place == story.place("settled later")


async def test_the_money_flow_sums_only_settled_payments(books):
    await alert(books, STORY.fan_in(0))
    (flow,) = (await books.ask(case_file, ANNA, 1)).flow.assets
    assert [(each.total_minor, each.payments) for each in flow.sent] == [(3_000_00, 1)]
    assert sum(each.total_minor for each in flow.received) == 3_600_00 + CAP_MINOR
    assert [each.total_minor for each in flow.received if each.has_alert] == [800_00, 100_00]
    assert (flow.received[-1].accounts, flow.received[-1].total_minor) == (3, 900_00)


async def test_the_history_keeps_every_change_and_refuses_incomplete_ones(books):
    for wrong, message in (
        (replace(CLOSE, text=" \u200b\n"), "Enter a reason"),
        (replace(CLOSE, outcome=None), "Choose an outcome"),
        (replace(CLOSE, version=1), "A new alert was added"),
        (CaseChange(Do.NOTE, "x" * (TEXT_MAX + 1)), "Shorten it"),
        (CaseChange(Do.SET_DEADLINE, "why", deadline_ms=NOW), "in the future"),
        (CaseChange(Do.REOPEN, "why"), "already open"),
        (CaseChange(Do.CLEAR_HIT, "why", alert="00"), "no such sanctions hit"),
    ):
        with pytest.raises(Refused, match=message):
            await change_case(books, ANNA, 1, wrong, NOW)
    await change_case(books, ANNA, 1, CaseChange(Do.ASSIGN, owner=" bo.lind "), NOW)
    await change_case(books, ANNA, 1, replace(CLOSE, version=2), NOW)
    with pytest.raises(Refused, match="is closed"):
        await change_case(books, ANNA, 1, CLOSE, NOW)
    await change_case(books, ANNA, 1, CaseChange(Do.REOPEN, "A victim called."), NOW)
    assert await open_case(books, ANNA, STORY.mule.account, "x" * TEXT_MAX, NOW) == 1
    case = await books.ask(case_file, ANNA, 1)
    assert (case.summary.owner, case.summary.outcome) == ("bo.lind", None)
    assert [(each.kind, each.author, each.text) for each in case.history[3:]] == [
        ("decided", "anna.keller", CLOSE.text),
        ("reopened", "anna.keller", "A victim called."),
        ("note", "anna.keller", "x" * TEXT_MAX),
    ]


async def test_a_hit_shortens_the_deadline_and_must_be_decided_first(books, vault):
    hit = await books.database.keep(STORY.raise_hit, vault, STORY.mule.account)
    await file_alerts(books, NOW)
    case = await books.ask(case_file, ANNA, 1)
    first = case.alerts[0]
    assert (first.details.screened_name, first.payment.waited.digest) == (
        LISTED_NAME,
        STORY.held.digest,
    )
    assert case.summary.deadline_ms == NOW + 2 * DAY_MS
    with pytest.raises(Refused, match="every sanctions hit"):
        await change_case(books, ANNA, 1, CLOSE, NOW)
    for action, state in ((Do.CONFIRM_HIT, "confirmed"), (Do.CLEAR_HIT, "cleared")):
        await change_case(books, ANNA, 1, CaseChange(action, "Checked.", alert=first.id), NOW)
        assert (await books.database.read(hits, vault, ALDER, [hit]))[0].state == state
    await change_case(books, ANNA, 1, CLOSE, NOW)


async def test_the_list_filters_and_pages(books, vault):
    await open_case(books, ANNA, STORY.other.account, "A branch reported it.", NOW + 1)
    await books.database.keep(STORY.raise_hit, vault, None)
    await file_alerts(books, NOW + 2)
    await change_case(books, ANNA, 2, CaseChange(Do.ASSIGN, owner="bo.lind"), NOW)
    for state, expected in (("open", [3, 1, 2]), ("all", [3, 2, 1])):
        seen, cursor = [], ""
        while cursor is not None:
            page = await books.ask(list_cases, ANNA, CaseQuery(state, cursor=cursor, limit=1), NOW)
            seen, cursor = [*seen, page.cases[0].number], page.next
        assert (seen, page.total) == (expected, 3)
    assert await numbers(books, owner="bo.lind") == [2]
    assert await numbers(books, owner="-", source=AlertSource.RULE) == [1]
    assert await numbers(books, account=STORY.other.account) == [2]
    assert await numbers(books, from_ms=NOW + 1, to_ms=NOW + 2) == [2]
    assert await numbers(books, now_ms=NOW + 3 * DAY_MS, state="overdue") == [3]


@pytest.mark.slow
async def test_a_rebuild_keeps_cases(books):
    await change_case(books, ANNA, 1, CLOSE, NOW)
    before = await books.ask(case_file, ANNA, 1)
    await rebuild(books.database, books.genesis, lambda *_: None, left_s=0)
    assert await books.ask(case_file, ANNA, 1) == before


async def test_verification_finds_every_kind_of_tampering(books, vault):
    await change_case(books, ANNA, 1, CLOSE, NOW)
    intact = await books.database.read(verify_log, vault, ALDER)
    assert (intact.entries, intact.error) == (3, None)

    def error_after(connection, statements, head=""):
        with connection.begin_nested() as savepoint:
            for each in statements.split(";"):
                connection.execute(text(each))
            error = verify_log(connection, vault, ALDER, head).error
            savepoint.rollback()
        return error

    events = "compliance_case_events"
    cut = "DELETE FROM access_log WHERE number = 3"
    rolled_back = (
        f"{cut}; DELETE FROM {events} WHERE number = 3; UPDATE compliance_heads SET entries = 2,"
        " hash = (SELECT hash FROM access_log WHERE number = 2)"
    )
    for statements, expected in {
        "UPDATE access_log SET time_ms = 1 WHERE number = 2": "entry 2 was changed",
        "DELETE FROM access_log WHERE number = 2": "entry 2 is missing",
        cut: "the log ends at entry 2, which is not its recorded head",
        f"UPDATE {events} SET value = 'fraud' WHERE number = 3": "event 3 of case 1 was changed",
        f"UPDATE {events} SET sealed = NULL": "event 3 of case 1 was changed",
        f"DELETE FROM {events} WHERE number = 2": "event 2 of case 1 is missing",
        rolled_back: None,
    }.items():
        assert await books.database.keep(error_after, statements) == expected
    assert "before the given head" in await books.database.keep(
        error_after, rolled_back, intact.head
    )
    rewritten = await books.database.read(verify_log, vault, ALDER, "2:" + "0" * 64)
    assert "rewritten" in rewritten.error


async def test_the_supervisor_sees_counts_and_times_by_bank(database, vault):
    story = waiting_town()
    books, now_ms = await filled_books(database, story.town, vault), story.town.now_ms
    for opened_ms in (now_ms - 5_000, now_ms - 31 * DAY_MS):
        number = await open_case(books, ANNA, story.alice.account, "Unusual.", opened_ms)
        if number == 1:
            await change_case(books, ANNA, 1, CLOSE, now_ms)
    (alder,) = await books.ask(review_statistics, SUPERVISOR, now_ms)
    assert (alder.holds, alder.holds_decided, alder.holds_expired) == (1, 3, 1)
    times = {block.header.height: block.header.time_ms for block in story.town.blocks}
    waited = sorted(
        times[end.height] - times[story.began[name].height] for name, end in story.ended.items()
    )
    assert alder.hold_median_ms == waited[1]
    assert (alder.cases, alder.cases_overdue, alder.cases_closed) == (1, 1, 1)
    assert alder.case_median_ms == 5_000
    assert await books.ask(review_statistics, ANNA.viewer, now_ms) == ()


@pytest.mark.parametrize(
    ("viewer", "compliance", "visible"),
    [
        (ANNA.viewer, True, {"cases", "access log"}),
        (ANNA.viewer, False, set()),
        (SUPERVISOR, True, {"statistics", "access log"}),
        (SUPERVISOR, False, {"statistics"}),
        (Viewer("token:shop", participant=ALDER, accounts=frozenset({b"a"})), True, set()),
    ],
)
def test_who_sees_which_compliance_records(viewer, compliance, visible):
    assert {
        each for each in ComplianceDetail if viewer.may_see(each, compliance=compliance)
    } == visible
