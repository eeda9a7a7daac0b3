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
from msgspec.structs import replace
from sqlalchemy import func, select

from tallystick.network.wire.transactions import UnlinkCustomer
from tallystick.network.wire.transactions.codec import NUMBER_BY_KIND
from tallystick.services.books.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.books.database.store.fraud_tables import LATE_MESSAGES
from tallystick.services.books.queries.index_ranges import administrative_condition
from tallystick.services.fraud.models.boosted_trees import TrainedTrees
from tallystick.services.fraud.models.half_space_trees import DIGEST
from tallystick.services.fraud.models.model_store import load_model
from tallystick.services.fraud.payment_customers import LATEST
from tallystick.services.fraud.payment_record import ObservedPayment
from tallystick.services.fraud.payment_source import iter_payment_batches
from tallystick.services.fraud.score_recorder import ScoreDigest, ScoredRange, read_scored_ranges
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
    unverifiable: tuple[ScoredRange, ...] = ()
    """Further such ranges, whose input an erasure, an unlink or a late message has changed."""


def make_model_loader(folder: Path) -> ModelLoader:
    """Return a caching loader for the models in `folder`. The loader raises `OperationalError` if a
    model is missing or modified.
    """
    return cache(lambda digest: None if digest == DIGEST else load_model(folder, digest.hex()))


async def replay_scores(
    books: Books, model_loader: ModelLoader, settings: SettingsLog | None = None
) -> FraudReplayResult:
    """Score all past payments again, and check the results against the hashes that were recorded
    during live scoring.

    Each hash covers a range of payments. If recorded ranges overlap, only the first is compared.
    """
    recorded_ranges: list[ScoredRange] = []
    for scored_range in await books.database.read(read_scored_ranges):
        if not recorded_ranges or scored_range.after >= recorded_ranges[-1].until:
            recorded_ranges.append(scored_range)
    settings = settings or SettingsLog()
    rescorer = _Rescorer(recorded_ranges, model_loader)
    by_customer = any(scored_range.by_customer for scored_range in recorded_ranges)
    changed_from = await books.run_query(_find_first_changed_position) if by_customer else LATEST
    async for payments in iter_payment_batches(books, _BATCH_SIZE, with_parties=by_customer):
        erased = (payment.position for payment in payments if payment.has_erased_party)
        changed_from = min(changed_from, next(erased, LATEST))
        rescorer.rescore(list(map(settings.apply, payments)))
        if not rescorer.pending_ranges:
            break
    mismatches, unverifiable = list[ScoredRange](), list[ScoredRange]()
    for recorded, digest in zip(recorded_ranges, rescorer.digests, strict=True):
        if replace(recorded, by_customer=True) != digest.to_range():
            has_changed = recorded.by_customer and recorded.until >= changed_from
            (unverifiable if has_changed else mismatches).append(recorded)
    return FraudReplayResult(
        sum(scored_range.payments for scored_range in recorded_ranges),
        len({scored_range.model for scored_range in recorded_ranges}),
        tuple(mismatches),
        tuple(unverifiable),
    )


def _find_first_changed_position(snapshot: ReadSnapshot) -> int:
    """Return from where late messages, or links that were removed, have changed the input."""
    payments = snapshot.tables.payments.c
    is_unlink = administrative_condition(snapshot), payments.kind == NUMBER_BY_KIND[UnlinkCustomer]
    if snapshot.connection.scalar(select(func.count()).where(*is_unlink, payments.reason == 0)):
        return 0
    first_late = select(func.min(LATE_MESSAGES.c.position)).where(LATE_MESSAGES.c.is_monitored)
    return snapshot.connection.scalar(first_late) or LATEST


class _Rescorer:
    """Scores past payments again, and recomputes the hash of each recorded range of scores."""

    def __init__(self, recorded: Sequence[ScoredRange], model_loader: ModelLoader) -> None:
        self.digests = [
            ScoreDigest(scored_range.after, scored_range.model) for scored_range in recorded
        ]
        self.pending_ranges = deque(zip(recorded, self.digests, strict=True))
        self._model_loader = model_loader
        self._scorer = PaymentScorer()

    def rescore(self, payments: Sequence[ObservedPayment]) -> None:
        """Score the next payments with the model that each recorded range used, and hash them."""
        while payments and self.pending_ranges:
            recorded_range, digest = self.pending_ranges[0]
            if not recorded_range.by_customer:
                self._scorer.by_account_until = recorded_range.until
            start = bisect_right(payments, recorded_range.after, key=_get_position)
            end = bisect_right(payments, recorded_range.until, key=_get_position)
            for payment in payments[:start]:
                self._scorer.update_without_scoring(payment)
            self._scorer.set_models(self._model_loader(recorded_range.model), shadow=None)
            if start < end:
                scores = self._scorer.process_payments(payments[start:end])
                digest.add(scores, payments[end - 1].position)
            payments = payments[end:]
            if payments or digest.until == recorded_range.until:
                self.pending_ranges.popleft()


def _get_position(payment: ObservedPayment) -> int:
    return payment.position
