"""Detects drift: recent scores or feature distributions that differ from those of the model's
training data.

Drift never changes a model or a score. It tells the operator that the model should be retrained or
rolled back.
"""

from collections import deque
from collections.abc import Sequence
from typing import Final

import numpy as np
from msgspec import Struct
from msgspec.structs import astuple

from tallystick.services.database.tables.fraud import DriftedFeature
from tallystick.services.fraud.features import NAMES, Features

DRIFT_SAMPLE_SIZE: Final = 2_000
"""Number of recent payments that are compared with the training data."""
DRIFT_SAMPLE_MIN: Final = 1_000
"""Minimum sample size for reporting drift. With fewer payments, one shop's busy morning would look
like drift.
"""
ANOMALOUS_SCORE: Final = 5_000
"""Score from which a payment is considered anomalous. One in a hundred legitimate payments reaches
it.
"""
ANOMALOUS_PER_MILLE_MAX: Final = 50
"""Score drift threshold: five times the expected share of anomalous payments."""
STABILITY_INDEX_MAX: Final = 100
"""Feature drift threshold for the population stability index, in hundredths. The usual value of 25
is meant for comparing whole months; a sample this small would reach it on every payday.
"""

MONITORED_FEATURES: Final = {
    "sent_hour": "payments per payer per hour",
    "sent_day": "payments per payer per day",
    "refused_day": "rejected payments per payer per day",
    "new_payees_day": "new payees per payer per day",
    "amount_of_usual": "amount relative to the payer's average",
    "amount_of_limit": "amount relative to the payer's limit",
    "same_amount_day": "repeated amounts",
    "just_below_day": "amounts just below the limit",
    "payers_day": "accounts paying the payer per day",
    "payee_new_payers_day": "new payers per payee per day",
    "comes_back": "funds returning to their source",
}
"""The features monitored for drift, with their display names. Features that grow with account age
or depend on the day of the month are excluded, because they would always drift.
"""
_BIN_PERCENTILES: Final = (20, 40, 60, 80, 95)
"""Percentiles that divide a feature's values into bins."""
_SHARE_MIN: Final = 0.002
"""Substitute for the share of an empty bin, to avoid taking the logarithm of zero."""


class FeatureHistogram(Struct, frozen=True, array_like=True):
    edges: tuple[int, ...]
    """Inclusive upper bounds of the bins, in ascending order. One more bin covers all larger
    values.
    """
    counts: tuple[int, ...]


FeatureDistributions = dict[str, FeatureHistogram]


def compute_feature_distributions(rows: Sequence[Features]) -> FeatureDistributions:
    """Return a histogram of each monitored feature. `rows` must not be empty."""
    histograms = {}
    for name, values in _feature_columns(rows).items():
        ranked = np.sort(values)
        edges = tuple(
            sorted(
                {int(ranked[len(ranked) * percentile // 100]) for percentile in _BIN_PERCENTILES}
            )
        )
        histograms[name] = FeatureHistogram(edges, _count_bins(values, edges))
    return histograms


def find_drifted_features(
    baseline: FeatureDistributions, rows: Sequence[Features]
) -> tuple[DriftedFeature, ...]:
    """Return the features whose distribution in recent payments has drifted from that in the
    training data, largest drift first.
    """
    if not baseline or len(rows) < DRIFT_SAMPLE_MIN:
        return ()
    columns = _feature_columns(rows)
    drifted_features = []
    for name, histogram in baseline.items():
        if name not in columns:
            continue
        recent_counts = _count_bins(columns[name], histogram.edges)
        stability_index = _stability_index(histogram.counts, recent_counts)
        if stability_index > STABILITY_INDEX_MAX:
            drifted_features.append(DriftedFeature(name, MONITORED_FEATURES[name], stability_index))
    return tuple(sorted(drifted_features, key=lambda feature: -feature.index))


class AnomalyRate:
    """Tracks the share of recent payments that a model scores as anomalous."""

    def __init__(self) -> None:
        self._recent: deque[bool] = deque(maxlen=DRIFT_SAMPLE_SIZE)

    def __len__(self) -> int:
        return len(self._recent)

    def record_score(self, score: int) -> None:
        self._recent.append(score >= ANOMALOUS_SCORE)

    @property
    def per_mille(self) -> int:
        """Anomalous payments per thousand. About 10 is normal; 0 while the sample is too small."""
        return sum(self._recent) * 1_000 // len(self) if len(self) >= DRIFT_SAMPLE_MIN else 0

    @property
    def exceeds_drift_threshold(self) -> bool:
        """Whether the share of anomalous payments exceeds the drift threshold."""
        return self.per_mille > ANOMALOUS_PER_MILLE_MAX


_Column = np.ndarray[tuple[int], np.dtype[np.int64]]


def _feature_columns(rows: Sequence[Features]) -> dict[str, _Column]:
    table = np.array([astuple(row) for row in rows], dtype=np.int64)
    return {name: table[:, NAMES.index(name)] for name in MONITORED_FEATURES}


def _count_bins(values: _Column, edges: tuple[int, ...]) -> tuple[int, ...]:
    bin_indexes = np.searchsorted(edges, values)
    return tuple(int(count) for count in np.bincount(bin_indexes, minlength=len(edges) + 1))


def _stability_index(baseline: tuple[int, ...], current: tuple[int, ...]) -> int:
    """Return the population stability index of two histograms, in hundredths."""
    baseline_shares, current_shares = (
        np.maximum(np.array(counts) / sum(counts), _SHARE_MIN) for counts in (baseline, current)
    )
    return round(
        100
        * float(
            np.sum((current_shares - baseline_shares) * np.log(current_shares / baseline_shares))
        )
    )
