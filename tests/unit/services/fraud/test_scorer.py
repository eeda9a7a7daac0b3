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
from tallystick.services.fraud.synthetic.fraud_patterns import TRAINING_PATTERNS
from tallystick.services.fraud.synthetic.population import PERSON_LIMIT_MINOR
from tests.unit.services.fraud.history_states import decode_scorer, encode_scorer
from tests.unit.services.fraud.simple_towns import generate_payments
from tests.unit.services.fraud.trained_models import small_model, strict_model

HIGH = 7_500


@cache
def sample_payments() -> tuple[ObservedPayment, ...]:
    payments = generate_payments(60, 16, 180, TRAINING_PATTERNS, 0.3)
    return tuple(replace(labelled.payment, bank=0) for labelled in payments)


def summarize_scores(scores):
    return [(scored.payment.position, scored.features, scored.score) for scored in scores]


def reposition_payments(scorer, payments):
    """Return these payments one second apart, positioned after everything that the scorer has
    seen.
    """
    position, time_ms = scorer.history.position, scorer.history.time_ms
    return [
        replace(
            payment, position=position + offset, time_ms=time_ms + 1_000 * offset, digest_end=offset
        )
        for offset, payment in enumerate(payments, 1)
    ]


def build_thefts(thief: bytes, times: int, bank: int) -> list[ObservedPayment]:
    limit = PERSON_LIMIT_MINOR
    return [
        ObservedPayment(0, 0, thief, b"abroad", "USD", limit, PaymentResult.SETTLED, limit, bank)
    ] * times


@cache
def warmed_state() -> bytes:
    scorer = PaymentScorer()
    for payment in sample_payments():
        scorer.update_without_scoring(payment)
    return encode_scorer(scorer)


def warmed_scorer(active_model):
    scorer = decode_scorer(warmed_state())
    scorer.set_models(active_model, None)
    return scorer


@pytest.mark.parametrize(
    "counts", [small_model, lambda: None], ids=["approved", "trees that learn"]
)
def test_scores_are_unaffected_by_restarts(counts):
    continuous, restarted, scores = PaymentScorer(counts()), PaymentScorer(counts()), []
    for offset in range(0, len(sample_payments()), 777):
        scores += restarted.process_payments(sample_payments()[offset : offset + 777])
        restarted = decode_scorer(encode_scorer(restarted))
        restarted.set_models(counts(), None)
    assert len(scores) > 200
    assert summarize_scores(continuous.process_payments(sample_payments())) == summarize_scores(
        scores
    )
    assert (
        encode_scorer(continuous) == warmed_state()
    )  # scoring leaves the same state as only recording


def test_probing_payments_affect_only_scores_of_their_payer():
    scorer = warmed_scorer(strict_model())
    in_flight, prober_payment, other_payment = (
        InFlightPayments(scorer.history, 300_000),
        sample_payments()[-1],
        sample_payments()[-40],
    )
    assert prober_payment.payer != other_payment.payer
    probes = reposition_payments(
        scorer,
        [
            replace(prober_payment, amount_minor=minor)
            for minor in range(4_990_00, 4_500_00, -50_00)
        ],
    )
    scores = scorer.score_batch([(item, in_flight.compute_features(item)) for item in probes])
    assert [item.features.just_below_day for item in scores] == list(range(1, 11))
    assert min(item.score for item in scores[3:]) >= HIGH
    (unrelated,) = reposition_payments(scorer, [other_payment])
    assert in_flight.compute_features(unrelated) == scorer.history.compute_features(unrelated)
    assert encode_scorer(scorer) == warmed_state()


def test_in_flight_features_match_streamed_features():
    scorer = warmed_scorer(small_model())
    in_flight = InFlightPayments(scorer.history, 300_000)
    payments = reposition_payments(
        scorer,
        [
            replace(sample_payments()[-1], payee=bytes([n]), result=PaymentResult.SETTLED)
            for n in range(5)
        ],
    )
    in_flight_features = [in_flight.compute_features(item) for item in payments[:3]]
    streamed = scorer.process_payments(payments[:2])
    for item in payments[:2]:
        in_flight.mark_ordered(item)
    in_flight_features += [in_flight.compute_features(item) for item in payments[3:]]
    streamed += scorer.process_payments(payments[2:])
    assert in_flight_features == [item.features for item in streamed]


