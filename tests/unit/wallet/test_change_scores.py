"""Fraud score settings in a change file, and the summary shown to its signers."""

import pytest

from tallystick.network.proofs.governance_records import ScoreRule
from tallystick.wallet._api.governance import PlannedChange
from tallystick.wallet.errors import NotSent
from tests.unit.wallet.test_changes import TownWallet


async def planned(town: TownWallet, **fields: str) -> PlannedChange:
    return await town.plan_change({"limit": [{"asset": "EUR", "tier": 1, **fields}]})


async def decided(town: TownWallet, **fields: str) -> ScoreRule | None:
    plan = await planned(town, **fields)
    assert town.settle(plan) == [0]
    return ScoreRule.of(plan.transaction.limits[-1].limit_minor)


async def test_what_a_file_leaves_out_stays_as_it_was_decided() -> None:
    town = TownWallet(3)
    assert await decided(town, fraud_score="80 %") == ScoreRule(8_000, True, False, 50)
    strict = await decided(town, no_score="Wait", score_within="20ms")
    assert strict == ScoreRule(8_000, True, True, 20)
    noting = await decided(town, fraud_score="72,5%", high_score="note")
    assert noting == ScoreRule(7_250, False, True, 20)
    assert await decided(town, fraud_score="OFF") is None
    assert await decided(town, fraud_score="100") == ScoreRule(10_000, True, False, 50)


async def test_who_signs_reads_all_that_the_rule_says_and_whether_anybody_can_look() -> None:
    town = TownWallet(3)
    first = await planned(town, fraud_score="80 %")
    assert " ".join(first.sentences) == (
        "Holdable payments of EUR from accounts of tier 1 get a fraud score, for which nodes wait 50 ms. "
        "A score of 80 % or more holds the payment for review; without a score the payment passes, from the next block on. "
        "Currently no score is requested. No payment is held because of its score until people_decide is set."
    )
    town.settle(first)
    said = str(await planned(town, high_score="note", no_score="wait", people_decide="900.00"))
    assert (
        "A score of 80 % or more is only recorded; without a score the payment is held for review"
        in said
    )
    assert "Now: from 80 %: wait; no score within 50 ms: pass, since block 2." in said
    assert (
        "Payments up to 900.00 EUR can be held for review; a larger payment is not held because of its score."
        in said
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
async def test_what_cannot_be_meant_is_named(fields: dict[str, str], cause: str) -> None:
    with pytest.raises(NotSent, match=cause):
        await planned(TownWallet(3), **fields)
