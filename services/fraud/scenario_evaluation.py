"""Measures how well fraud models and baselines detect fraud in simulated customer populations
(towns) that were not used for training.

The data is split by account, because the towns differ from the training towns. It is also split by
time: each town first runs for as long as a training town, and only the days after that are
evaluated. To keep fraud rare, a town's fraud cases are divided into rounds, each with all
legitimate payments, a few cases, and its own alerts.

This method does not cover legitimate payments that look anomalous only because of an earlier fraud
case.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from msgspec import Struct

from tallystick.services.fraud.evaluation import (
    VIEWS,
    Rank,
    RankingMetrics,
    RankKey,
    View,
    compute_rank_keys,
    compute_ranking_metrics,
    iter_visible_examples,
    select_alerts,
)
from tallystick.services.fraud.payment_record import LabelledPayment
from tallystick.services.fraud.synthetic.fraud_patterns import HELD_OUT_PATTERNS, TRAINING_PATTERNS
from tallystick.services.fraud.synthetic.held_out_patterns import BLIND_PATTERNS
from tallystick.services.fraud.synthetic.isolated_cases import EvaluationPopulation
from tallystick.services.fraud.synthetic.population import Pattern
from tallystick.services.fraud.training_examples import Example

MODEL: Final = "the model"
RULES: Final = "rules alone"
AMOUNT: Final = "the amount"
TREES: Final = "half-space trees"

GROUPS: Final[dict[str, Mapping[str, Pattern]]] = {
    "shown in training": TRAINING_PATTERNS,
    "held back": HELD_OUT_PATTERNS,
    "written blind": BLIND_PATTERNS,
}

PERSON_DAYS_PER_CASE: Final = 2_400
"""Person-days per fraud case in a round, which makes about one payment in 200 fraudulent."""
ROUNDS_PER_PATTERN: Final = 2


class PatternDetections(Struct, frozen=True):
    """How many cases of one fraud pattern a ranking detected."""

    pattern: str
    cases: int
    noticed: int
    """Number of cases with at least one payment among the alerts."""


class EvaluationResult(Struct, frozen=True):
    """How well one model or baseline detected one group of fraud patterns, with the data visible to
    either the supervisor or a bank.
    """

    view: str
    """Whose view is evaluated: the supervisor's or one bank's."""
    patterns: str
    """A key of `GROUPS`."""
    ranked_by: str
    figures: RankingMetrics
    """Totals over all rounds."""
    caught: tuple[PatternDetections, ...]


@dataclass(slots=True)
class _Tally:
    """Running totals of payments, alerts and detected fraud, for one model or baseline and one
    group of fraud patterns.
    """

    payments: int = 0
    fraud: int = 0
    alerts: int = 0
    detected_count: int = 0
    cases: Counter[str] = field(default_factory=Counter)
    alerts_by_pattern: Counter[str] = field(default_factory=Counter)

    def add_round(
        self,
        legitimate: tuple[list[RankKey], list[int]],
        cases: Sequence[list[Example]],
        view: View,
        rank: Rank,
    ) -> None:
        """Rank a few simulated fraud incidents together with all legitimate payments, and add the
        resulting alerts and detections to the totals.
        """
        legitimate_keys, banks = legitimate
        fraud_examples = [example for case in cases for example in case]
        case_indexes = [case_index for case_index, case in enumerate(cases) for _ in case]
        alerts = select_alerts(
            legitimate_keys + compute_rank_keys(fraud_examples, rank),
            banks + [view(example.payer) for example in fraud_examples],
        )
        detected_cases = [
            case_indexes[index - len(legitimate_keys)]
            for index in alerts
            if index >= len(legitimate_keys)
        ]
        self.payments += len(legitimate_keys) + len(fraud_examples)
        self.fraud += len(fraud_examples)
        self.alerts += len(alerts)
        self.detected_count += len(detected_cases)
        self.cases.update(case[0].pattern for case in cases)
        self.alerts_by_pattern.update(
            cases[case_index][0].pattern for case_index in set(detected_cases)
        )

    def to_result(self, view: str, group: str, ranked_by: str) -> EvaluationResult:
        figures = compute_ranking_metrics(
            self.payments, self.fraud, self.alerts, self.detected_count
        )
        detections = (
            PatternDetections(name, self.cases[name], self.alerts_by_pattern[name])
            for name in GROUPS[group]
        )
        return EvaluationResult(view, group, ranked_by, figures, tuple(detections))


def evaluate_rankings(
    population_seeds: Iterable[str],
    days: int,
    people: int,
    build_rankings: Callable[[EvaluationPopulation], Mapping[str, Rank]],
) -> list[EvaluationResult]:
    """Evaluate each model or baseline on simulated customer populations. Return one result for each
    combination of method, group of fraud patterns, and viewpoint (supervisor or bank).
    """
    tallies: defaultdict[tuple[str, str, str], _Tally] = defaultdict(_Tally)
    cases_per_round = max(1, round(days * people / PERSON_DAYS_PER_CASE))
    for seed in population_seeds:
        population = EvaluationPopulation(seed, days, people)
        rankings = build_rankings(population)
        cases_by_group = {
            group: _generate_cases(population, patterns, cases_per_round)
            for group, patterns in GROUPS.items()
        }
        for view_name, view in VIEWS.items():
            legitimate_examples = _build_legitimate_examples(population, view)
            banks = [view(example.payer) for example in legitimate_examples]
            legitimate_keys = {
                ranking_name: compute_rank_keys(legitimate_examples, rank)
                for ranking_name, rank in rankings.items()
            }
            for group, ledgers in cases_by_group.items():
                cases = [
                    list(iter_visible_examples(ledger, view, lambda payment: payment.is_fraud))
                    for ledger in ledgers
                ]
                for start in range(0, len(cases), cases_per_round):
                    round_cases = cases[start : start + cases_per_round]
                    for ranking_name, rank in rankings.items():
                        tally = tallies[view_name, group, ranking_name]
                        baseline = (legitimate_keys[ranking_name], banks)
                        tally.add_round(baseline, round_cases, view, rank)
    return [tally.to_result(*key) for key, tally in tallies.items()]


def _generate_cases(
    population: EvaluationPopulation, patterns: Mapping[str, Pattern], cases_per_round: int
) -> list[list[LabelledPayment]]:
    """Generate cases of each pattern in turn, each with its accounts' legitimate payments."""
    return [
        population.merge_with_history(population.generate_case(name, pattern, number))
        for number in range(ROUNDS_PER_PATTERN * cases_per_round)
        for name, pattern in patterns.items()
    ]


def _build_legitimate_examples(population: EvaluationPopulation, view: View) -> list[Example]:
    """Return the legitimate payments of the evaluation period."""
    from_ms = population.evaluation_start_ms
    return list(
        iter_visible_examples(
            population.legitimate_payments,
            view,
            lambda labelled: labelled.payment.time_ms >= from_ms,
        )
    )
