"""The online model: half-space trees (Tan, Ting and Liu 2011), implemented with the river library.

The trees learn normal behaviour from the payment stream and need no labels, so scores are available
from the first day. Their state depends only on their settings and on the payments seen, in ledger
order. The model digest is therefore the digest of the settings, and a replay to the same position
gives the same scores. `services.fraud.scorer` keeps separate trees for each bank, so that one bank
cannot influence what is normal at another.
"""

from collections.abc import Iterator, Sequence
from hashlib import sha256
from math import log1p
from operator import attrgetter
from typing import Any, Final

import msgspec
from msgspec import Struct
from river.anomaly import HalfSpaceTrees

from tallystick.network.wire.errors import OperationalError
from tallystick.services.fraud.features import NAMES, PERCENT_MAX, Features
from tallystick.services.fraud.models.score_scale import Scale, scale_of

READS: Final = ("amount_of_limit", "new_payees_day", "just_below_day", "same_amount_day")
"""The features that the trees use. They flag anything rare, so they get only features whose rare
values suggest fraud.
"""
TREES: Final = 12
HEIGHT: Final = 8
WINDOW: Final = 1_000
"""Window size in payments. Each payment is compared with the previous window."""
SCALE_FIRST: Final = 1_000
SCALE_MAX: Final = 10_000
"""Number of raw scores after which the scale is recalibrated. The first calibration uses
`SCALE_FIRST`.
"""
LEARNED_PER_S: Final = 10
"""Maximum number of payments learned per second once the trees produce scores. A flood then cannot
erase what they have learned, and uses little CPU.
"""
SEED: Final = 20_111
FEATURE_VERSION: Final = 1
_SETTINGS: Final = (FEATURE_VERSION, READS, TREES, HEIGHT, WINDOW, SCALE_FIRST, SCALE_MAX, LEARNED_PER_S, SEED)  # fmt: skip
DIGEST: Final = sha256(msgspec.msgpack.encode(("half-space trees", *_SETTINGS))).digest()

_RAW: Final = 1_000_000
_RAWS_MAX: Final = 20_000
_REACH: Final = log1p(PERCENT_MAX + 1)
_read: Final = attrgetter(*READS)


class OnlineTrees:
    """Unsupervised anomaly model based on half-space trees. Implements `score_scale.Model`."""

    digest = DIGEST
    feature_version = FEATURE_VERSION

    def __init__(self) -> None:
        self._trees: Any = HalfSpaceTrees(
            n_trees=TREES, height=HEIGHT, window_size=WINDOW, seed=SEED
        )
        self._seen: list[int] = []
        self._scale: Scale | None = None
        self._second = self._in_second = 0
        self._raws: dict[tuple[int, ...], int] = {}
        """Cache of raw scores, which do not change within a window."""

    def wants(self, time_ms: int) -> bool:
        """Return whether the model would learn from a payment at this time. It learns from a
        limited number of payments per second.
        """
        is_full = time_ms // 1_000 == self._second and self._in_second >= LEARNED_PER_S
        return self._scale is None or not is_full

    def learn(self, features: Features, time_ms: int) -> None:
        """Update the trees with a payment, assuming that it is legitimate, as most are."""
        if not self.wants(time_ms):
            return
        self._in_second = self._in_second + 1 if time_ms // 1_000 == self._second else 1
        self._second = time_ms // 1_000
        raw = self._raw(features)
        self._trees.learn_one(_point(features))
        if self._trees.counter == 0:
            self._raws.clear()
        if raw is None:
            return
        self._seen.append(raw)
        if len(self._seen) == (SCALE_FIRST if self._scale is None else SCALE_MAX):
            self._scale, self._seen = scale_of(self._seen), []

    def score(self, features: Features) -> int | None:
        """Return the payment's score in basis points, or None until the trees have seen enough
        payments.
        """
        raw = self._raw(features)
        return None if self._scale is None or raw is None else self._scale.score(raw)

    def weights(self, features: Features) -> Sequence[float]:
        """Estimate each feature's contribution as the drop in the raw score when that feature is
        set to 0. The trees offer no exact attribution.
        """
        point = _point(features)
        whole = self._trees.score_one(point)
        usual = log1p(1) / _REACH
        return [
            whole - self._trees.score_one({**point, name: usual}) if name in point else 0.0
            for name in NAMES
        ]

    def dump(self) -> bytes:
        """Serialize what the model has learned, so that it can be loaded after a restart."""
        masses = [(node.l_mass, node.r_mass) for node in self._nodes()]
        known = _Learned(
            DIGEST, self._trees.counter, self._trees._first_window, masses, self._seen, self._scale,
            self._second, self._in_second,
        )  # fmt: skip
        return msgspec.msgpack.encode(known)

    @classmethod
    def restored(cls, dumped: bytes) -> "OnlineTrees":
        """Load a model that `dump` serialized.

        Raises:
            OperationalError: The data is invalid or was saved with different settings.
        """
        found = cls()
        try:
            known = msgspec.msgpack.decode(dumped, type=_Learned)
        except msgspec.DecodeError as error:
            raise OperationalError(f"cannot decode the saved half-space trees ({error})") from None
        if known.digest != DIGEST:
            raise OperationalError(
                "the saved anomaly detection model (half-space trees) was built with different "
                "settings than this release uses"
            )
        if known.masses:
            found._trees.learn_one(dict.fromkeys(READS, 0.0))  # builds the trees from the seed
            for node, (newer, older) in zip(found._nodes(), known.masses, strict=True):
                node.l_mass, node.r_mass = newer, older
        found._trees.counter, found._trees._first_window = known.counter, known.is_first
        found._seen, found._scale = known.seen, known.scale
        found._second, found._in_second = known.second, known.in_second
        return found

    def _raw(self, features: Features) -> int | None:
        if self._trees._first_window:
            return None
        values = _read(features)
        raw = self._raws.get(values)
        if raw is None:
            raw = round(self._trees.score_one(_point(features)) * _RAW)
            if len(self._raws) < _RAWS_MAX:
                self._raws[values] = raw
        return raw

    def _nodes(self) -> Iterator[Any]:
        for tree in self._trees.trees:
            yield from tree.iter_dfs()


class _Learned(Struct, array_like=True):
    digest: bytes
    counter: int
    is_first: bool
    masses: list[tuple[int, int]]
    seen: list[int]
    scale: Scale | None
    second: int
    in_second: int


def _point(features: Features) -> dict[str, float]:
    """Map each feature to the range 0 to 1 on a logarithmic scale."""
    return {name: log1p(max(0, getattr(features, name) + 1)) / _REACH for name in READS}
