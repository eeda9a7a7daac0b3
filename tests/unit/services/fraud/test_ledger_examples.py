"""Training examples from a real ledger include officers' dispositions, and each bank's share is
capped.
"""

import pytest
from msgspec.structs import replace
from sqlalchemy import insert

from tallystick.network.proofs.governance_records import ScoreRule
from tallystick.network.wire.transactions import Ruling
from tallystick.services.database.tables.fraud import SUPERVISOR, VERDICTS
from tallystick.services.fraud import ledger_examples
from tallystick.services.fraud.ledger_examples import (
    CONFIRMED_FRAUD_PATTERN,
    interleave_examples,
    load_ledger_examples,
    read_alert_labels,
)
from tallystick.services.fraud.models.boosted_trees import TrainedTrees
from tallystick.services.fraud.models.training import train_model
from tests.books.ledgers import ALDER, BIRCH, CAP_MINOR
from tests.unit.services.fraud.bank import HIGH_SCORE, fraud_harness, outcome_position
from tests.unit.services.fraud.trained_models import small_model, training_examples


@pytest.fixture
async def bank(database):
    async with fraud_harness(database, ScoreRule(HIGH_SCORE)) as instance:
        await instance.catch_up()
        instance.fake_ledger.now_ms += 86_400_000
        yield instance


async def record_dispositions(bank, *dispositions):
    rows = [
        {
            "position": payment_position,
            "house": institution,
            "is_fraud": is_fraud,
            "author": "somebody",
            "said_ms": 1,
        }
        for payment_position, institution, is_fraud in dispositions
    ]
    await bank.books.database.write_durably(lambda db: db.execute(insert(VERDICTS), rows) and None)


async def test_supervisor_label_overrides_bank_label_which_overrides_decision(bank):
    fake_ledger, officer = bank.fake_ledger, bank.fake_ledger.get_root_holder(ALDER)
    fake_ledger.seal(
        *(fake_ledger.make_transfer(bank.alice, bank.bob, CAP_MINOR) for _ in range(2))
    )
    await bank.catch_up()
    denied, released, corrected, disputed, undecided = await bank.pay(*[CAP_MINOR] * 5)
    fake_ledger.seal(
        fake_ledger.make_decision(officer, denied.digest, Ruling.DENY),
        fake_ledger.make_decision(officer, released.digest, Ruling.LET_GO),
        fake_ledger.make_decision(officer, corrected.digest, Ruling.DENY),
    )
    await bank.catch_up()
    disputed_position = outcome_position(disputed)
    await record_dispositions(
        bank,
        (outcome_position(corrected), ALDER, False),
        (disputed_position, SUPERVISOR, True),
        (disputed_position, ALDER, False),
    )
    labels = await bank.books.run_query(read_alert_labels)
    assert labels.is_fraud == {
        outcome_position(denied): True,
        outcome_position(released): False,
        outcome_position(corrected): False,
        disputed_position: True,
    }
    assert outcome_position(undecided) in labels.unknown
    today = [
        example
        for example in await load_ledger_examples(bank.books)
        if example.time_ms > fake_ledger.now_ms - 60_000
    ]
    assert [(example.is_reviewed, example.pattern) for example in today] == [
        (True, CONFIRMED_FRAUD_PATTERN),
        (True, ""),
        (True, ""),
        (True, CONFIRMED_FRAUD_PATTERN),
    ]


async def test_labels_from_one_bank_are_capped_at_total_of_other_banks(bank, monkeypatch):
    monkeypatch.setattr(ledger_examples, "BANK_QUOTA_MIN", 2)
    await record_dispositions(
        bank,
        *((index, ALDER, False) for index in range(50)),
        *((index, BIRCH, True) for index in range(50, 53)),
    )
    labels = await bank.books.run_query(read_alert_labels)
    assert sorted(labels.is_fraud) == [47, 48, 49, 50, 51, 52]
    assert labels.unknown >= set(range(47))


def test_training_learns_from_fraud_labels():
    """A normal kind of payment that the model considers harmless is labelled as fraud 100 times."""
    features = replace(training_examples()[-1].features, comes_back=1, refused_day=7)
    labelled = [
        replace(
            training_examples()[0],
            features=features,
            pattern=CONFIRMED_FRAUD_PATTERN,
            is_reviewed=True,
        )
    ] * 100
    retrained = train_model(interleave_examples(training_examples(), labelled))
    assert (
        small_model().score(features)
        < HIGH_SCORE
        <= TrainedTrees(retrained.text, retrained.scale, b"").score(features)
    )


def test_ledger_examples_are_interleaved_evenly_in_order():
    ledger = [
        replace(training_examples()[0], time_ms=index, payer=bytes([index])) for index in range(100)
    ]
    merged = interleave_examples(training_examples(), ledger)
    positions = [index for index, example in enumerate(merged) if len(example.payer) == 1]
    assert [merged[index].payer for index in positions] == [example.payer for example in ledger]
    assert 24 <= sum(index > len(merged) * 3 // 4 for index in positions) <= 26
