"""Fraud alert queries in both databases: visibility, which alerts stay listed, and dispositions."""

from dataclasses import replace

import pytest
from sqlalchemy import update

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.compliance.fraud_alerts import queries as questions
from tallystick.services.compliance.fraud_alerts.dispositions import record_disposition
from tallystick.services.compliance.fraud_alerts.queries import (
    BEHIND_AFTER_MS,
    REDACTED_REASON,
    UNRESPONSIVE_AFTER_MS,
    FraudAlertQuery,
    get_fraud_service_status,
    list_alerts_reviewed_between,
    load_fraud_alerts_at,
    query_fraud_alerts,
    require_fraud_alert,
)
from tallystick.services.compliance.fraud_alerts.views import Verdict
from tallystick.services.database.queries.periods import snapshot_as_of
from tallystick.services.database.store.fraud_dispositions import list_dispositions
from tallystick.services.database.tables.fraud import (
    HEALTH,
    NOTICES,
    SUPERVISOR,
    VERDICTS,
)
from tallystick.services.database.visibility import (
    VISIBLE_DETAILS,
    PaymentDetail,
    Viewer,
    ViewerSide,
)
from tests.books.fraud_alert_scenario import (
    AMOUNT,
    MANY_PAYERS,
    NEW_PAYEES,
    PASS_THROUGH,
    SCORES,
    build_fraud_alert_scenario,
)
from tests.books.ledgers import ALDER, BIRCH
from tests.unit.services.database.queries import query_plans

SCENARIO = build_fraud_alert_scenario()
NOW_MS = SCENARIO.fake_ledger.now_ms
MIDNIGHT_MS = NOW_MS - 3_600_000
NAMES = {SCENARIO.get_position(name): name for name in SCENARIO.outcomes}
SUPERVISOR_VIEWER = Viewer("token:sue", everything=True)
ALDER_BANK = Viewer("token:anna", participant=ALDER)
BIRCH_BANK = Viewer("token:ben", participant=BIRCH)
UNAUTHORIZED_VIEWERS = {
    "payer": Viewer("app", accounts=frozenset({SCENARIO.alice.account})),
    "payer, by his bank's token": Viewer("app", False, ALDER, frozenset({SCENARIO.alice.account})),
    "payee": Viewer("app", accounts=frozenset({SCENARIO.bob.account})),
    "nobody": Viewer("operator"),
}
ALDER_ALERTS = ["waits", "let go", "of carol", "at home", "abroad", "yesterday"]
"""Alder's high-score alerts, newest first."""


def fake_ledger():
    return SCENARIO.fake_ledger


@pytest.fixture(autouse=True)
def write_alerts(populated_books):
    populated_books.write(SCENARIO.write_alerts)


def alert_names(alerts):
    return [NAMES[alert.payment.place] for alert in alerts]


def list_alert_names(run_query, viewer, **filters):
    return alert_names(run_query(query_fraud_alerts, viewer, FraudAlertQuery(**filters)).lines)


def set_disposition(populated, viewer, name, is_fraud, at_ms=NOW_MS, compliance=True):
    position = SCENARIO.get_position(name)
    populated.run(
        record_disposition(
            populated.books, viewer, position, at_ms, is_fraud=is_fraud, compliance=compliance
        )
    )


def test_alert_is_visible_to_payer_bank_and_supervisor(ask):
    sides = {side for side, details in VISIBLE_DETAILS.items() if PaymentDetail.NOTICE in details}
    assert sides == {ViewerSide.SUPERVISOR, ViewerSide.PAYER_BANK}
    assert list_alert_names(ask, ALDER_BANK) == ALDER_ALERTS
    assert list_alert_names(ask, BIRCH_BANK) == ["of bob"]
    assert set(list_alert_names(ask, SUPERVISOR_VIEWER)) == {*ALDER_ALERTS, "of bob"}
    assert alert_names(ask(load_fraud_alerts_at, BIRCH_BANK, NAMES).values()) == ["of bob"]


