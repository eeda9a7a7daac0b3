"""Measures a ranking on a list of examples."""

from tallystick.services.fraud.evaluation import (
    compute_rank_keys,
    compute_ranking_metrics,
    select_alerts,
)


def evaluate_ranking(examples, rank):
    """Return the precision and recall of a ranking in the supervisor's view."""
    alerts = select_alerts(compute_rank_keys(examples, rank), [0] * len(examples))
    fraud = sum(example.is_fraud for example in examples)
    found = sum(examples[index].is_fraud for index in alerts)
    return compute_ranking_metrics(len(examples), fraud, len(alerts), found)
