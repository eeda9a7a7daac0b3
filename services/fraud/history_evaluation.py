"""Evaluates a model on a bank's exported history, at a fixed share of alerts.

Payments are ranked by the model's uncalibrated output, and ties by the larger amount. Apart from
the account histories, evaluation takes about 60 bytes of memory per payment.
"""

from array import array
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final

import numpy as np
from msgspec import Struct

from tallystick.network.wire.errors import OperationalError
from tallystick.services.fraud.evaluation import ALERTS, RankingMetrics, percent, ranking_metrics
from tallystick.services.fraud.features import Features, PaymentHistory
from tallystick.services.fraud.models.boosted_trees import TrainedTrees
from tallystick.services.fraud.payment_record import LabelledPayment

PATTERNS_MAX: Final = 100
"""Number of fraud patterns that are reported separately. Further ones are reported as "other"."""
SCORES_SHOWN: Final = (50, 75, 90)
_BATCH_SIZE: Final = 5_000
_UNLABELLED: Final = -1


class PatternRecall(Struct, frozen=True):
    """How many payments of one fraud pattern were among the alerts."""

    pattern: str
    payments: int
    found: int


class HistoryEvaluation(Struct, frozen=True):
    """A model's results on a history file."""

    payments: int
    unlabelled: int
    """Number of payments without a label. They are excluded from precision and recall."""
    scored_from: dict[int, int]
    """Number of payments with at least each score in `SCORES_SHOWN`."""
    model: RankingMetrics | None
    """None if the evaluated payments include no labelled fraud, like `amount`."""
    amount: RankingMetrics | None
    """The baseline that ranks payments by amount."""
    patterns: tuple[PatternRecall, ...]


def evaluate_history(
    model: TrainedTrees,
    payments: Iterable[LabelledPayment],
    since_ms: int = 0,
    alert_share: float = ALERTS,
) -> HistoryEvaluation:
    """Evaluate a model on the payments from `since_ms` on. Earlier ones only build up history.

    Raises:
        OperationalError: There are no payments from `since_ms` on.
    """
    raws, amounts, labels = array("q"), array("q"), array("q")
    numbers, scored_from = {"": 0}, dict.fromkeys(SCORES_SHOWN, 0)
    compared = _with_features(payments, since_ms)
    while batch := list(islice(compared, _BATCH_SIZE)):
        for (each, _), raw in zip(batch, model.raw_scores([row for _, row in batch]), strict=True):
            is_listed = each.pattern in numbers or len(numbers) <= PATTERNS_MAX
            number = numbers.setdefault(each.pattern if is_listed else "other", len(numbers))
            raws.append(raw)
            amounts.append(each.payment.amount_minor)
            labels.append(number if each.is_labelled else _UNLABELLED)
            for score in SCORES_SHOWN:
                scored_from[score] += model.scale.score(raw) >= score * 100
    if not raws:
        raise OperationalError("the history file has no payments from the time in --since on")
    is_known = np.asarray(labels) != _UNLABELLED
    known, sizes = np.asarray(labels)[is_known], np.asarray(amounts)[is_known]
    unlabelled, fraud = len(raws) - len(known), int(np.count_nonzero(known))
    if not fraud:
        return HistoryEvaluation(len(raws), unlabelled, scored_from, None, None, ())
    alerts = max(1, round(len(known) * alert_share))
    by_model = known[np.lexsort((sizes, np.asarray(raws)[is_known]))[-alerts:]]
    by_amount = known[np.argsort(sizes, kind="stable")[-alerts:]]
    return HistoryEvaluation(
        len(raws),
        unlabelled,
        scored_from,
        ranking_metrics(len(known), fraud, alerts, int(np.count_nonzero(by_model))),
        ranking_metrics(len(known), fraud, alerts, int(np.count_nonzero(by_amount))),
        tuple(
            PatternRecall(name, int(np.sum(known == number)), int(np.sum(by_model == number)))
            for name, number in sorted(numbers.items())
            if name
        ),
    )


def _with_features(
    payments: Iterable[LabelledPayment], since_ms: int
) -> Iterator[tuple[LabelledPayment, Features]]:
    memory = PaymentHistory()
    for each in payments:
        if each.payment.time_ms >= since_ms:
            yield each, memory.features(each.payment)
        memory.take(each.payment)


def format_history_evaluation(result: HistoryEvaluation) -> str:
    """Format the results as Markdown."""
    lines = [f"{result.payments:,} payments, {result.unlabelled:,} of them without a label.", ""]
    lines += ["| score at least | payments |", "|---|---|"]
    lines += [f"| {score} % | {count:,} |" for score, count in result.scored_from.items()]
    if result.model is None or result.amount is None:
        lines += ["", "No payment is labelled as fraud, so precision and recall are unknown."]
        return "\n".join(lines)
    lines += ["", f"Fraudulent payments: {result.model.fraud:,}. Alerts: {result.model.alerts:,}."]
    lines += ["", "| ranked by | fraud found | precision | recall |", "|---|---|---|---|"]
    lines += [
        f"| {name} | {each.found:,} | {each.precision} % | {each.recall} % |"
        for name, each in (("the model", result.model), ("the amount", result.amount))
    ]
    lines += ["", "| pattern | payments | found by the model | recall |", "|---|---|---|---|"]
    for each in result.patterns:
        name = "".join(filter(str.isprintable, each.pattern)).replace("|", "\\|")
        recall = percent(each.found, each.payments)
        lines.append(f"| {name} | {each.payments:,} | {each.found:,} | {recall} % |")
    return "\n".join(lines)