@pytest.mark.parametrize("who", UNAUTHORIZED_VIEWERS)
def test_customer_cannot_read_or_review_alerts(populated_books, ask, who):
    viewer = UNAUTHORIZED_VIEWERS[who]
    populated_books.write(SCENARIO.write_health)
    set_disposition(populated_books, ALDER_BANK, "abroad", True)
    assert list_alert_names(ask, viewer) == []
    assert ask(load_fraud_alerts_at, viewer, NAMES) == {}
    assert ask(list_alerts_reviewed_between, viewer, 0, NOW_MS + 1, 10) == ()
    assert ask(get_fraud_service_status, viewer, NOW_MS) is None
    with pytest.raises(Refused) as exc_info:
        set_disposition(populated_books, viewer, "abroad", False)
    assert exc_info.value.reason is RejectReason.FORBIDDEN


def test_payee_bank_cannot_tell_whether_alert_exists(populated_books):
    errors = set()
    for name in ("abroad", "settled later", "ordinary"):
        with pytest.raises(Refused) as exc_info:
            set_disposition(populated_books, BIRCH_BANK, name, True)
        errors.add((exc_info.value.reason, exc_info.value.detail))
    assert [reason for reason, _ in errors] == [RejectReason.NOT_FOUND]


def test_row_with_wrong_bank_is_not_disclosed(populated_books, ask):
    populated_books.write(lambda connection: connection.execute(update(NOTICES).values(bank=BIRCH)))
    assert list_alert_names(ask, BIRCH_BANK) == ["of bob"]


def test_reasons_about_another_banks_customer_are_redacted(ask):
    def reasons(viewer, name):
        return ask(require_fraud_alert, viewer, SCENARIO.get_position(name)).reasons

    all_reasons = (NEW_PAYEES, MANY_PAYERS, AMOUNT, PASS_THROUGH)
    assert reasons(ALDER_BANK, "abroad") == (NEW_PAYEES, REDACTED_REASON, AMOUNT)
    assert reasons(ALDER_BANK, "at home") == reasons(SUPERVISOR_VIEWER, "abroad") == all_reasons


def test_held_payment_has_same_alert_at_both_positions(ask):
    began, ended = (
        ask(require_fraud_alert, ALDER_BANK, SCENARIO.get_position(name))
        for name in ("let go", "settled later")
    )
    assert began == ended
    assert (began.score, began.ended.place) == (
        SCORES["let go"],
        SCENARIO.get_position("settled later"),
    )
    assert not ask(require_fraud_alert, ALDER_BANK, SCENARIO.get_position("waits, low")).is_high


def test_fraud_score_is_converted_to_rarity(ask):
    alert = ask(require_fraud_alert, ALDER_BANK, SCENARIO.get_position("abroad"))
    rarities = [
        replace(alert, score=score).one_in for score in (0, 2_500, 5_000, 7_500, 8_750, 10_000)
    ]
    assert rarities == [1, 10, 100, 1_000, 3_200, 10_000]


def test_bank_and_supervisor_dispositions_are_independent(populated_books, ask):
    set_disposition(populated_books, ALDER_BANK, "abroad", True, NOW_MS - 5)
    set_disposition(populated_books, replace(ALDER_BANK, name="token:carl"), "abroad", False)
    assert list_alert_names(ask, ALDER_BANK, reviewed=True) == ["abroad"]
    assert "abroad" not in list_alert_names(ask, ALDER_BANK, reviewed=False)
    assert "abroad" in list_alert_names(ask, SUPERVISOR_VIEWER, reviewed=False)
    set_disposition(populated_books, SUPERVISOR_VIEWER, "abroad", True)
    position = SCENARIO.get_position("abroad")
    bank_alert, supervisor_alert = (
        ask(require_fraud_alert, viewer, position) for viewer in (ALDER_BANK, SUPERVISOR_VIEWER)
    )
    assert (bank_alert.verdict, bank_alert.bank_verdict) == (Verdict(False, "carl", NOW_MS), None)
    assert (supervisor_alert.verdict, supervisor_alert.bank_verdict) == (
        Verdict(True, "sue", NOW_MS),
        bank_alert.verdict,
    )
    stored = populated_books.run(populated_books.books.database.read(list_dispositions))
    assert stored == [(position.position, SUPERVISOR, True), (position.position, ALDER, False)]


