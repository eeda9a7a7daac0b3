"""Fraud alert queries in both databases: visibility, which alerts stay listed, and dispositions."""

from dataclasses import replace

import pytest
from sqlalchemy import update

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books import queries
from tallystick.services.books.fraud_dispositions import record_disposition
from tallystick.services.books.fraud_views import Verdict
from tallystick.services.books.queries import fraud_alerts as questions
from tallystick.services.books.queries.fraud_alerts import (
    BEHIND_MS,
    OF_ANOTHER_BANK,
    SILENT_MS,
    FraudAlertQuery,
    alerts_reviewed_between,
    fraud_alerts_at,
    notices,
    require_fraud_alert,
    scoring,
)
from tallystick.services.books.store.fraud_dispositions import verdicts
from tallystick.services.books.store.fraud_tables import HEALTH, NOTICES, SUPERVISOR, VERDICTS
from tallystick.services.books.visibility import VISIBLE_DETAILS, PaymentDetail, Viewer, ViewerSide
from tests.books.ledgers import ALDER, BIRCH
from tests.books.noticed import AMOUNT, GATHERS, NEW_PAYEES, PASSES_ON, SCORES, noticed_town
from tests.unit.services.books.queries import test_plans

STORY = noticed_town()
NOW_MS = STORY.town.now_ms
MIDNIGHT_MS = NOW_MS - 3_600_000
NAMES = {STORY.place(name): name for name in STORY.outcomes}
EVERYTHING = Viewer("token:sue", everything=True)
ALDER_BANK = Viewer("token:anna", participant=ALDER)
BIRCH_BANK = Viewer("token:ben", participant=BIRCH)
STRANGERS = {
    "payer": Viewer("app", accounts=frozenset({STORY.alice.account})),
    "payer, by his bank's token": Viewer("app", False, ALDER, frozenset({STORY.alice.account})),
    "payee": Viewer("app", accounts=frozenset({STORY.bob.account})),
    "nobody": Viewer("operator"),
}
ALDERS = ["waits", "let go", "of carol", "at home", "abroad", "yesterday"]
"""Alder's high-score alerts, newest first."""


def town():
    return STORY.town


@pytest.fixture(autouse=True)
def noticed(filled):
    filled.write(STORY.write_notices)


def names(found):
    return [NAMES[each.payment.place] for each in found]


def listed(ask, viewer, **wanted):
    return names(ask(notices, viewer, FraudAlertQuery(**wanted)).lines)


def judge(filled, viewer, name, is_fraud, at_ms=NOW_MS, compliance=True):
    place = STORY.place(name)
    filled.run(
        record_disposition(
            filled.books, viewer, place, at_ms, is_fraud=is_fraud, compliance=compliance
        )
    )


def test_a_notice_is_for_the_payers_bank_and_the_supervisor(ask):
    sides = {side for side, shown in VISIBLE_DETAILS.items() if PaymentDetail.NOTICE in shown}
    assert sides == {ViewerSide.SUPERVISOR, ViewerSide.PAYER_BANK}
    assert listed(ask, ALDER_BANK) == ALDERS
    assert listed(ask, BIRCH_BANK) == ["of bob"]
    assert set(listed(ask, EVERYTHING)) == {*ALDERS, "of bob"}
    assert names(ask(fraud_alerts_at, BIRCH_BANK, NAMES).values()) == ["of bob"]


@pytest.mark.parametrize("who", STRANGERS)
def test_a_customer_learns_nothing_by_any_question(filled, ask, who):
    viewer = STRANGERS[who]
    filled.write(STORY.write_health)
    judge(filled, ALDER_BANK, "abroad", True)
    assert listed(ask, viewer) == []
    assert ask(fraud_alerts_at, viewer, NAMES) == {}
    assert ask(alerts_reviewed_between, viewer, 0, NOW_MS + 1, 10) == ()
    assert ask(scoring, viewer, NOW_MS) is None
    with pytest.raises(Refused) as refused:
        judge(filled, viewer, "abroad", False)
    assert refused.value.reason is RejectReason.FORBIDDEN


def test_the_payees_bank_hears_the_same_whether_or_not_there_is_a_notice(filled):
    heard = set()
    for name in ("abroad", "settled later", "ordinary"):
        with pytest.raises(Refused) as refused:
            judge(filled, BIRCH_BANK, name, True)
        heard.add((refused.value.reason, refused.value.detail))
    assert [reason for reason, _ in heard] == [RejectReason.NOT_FOUND]


