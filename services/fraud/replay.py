"""Rescores the whole ledger, using the model that was active for each payment, and compares
features and scores with the recorded digests.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Sequence
from functools import cache
from pathlib import Path
from typing import Final

from msgspec import Struct

from tallystick.services.books.read_snapshot import Books
from tallystick.services.fraud.models.boosted_trees import TrainedTrees
from tallystick.services.fraud.models.half_space_trees import DIGEST
from tallystick.services.fraud.models.model_store import load_model
from tallystick.services.fraud.payment_record import ObservedPayment
from tallystick.services.fraud.payment_source import all_payments
from tallystick.services.fraud.score_recorder import ScoreDigest, ScoredRange, stretches
from tallystick.services.fraud.scorer import PaymentScorer
from tallystick.services.fraud.settings_log import SettingsLog

ModelLoader = Callable[[bytes], TrainedTrees | None]
"""Maps a model digest to the trained model, or to None for the online model."""
_BATCH_SIZE: Final = 1_000


class FraudReplayResult(Struct, frozen=True):
    """The result of a replay."""

    payments: int
    """Number of scores compared."""
    models: int
    differ: tuple[ScoredRange, ...]
    """The recorded ranges that the replay did not reproduce."""


def models_in(folder: Path) -> ModelLoader:
    """Return a caching loader for the models in `folder`. The loader raises `OperationalError` if a
    model is missing or modified.
    """
    return cache(lambda digest: None if digest == DIGEST else load_model(folder, digest.hex()))


async def replay(
    books: Books, loads: ModelLoader, settings: SettingsLog | None = None
) -> FraudReplayResult:
    """Score all past payments again, and check the results against the hashes that were recorded
    during live scoring.

    Each hash covers a range of payments. If recorded ranges overlap, only the first is compared.
    """
    recorded: list[ScoredRange] = []
    for each in await books.database.read(stretches):
        if not recorded or each.after >= recorded[-1].until:
            recorded.append(each)
    settings = settings or SettingsLog()
    again = _Rescorer(recorded, loads)
    async for payments in all_payments(books, _BATCH_SIZE):
        again.take(list(map(settings.apply, payments)))
        if not again.open:
            break
    differ = (then for then, now in zip(recorded, again.tallies, strict=True) if then != now.stretch())  # fmt: skip
    return FraudReplayResult(
        sum(each.payments for each in recorded),
        len({each.model for each in recorded}),
        tuple(differ),
    )


class _Rescorer:
    """Scores past payments again, and recomputes the hash of the scores for each recorded range of
    payments.
    """

    def __init__(self, recorded: Sequence[ScoredRange], loads: ModelLoader) -> None:
        self.tallies = [ScoreDigest(each.after, each.model) for each in recorded]
        self.open = deque(zip(recorded, self.tallies, strict=True))
        self._loads = loads
        self._watch = PaymentScorer()

    def take(self, payments: Sequence[ObservedPayment]) -> None:
        while payments and self.open:
            then, now = self.open[0]
            first, end = (bisect_right(payments, at, key=_position) for at in (then.after, then.until))  # fmt: skip
            for each in payments[:first]:
                self._watch.remember(each)
            self._watch.use(self._loads(then.model), None)
            if first < end:
                now.add(self._watch.take_all(payments[first:end]), payments[end - 1].position)
            payments = payments[end:]
            if payments or now.until == then.until:
                self.open.popleft()


def _position(payment: ObservedPayment) -> int:
    return payment.position
