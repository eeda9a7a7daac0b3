"""Models are reproducible, match their names, and outperform the rules on unseen data."""

from pathlib import Path

import pytest

from tallystick.network.wire.errors import OperationalError
from tallystick.services.fraud.evaluation import by_amount, by_rules, evaluate_ranking
from tallystick.services.fraud.features import NAMES
from tallystick.services.fraud.models import model_store, training
from tallystick.services.fraud.models.half_space_trees import SCALE_FIRST, WINDOW, OnlineTrees
from tallystick.services.fraud.models.model_store import load_model, save_model
from tallystick.services.fraud.models.score_scale import scale_of
from tallystick.services.fraud.payment_record import ObservedPayment, PaymentResult
from tallystick.services.fraud.scorer import PaymentScorer
from tallystick.services.fraud.synthetic.dataset import generate_payments
from tallystick.services.fraud.training_examples import examples_of
from tests.unit.services.fraud.made import examples, full, model, trained


def saved(models: Path) -> str:
    return save_model(models, trained(), "two small towns", b"[]", "A card.")


def test_the_same_payments_give_the_same_model_to_the_last_byte() -> None:
    assert training.train(examples()) == trained()
    assert training.digest_of(examples(50)) != trained().data


def test_a_saved_model_gives_the_scores_that_it_gave_when_it_was_trained(tmp_path: Path) -> None:
    rows = [each.features for each in examples(50)[:300]]
    name = saved(tmp_path)
    found = load_model(tmp_path, name)
    assert found.scores(rows) == model().scores(rows) == [found.score(row) for row in rows]
    assert found.digest.hex() == name == saved(tmp_path)


@pytest.mark.parametrize("file", ["about.json", "card.md", "figures.json", "trees.txt"])
def test_a_model_whose_files_were_changed_or_lost_is_not_used(tmp_path: Path, file: str) -> None:
    name = saved(tmp_path)
    path = tmp_path / name / file
    path.write_bytes(path.read_bytes() + b" ")
    with pytest.raises(OperationalError, match="the model has been modified"):
        load_model(tmp_path, name)
    path.unlink()
    with pytest.raises(OperationalError, match=file):
        load_model(tmp_path, name)


def test_a_file_without_end_is_not_read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    name = saved(tmp_path)
    monkeypatch.setattr(model_store, "BYTES_MAX", 1_000)
    with pytest.raises(OperationalError, match=r"exceeds the limit of 1000 bytes"):
        load_model(tmp_path, name)


def test_in_a_town_that_it_has_never_seen_a_model_finds_more_than_rules_or_the_amount() -> None:
    seen = list(examples_of(generate_payments(50, 25, 250, cases_a_day=0.4)))
    found, rules, amount = (
        evaluate_ranking(seen, rank) for rank in (full().scores, by_rules, by_amount)
    )
    assert found.precision > 1.2 * max(rules.precision, amount.precision)
    assert found.payments == len(seen)


@pytest.mark.parametrize(("days", "payee"), [(14, b"shop"), (14, b"stranger"), (0, b"stranger")])
def test_the_limit_five_times_within_15_seconds_is_named_whoever_gets_it(days, payee) -> None:
    watch, limit = PaymentScorer(full()), 5_000_00
    for day in range(days):
        watch.take(
            ObservedPayment(
                day, day * 86_400_000, b"alice", b"shop", "USD", 20_00, PaymentResult.SETTLED, limit
            )
        )
    five = [
        ObservedPayment(
            99 + at,
            days * 86_400_000 + at * 3_000,
            b"alice",
            payee,
            "USD",
            limit,
            PaymentResult.SETTLED,
            limit,
        )
        for at in range(5)
    ]
    last = watch.take_all(five)[-1]
    assert last.score >= 7_500
    assert "5 payments at or just below the per-payment limit within 24 hours" in [
        each.text for each in last.reasons()
    ]


def test_too_few_payments_are_said_to_be_too_few() -> None:
    with pytest.raises(OperationalError, match="not enough training data"):
        training.train(examples()[:500])


def test_a_score_says_how_rare_such_a_payment_is() -> None:
    scale = scale_of(range(100_000))
    above = {50: 1_000, 75: 100, 100: 10}
    for percent, payments in above.items():
        assert scale.score(100_000 - payments) == percent * 100
        assert scale.score(100_000 - payments - 1) < percent * 100
    assert (scale.score(-1), scale.score(10**9)) == (0, 10_000)


def test_the_trees_that_learn_say_nothing_until_they_know_what_is_usual() -> None:
    trees = OnlineTrees()
    usual = [each.features for each in examples() if not each.is_fraud]
    for each in usual[: WINDOW + SCALE_FIRST]:
        assert trees.score(each) is None
        trees.learn(each, 0)
    odd = next(each.features for each in examples() if each.features.just_below_day > 3)
    assert trees.score(odd) >= 5_000
    assert sum(trees.score(each) >= 5_000 for each in usual[-500:]) < 50
    assert len(trees.weights(odd)) == len(NAMES)


def test_trees_that_learn_go_on_where_another_process_ended() -> None:
    whole, cut, marks = OnlineTrees(), OnlineTrees(), []
    for number, each in enumerate(examples()):
        if number % 700 == 0:
            cut = OnlineTrees.restored(cut.dump())
        marks.append((whole.score(each.features), cut.score(each.features)))
        whole.learn(each.features, each.time_ms)
        cut.learn(each.features, each.time_ms)
    assert all(one == other for one, other in marks)
    assert whole.dump() == cut.dump()


def test_what_are_no_trees_is_named_as_such() -> None:
    with pytest.raises(OperationalError, match="cannot decode the saved half-space trees"):
        OnlineTrees.restored(b"\x80")
