"""The rule history describes the current and previous effect of fraud scores in words."""

from pathlib import Path

from tallystick.network.proofs.governance_records import (
    RULES_KEY,
    SCORES_OFF,
    ScoreRule,
    decode_limits,
    latest_limits,
    setting_digest,
)
from tallystick.network.wire.transactions import NewLimit
from tests.books.held_payment_scenario import build_held_payment_scenario
from tests.books.ledgers import ALDER
from tests.books.page_client import PageClient, PagesHarness


def test_rules_page_and_csv_describe_score_rule(tmp_path: Path) -> None:
    ledger = build_held_payment_scenario().fake_ledger
    for limit in (ScoreRule(8_000).limit, SCORES_OFF, ScoreRule(7_250, False, True, 20).limit):
        current_limit = latest_limits(decode_limits(ledger.ledger.state.record(RULES_KEY))).get(
            (28, "USD", 2)
        )
        new_limit = NewLimit(28, "USD", 2, limit, 0, setting_digest(current_limit))
        assert ledger.seal(ledger.changes(limits=(new_limit,)))[0].reason == 0
    first_text = "from 80 %: wait; no score within 50 ms: pass"
    last_text = "from 72.5 %: note; no score within 20 ms: wait"
    with PagesHarness(tmp_path, ledger) as pages:
        officer = PageClient(pages).sign_in(pages.token("read:own", ALDER))
        current_rules, _, changes = officer.open("/rules").text.partition("Change history")
        csv_text = officer.download("/rules/file?format=csv").decode()
    assert last_text in current_rules
    assert first_text not in current_rules
    assert changes.index(f"off {last_text}") < changes.index(f"{first_text} off")
    assert first_text in csv_text
    assert last_text in csv_text
