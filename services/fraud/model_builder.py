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

from tallystick.services.fraud.evaluation import Rank, rank_by_amount, rank_by_rules
from tallystick.services.fraud.ledger_examples import interleave_examples
from tallystick.services.fraud.model_card import format_model_card
from tallystick.services.fraud.models.boosted_trees import TrainedTrees
from tallystick.services.fraud.models.model_store import save_model
from tallystick.services.fraud.models.training import train_model
from tallystick.services.fraud.scenario_evaluation import (
    AMOUNT,
    MODEL,
    RULES,
    TREES,
    EvaluationResult,
    evaluate_rankings,
)
from tallystick.services.fraud.scorer import PaymentScorer
from tallystick.services.fraud.synthetic.isolated_cases import EvaluationPopulation
from tallystick.services.fraud.synthetic.varied_towns import generate_varied_payments
from tallystick.services.fraud.training_examples import Example, build_examples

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


def generate_synthetic_examples(size: DatasetSize, seed: int) -> list[Example]:
    """Generate training examples from the payments of simulated customer populations, in
    chronological order.

    The features look back a month, so the towns run for twice `size.days`.
    """
    if seed + size.towns > EVALUATION_SEED:
        raise ValueError(
            "these random seeds are reserved for evaluation data and cannot be used for training; "
            "choose a lower seed"
        )
    examples: list[Example] = []
    for population_seed in range(seed, seed + size.towns):
        payments = generate_varied_payments(population_seed, 2 * size.days, size.people)
        examples.extend(build_examples(payments))
    return sorted(examples, key=lambda example: example.time_ms)


def combine_training_data(
    size: DatasetSize | None,
    seed: int,
    ledger: Sequence[Example] | None,
    history: Sequence[Example] | None,
) -> tuple[list[Example], str]:
    """Combine the synthetic, ledger and history-file examples that are not None. Return them with
    their description for the model card.
    """
    datasets: list[Sequence[Example]] = []
    descriptions = []
    if size is not None:
        days = 2 * size.days
        datasets.append(generate_synthetic_examples(size, seed))
        descriptions.append(
            f"{size.towns} synthetic towns of {size.people} people over {days} days, "
            f"from seed {seed}"
        )
    if history is not None:
        fraud_count = sum(example.is_fraud for example in history)
        datasets.append(history)
        descriptions.append(
            f"{len(history)} payments from a history file, {fraud_count} of them labelled as fraud"
        )
    if ledger is not None:
        reviewed_count = sum(example.is_reviewed for example in ledger)
        datasets.append(ledger)
        descriptions.append(
            f"{len(ledger)} ledger payments, {reviewed_count} of them reviewed by officers"
        )
    examples = list(datasets[0])
    for extra_examples in datasets[1:]:
        examples = interleave_examples(examples, extra_examples)
    return examples, ", and ".join(reversed(descriptions))


def build_model(
    models_dir: Path,
    examples: Sequence[Example],
    source: str,
    size: DatasetSize,
) -> str:
    """Train, evaluate and save a model, and return its name. Raise `OperationalError` if there are
    too few examples.

    Evaluation never uses more than the default data set size, so that model cards remain
    comparable.
    """
    training = train_model(examples)
    default_size = DatasetSize()
    evaluation_size = DatasetSize(
        min(size.days, default_size.days),
        min(size.people, default_size.people),
        min(size.towns, default_size.towns),
    )
    model = TrainedTrees(training.text, training.scale, b"")
    results = _evaluate_with_baselines(model, evaluation_size, EVALUATION_SEED, with_trees=False)
    results_json = msgspec.json.format(msgspec.json.encode(results))
    model_card = format_model_card(training, source, results)
    return save_model(models_dir, training, source, results_json, model_card)


def evaluate_model(
    model: TrainedTrees, size: DatasetSize, seed: int = EVALUATION_SEED
) -> list[EvaluationResult]:
    """Compare a trained model with baselines that rank payments by fixed rules or by amount. If the
    data set is large enough, also compare it with the unsupervised model (half-space trees).
    """
    return _evaluate_with_baselines(
        model, size, seed, with_trees=size.days * size.people >= TREES_DAYS_MIN
    )


def _evaluate_with_baselines(
    model: TrainedTrees, size: DatasetSize, seed: int, *, with_trees: bool
) -> list[EvaluationResult]:
    """Evaluate a model on simulated towns that derive from the seed and are never trained on."""

    def build_rankings(population: EvaluationPopulation) -> dict[str, Rank]:
        rankings: dict[str, Rank] = {
            MODEL: model.score_batch,
            RULES: rank_by_rules,
            AMOUNT: rank_by_amount,
        }
        if with_trees:
            rankings[TREES] = train_online_ranker(population)
        return rankings

    population_seeds = [f"judged {seed}/{number}" for number in range(size.towns)]
    return evaluate_rankings(population_seeds, size.days, size.people, build_rankings)


def train_online_ranker(population: EvaluationPopulation) -> Rank:
    """Train the unsupervised model (half-space trees) on the simulated payments before the
    evaluation period, and return a function that scores payments with it.
    """
    scorer = PaymentScorer()
    for labelled in population.legitimate_payments:
        if labelled.payment.time_ms < population.evaluation_start_ms:
            scorer.process_payment(labelled.payment)
    trees = scorer.trees[population.legitimate_payments[0].payment.bank]
    return lambda rows: [trees.score(row) or 0 for row in rows]