@pytest.mark.parametrize("viewer", [ALDER_BANK, SUPERVISOR_VIEWER])
def test_disposition_requires_compliance_scope(populated_books, viewer):
    with pytest.raises(Refused, match="compliance"):
        set_disposition(populated_books, viewer, "abroad", True, compliance=False)


def test_disposition_history_is_kept_and_scoped_to_bank(populated_books, ask, monkeypatch):
    for number, is_fraud in enumerate((True, False, True)):
        set_disposition(
            populated_books,
            replace(ALDER_BANK, name=f"token:officer {number}"),
            "abroad",
            is_fraud,
            number,
        )
    set_disposition(populated_books, SUPERVISOR_VIEWER, "abroad", False, 7)
    set_disposition(populated_books, SUPERVISOR_VIEWER, "abroad", True, 8)
    position = SCENARIO.get_position("abroad")
    bank, supervisor = (
        ask(require_fraud_alert, viewer, position) for viewer in (ALDER_BANK, SUPERVISOR_VIEWER)
    )
    earlier = (Verdict(False, "officer 1", 1), Verdict(True, "officer 0", 0))
    assert (bank.earlier_verdicts, bank.earlier_bank_verdicts) == (earlier, ())
    assert supervisor.earlier_verdicts == (Verdict(False, "sue", 7),)
    assert supervisor.earlier_bank_verdicts == earlier
    monkeypatch.setattr(questions, "EARLIER_VERDICTS_MAX", 1)
    assert ask(require_fraud_alert, ALDER_BANK, position).earlier_verdicts == earlier[:1]


def test_long_author_name_is_truncated(populated_books, ask):
    set_disposition(
        populated_books, replace(ALDER_BANK, name="token:\0" + "n" * 161), "abroad", True
    )
    assert (
        ask(require_fraud_alert, ALDER_BANK, SCENARIO.get_position("abroad")).verdict.author
        == "n" * 160
    )


def test_query_for_past_day_ignores_later_dispositions(populated_books, ask):
    def list_at_midnight(snapshot, reviewed):
        query = FraudAlertQuery(reviewed=reviewed, reviewed_before_ms=MIDNIGHT_MS)
        return alert_names(
            query_fraud_alerts(snapshot_as_of(snapshot, MIDNIGHT_MS), ALDER_BANK, query).lines
        )

    set_disposition(populated_books, ALDER_BANK, "yesterday", True, MIDNIGHT_MS)
    assert (ask(list_at_midnight, False), ask(list_at_midnight, True)) == (["yesterday"], [])
    assert alert_names(ask(list_alerts_reviewed_between, ALDER_BANK, MIDNIGHT_MS, NOW_MS, 10)) == [
        "yesterday"
    ]
    set_disposition(populated_books, ALDER_BANK, "yesterday", True, MIDNIGHT_MS - 1)
    assert (ask(list_at_midnight, False), ask(list_at_midnight, True)) == ([], ["yesterday"])
    set_disposition(
        populated_books, ALDER_BANK, "yesterday", False, NOW_MS
    )  # a later change does not reopen it
    assert (ask(list_at_midnight, False), ask(list_at_midnight, True)) == ([], ["yesterday"])
    assert list_alert_names(ask, ALDER_BANK, from_ms=MIDNIGHT_MS) == ALDER_ALERTS[:-1]
    assert list_alert_names(ask, ALDER_BANK, to_ms=MIDNIGHT_MS) == ["yesterday"]


