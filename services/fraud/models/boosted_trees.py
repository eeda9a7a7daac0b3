"""The supervised model: LightGBM gradient-boosted trees, loaded from LightGBM's text format.
Loading a model never executes code from it.
"""

from collections.abc import Sequence
from typing import Final

import lightgbm
import numpy as np
from msgspec.structs import astuple

from tallystick.network.wire.errors import OperationalError
from tallystick.services.fraud.drift import FeatureDistributions
from tallystick.services.fraud.features import NAMES, Features
from tallystick.services.fraud.models.score_scale import Scale

_RAW: Final = 1_000
"""Raw outputs are rounded to thousandths, because the last bits can differ between processors."""

Rows = Sequence[Features]


class TrainedTrees:
    """A trained LightGBM model. Implements `score_scale.Model`."""

    def __init__(
        self, text: str, scale: Scale, digest: bytes, spread: FeatureDistributions | None = None
    ) -> None:
        """Load the model. Raise `OperationalError` if LightGBM rejects `text` or the model uses
        different features.
        """
        self.digest = digest
        self.spread = spread or {}
        """The feature distributions of the training data."""
        self._scale = scale
        self._booster = booster_of(text)

    def score(self, features: Features) -> int:
        """Return the payment's score in basis points."""
        return self.scores([features])[0]

    def scores(self, rows: Rows) -> list[int]:
        """Return the score of each row, in basis points."""
        return [self._scale.score(raw) for raw in raw_scores(self._booster, rows)]

    def weights(self, features: Features) -> Sequence[float]:
        """Return each feature's contribution to the raw output (TreeSHAP, Lundberg and Lee
        2017).
        """
        parts = self._booster.predict(table([features]), pred_contrib=True, num_threads=1)
        return [float(each) for each in np.asarray(parts)[0][:-1]]


def booster_of(text: str) -> lightgbm.Booster:
    """Parse a model in LightGBM's text format into a `lightgbm.Booster`."""
    try:
        booster = lightgbm.Booster(model_str=text)
    except lightgbm.basic.LightGBMError as error:
        raise OperationalError(f"LightGBM cannot load this model: {error}") from None
    if tuple(booster.feature_name()) != NAMES:
        raise OperationalError(
            "the model was trained on different features than this release computes"
        )
    return booster


def raw_scores(booster: lightgbm.Booster, rows: Rows) -> list[int]:
    """Return the raw model output for each payment, in thousandths. Higher values are more
    anomalous.
    """
    if not rows:
        return []
    found = booster.predict(table(rows), raw_score=True, num_threads=1)
    return [round(float(each) * _RAW) for each in np.asarray(found)]


def table(rows: Rows) -> "np.ndarray[tuple[int, int], np.dtype[np.float64]]":
    """Return the features as a matrix for LightGBM, with one row per payment."""
    return np.array([astuple(row) for row in rows], dtype=np.float64)
