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
    Rank,
    RankingMetrics,
    RankKey,
    alerts_among,
    rank_keys,
    ranking_metrics,
)
from tallystick.services.fraud.evaluation_views import VIEWS, View, examples_seen
from tallystick.services.fraud.payment_record import LabelledPayment
from tallystick.services.fraud.synthetic.fraud_patterns import HELD_BACK, TRAINING_PATTERNS, Pattern
from tallystick.services.fraud.synthetic.held_out_patterns import UNSEEN
from tallystick.services.fraud.synthetic.isolated_cases import EvaluationTown
from tallystick.services.fraud.training_examples import Example

MODEL: Final = "the model"
RULES: Final = "rules alone"
AMOUNT: Final = "the amount"
TREES: Final = "half-space trees"

GROUPS: Final[dict[str, Mapping[str, Pattern]]] = {
    "shown in training": TRAINING_PATTERNS,
    "held back": HELD_BACK,
    "written blind": UNSEEN,
}

DAYS_A_CASE: Final = 2_400
"""Person-days per fraud case in a round, which makes about one payment in 200 fraudulent."""
ROUNDS_A_PATTERN: Final = 2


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
    found: int = 0
    cases: Counter[str] = field(default_factory=Counter)
    noticed: Counter[str] = field(default_factory=Counter)

    def add_round(
        self,
        usual: tuple[list[RankKey], list[int]],
        cases: Sequence[list[Example]],
        view: View,
        rank: Rank,
    ) -> None:
        """Rank a few simulated fraud incidents together with all legitimate payments, and add the
        resulting alerts and detections to the totals.
        """
        marks, banks = usual
        fraud = [each for case in cases for each in case]
        case_of = [number for number, case in enumerate(cases) for _ in case]
        alerts = alerts_among(
            marks + rank_keys(fraud, rank), banks + [view(each.payer) for each in fraud]
        )
        found = [case_of[at - len(marks)] for at in alerts if at >= len(marks)]
        self.payments += len(marks) + len(fraud)
        self.fraud += len(fraud)
        self.alerts += len(alerts)
        self.found += len(found)
        self.cases.update(case[0].pattern for case in cases)
        self.noticed.update(cases[number][0].pattern for number in set(found))

    def line(self, view: str, group: str, ranked_by: str) -> EvaluationResult:
        figures = ranking_metrics(self.payments, self.fraud, self.alerts, self.found)
        caught = (
            PatternDetections(name, self.cases[name], self.noticed[name]) for name in GROUPS[group]
        )
        return EvaluationResult(view, group, ranked_by, figures, tuple(caught))


def evaluate_rankings(
    towns: Iterable[str],
    days: int,
    people: int,
    rankings_in: Callable[[EvaluationTown], Mapping[str, Rank]],
) -> list[EvaluationResult]:
    """Evaluate each model or baseline on simulated customer populations. Return one result for each
    combination of method, group of fraud patterns, and viewpoint (supervisor or bank).
    """
    tallies: defaultdict[tuple[str, str, str], _Tally] = defaultdict(_Tally)
    at_once = max(1, round(days * people / DAYS_A_CASE))
    for town in towns:
        stage = EvaluationTown(town, days, people)
        rankings = rankings_in(stage)
        played = {group: _generate_cases(stage, each, at_once) for group, each in GROUPS.items()}
        for who, view in VIEWS.items():
            life = _legitimate_examples(stage, view)
            banks = [view(each.payer) for each in life]
            marks = {by: rank_keys(life, rank) for by, rank in rankings.items()}
            for group, ledgers in played.items():
                cases = [
                    list(examples_seen(each, view, lambda one: one.is_fraud)) for each in ledgers
                ]
                for first in range(0, len(cases), at_once):
                    dealt = cases[first : first + at_once]
                    for by, rank in rankings.items():
                        tallies[who, group, by].add_round((marks[by], banks), dealt, view, rank)
    return [tally.line(*key) for key, tally in tallies.items()]


def _generate_cases(
    stage: EvaluationTown, patterns: Mapping[str, Pattern], at_once: int
) -> list[list[LabelledPayment]]:
    """Generate simulated fraud incidents from each pattern in turn. Each is merged with the
    legitimate payments of the accounts involved.
    """
    return [
        stage.around(stage.case(name, pattern, number))
        for number in range(ROUNDS_A_PATTERN * at_once)
        for name, pattern in patterns.items()
    ]


def _legitimate_examples(stage: EvaluationTown, view: View) -> list[Example]:
    """Return the legitimate payments of the evaluation period."""
    from_ms = stage.judged_from_ms
    return list(examples_seen(stage.life, view, lambda each: each.payment.time_ms >= from_ms))