def test_in_flight_payment_of_another_instance_may_be_older_than_the_history():
    scorer = warmed_scorer(small_model())
    in_flight = InFlightPayments(scorer.history, 300_000)
    first, second = reposition_payments(scorer, [sample_payments()[-1]] * 2)
    in_flight.compute_features(replace(first, time_ms=scorer.history.time_ms - 1_000))
    assert in_flight.compute_features(second) != scorer.history.compute_features(second)


def test_unordered_in_flight_payment_expires():
    scorer = warmed_scorer(small_model())
    in_flight = InFlightPayments(scorer.history, 1_500)
    first, _, third = reposition_payments(scorer, [sample_payments()[-1]] * 3)
    in_flight.compute_features(first)
    assert in_flight.compute_features(third) == scorer.history.compute_features(third)


def test_data_poisoning_affects_only_online_model_of_same_bank():
    """The bank repeats one kind of theft until its own trees consider it normal."""

    def score_theft(scorer, bank):
        return scorer.process_payments(
            reposition_payments(scorer, build_thefts(b"thief %d" % bank, 5, bank))
        )[-1].score

    poisoned = warmed_scorer(None)
    poisoned.process_payments(
        reposition_payments(
            poisoned, [payment for n in range(450) for payment in build_thefts(b"%d" % n, 5, 1)]
        )
    )
    assert (
        score_theft(poisoned, 1)
        < HIGH
        <= score_theft(poisoned, 0)
        == score_theft(warmed_scorer(None), 0)
    )
    poisoned.set_models(strict_model(), None)
    assert (
        poisoned.process_payments(reposition_payments(poisoned, build_thefts(b"next", 5, 1)))[
            -1
        ].score
        >= HIGH
    )


def test_online_learning_is_rate_limited():
    trees = warmed_scorer(None).trees[0]
    features = warmed_scorer(None).history.compute_features(sample_payments()[-1])
    flooded = OnlineTrees.from_bytes(trees.dump())
    for index in range(5_000):
        flooded.learn(features, 10**13)
        if index < LEARNED_PER_S:
            trees.learn(features, 10**13)
    assert flooded.dump() == trees.dump()


def test_high_scores_are_rare_and_have_reasons():
    scores = PaymentScorer(small_model()).process_payments(sample_payments())
    high = [scored for scored in scores if scored.score >= HIGH]
    assert 0 < len(high) < len(scores) // 20
    assert all(scored.explain() for scored in high)


def test_shadow_model_does_not_affect_scores():
    baseline, with_shadow = PaymentScorer(), PaymentScorer()
    with_shadow.set_models(None, shadow=small_model())
    assert summarize_scores(baseline.process_payments(sample_payments())) == summarize_scores(
        with_shadow.process_payments(sample_payments())
    )
    active = PaymentScorer(small_model())
    active.process_payments(sample_payments())
    assert with_shadow.shadow_anomaly_rate.per_mille == active.anomaly_rate.per_mille > 0


def test_drift_is_reported_only_when_distribution_shifts():
    scorer = PaymentScorer(small_model())
    scorer.process_payments(sample_payments()[: DRIFT_SAMPLE_MIN - 1])
    assert (scorer.anomaly_rate.per_mille, scorer.list_drifted_features()) == (0, ())
    scorer.process_payments(sample_payments()[DRIFT_SAMPLE_MIN - 1 :])
    assert (scorer.anomaly_rate.exceeds_drift_threshold, scorer.list_drifted_features()) == (
        False,
        (),
    )
    larger_payments = [
        replace(payment, amount_minor=PERSON_LIMIT_MINOR)
        for payment in sample_payments()[-DRIFT_SAMPLE_SIZE:]
    ]
    scorer.process_payments(reposition_payments(scorer, larger_payments))
    assert scorer.anomaly_rate.exceeds_drift_threshold
    assert "amount_of_limit" in [drift.feature for drift in scorer.list_drifted_features()]
    scorer.set_models(None, None)
    assert (scorer.anomaly_rate.exceeds_drift_threshold, scorer.list_drifted_features()) == (
        False,
        (),
    )
