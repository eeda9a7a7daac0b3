"""Scores are identical on every replay, and neither score requests nor another bank's payments can
manipulate them.
"""

from functools import cache

import pytest
from msgspec.structs import replace

from tallystick.services.fraud.drift import DRIFT_SAMPLE_MIN, DRIFT_SAMPLE_SIZE
from tallystick.services.fraud.models.half_space_trees import LEARNED_PER_S, OnlineTrees
from tallystick.services.fraud.payment_record import ObservedPayment, PaymentResult
from tallystick.services.fraud.prescored_payments import InFlightPayments
from tallystick.services.fraud.scorer import PaymentScorer
from tallystick.services.fraud.synthetic.dataset import generate_payments
from tallystick.services.fraud.synthetic.fraud_patterns import TRAINING_PATTERNS
from tallystick.services.fraud.synthetic.population import PERSON_LIMIT_MINOR
from tests.unit.services.fraud.made import model, strict

HIGH = 7_500


@cache
def stream() -> tuple[ObservedPayment, ...]:
    days = generate_payments(60, 16, 180, TRAINING_PATTERNS, 0.3)
    return tuple(replace(each.payment, bank=0) for each in days)


def marks(scores):
    return [(each.payment.position, each.features, each.score) for each in scores]


def after(watch, payments):
    """Return these payments one second apart, positioned after everything that the scorer has
    seen.
    """
    position, time_ms = watch.memory.position, watch.memory.time_ms
    return [
        replace(each, position=position + at, time_ms=time_ms + 1_000 * at, digest_end=at)
        for at, each in enumerate(payments, 1)
    ]


def thefts(thief: bytes, times: int, bank: int) -> list[ObservedPayment]:
    limit = PERSON_LIMIT_MINOR
    return [
        ObservedPayment(0, 0, thief, b"abroad", "USD", limit, PaymentResult.SETTLED, limit, bank)
    ] * times


@cache
def lived() -> bytes:
    watch = PaymentScorer()
    for each in stream():
        watch.remember(each)
    return watch.dump()


def knowing(counts):
    watch = PaymentScorer.restored(lived())
    watch.use(counts, None)
    return watch


@pytest.mark.parametrize("counts", [model, lambda: None], ids=["approved", "trees that learn"])
def test_a_replay_gives_the_same_scores_however_the_stream_is_cut(counts):
    whole, cut, found = PaymentScorer(counts()), PaymentScorer(counts()), []
    for at in range(0, len(stream()), 777):
        found += cut.take_all(stream()[at : at + 777])
        cut = PaymentScorer.restored(cut.dump())
        cut.use(counts(), None)
    assert len(found) > 200
    assert marks(whole.take_all(stream())) == marks(found)
    assert whole.dump() == lived()  # scoring leaves the same state as only recording


def test_whoever_probes_for_the_threshold_changes_nothing_but_his_own_next_score():
    watch = knowing(strict())
    ahead, his, others = InFlightPayments(watch.memory, 300_000), stream()[-1], stream()[-40]
    assert his.payer != others.payer
    probes = after(watch, [replace(his, amount_minor=minor) for minor in range(4_990_00, 4_500_00, -50_00)])  # fmt: skip
    scores = watch.scores([(each, ahead.features(each)) for each in probes])
    assert [each.features.just_below_day for each in scores] == list(range(1, 11))
    assert min(each.score for each in scores[3:]) >= HIGH
    (other,) = after(watch, [others])
    assert ahead.features(other) == watch.memory.features(other)
    assert watch.dump() == lived()


def test_payments_on_their_way_count_as_the_stream_will_count_them_and_never_twice():
    watch = knowing(model())
    ahead = InFlightPayments(watch.memory, 300_000)
    five = after(watch, [replace(stream()[-1], payee=bytes([n]), went=PaymentResult.SETTLED) for n in range(5)])  # fmt: skip
    asked = [ahead.features(each) for each in five[:3]]
    streamed = watch.take_all(five[:2])
    for each in five[:2]:
        ahead.ordered(each)
    asked += [ahead.features(each) for each in five[3:]]
    streamed += watch.take_all(five[2:])
    assert asked == [each.features for each in streamed]


def test_a_payment_that_was_never_ordered_is_forgotten():
    watch = knowing(model())
    ahead = InFlightPayments(watch.memory, 1_500)
    first, _, third = after(watch, [stream()[-1]] * 3)
    ahead.features(first)
    assert ahead.features(third) == watch.memory.features(third)


def test_a_bank_that_poisons_the_stream_hides_nothing_at_another_bank_or_from_an_approved_model():
    """The bank repeats one kind of theft until its own trees consider it normal."""

    def theft(watch, bank):
        return watch.take_all(after(watch, thefts(b"thief %d" % bank, 5, bank)))[-1].score

    poisoned = knowing(None)
    poisoned.take_all(after(poisoned, [each for n in range(450) for each in thefts(b"%d" % n, 5, 1)]))  # fmt: skip
    assert theft(poisoned, 1) < HIGH <= theft(poisoned, 0) == theft(knowing(None), 0)
    poisoned.use(strict(), None)
    assert poisoned.take_all(after(poisoned, thefts(b"next", 5, 1)))[-1].score >= HIGH


def test_a_flood_does_not_wash_out_what_the_trees_know():
    trees = knowing(None).trees[0]
    features = knowing(None).memory.features(stream()[-1])
    flooded = OnlineTrees.restored(trees.dump())
    for number in range(5_000):
        flooded.learn(features, 10**13)
        if number < LEARNED_PER_S:
            trees.learn(features, 10**13)
    assert flooded.dump() == trees.dump()


def test_high_scores_have_reasons_and_few_payments_have_them():
    found = PaymentScorer(model()).take_all(stream())
    high = [each for each in found if each.score >= HIGH]
    assert 0 < len(high) < len(found) // 20
    assert all(each.reasons() for each in high)


def test_a_new_model_scores_in_the_shadow_and_changes_nothing():
    alone, watched = PaymentScorer(), PaymentScorer()
    watched.use(None, shadow=model())
    assert marks(alone.take_all(stream())) == marks(watched.take_all(stream()))
    counting = PaymentScorer(model())
    counting.take_all(stream())
    assert watched.shadow_odd.per_mille == counting.odd.per_mille > 0


def test_drift_shows_when_people_live_otherwise_and_not_in_another_ordinary_town():
    watch = PaymentScorer(model())
    watch.take_all(stream()[: DRIFT_SAMPLE_MIN - 1])
    assert (watch.odd.per_mille, watch.drifted()) == (0, ())
    watch.take_all(stream()[DRIFT_SAMPLE_MIN - 1 :])
    assert (watch.odd.is_drift, watch.drifted()) == (False, ())
    dearer = [
        replace(each, amount_minor=PERSON_LIMIT_MINOR) for each in stream()[-DRIFT_SAMPLE_SIZE:]
    ]
    watch.take_all(after(watch, dearer))
    assert watch.odd.is_drift
    assert "amount_of_limit" in [each.feature for each in watch.drifted()]
    watch.use(None, None)
    assert (watch.odd.is_drift, watch.drifted()) == (False, ())
