"""Training examples from a real ledger include officers' dispositions, and each bank's share is
capped.
"""

import pytest
from msgspec.structs import replace
from sqlalchemy import insert

from tallystick.network.proofs.governance_records import ScoreRule
from tallystick.network.wire.transactions import Ruling
from tallystick.services.books.store.fraud_tables import SUPERVISOR, VERDICTS
from tallystick.services.fraud import ledger_examples
from tallystick.services.fraud.ledger_examples import (
    JUDGED,
    examples_in,
    interleave_examples,
    read_alert_labels,
)
from tallystick.services.fraud.models.boosted_trees import TrainedTrees
from tallystick.services.fraud.models.training import train
from tests.books.ledgers import ALDER, BIRCH, CAP_MINOR
from tests.unit.services.fraud.bank import HIGH, bank_in, position
from tests.unit.services.fraud.made import examples, model


@pytest.fixture
async def bank(database):
    async with bank_in(database, ScoreRule(HIGH)) as found:
        await found.catch_up()
        found.town.now_ms += 86_400_000
        yield found


async def say(bank, *words):
    rows = [
        {"position": at, "house": house, "is_fraud": is_fraud, "author": "somebody", "said_ms": 1}
        for at, house, is_fraud in words
    ]
    await bank.books.database.keep(lambda db: db.execute(insert(VERDICTS), rows) and None)


async def test_a_word_counts_before_a_decision_and_the_supervisors_before_the_banks(bank):
    town, officer = bank.town, bank.town.root(ALDER)
    town.seal(*(town.pays(bank.alice, bank.bob, CAP_MINOR) for _ in range(2)))
    await bank.catch_up()
    denied, let_go, corrected, disputed, still = await bank.pay(*[CAP_MINOR] * 5)
    town.seal(
        town.decides(officer, denied.digest, Ruling.DENY),
        town.decides(officer, let_go.digest, Ruling.LET_GO),
        town.decides(officer, corrected.digest, Ruling.DENY),
    )
    await bank.catch_up()
    at = position(disputed)
    await say(bank, (position(corrected), ALDER, False), (at, SUPERVISOR, True), (at, ALDER, False))
    found = await bank.books.ask(read_alert_labels)
    assert found.is_fraud == {
        position(denied): True, position(let_go): False, position(corrected): False, at: True,
    }  # fmt: skip
    assert position(still) in found.unknown
    today = [each for each in await examples_in(bank.books) if each.time_ms > town.now_ms - 60_000]
    assert [(each.is_judged, each.pattern) for each in today] == [
        (True, JUDGED), (True, ""), (True, ""), (True, JUDGED),
    ]  # fmt: skip


async def test_no_bank_has_more_say_than_all_others_together(bank, monkeypatch):
    monkeypatch.setattr(ledger_examples, "BANK_QUOTA_MIN", 2)
    await say(bank, *((at, ALDER, False) for at in range(50)), *((at, BIRCH, True) for at in range(50, 53)))  # fmt: skip
    found = await bank.books.ask(read_alert_labels)
    assert sorted(found.is_fraud) == [47, 48, 49, 50, 51, 52]
    assert found.unknown >= set(range(47))


def test_training_learns_what_people_have_called_fraud():
    """A normal kind of payment that the model considers harmless is labelled as fraud 100 times."""
    kind = replace(examples()[-1].features, comes_back=1, refused_day=7)
    judged = [replace(examples()[0], features=kind, pattern=JUDGED, is_judged=True)] * 100
    again = train(interleave_examples(examples(), judged))
    assert model().score(kind) < HIGH <= TrainedTrees(again.text, again.scale, b"").score(kind)


def test_the_ledgers_payments_are_spread_over_the_practice_days_in_their_own_order():
    ledger = [replace(examples()[0], time_ms=at, payer=bytes([at])) for at in range(100)]
    both = interleave_examples(examples(), ledger)
    places = [at for at, each in enumerate(both) if len(each.payer) == 1]
    assert [both[at].payer for at in places] == [each.payer for each in ledger]
    assert 24 <= sum(at > len(both) * 3 // 4 for at in places) <= 26
