"""API clients read fraud alerts and record dispositions. No other response of the books service
reveals them.
"""

import json

import pytest

from tallystick.services.books.compliance.fraud_alerts.routes import (
    OneNotice,
    PageOfNotices,
    Verdict,
)
from tallystick.services.books.database.store.fraud_tables import DriftedFeature
from tests.books.ledgers import ALDER, BIRCH
from tests.books.noticed import MODEL, NEW_PAYEES, build_fraud_alert_scenario
from tests.books.stage import BooksHarness

SCENARIO = build_fraud_alert_scenario()
ABROAD = str(SCENARIO.get_position("abroad"))


@pytest.fixture(scope="module")
def stage(tmp_path_factory):
    with BooksHarness(tmp_path_factory.mktemp("notices"), SCENARIO.town) as running:
        yield running


@pytest.fixture(autouse=True)
def write_alerts(stage):
    stage.run(stage.database.write(SCENARIO.write_alerts))


def fetch_page(stage, query=""):
    reply = stage.get(f"/v1/notices?{query}", stage.bank(SCENARIO.alice))
    return PageOfNotices.model_validate_json(reply.body)


def fetch_scores(stage, query):
    return [alert.score for alert in fetch_page(stage, query).notices]


def put_disposition(stage, token, is_fraud=True):
    body, headers = (
        json.dumps({"is_fraud": is_fraud}).encode(),
        {"Content-Type": "application/json"},
    )
    return stage.edge.call(
        "PUT", f"/v1/notices/{ABROAD}/verdict", body, token=token, headers=headers
    )


def test_alerts_are_paged_with_scoring_status(stage):
    first_page = fetch_page(stage, "limit=4")
    assert [alert.score for alert in first_page.notices] == [9_312, 8_000, 9_100, 7_500]
    assert (first_page.notices[1].ended.status, first_page.scoring) == ("settled", None)
    assert fetch_scores(stage, f"before={first_page.next}") == [8_750, 7_600]
    assert fetch_scores(stage, "until=2026-01-06") == [7_600]
    assert 7_600 not in fetch_scores(stage, "since=2026-01-06")
    drifted = (DriftedFeature("sent_day", "payments within a day", 40),)
    stage.run(stage.database.write(SCENARIO.write_health, drifted=drifted))
    assert (fetch_page(stage).scoring.model, fetch_page(stage).scoring.drifted) == (
        MODEL.hex(),
        ["sent_day"],
    )


def test_disposition_is_shown_with_its_alert(stage):
    officer = stage.token("read:own compliance", ALDER)
    first = Verdict.model_validate_json(put_disposition(stage, officer, False).body)
    latest = Verdict.model_validate_json(put_disposition(stage, officer).body)
    alert = OneNotice.model_validate_json(stage.get(f"/v1/notices/{ABROAD}", stage.supervisor).body)
    assert (latest.is_fraud, alert.bank_verdict, alert.verdict) == (True, latest, None)
    assert (alert.earlier_bank_verdicts, alert.earlier_verdicts) == ([first], [])
    assert alert.reasons[0] == NEW_PAYEES
    assert fetch_scores(stage, "judged=true") == [8_750]
    assert 8_750 not in fetch_scores(stage, "judged=false")


def test_unauthorized_disposition_is_refused(stage):
    bound_token = stage.token(
        "read:own read:accounts compliance", ALDER, accounts=[SCENARIO.alice.account.hex()]
    )
    assert put_disposition(stage, stage.token("read:own submit", ALDER)).status == 403
    assert put_disposition(stage, bound_token).status == 403
    assert put_disposition(stage, stage.token("read:own compliance", BIRCH)).status == 404
    assert put_disposition(stage, stage.token("read:all compliance"), "no").status == 400
    assert fetch_scores(stage, "judged=true") == []
    assert stage.get("/v1/notices", bound_token).document["notices"] == []
    for token in (bound_token, stage.bank(SCENARIO.bob)):
        assert stage.get(f"/v1/notices/{ABROAD}", token).status == 404


@pytest.mark.parametrize("query", ["judged=maybe", "limit=0", "limit=201", "before=x", "score=1"])
def test_invalid_query_is_refused(stage, query):
    assert stage.get(f"/v1/notices?{query}", stage.supervisor).status == 400


def test_other_responses_do_not_reveal_alerts(stage):
    account_path = f"/v1/accounts/{SCENARIO.alice.account.hex()}"
    for path in (
        "/v1/payments",
        "/v1/waiting",
        f"{account_path}/history",
        f"{account_path}/statement?format=csv",
    ):
        reply = stage.get(path, stage.bank(SCENARIO.alice))
        assert (reply.status, b"score" in reply.body, b"payees" in reply.body) == (
            200,
            False,
            False,
        )
