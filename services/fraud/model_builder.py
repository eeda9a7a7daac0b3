"""Builds a model: generates examples, trains and evaluates the model, and writes its directory and
model card.

The evaluation itself is in `services.fraud.scenario_evaluation`, and its formatting in
`services.fraud.model_card`.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from tallystick.services.fraud.evaluation import Rank, by_amount, by_rules
from tallystick.services.fraud.features import VERSION
from tallystick.services.fraud.ledger_examples import interleave_examples
from tallystick.services.fraud.model_card import format_model_card, format_results
from tallystick.services.fraud.models.boosted_trees import TrainedTrees
from tallystick.services.fraud.models.model_store import save_model
from tallystick.services.fraud.models.training import train
from tallystick.services.fraud.scenario_evaluation import (
    AMOUNT,
    MODEL,
    RULES,
    TREES,
    EvaluationResult,
    evaluate_rankings,
)
from tallystick.services.fraud.scorer import PaymentScorer
from tallystick.services.fraud.synthetic.dataset import generate_payments
from tallystick.services.fraud.synthetic.isolated_cases import EvaluationTown
from tallystick.services.fraud.synthetic.varied_towns import generate_varied_payments
from tallystick.services.fraud.training_examples import Example, examples_of

__all__ = [
    "EVALUATION_SEED",
    "DatasetSize",
    "EvaluationResult",
    "evaluate_model",
    "format_results",
    "make_model",
    "synthetic_examples",
    "training_data",
]

EVALUATION_SEED: Final = 1_000_000
"""The first seed reserved for evaluation. Training uses lower seeds."""
TREES_DAYS_MIN: Final = 4_000
"""Minimum history, in person-days, for evaluating the half-space trees. They need about 2,000
payments before they produce scores.
"""


class DatasetSize(Struct, frozen=True):
    """The size of a synthetic data set."""

    days: int = 30
    people: int = 600
    towns: int = 3


def synthetic_examples(
    size: DatasetSize, seed: int, feature_version: int = VERSION
) -> list[Example]:
    """Generate training examples from the payments of simulated customer populations, in
    chronological order.

    Version 2 features look back a month, so its towns run for twice `size.days`.
    """
    if seed + size.towns > EVALUATION_SEED:
        raise ValueError(
            "these random seeds are reserved for evaluation data and cannot be used for training; "
            "choose a lower seed"
        )
    towns = (
        generate_payments(seed + town, size.days, size.people)
        if feature_version == 1
        else generate_varied_payments(seed + town, 2 * size.days, size.people)
        for town in range(size.towns)
    )
    found = [example for town in towns for example in examples_of(town)]
    return sorted(found, key=lambda each: each.time_ms)


def training_data(
    size: DatasetSize | None,
    seed: int,
    feature_version: int,
    ledger: Sequence[Example] | None,
    history: Sequence[Example] | None,
) -> tuple[list[Example], str]:
    """Combine the synthetic, ledger and history-file examples that are not None. Return them with
    their description for the model card.
    """
    parts: list[tuple[Sequence[Example], str]] = []
    if size is not None:
        days = size.days * (1 if feature_version == 1 else 2)
        towns = f"{size.towns} synthetic towns of {size.people} people over {days} days"
        parts.append(
            (synthetic_examples(size, seed, feature_version), f"{towns}, from seed {seed}")
        )
    if history is not None:
        fraud = sum(each.is_fraud for each in history)
        text = f"{len(history)} payments from a history file, {fraud} of them labelled as fraud"
        parts.append((history, text))
    if ledger is not None:
        judged = sum(each.is_judged for each in ledger)
        parts.append(
            (ledger, f"{len(ledger)} ledger payments, {judged} of them reviewed by officers")
        )
    examples = list(parts[0][0])
    for more, _ in parts[1:]:
        examples = interleave_examples(examples, more)
    return examples, ", and ".join(text for _, text in reversed(parts))


def make_model(
    models: Path,
    examples: Sequence[Example],
    source: str,
    size: DatasetSize,
    feature_version: int = VERSION,
) -> str:
    """Train, evaluate and save a model, and return its name. Raise `OperationalError` if there are
    too few examples.

    Evaluation never uses more than the default data set size, so that model cards remain
    comparable.
    """
    trained = train(examples, feature_version)
    usual = DatasetSize()
    size = DatasetSize(
        min(size.days, usual.days), min(size.people, usual.people), min(size.towns, usual.towns)
    )
    lines = _evaluate(
        TrainedTrees(trained.text, trained.scale, b""), size, EVALUATION_SEED, with_trees=False
    )
    figures = msgspec.json.format(msgspec.json.encode(lines))
    return save_model(models, trained, source, figures, format_model_card(trained, source, lines))


def evaluate_model(
    model: TrainedTrees, size: DatasetSize, seed: int = EVALUATION_SEED
) -> list[EvaluationResult]:
    """Compare a trained model with baselines that rank payments by fixed rules or by amount. If the
    data set is large enough, also compare it with the unsupervised model (half-space trees).
    """
    return _evaluate(model, size, seed, with_trees=size.days * size.people >= TREES_DAYS_MIN)


def _evaluate(
    model: TrainedTrees, size: DatasetSize, seed: int, *, with_trees: bool
) -> list[EvaluationResult]:
    """Evaluate a model on simulated customer populations that are derived from the seed and never
    used in training.
    """

    def rankings_in(stage: EvaluationTown) -> dict[str, Rank]:
        fixed: dict[str, Rank] = {MODEL: model.scores, RULES: by_rules, AMOUNT: by_amount}
        return fixed | {TREES: trees_of(stage)} if with_trees else fixed

    towns = [f"judged {seed}/{number}" for number in range(size.towns)]
    return evaluate_rankings(towns, size.days, size.people, rankings_in)


def trees_of(stage: EvaluationTown) -> Rank:
    """Train the unsupervised model (half-space trees) on the simulated payments before the
    evaluation period, and return a function that scores payments with it.
    """
    watch = PaymentScorer()
    for each in stage.life:
        if each.payment.time_ms < stage.judged_from_ms:
            watch.take(each.payment)
    trees = watch.trees[stage.life[0].payment.bank]
    return lambda rows: [trees.score(row) or 0 for row in rows]
