"""The online model: half-space trees, whose forest is in `mass_profiles`.

The trees learn normal behaviour from the payment stream and need no labels, so scores are available
from the first day. Their state depends only on their settings and on the payments seen, in ledger
order. The model digest is therefore the digest of the settings, and a replay to the same position
gives the same scores. `services.fraud.scorer` keeps separate trees for each bank, so that one bank
cannot influence what is normal at another.
"""

from collections.abc import Sequence
from hashlib import sha256
from math import log1p
from operator import attrgetter
from typing import Final, TypeAlias

import msgspec
from msgspec import Struct

from tallystick.common.errors import OperationalError
from tallystick.services.fraud.features import NAMES, PERCENT_MAX, Features
from tallystick.services.fraud.models.mass_profiles import (
    HEIGHT,
    NODE_COUNT,
    SEED,
    TREES,
    WINDOW,
    MassProfiles,
)
from tallystick.services.fraud.models.score_scale import Scale, calibrate_scale

INPUT_FEATURES: Final = ("amount_of_limit", "new_payees_day", "just_below_day", "same_amount_day")
"""The features that the trees use. They flag anything rare, so they get only features whose rare
values suggest fraud.
"""
SCALE_FIRST: Final = 1_000
SCALE_MAX: Final = 10_000
"""Raw scores between calibrations of the scale. The first calibration uses `SCALE_FIRST`."""
LEARNED_PER_S: Final = 10
"""Maximum number of payments learned per second once the trees produce scores. A flood then cannot
erase what they have learned, and uses little CPU.
"""
FEATURE_VERSION: Final = 1
_SETTINGS: Final = (
    FEATURE_VERSION,
    INPUT_FEATURES,
    TREES,
    HEIGHT,
    WINDOW,
    SCALE_FIRST,
    SCALE_MAX,
    LEARNED_PER_S,
    SEED,
)
DIGEST: Final = sha256(msgspec.msgpack.encode(("half-space trees", *_SETTINGS))).digest()

JOURNAL_MAX: Final = 100
"""Number of samples after which a model is saved as a whole."""

Sample: TypeAlias = tuple[int, tuple[int, ...]]
"""A payment's time, and its values of `INPUT_FEATURES`."""

_RAW_SCALE: Final = 1_000_000
_RAW_CACHE_MAX: Final = 20_000
_LOG_RANGE: Final = log1p(PERCENT_MAX + 1)
_get_inputs: Final = attrgetter(*INPUT_FEATURES)


