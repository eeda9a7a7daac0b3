"""API clients read fraud alerts and record dispositions. No other response of the books service
reveals them.
"""

import json

import pytest

from tallystick.services.books.api.struct_models import derive_model
from tallystick.services.books.compliance.fraud_alerts import documents
from tallystick.services.compliance.fraud_alerts import views
from tallystick.services.database.tables.fraud import DriftedFeature
from tests.books.fraud_alert_scenario import MODEL, NEW_PAYEES, build_fraud_alert_scenario
from tests.books.harness import BooksHarness
from tests.books.ledgers import ALDER, BIRCH

OneNotice = derive_model(documents.OneNotice)
PageOfNotices = derive_model(documents.PageOfNotices)
Verdict = derive_model(views.Verdict)

SCENARIO = build_fraud_alert_scenario()
ABROAD = str(SCENARIO.get_position("abroad"))


@pytest.fixture(scope="module")
def harness(tmp_path_factory):
    with BooksHarness(tmp_path_factory.mktemp("notices"), SCENARIO.fake_ledger) as running:
        yield running


@pytest.fixture(autouse=True)
def write_alerts(harness):
    harness.run(harness.database.write(SCENARIO.write_alerts))


def fetch_page(harness, query=""):
    reply = harness.get(f"/v1/notices?{query}", harness.bank(SCENARIO.alice))
    return PageOfNotices.model_validate_json(reply.body)


def fetch_scores(harness, query):
    return [alert.score for alert in fetch_page(harness, query).notices]


def put_disposition(harness, token, is_fraud=True):
    body, headers = (
        json.dumps({"is_fraud": is_fraud}).encode(),
        {"Content-Type": "application/json"},
    )
    return harness.edge.call(
        "PUT", f"/v1/notices/{ABROAD}/verdict", body, token=token, headers=headers
    )


def test_alerts_are_paged_with_scoring_status(harness):
    first_page = fetch_page(harness, "limit=4")
    assert [alert.score for alert in first_page.notices] == [9_312, 8_000, 9_100, 7_500]
    assert (first_page.notices[1].ended.status, first_page.scoring) == ("settled", None)
    assert fetch_scores(harness, f"before={first_page.next}") == [8_750, 7_600]
    assert fetch_scores(harness, "until=2026-01-06") == [7_600]
    assert 7_600 not in fetch_scores(harness, "since=2026-01-06")
    drifted = (DriftedFeature("sent_day", "payments within a day", 40),)
    harness.run(harness.database.write(SCENARIO.write_health, drifted=drifted))
    assert (fetch_page(harness).scoring.model, fetch_page(harness).scoring.drifted) == (
        MODEL.hex(),
        ["sent_day"],
    )


def test_disposition_is_shown_with_its_alert(harness):
    officer = harness.token("read:own compliance", ALDER)
    first = Verdict.model_validate_json(put_disposition(harness, officer, False).body)
    latest = Verdict.model_validate_json(put_disposition(harness, officer).body)
    alert = OneNotice.model_validate_json(
        harness.get(f"/v1/notices/{ABROAD}", harness.supervisor).body
    )
    assert (latest.is_fraud, alert.bank_verdict, alert.verdict) == (True, latest, None)
    assert (alert.earlier_bank_verdicts, alert.earlier_verdicts) == ([first], [])
    assert alert.reasons[0] == NEW_PAYEES
    assert fetch_scores(harness, "judged=true") == [8_750]
    assert 8_750 not in fetch_scores(harness, "judged=false")


def test_unauthorized_disposition_is_refused(harness):
    bound_token = harness.token(
        "read:own read:accounts compliance", ALDER, accounts=[SCENARIO.alice.account.hex()]
    )
    assert put_disposition(harness, harness.token("read:own submit", ALDER)).status == 403
    assert put_disposition(harness, bound_token).status == 403
    assert put_disposition(harness, harness.token("read:own compliance", BIRCH)).status == 404
    assert put_disposition(harness, harness.token("read:all compliance"), "no").status == 400
    assert fetch_scores(harness, "judged=true") == []
    assert harness.get("/v1/notices", bound_token).document["notices"] == []
    for token in (bound_token, harness.bank(SCENARIO.bob)):
        assert harness.get(f"/v1/notices/{ABROAD}", token).status == 404


@pytest.mark.parametrize("query", ["judged=maybe", "limit=0", "limit=201", "before=x", "score=1"])
def test_invalid_query_is_refused(harness, query):
    assert harness.get(f"/v1/notices?{query}", harness.supervisor).status == 400


def test_other_responses_do_not_reveal_alerts(harness):
    account_path = f"/v1/accounts/{SCENARIO.alice.account.hex()}"
    for path in (
        "/v1/payments",
        "/v1/waiting",
        f"{account_path}/history",
        f"{account_path}/statement?format=csv",
    ):
        reply = harness.get(path, harness.bank(SCENARIO.alice))
        assert (reply.status, b"score" in reply.body, b"payees" in reply.body) == (
            200,
            False,
            False,
        )
