"""Builds a model: generates examples, trains and evaluates the model, and writes its directory and
model card.

The evaluation itself is in `services.fraud.scenario_evaluation`, and its formatting in `services.fraud.model_card`.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from tallystick.services.fraud.evaluation import Rank, by_amount, by_rules
from tallystick.services.fraud.model_card import card_of, table_of
from tallystick.services.fraud.models.boosted_trees import TrainedTrees
from tallystick.services.fraud.models.model_store import save_model
from tallystick.services.fraud.models.training import train
from tallystick.services.fraud.scenario_evaluation import AMOUNT, MODEL, RULES, TREES, Line, tried
from tallystick.services.fraud.scorer import Watch
from tallystick.services.fraud.synthetic.dataset import practice_days
from tallystick.services.fraud.synthetic.isolated_cases import Stage
from tallystick.services.fraud.training_examples import Example, examples_of

__all__ = ["JUDGED_SEED", "Line", "Size", "judge", "make_model", "practised", "table_of"]

JUDGED_SEED: Final = 1_000_000
"""The first seed reserved for evaluation. Training uses lower seeds."""
TREES_DAYS_MIN: Final = 4_000
"""Minimum history, in person-days, for evaluating the half-space trees. They need about 2,000
payments before they produce scores.
"""


class Size(Struct, frozen=True):
    """The size of a synthetic data set."""

    days: int = 30
    people: int = 600
    towns: int = 3


def practised(size: Size, seed: int) -> list[Example]:
    """Generate training examples from synthetic towns, in chronological order."""
    if seed + size.towns > JUDGED_SEED:
        raise ValueError("these seeds are reserved for evaluation; choose a lower seed")
    found = [
        example
        for town in range(size.towns)
        for example in examples_of(practice_days(seed + town, size.days, size.people))
    ]
    return sorted(found, key=lambda each: each.time_ms)


def make_model(models: Path, examples: Sequence[Example], source: str, size: Size) -> str:
    """Train, evaluate and save a model, and return its name. Raise `OperationalError` if there are
    too few examples.

    Evaluation never uses more than the default data set size, so that model cards remain
    comparable.
    """
    trained = train(examples)
    usual = Size()
    size = Size(
        min(size.days, usual.days), min(size.people, usual.people), min(size.towns, usual.towns)
    )
    lines = _judged(
        TrainedTrees(trained.text, trained.scale, b""), size, JUDGED_SEED, with_trees=False
    )
    figures = msgspec.json.format(msgspec.json.encode(lines))
    return save_model(models, trained, source, figures, card_of(trained, source, lines))


def judge(model: TrainedTrees, size: Size, seed: int = JUDGED_SEED) -> list[Line]:
    """Evaluate a model against the rule and amount baselines, and against the half-space trees if
    the data set is large enough for them.
    """
    return _judged(model, size, seed, with_trees=size.days * size.people >= TREES_DAYS_MIN)


def _judged(model: TrainedTrees, size: Size, seed: int, *, with_trees: bool) -> list[Line]:
    """Run the evaluation on towns that are unique to `seed` and never used in training."""

    def rankings_in(stage: Stage) -> dict[str, Rank]:
        fixed: dict[str, Rank] = {MODEL: model.scores, RULES: by_rules, AMOUNT: by_amount}
        return fixed | {TREES: trees_of(stage)} if with_trees else fixed

    towns = [f"judged {seed}/{number}" for number in range(size.towns)]
    return tried(towns, size.days, size.people, rankings_in)


def trees_of(stage: Stage) -> Rank:
    """Return a ranking by half-space trees that were trained on the town's history only, not on the
    evaluation period.
    """
    watch = Watch()
    for each in stage.life:
        if each.payment.time_ms < stage.judged_from_ms:
            watch.take(each.payment)
    trees = watch.trees[stage.life[0].payment.bank]
    return lambda rows: [trees.score(row) or 0 for row in rows]
