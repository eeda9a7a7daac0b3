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
from tallystick.services.books.api.controls import _change_from, _difference
from tallystick.services.books.queries.limit_replay import replay_change
from tallystick.services.books.visibility import Viewer
from tallystick.wallet.core.replay_report import result_lines
from tests.books.ledgers import ALDER, CAP_MINOR, CENTRAL, filled_books
from tests.books.settlement import SettlementTown
from tests.ledger_actions import row


def assessed_town() -> SettlementTown:
    made = SettlementTown()
    town = made.town
    for level in range(2, 5):
        town.raise_level(level)

    def pays(name: str, *results: tuple[object, Assessment], late: bool = False) -> None:
        raw = town.pays(made.alice, made.shop, 1_00)
        about = {"id": made.digest(raw), "subject": int(Subject.ASSESSMENT), "basis": ZERO}
        said = [made.signed(Attest, who, value=each.value, **about) for who, each in results]
        names, raws = ["said"] * len(said) + [name], [*said, raw]
        made.seal(" ".join(names[:: -1 if late else 1]), *raws[:: -1 if late else 1])

    attester = NewRole("attester", made.attester.account, 0, ZERO)
    town.seal(town.issues(made.alice, 100_00), made.policy(ALDER, roles=(attester,)))
    pays("unasked")
    pays("below", (made.attester, Assessment(6_999, False, False)))
    pays("high", (made.attester, Assessment(7_000, False, True)))
    pays("hit", (made.attester, Assessment(None, True)))
    pays("late", (made.attester, Assessment(9_999, True, True)), late=True)
    town.seal(made.policy(CENTRAL, roles=(NewRole("score", made.authority.account, 0, ZERO),)))
    pays("disputed", (made.attester, Assessment(10, False)), (made.authority, Assessment(8_000)))
    required = (row("fraud_score", 9_999, action=REPORT, if_missing=REPORT),)
    town.seal(made.policy(ALDER, LimitSet("USD", 0, made.alice.account, required, ZERO)))
    pays("unanswered")
    return made


async def test_attested_rows_are_replayed_as_far_as_results_were_recorded(database):
    made = assessed_town()
    books, names = await filled_books(database, made.town), {v: k for k, v in made.places.items()}

    async def replayed(owner, proposed):
        raw = made.policy(owner, LimitSet("USD", 2, NO_ACCOUNT, (proposed,), ZERO))
        found = await books.ask(replay_change, Viewer("", participant=ALDER), decode_canonical(raw))
        results = {
            names[each.payment.place]: (each.before.action, each.after.action)
            for each in found.differences
        }
        return results, dict(found.not_replayed)

    score = row("fraud_score", 7_000, action=HOLD, if_missing=REJECT)
    held = {"high": (ALLOW, HOLD), "unanswered": (REPORT, REJECT)}
    assert await replayed(ALDER, score) == (held, {"fraud_score": 3})
    assert (await replayed(CENTRAL, score))[0] == held | {"disputed": (ALLOW, HOLD)}
    results, omitted = await replayed(ALDER, row("screening", 0, if_missing=REJECT))
    assert (results, omitted["screening"]) == ({"hit": (ALLOW, REJECT)}, 3)
    results, omitted = await replayed(ALDER, row("monitoring", 0, action=HOLD))
    assert (results, omitted["monitoring"]) == ({"high": (ALLOW, HOLD)}, 5)


async def test_basic_limits_and_tier_changes_are_replayed(database):
    made = SettlementTown()
    town, alice = made.town, made.alice
    for level in range(2, 5):
        town.raise_level(level)
    town.seal(town.issues(alice, 90_000_00))
    amounts = 100_00, 900_00, CAP_MINOR + 1, 50_00
    made.seal("small large !over last", *(town.pays(alice, made.shop, each) for each in amounts))
    books, names = await filled_books(database, town), {v: k for k, v in made.places.items()}

    async def replayed(**lists):
        change = _change_from(town.changes(**lists).hex())
        found = await books.ask(replay_change, Viewer("", everything=True), change)
        return {
            names[each.payment.place]: (each.after.action, _difference(each)["finding"]["rule"])
            for each in found.differences
        }

    def limit(rule: int, minor: int) -> dict[str, tuple[NewLimit]]:
        return {"limits": (NewLimit(rule, "USD", 2, minor, 0, ZERO),)}

    assert await replayed(**limit(1, 899_99)) == {"large": (REJECT, "R01")}
    assert await replayed(**limit(4, 1_000_00)) == {"last": (REJECT, "R04")}
    assert await replayed(tiers=(NewTier(alice.account, 3, ZERO),)) == {"over": (ALLOW, "R01")}


def test_the_report_says_what_was_not_replayed():
    omitted = [{"measure": "fraud_score", "payments": 3}]
    replay = {"payments": 7, "totals": [], "differences": [], "not_replayed": omitted}
    assert list(result_lines(replay)) == [
        "  no payment would have had a different result under the rules that were replayed",
        "  not replayed: fraud score rules on 3 payments without a recorded fraud score result",
    ]