@pytest.mark.parametrize(("limit", "searched"), [(1, 100), (3, 100), (50, 1), (50, 2), (2, 3)])
def test_paging_and_limited_scans_miss_no_alerts(
    populated_books, ask, monkeypatch, limit, searched
):
    monkeypatch.setattr(questions, "SCANNED_ALERTS_MAX", searched)
    for name in ALDER_ALERTS[:3]:
        set_disposition(populated_books, ALDER_BANK, name, False)
    query = FraudAlertQuery(reviewed=False, limit=limit)
    pages = [ask(query_fraud_alerts, ALDER_BANK, query)]
    assert (pages[0].searched_to is not None) == (searched < len(ALDER_ALERTS))
    while pages[-1].next is not None:
        pages.append(ask(query_fraud_alerts, ALDER_BANK, replace(query, before=pages[-1].next)))
    assert [name for page in pages for name in alert_names(page.lines)] == ALDER_ALERTS[3:]


@pytest.mark.parametrize("viewer", [ALDER_BANK, SUPERVISOR_VIEWER])
def test_alert_queries_do_no_full_table_scan(ask, monkeypatch, viewer):
    large = (*query_plans.LARGE_TABLES, NOTICES.name, VERDICTS.name, "fraud_verdict_history")
    monkeypatch.setattr(query_plans, "LARGE_TABLES", large)
    assert (
        ask(
            query_plans.find_full_scans,
            query_fraud_alerts,
            (viewer, FraudAlertQuery(reviewed=False)),
        )
        == []
    )
    assert (
        ask(query_plans.find_full_scans, list_alerts_reviewed_between, (viewer, 0, NOW_MS, 10))
        == []
    )
    assert (
        ask(
            query_plans.find_full_scans,
            require_fraud_alert,
            (viewer, SCENARIO.get_position("settled later")),
        )
        == []
    )


def test_service_is_reported_silent_or_lagging_only_past_thresholds(populated_books, ask):
    assert ask(get_fraud_service_status, ALDER_BANK, NOW_MS) is None
    populated_books.write(SCENARIO.write_health)
    assert not ask(get_fraud_service_status, ALDER_BANK, NOW_MS + UNRESPONSIVE_AFTER_MS).is_silent
    assert ask(get_fraud_service_status, ALDER_BANK, NOW_MS + UNRESPONSIVE_AFTER_MS + 1).is_silent

    def is_behind(snapshot, by_ms):
        later = replace(
            snapshot, as_of=replace(snapshot.as_of, time_ms=snapshot.as_of.time_ms + by_ms)
        )
        return get_fraud_service_status(later, ALDER_BANK, NOW_MS).is_behind

    assert (ask(is_behind, BEHIND_AFTER_MS), ask(is_behind, BEHIND_AFTER_MS + 1)) == (False, True)
    populated_books.write(lambda connection: SCENARIO.write_health(connection, height=10**6))
    assert not ask(is_behind, 0)  # as on a lagging replica


def test_missing_alert_tables_give_empty_results(populated_books, ask):
    tables = (NOTICES, VERDICTS, HEALTH)
    populated_books.write(lambda connection: [table.drop(connection) for table in tables])
    try:
        assert list_alert_names(ask, SUPERVISOR_VIEWER) == []
        assert ask(load_fraud_alerts_at, SUPERVISOR_VIEWER, NAMES) == {}
        assert ask(list_alerts_reviewed_between, SUPERVISOR_VIEWER, 0, NOW_MS, 10) == ()
        assert ask(get_fraud_service_status, SUPERVISOR_VIEWER, NOW_MS) is None
        assert populated_books.run(populated_books.books.database.read(list_dispositions)) == []
    finally:
        populated_books.write(lambda connection: [table.create(connection) for table in tables])
