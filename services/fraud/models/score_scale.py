"""Defines the fraud score scale that all models share. The higher a score, the rarer it is for a
legitimate payment to look this anomalous.

50 % means one in a hundred, 75 % one in a thousand, and 100 % one in ten thousand or fewer. A score
threshold therefore determines how many legitimate payments officers review per day, and keeps its
meaning when the model is replaced.
"""

from bisect import bisect_left
from collections.abc import Sequence
from typing import Final, Protocol

from msgspec import Struct

from tallystick.services.fraud.features import Features

SCORE_MAX: Final = 10_000
"""The highest score, in basis points, the unit used on the ledger (rule R28)."""
STEPS: Final = 100
DECADE: Final = 25
"""Number of scale steps per tenfold increase in rarity."""


class Scale(Struct, frozen=True):
    """Calibration that converts a model's raw output into a score."""

    steps: tuple[int, ...]
    """Raw thresholds in ascending order. Fewer than one in 10^(k / 25) legitimate payments exceed
    threshold k.
    """

    def score(self, raw: int) -> int:
        """Convert a raw model output to a score in basis points."""
        return bisect_left(self.steps, raw) * (SCORE_MAX // STEPS)


def calibrate_scale(legitimate_scores: Sequence[int]) -> Scale:
    """Calibrate a scale from the raw outputs for one or more legitimate payments."""
    ranked = sorted(legitimate_scores)
    tail_counts = (int(len(ranked) / 10 ** (step / DECADE)) for step in range(1, STEPS + 1))
    return Scale(tuple(ranked[len(ranked) - 1 - count] for count in tail_counts))


class Model(Protocol):
    """Interface of a fraud model, which scores a payment's features."""

    @property
    def digest(self) -> bytes:
        """The 32-byte model identifier recorded with each score on the ledger. The same model
        always gives the same scores.
        """

    @property
    def feature_version(self) -> int:
        """The version of the features that the model reads."""

    def score(self, features: Features) -> int | None:
        """Return the score in basis points, or None if the model has not seen enough data yet."""

    def feature_contributions(self, features: Features) -> Sequence[float]:
        """Return each feature's contribution to the score, in the order of `features.NAMES`.
        Negative values are evidence against fraud.
        """
