"""API clients read fraud alerts and record dispositions. No other response of the books service
reveals them.
"""

import json

import pytest

from tallystick.services.books.api.fraud_alerts import OneNotice, PageOfNotices, Verdict
from tallystick.services.books.store.fraud_tables import DriftedFeature
from tests.books.ledgers import ALDER, BIRCH
from tests.books.noticed import MODEL, NEW_PAYEES, noticed_town
from tests.books.stage import BooksStage

STORY = noticed_town()
ABROAD = str(STORY.place("abroad"))


@pytest.fixture(scope="module")
def stage(tmp_path_factory):
    with BooksStage(tmp_path_factory.mktemp("notices"), STORY.town) as running:
        yield running


@pytest.fixture(autouse=True)
def noticed(stage):
    stage.run(stage.database.write(STORY.write_notices))


def page(stage, query=""):
    reply = stage.get(f"/v1/notices?{query}", stage.bank(STORY.alice))
    return PageOfNotices.model_validate_json(reply.body)


def scores(stage, query):
    return [each.score for each in page(stage, query).notices]


def judge(stage, token, is_fraud=True):
    body, kind = json.dumps({"is_fraud": is_fraud}).encode(), {"Content-Type": "application/json"}
    return stage.edge.call("PUT", f"/v1/notices/{ABROAD}/verdict", body, token=token, headers=kind)


def test_notices_come_in_pages_with_how_the_service_goes(stage):
    first = page(stage, "limit=4")
    assert [each.score for each in first.notices] == [9_312, 8_000, 9_100, 7_500]
    assert (first.notices[1].ended.status, first.scoring) == ("settled", None)
    assert scores(stage, f"before={first.next}") == [8_750, 7_600]
    assert scores(stage, "until=2026-01-06") == [7_600]
    assert 7_600 not in scores(stage, "since=2026-01-06")
    drifted = (DriftedFeature("sent_day", "payments within a day", 40),)
    stage.run(stage.database.write(STORY.write_health, drifted=drifted))
    assert (page(stage).scoring.model, page(stage).scoring.drifted) == (MODEL.hex(), ["sent_day"])


def test_a_verdict_stands_beside_its_notice(stage):
    officer = stage.token("read:own compliance", ALDER)
    first = Verdict.model_validate_json(judge(stage, officer, False).body)
    said = Verdict.model_validate_json(judge(stage, officer).body)
    notice = OneNotice.model_validate_json(
        stage.get(f"/v1/notices/{ABROAD}", stage.supervisor).body
    )
    assert (said.is_fraud, notice.bank_verdict, notice.verdict) == (True, said, None)
    assert (notice.earlier_bank_verdicts, notice.earlier_verdicts) == ([first], [])
    assert notice.reasons[0] == NEW_PAYEES
    assert scores(stage, "judged=true") == [8_750]
    assert 8_750 not in scores(stage, "judged=false")


def test_who_may_not_judge_is_refused(stage):
    bound = stage.token(
        "read:own read:accounts compliance", ALDER, accounts=[STORY.alice.account.hex()]
    )
    assert judge(stage, stage.token("read:own submit", ALDER)).status == 403
    assert judge(stage, bound).status == 403
    assert judge(stage, stage.token("read:own compliance", BIRCH)).status == 404
    assert judge(stage, stage.token("read:all compliance"), "no").status == 400
    assert scores(stage, "judged=true") == []
    assert stage.get("/v1/notices", bound).document["notices"] == []
    for token in (bound, stage.bank(STORY.bob)):
        assert stage.get(f"/v1/notices/{ABROAD}", token).status == 404


@pytest.mark.parametrize("query", ["judged=maybe", "limit=0", "limit=201", "before=x", "score=1"])
def test_a_question_that_is_none_is_refused(stage, query):
    assert stage.get(f"/v1/notices?{query}", stage.supervisor).status == 400


def test_payments_histories_and_files_hold_no_notice(stage):
    alice = f"/v1/accounts/{STORY.alice.account.hex()}"
    for path in (
        "/v1/payments",
        "/v1/waiting",
        f"{alice}/history",
        f"{alice}/statement?format=csv",
    ):
        reply = stage.get(path, stage.bank(STORY.alice))
        assert (reply.status, b"score" in reply.body, b"payees" in reply.body) == (
            200,
            False,
            False,
        )
