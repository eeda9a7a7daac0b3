"""Models are reproducible, match their names, and outperform the rules on unseen data."""

from hashlib import sha256
from pathlib import Path
from random import Random

import pytest

from tallystick.common.errors import OperationalError
from tallystick.services.fraud.evaluation import rank_by_amount, rank_by_rules
from tallystick.services.fraud.features import NAMES
from tallystick.services.fraud.models import model_store, training
from tallystick.services.fraud.models.half_space_trees import SCALE_FIRST, WINDOW, OnlineTrees
from tallystick.services.fraud.models.model_store import load_model, save_model
from tallystick.services.fraud.models.score_scale import calibrate_scale
from tallystick.services.fraud.payment_record import ObservedPayment, PaymentResult
from tallystick.services.fraud.scorer import PaymentScorer
from tallystick.services.fraud.training_examples import build_examples
from tests.unit.services.fraud.rankings import evaluate_ranking
from tests.unit.services.fraud.simple_towns import generate_payments
from tests.unit.services.fraud.trained_models import (
    full_model,
    small_model,
    training_examples,
    training_result,
)


def save_trained_model(models: Path) -> str:
    return save_model(models, training_result(), "two small towns", b"[]", "A card.")


def test_training_is_deterministic() -> None:
    assert training.train_model(training_examples()) == training_result()
    assert training.hash_examples(training_examples(50)) != training_result().data


def test_saved_model_gives_same_scores(tmp_path: Path) -> None:
    rows = [example.features for example in training_examples(50)[:300]]
    name = save_trained_model(tmp_path)
    loaded = load_model(tmp_path, name)
    assert (
        loaded.score_batch(rows)
        == small_model().score_batch(rows)
        == [loaded.score(row) for row in rows]
    )
    assert loaded.digest.hex() == name == save_trained_model(tmp_path)


@pytest.mark.parametrize("file", ["about.json", "card.md", "figures.json", "trees.txt"])
def test_modified_or_missing_model_file_is_refused(tmp_path: Path, file: str) -> None:
    name = save_trained_model(tmp_path)
    path = tmp_path / name / file
    path.write_bytes(path.read_bytes() + b" ")
    with pytest.raises(OperationalError, match="the model has been modified"):
        load_model(tmp_path, name)
    path.unlink()
    with pytest.raises(OperationalError, match=file):
        load_model(tmp_path, name)


def test_oversized_model_file_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    name = save_trained_model(tmp_path)
    monkeypatch.setattr(model_store, "BYTES_MAX", 1_000)
    with pytest.raises(OperationalError, match=r"exceeds the limit of 1000 bytes"):
        load_model(tmp_path, name)


def test_model_beats_baselines_on_unseen_data() -> None:
    unseen = list(build_examples(generate_payments(50, 25, 250, cases_a_day=0.4)))
    model_metrics, rules, amount = (
        evaluate_ranking(unseen, rank)
        for rank in (full_model().score_batch, rank_by_rules, rank_by_amount)
    )
    assert model_metrics.precision > 1.2 * max(rules.precision, amount.precision)
    assert model_metrics.payments == len(unseen)


@pytest.mark.parametrize(("days", "payee"), [(14, b"shop"), (14, b"stranger"), (0, b"stranger")])
def test_rapid_payments_at_limit_score_high_with_reason(days, payee) -> None:
    scorer, limit = PaymentScorer(full_model()), 5_000_00
    for day in range(days):
        scorer.process_payment(
            ObservedPayment(
                day, day * 86_400_000, b"alice", b"shop", "USD", 20_00, PaymentResult.SETTLED, limit
            )
        )
    burst = [
        ObservedPayment(
            99 + index,
            days * 86_400_000 + index * 3_000,
            b"alice",
            payee,
            "USD",
            limit,
            PaymentResult.SETTLED,
            limit,
        )
        for index in range(5)
    ]
    scored = scorer.process_payments(burst)[-1]
    assert scored.score >= 7_500
    assert any("payments to this payee within 30 days" in item.text for item in scored.explain())


def test_too_little_training_data_gives_clear_error() -> None:
    with pytest.raises(OperationalError, match="not enough training data"):
        training.train_model(training_examples()[:500])


def test_rarer_payments_get_higher_scores() -> None:
    scale = calibrate_scale(range(100_000))
    count_above = {50: 1_000, 75: 100, 100: 10}
    for percent, payments in count_above.items():
        assert scale.score(100_000 - payments) == percent * 100
        assert scale.score(100_000 - payments - 1) < percent * 100
    assert (scale.score(-1), scale.score(10**9)) == (0, 10_000)


def test_online_trees_score_only_after_warm_up() -> None:
    trees = OnlineTrees()
    legitimate = [sample.features for sample in training_examples() if not sample.is_fraud]
    for sample in legitimate[: WINDOW + SCALE_FIRST]:
        assert trees.score(sample) is None
        trees.learn(sample, 0)
    anomalous = next(
        sample.features for sample in training_examples() if sample.features.just_below_day > 3
    )
    assert trees.score(anomalous) >= 5_000
    assert sum(trees.score(sample) >= 5_000 for sample in legitimate[-500:]) < 50
    assert len(trees.feature_contributions(anomalous)) == len(NAMES)


def test_online_trees_resume_identically_after_restore() -> None:
    continuous, restarted, scores = OnlineTrees(), OnlineTrees(), []
    for number, example in enumerate(training_examples()):
        if number % 700 == 0:
            restarted = OnlineTrees.from_bytes(restarted.dump())
        scores.append((continuous.score(example.features), restarted.score(example.features)))
        continuous.learn(example.features, example.time_ms)
        restarted.learn(example.features, example.time_ms)
    assert all(expected == actual for expected, actual in scores)
    assert continuous.dump() == restarted.dump()


def test_online_trees_learn_what_earlier_releases_saved() -> None:
    """The digest covers every node's masses and 1,500 raw scores, and so the trees' regions."""
    rng, trees = Random(1), OnlineTrees()
    for second in range(3_500):
        trees.learn_sample((1_000 * second, tuple(int(rng.random() ** 6 * 300) for _ in range(4))))
    assert (
        sha256(trees.dump()).hexdigest()
        == "2d20eb4b4e9046a30e8fccd7f6b4c3f641b0f2c4faff80b44076f2d2e04942b0"
    )


def test_malformed_trees_dump_gives_clear_error() -> None:
    with pytest.raises(OperationalError, match="cannot decode the saved half-space trees"):
        OnlineTrees.from_bytes(b"\x80")
