"""A replay covers attested rows as far as results were recorded, basic limits and tiers."""

from tallystick.contracts.aml.rule_outcome import ALLOW, HOLD, REJECT, REPORT
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import (
    NO_ACCOUNT,
    Attest,
    NewLimit,
    NewRole,
    NewTier,
    Subject,
)
from tallystick.network.wire.transactions.codec import decode_canonical
from tallystick.network.wire.transactions.controls import Assessment, LimitSet
from tallystick.services.books.compliance.controls.routes import (
    _decode_change,
    _serialize_difference,
)
from tallystick.services.compliance.limits.limit_replay import replay_change
from tallystick.services.database.visibility import Viewer
from tallystick.wallet.core.replay_report import format_result_lines
from tests.books.ledgers import ALDER, CAP_MINOR, CENTRAL, load_books
from tests.books.settlement import SettlementScenario
from tests.ledger_actions import limit_row


def make_assessed_scenario() -> SettlementScenario:
    scenario = SettlementScenario()
    ledger = scenario.fake_ledger

    def pay_with_assessments(
        name: str, *results: tuple[object, Assessment], late: bool = False
    ) -> None:
        raw = ledger.make_transfer(scenario.alice, scenario.shop, 1_00)
        fields = {"id": scenario.digest(raw), "subject": int(Subject.ASSESSMENT), "basis": ZERO}
        attestations = [
            scenario.make_transaction(Attest, attester, value=assessment.value, **fields)
            for attester, assessment in results
        ]
        names, transactions = ["said"] * len(attestations) + [name], [*attestations, raw]
        scenario.seal(" ".join(names[:: -1 if late else 1]), *transactions[:: -1 if late else 1])

    attester = NewRole("attester", scenario.attester.account, 0, ZERO)
    ledger.seal(
        ledger.make_issue(scenario.alice, 100_00),
        scenario.make_policy_change(ALDER, roles=(attester,)),
    )
    pay_with_assessments("unasked")
    pay_with_assessments("below", (scenario.attester, Assessment(6_999, False, False)))
    pay_with_assessments("high", (scenario.attester, Assessment(7_000, False, True)))
    pay_with_assessments("hit", (scenario.attester, Assessment(None, True)))
    pay_with_assessments("late", (scenario.attester, Assessment(9_999, True, True)), late=True)
    ledger.seal(
        scenario.make_policy_change(
            CENTRAL, roles=(NewRole("score", scenario.authority.account, 0, ZERO),)
        )
    )
    pay_with_assessments(
        "disputed",
        (scenario.attester, Assessment(10, False)),
        (scenario.authority, Assessment(8_000)),
    )
    required = (limit_row("fraud_score", 9_999, action=REPORT, if_missing=REPORT),)
    ledger.seal(
        scenario.make_policy_change(
            ALDER, LimitSet("USD", 0, scenario.alice.account, required, ZERO)
        )
    )
    pay_with_assessments("unanswered")
    return scenario


async def test_replay_of_attested_rules_uses_only_recorded_results(database):
    scenario = make_assessed_scenario()
    books, names = (
        await load_books(database, scenario.fake_ledger),
        {position: name for name, position in scenario.places.items()},
    )

    async def replay_row(owner, proposed):
        raw = scenario.make_policy_change(owner, LimitSet("USD", 2, NO_ACCOUNT, (proposed,), ZERO))
        replay = await books.run_query(
            replay_change, Viewer("", participant=ALDER), decode_canonical(raw)
        )
        results = {
            names[difference.payment.place]: (difference.before.action, difference.after.action)
            for difference in replay.differences
        }
        return results, dict(replay.not_replayed)

    score = limit_row("fraud_score", 7_000, action=HOLD, if_missing=REJECT)
    held = {"high": (ALLOW, HOLD), "unanswered": (REPORT, REJECT)}
    assert await replay_row(ALDER, score) == (held, {"fraud_score": 3})
    assert (await replay_row(CENTRAL, score))[0] == held | {"disputed": (ALLOW, HOLD)}
    results, omitted = await replay_row(ALDER, limit_row("screening", 0, if_missing=REJECT))
    assert (results, omitted["screening"]) == ({"hit": (ALLOW, REJECT)}, 3)
    results, omitted = await replay_row(ALDER, limit_row("monitoring", 0, action=HOLD))
    assert (results, omitted["monitoring"]) == ({"high": (ALLOW, HOLD)}, 5)


async def test_basic_limits_and_tier_changes_are_replayed(database):
    scenario = SettlementScenario()
    ledger, alice = scenario.fake_ledger, scenario.alice
    ledger.seal(ledger.make_issue(alice, 90_000_00))
    amounts = 100_00, 900_00, CAP_MINOR + 1, 50_00
    scenario.seal(
        "small large !over last",
        *(ledger.make_transfer(alice, scenario.shop, amount) for amount in amounts),
    )
    books, names = (
        await load_books(database, ledger),
        {position: name for name, position in scenario.places.items()},
    )

    async def replay_lists(**lists):
        change = _decode_change(ledger.changes(**lists).hex())
        replay = await books.run_query(replay_change, Viewer("", everything=True), change)
        return {
            names[difference.payment.place]: (
                difference.after.action,
                _serialize_difference(difference).finding.rule,
            )
            for difference in replay.differences
        }

    def make_limit(rule: int, minor: int) -> dict[str, tuple[NewLimit]]:
        return {"limits": (NewLimit(rule, "USD", 2, minor, 0, ZERO),)}

    assert await replay_lists(**make_limit(1, 899_99)) == {"large": (REJECT, "R01")}
    assert await replay_lists(**make_limit(4, 1_000_00)) == {"last": (REJECT, "R04")}
    assert await replay_lists(tiers=(NewTier(alice.account, 3, ZERO),)) == {"over": (ALLOW, "R01")}


def test_report_lists_rules_not_replayed():
    omitted = [{"measure": "fraud_score", "payments": 3}]
    replay = {"payments": 7, "totals": [], "differences": [], "not_replayed": omitted}
    assert list(format_result_lines(replay)) == [
        "  no payment would have had a different result under the rules that were replayed",
        "  not replayed: fraud score rules on 3 payments without a recorded fraud score result",
    ]