def test_a_row_that_names_the_wrong_bank_shows_that_bank_nothing(filled, ask):
    filled.write(lambda connection: connection.execute(update(NOTICES).values(bank=BIRCH)))
    assert listed(ask, BIRCH_BANK) == ["of bob"]


def test_what_another_banks_customer_does_is_one_sentence_without_figures(ask):
    def reasons(viewer, name):
        return ask(require_fraud_alert, viewer, STORY.place(name)).reasons

    whole = (NEW_PAYEES, GATHERS, AMOUNT, PASSES_ON)
    assert reasons(ALDER_BANK, "abroad") == (NEW_PAYEES, OF_ANOTHER_BANK, AMOUNT)
    assert reasons(ALDER_BANK, "at home") == reasons(EVERYTHING, "abroad") == whole


def test_a_payment_that_waited_has_one_notice_at_both_its_places(ask):
    began, ended = (
        ask(require_fraud_alert, ALDER_BANK, STORY.place(n)) for n in ("let go", "settled later")
    )
    assert began == ended
    assert (began.score, began.ended.place) == (SCORES["let go"], STORY.place("settled later"))
    assert not ask(require_fraud_alert, ALDER_BANK, STORY.place("waits, low")).is_high


def test_a_score_says_how_rare_it_is(ask):
    notice = ask(require_fraud_alert, ALDER_BANK, STORY.place("abroad"))
    rare = [replace(notice, score=each).one_in for each in (0, 2_500, 5_000, 7_500, 8_750, 10_000)]
    assert rare == [1, 10, 100, 1_000, 3_200, 10_000]


def test_each_house_has_one_word_and_a_bank_takes_nothing_off_the_supervisors_list(filled, ask):
    judge(filled, ALDER_BANK, "abroad", True, NOW_MS - 5)
    judge(filled, replace(ALDER_BANK, name="token:carl"), "abroad", False)
    assert listed(ask, ALDER_BANK, judged=True) == ["abroad"]
    assert "abroad" not in listed(ask, ALDER_BANK, judged=False)
    assert "abroad" in listed(ask, EVERYTHING, judged=False)
    judge(filled, EVERYTHING, "abroad", True)
    place = STORY.place("abroad")
    ours, his = (ask(require_fraud_alert, viewer, place) for viewer in (ALDER_BANK, EVERYTHING))
    assert (ours.verdict, ours.bank_verdict) == (Verdict(False, "carl", NOW_MS), None)
    assert (his.verdict, his.bank_verdict) == (Verdict(True, "sue", NOW_MS), ours.verdict)
    kept = filled.run(filled.books.database.read(verdicts))
    assert kept == [(place.position, SUPERVISOR, True), (place.position, ALDER, False)]


@pytest.mark.parametrize("viewer", [ALDER_BANK, EVERYTHING])
def test_a_verdict_requires_the_scope_compliance(filled, viewer):
    with pytest.raises(Refused, match="compliance"):
        judge(filled, viewer, "abroad", True, compliance=False)


def test_a_changed_verdict_keeps_its_history_and_a_bank_sees_only_its_own(filled, ask, monkeypatch):
    for number, is_fraud in enumerate((True, False, True)):
        judge(
            filled, replace(ALDER_BANK, name=f"token:officer {number}"), "abroad", is_fraud, number
        )
    judge(filled, EVERYTHING, "abroad", False, 7)
    judge(filled, EVERYTHING, "abroad", True, 8)
    place = STORY.place("abroad")
    bank, supervisor = (
        ask(require_fraud_alert, viewer, place) for viewer in (ALDER_BANK, EVERYTHING)
    )
    earlier = (Verdict(False, "officer 1", 1), Verdict(True, "officer 0", 0))
    assert (bank.earlier_verdicts, bank.earlier_bank_verdicts) == (earlier, ())
    assert supervisor.earlier_verdicts == (Verdict(False, "sue", 7),)
    assert supervisor.earlier_bank_verdicts == earlier
    monkeypatch.setattr(questions, "EARLIER_VERDICTS_MAX", 1)
    assert ask(require_fraud_alert, ALDER_BANK, place).earlier_verdicts == earlier[:1]


def test_a_name_longer_than_its_column_is_cut(filled, ask):
    judge(filled, replace(ALDER_BANK, name="token:\0" + "n" * 161), "abroad", True)
    assert ask(require_fraud_alert, ALDER_BANK, STORY.place("abroad")).verdict.author == "n" * 160


