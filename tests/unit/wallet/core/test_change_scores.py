"""Fraud score settings in a change file, and the summary shown to its signers."""

import pytest

from tallystick.network.proofs.aml_findings import DECISIONS
from tallystick.wallet._api.governance import PlannedChange
from tallystick.wallet.errors import NotSent
from tests.unit.wallet.in_memory_wallet import InMemoryWallet

ALLOW, REPORT, HOLD = map(DECISIONS.index, ("ALLOW", "REPORT", "HOLD"))


async def plan_limit_change(memory_wallet: InMemoryWallet, **fields: str) -> PlannedChange:
    return await memory_wallet.plan_change({"limit": [{"asset": "EUR", "tier": 1, **fields}]})


async def apply_score_rule(wallet: InMemoryWallet, **fields: str) -> list[tuple]:
    """Settle a change, and return each row's threshold, actions and wait."""
    plan = await plan_limit_change(wallet, **fields)
    assert wallet.settle(plan) == [0]
    (limit_set,) = plan.transaction.limit_sets
    return [(row.threshold, row.action, row.if_missing, row.wait_ms) for row in limit_set.rows]


async def test_omitted_score_settings_keep_current_values() -> None:
    wallet = InMemoryWallet()
    assert await apply_score_rule(wallet, fraud_score="80 %") == [(8_000, HOLD, ALLOW, 50)]
    strict = await apply_score_rule(wallet, no_score="Wait", score_within="20ms")
    assert strict == [(8_000, HOLD, HOLD, 20)]
    record_only = await apply_score_rule(wallet, fraud_score="72,5%", high_score="note")
    assert record_only == [(7_250, REPORT, HOLD, 20)]
    assert await apply_score_rule(wallet, fraud_score="OFF") == []
    assert await apply_score_rule(wallet, fraud_score="100") == [(10_000, HOLD, ALLOW, 50)]


async def test_summary_describes_score_rule_and_review_limit() -> None:
    wallet = InMemoryWallet()
    rule = "hold if the fraud score is 80 % or more; allow without a result within 50 ms"
    first = await plan_limit_change(wallet, fraud_score="80 %")
    assert first.sentences == (
        "The network's rules for EUR, tier 1, from the next transaction on:",
        f"  new: {rule}",
    )
    wallet.settle(first)
    summary = str(
        await plan_limit_change(wallet, high_score="note", no_score="wait", review_limit="900.00")
    )
    assert "new: report if the fraud score is 80 % or more; hold without a result" in summary
    assert f"removed: {rule}" in summary
    assert "at most 900.00 EUR in one payment released by a reviewer" in summary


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
        await plan_limit_change(InMemoryWallet(), **fields)
