"""Fraud score settings in a change file, and the summary shown to its signers."""

import pytest

from tallystick.network.proofs.governance_records import ScoreRule
from tallystick.wallet._api.governance import PlannedChange
from tallystick.wallet.errors import NotSent
from tests.unit.wallet.in_memory_wallet import InMemoryWallet


async def plan_limit_change(memory_wallet: InMemoryWallet, **fields: str) -> PlannedChange:
    return await memory_wallet.plan_change({"limit": [{"asset": "EUR", "tier": 1, **fields}]})


async def apply_score_rule(wallet: InMemoryWallet, **fields: str) -> ScoreRule | None:
    plan = await plan_limit_change(wallet, **fields)
    assert wallet.settle(plan) == [0]
    return ScoreRule.from_limit(plan.transaction.limits[-1].limit_minor)


async def test_omitted_score_settings_keep_current_values() -> None:
    wallet = InMemoryWallet(3)
    assert await apply_score_rule(wallet, fraud_score="80 %") == ScoreRule(8_000, True, False, 50)
    strict = await apply_score_rule(wallet, no_score="Wait", score_within="20ms")
    assert strict == ScoreRule(8_000, True, True, 20)
    record_only = await apply_score_rule(wallet, fraud_score="72,5%", high_score="note")
    assert record_only == ScoreRule(7_250, False, True, 20)
    assert await apply_score_rule(wallet, fraud_score="OFF") is None
    assert await apply_score_rule(wallet, fraud_score="100") == ScoreRule(10_000, True, False, 50)


async def test_summary_describes_score_rule_and_review_limit() -> None:
    wallet = InMemoryWallet(3)
    first = await plan_limit_change(wallet, fraud_score="80 %")
    assert " ".join(first.sentences) == (
        "Holdable payments of EUR from accounts of tier 1 get a fraud score, for which nodes wait 50 ms. "
        "A score of 80 % or more holds the payment for review; without a score the payment passes, from the next block on. "
        "Currently no score is requested. No payment is held because of its score until review_limit is set."
    )
    wallet.settle(first)
    summary = str(
        await plan_limit_change(wallet, high_score="note", no_score="wait", people_decide="900.00")
    )
    assert (
        "A score of 80 % or more is only recorded; without a score the payment is held for review"
        in summary
    )
    assert "Now: from 80 %: wait; no score within 50 ms: pass, since block 2." in summary
    assert (
        "Payments up to 900.00 EUR can be held for review; a larger payment is not held because of its score."
        in summary
    )


@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        ({"fraud_score": "100.01 %"}, "a percentage from 0 to 100 %"),
        ({"fraud_score": "0.8"}, "may mean 80 % or 0.8 %"),
        ({"fraud_score": "80 %", "high_score": "reject"}, "high_score must be wait or note"),
        ({"fraud_score": "80 %", "no_score": "note"}, "no_score must be wait or pass"),
        ({"fraud_score": "80 %", "score_within": "51 ms"}, "0 to 50 whole milliseconds"),
        ({"fraud_score": "80 %", "score_within": "0.05 s"}, "0 to 50 whole milliseconds"),
        ({"fraud_score": "off", "no_score": "wait"}, "cannot be set when fraud_score is off"),
        ({"no_score": "wait"}, "no_score requires fraud_score"),
    ],
)
async def test_invalid_score_settings_give_clear_error(fields: dict[str, str], cause: str) -> None:
    with pytest.raises(NotSent, match=cause):
        await plan_limit_change(InMemoryWallet(3), **fields)