def test_a_day_that_is_over_is_as_it_was(filled, ask):
    def then(look, judged):
        wanted = FraudAlertQuery(judged=judged, judged_before_ms=MIDNIGHT_MS)
        return names(notices(queries.as_of(look, MIDNIGHT_MS), ALDER_BANK, wanted).lines)

    judge(filled, ALDER_BANK, "yesterday", True, MIDNIGHT_MS)
    assert (ask(then, False), ask(then, True)) == (["yesterday"], [])
    assert names(ask(alerts_reviewed_between, ALDER_BANK, MIDNIGHT_MS, NOW_MS, 10)) == ["yesterday"]
    judge(filled, ALDER_BANK, "yesterday", True, MIDNIGHT_MS - 1)
    assert (ask(then, False), ask(then, True)) == ([], ["yesterday"])
    judge(filled, ALDER_BANK, "yesterday", False, NOW_MS)  # a later change does not reopen it
    assert (ask(then, False), ask(then, True)) == ([], ["yesterday"])
    assert listed(ask, ALDER_BANK, from_ms=MIDNIGHT_MS) == ALDERS[:-1]
    assert listed(ask, ALDER_BANK, to_ms=MIDNIGHT_MS) == ["yesterday"]


@pytest.mark.parametrize(("limit", "searched"), [(1, 100), (3, 100), (50, 1), (50, 2), (2, 3)])
def test_pages_and_searches_that_stop_early_lose_nothing(filled, ask, monkeypatch, limit, searched):
    monkeypatch.setattr(questions, "SEARCHED_MAX", searched)
    for name in ALDERS[:3]:
        judge(filled, ALDER_BANK, name, False)
    wanted = FraudAlertQuery(judged=False, limit=limit)
    pages = [ask(notices, ALDER_BANK, wanted)]
    assert (pages[0].searched_to is not None) == (searched < len(ALDERS))
    while pages[-1].next is not None:
        pages.append(ask(notices, ALDER_BANK, replace(wanted, before=pages[-1].next)))
    assert [name for page in pages for name in names(page.lines)] == ALDERS[3:]


@pytest.mark.parametrize("viewer", [ALDER_BANK, EVERYTHING])
def test_no_question_reads_all_notices_or_verdicts(ask, monkeypatch, viewer):
    large = (*test_plans.LARGE, NOTICES.name, VERDICTS.name, "fraud_verdict_history")
    monkeypatch.setattr(test_plans, "LARGE", large)
    assert ask(test_plans.whole_reads, notices, (viewer, FraudAlertQuery(judged=False))) == []
    assert ask(test_plans.whole_reads, alerts_reviewed_between, (viewer, 0, NOW_MS, 10)) == []
    assert (
        ask(test_plans.whole_reads, require_fraud_alert, (viewer, STORY.place("settled later")))
        == []
    )


def test_the_service_is_silent_or_behind_only_beyond_its_bounds(filled, ask):
    assert ask(scoring, ALDER_BANK, NOW_MS) is None
    filled.write(STORY.write_health)
    assert not ask(scoring, ALDER_BANK, NOW_MS + SILENT_MS).is_silent
    assert ask(scoring, ALDER_BANK, NOW_MS + SILENT_MS + 1).is_silent

    def is_behind(look, by_ms):
        later = replace(look, as_of=replace(look.as_of, time_ms=look.as_of.time_ms + by_ms))
        return scoring(later, ALDER_BANK, NOW_MS).is_behind

    assert (ask(is_behind, BEHIND_MS), ask(is_behind, BEHIND_MS + 1)) == (False, True)
    filled.write(lambda connection: STORY.write_health(connection, height=10**6))
    assert not ask(is_behind, 0)  # as on a lagging replica


def test_a_store_without_the_tables_has_nothing_to_tell(filled, ask):
    tables = (NOTICES, VERDICTS, HEALTH)
    filled.write(lambda connection: [table.drop(connection) for table in tables])
    try:
        assert listed(ask, EVERYTHING) == []
        assert ask(fraud_alerts_at, EVERYTHING, NAMES) == {}
        assert ask(alerts_reviewed_between, EVERYTHING, 0, NOW_MS, 10) == ()
        assert ask(scoring, EVERYTHING, NOW_MS) is None
        assert filled.run(filled.books.database.read(verdicts)) == []
    finally:
        filled.write(lambda connection: [table.create(connection) for table in tables])
