"""The rule history describes the current and previous effect of fraud scores in words."""

from pathlib import Path

from tallystick.network.proofs.governance_records import (
    RULES_KEY,
    SCORES_OFF,
    ScoreRule,
    latest,
    limits_in,
    replaced,
)
from tallystick.network.wire.transactions import NewLimit
from tests.books.ledgers import ALDER
from tests.books.visitor import PagesStage, Visitor
from tests.books.waiting import waiting_town


def test_the_page_and_its_file_name_all_that_the_rule_says(tmp_path: Path) -> None:
    town = waiting_town().town
    for limit in (ScoreRule(8_000).limit, SCORES_OFF, ScoreRule(7_250, False, True, 20).limit):
        before = latest(limits_in(town.ledger.state.record(RULES_KEY))).get((28, "USD", 2))
        new = NewLimit(28, "USD", 2, limit, 0, replaced(before))
        assert town.seal(town.changes(limits=(new,)))[0].reason == 0
    first = "from 80 %: wait; no score within 50 ms: pass"
    last = "from 72.5 %: note; no score within 20 ms: wait"
    with PagesStage(tmp_path, town) as stage:
        officer = Visitor(stage).signed_in(stage.token("read:own", ALDER))
        now, _, changes = officer.open("/rules").text.partition("Change history")
        saved = officer.download("/rules/file?format=csv").decode()
    assert last in now
    assert first not in now
    assert changes.index(f"off {last}") < changes.index(f"{first} off")
    assert first in saved
    assert last in saved