class OnlineTrees:
    """Unsupervised anomaly model based on half-space trees. Implements `score_scale.Model`."""

    digest = DIGEST
    feature_version = FEATURE_VERSION

    def __init__(self) -> None:
        self._trees = MassProfiles()
        self._calibration_scores: list[int] = []
        self._scale: Scale | None = None
        self._current_second = self._learned_this_second = 0
        self._raw_cache: dict[tuple[int, ...], int] = {}
        """Cache of raw scores, which do not change within a window."""
        self.journal: list[Sample] = []
        """The samples learned since the model was saved as a whole, until the list is full."""
        self.is_saved = True

    @property
    def is_journal_full(self) -> bool:
        return len(self.journal) >= JOURNAL_MAX

    def mark_saved(self) -> None:
        """Record that the journal was saved or, if it is full, the whole model."""
        self.is_saved = True
        if self.is_journal_full:
            self.journal = []

    def should_learn(self, time_ms: int) -> bool:
        """Return whether the model would learn from a payment at this time. It learns from a
        limited number of payments per second.
        """
        is_full = (
            time_ms // 1_000 == self._current_second and self._learned_this_second >= LEARNED_PER_S
        )
        return self._scale is None or not is_full

    def learn(self, features: Features, time_ms: int) -> None:
        """Update the trees with a payment, assuming that it is legitimate, as most are."""
        if self.should_learn(time_ms):
            self.learn_sample((time_ms, _get_inputs(features)))

    def learn_sample(self, sample: Sample) -> None:
        """Update the trees with a sample that `should_learn` has accepted."""
        self.is_saved = False
        if not self.is_journal_full:
            self.journal.append(sample)
        time_ms, values = sample
        second = time_ms // 1_000
        if second != self._current_second:
            self._current_second = second
            self._learned_this_second = 0
        self._learned_this_second += 1
        raw_score = self._compute_raw_score(values)
        self._trees.add(_normalize_inputs(values))
        if self._trees.point_count == 0:  # a new window has begun, so cached scores are stale
            self._raw_cache.clear()
        if raw_score is None:
            return
        self._calibration_scores.append(raw_score)
        sample_size = SCALE_FIRST if self._scale is None else SCALE_MAX
        if len(self._calibration_scores) == sample_size:
            self._scale = calibrate_scale(self._calibration_scores)
            self._calibration_scores = []

    def score(self, features: Features) -> int | None:
        """Return the score in basis points, or None until the trees have seen enough payments."""
        raw = self._compute_raw_score(_get_inputs(features))
        return None if self._scale is None or raw is None else self._scale.score(raw)

    def feature_contributions(self, features: Features) -> Sequence[float]:
        """Estimate each feature's contribution as the drop in the raw score when that feature is
        set to 0. The trees offer no exact attribution.
        """
        point = _normalize_inputs(_get_inputs(features))
        full_score = self._trees.score(point)
        baseline = log1p(1) / _LOG_RANGE
        return [
            full_score - self._trees.score({**point, name: baseline}) if name in point else 0.0
            for name in NAMES
        ]

    def dump(self) -> bytes:
        """Serialize what the model has learned, so that it can be loaded after a restart."""
        masses = list(zip(self._trees.latest, self._trees.reference, strict=True))
        state = _SavedState(
            DIGEST,
            self._trees.point_count,
            self._trees.is_first_window,
            masses,
            self._calibration_scores,
            self._scale,
            self._current_second,
            self._learned_this_second,
        )
        return msgspec.msgpack.encode(state)

    @classmethod
    def from_bytes(cls, data: bytes) -> "OnlineTrees":
        """Load a model that `dump` serialized.

        Raises:
            OperationalError: The data is invalid or was saved with different settings.
        """
        model = cls()
        try:
            state = msgspec.msgpack.decode(data, type=_SavedState)
        except msgspec.DecodeError as error:
            raise OperationalError(f"cannot decode the saved half-space trees ({error})") from None
        if state.digest != DIGEST:
            raise OperationalError(
                "the saved anomaly detection model (half-space trees) was built with different "
                "settings than this release uses"
            )
        masses = state.masses or [(0, 0)] * NODE_COUNT
        if len(masses) != NODE_COUNT:
            raise OperationalError("cannot decode the saved half-space trees (wrong node count)")
        latest, reference = map(list, zip(*masses, strict=True))
        model._trees = MassProfiles(latest, reference, state.counter, state.is_first)
        model._calibration_scores = state.seen
        model._scale = state.scale
        model._current_second = state.second
        model._learned_this_second = state.in_second
        return model

    def _compute_raw_score(self, values: tuple[int, ...]) -> int | None:
        if self._trees.is_first_window:
            return None
        raw = self._raw_cache.get(values)
        if raw is None:
            raw = round(self._trees.score(_normalize_inputs(values)) * _RAW_SCALE)
            if len(self._raw_cache) < _RAW_CACHE_MAX:
                self._raw_cache[values] = raw
        return raw


class _SavedState(Struct, array_like=True):
    digest: bytes
    counter: int
    is_first: bool
    masses: list[tuple[int, int]]
    """Each node's latest and reference mass. An empty list means that all are zero."""
    seen: list[int]
    scale: Scale | None
    second: int
    in_second: int


def _normalize_inputs(values: tuple[int, ...]) -> dict[str, float]:
    """Map each feature to the range 0 to 1 on a logarithmic scale."""
    return {
        name: log1p(max(0, value + 1)) / _LOG_RANGE
        for name, value in zip(INPUT_FEATURES, values, strict=True)
    }
