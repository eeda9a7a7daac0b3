"""Rescores the whole ledger, using the model that was active for each payment, and compares
features and scores with the recorded digests.
"""

from bisect import bisect_right
from collections import Counter, deque
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Final

from msgspec import Struct
from msgspec.structs import replace
from sqlalchemy import func, select

from tallystick.network.wire.transactions import UnlinkCustomer
from tallystick.network.wire.transactions.codec import NUMBER_BY_KIND
from tallystick.services.database.queries.index_ranges import administrative_condition
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.tables.fraud import LATE_MESSAGES
from tallystick.services.fraud.activity_store.temporary_store import open_temporary_activities
from tallystick.services.fraud.config import FraudConfig
from tallystick.services.fraud.configured_data import query_books
from tallystick.services.fraud.features import PaymentHistory
from tallystick.services.fraud.models.boosted_trees import TrainedTrees
from tallystick.services.fraud.models.half_space_trees import DIGEST
from tallystick.services.fraud.models.model_store import load_model
from tallystick.services.fraud.payment_record import ObservedPayment, Party
from tallystick.services.fraud.payment_source import iter_payment_batches
from tallystick.services.fraud.score_recorder import (
    ScoreChecksum,
    ScoreDigest,
    ScoredRange,
    compute_checksum,
    count_links,
    read_checksums,
    read_scored_ranges,
)
from tallystick.services.fraud.scorer import PaymentScorer, ScoredPayment
from tallystick.services.fraud.settings_log import SettingsLog, load_settings_log
from tallystick.services.personal_data.holdings import HOLDINGS, has_holdings_table

ModelLoader = Callable[[bytes], TrainedTrees | None]
"""Maps a model digest to the trained model, or to None for the online model."""
_BATCH_SIZE: Final = 1_000


class FraudReplayResult(Struct, frozen=True):
    payments: int
    """Number of scores compared."""
    models: int
    differ: tuple[ScoredRange, ...]
    """The recorded ranges that the replay did not reproduce."""
    unverifiable: int = 0
    """Number of scores in other ranges that an erasure, an unlink or a late message has changed."""


def replay_recorded_scores(settings: FraudConfig) -> FraudReplayResult:
    """Run `replay_scores` with a service's database, models and past settings."""
    model_loader = make_model_loader(settings.models)
    log = query_books(
        settings, lambda books: books.database.read(load_settings_log, settings.settings_log)
    )
    return query_books(settings, lambda books: replay_scores(books, model_loader, log))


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
    by_customer = any(scored_range.by_customer for scored_range in recorded_ranges)
    changes = await books.run_query(_load_input_changes) if by_customer else _InputChanges()
    rescorer = _Rescorer(recorded_ranges, model_loader, changes)
    async with open_temporary_activities() as activities:
        rescorer.scorer.history = PaymentHistory(activities)
        async for payments in iter_payment_batches(books, _BATCH_SIZE, with_parties=by_customer):
            if by_customer and payments:
                span = payments[0].position, payments[-1].position
                changes.recorded = await books.database.read(read_checksums, *span)
            await rescorer.scorer.load_history(payments)
            rescorer.rescore(list(map(settings.apply, payments)))
            if not rescorer.pending_ranges:
                break
    mismatches, unverifiable = list[ScoredRange](), 0
    for recorded, digest in zip(recorded_ranges, rescorer.digests, strict=True):
        if replace(recorded, by_customer=True) != digest.to_range():
            explained = rescorer.explained[recorded]
            if explained[True] and not explained[False] and recorded.payments == digest.payments:
                unverifiable += explained[True]
            else:
                mismatches.append(recorded)
    return FraudReplayResult(
        sum(scored_range.payments for scored_range in recorded_ranges),
        len({scored_range.model for scored_range in recorded_ranges}),
        tuple(mismatches),
        unverifiable,
    )


class _InputChanges:
    """Tracks whose history has changed since it was scored, up to the replay's position."""

    def __init__(
        self,
        late_positions: Collection[int] = (),
        has_unlink: bool = False,
        has_holdings: bool = False,
    ) -> None:
        self.recorded: Mapping[tuple[int, int], ScoreChecksum] = {}
        self._late_positions, self._has_unlink = late_positions, has_unlink
        # An import can commit after a payment that it precedes, and an erasure deletes holdings.
        self._has_holdings = has_holdings
        self._keys: set[bytes] = set()
        # An erasure also removes which counterparty and which ledger account a payment had.
        self._has_lost_counterparty = self._has_lost_account = False

    def explain_differences(
        self, payments: Sequence[ObservedPayment], scores: Sequence[ScoredPayment]
    ) -> Iterator[bool]:
        """Yield, for each score that differs from its record, whether a change explains that."""
        by_leg = {(scored.payment.position, scored.payment.leg): scored for scored in scores}
        for payment in payments:
            key = payment.position, payment.leg
            recorded = self.recorded.get(key)
            if self._has_holdings and recorded and recorded.links != count_links(payment):
                self._keys.add(payment.between_parties().payer)
            if payment.has_erased_party or payment.position in self._late_positions:
                by_party = payment.between_parties()
                self._keys |= {payment.payer, payment.payee, by_party.payer, by_party.payee}
            if payment.has_erased_party and payment.result.is_new:
                self._has_lost_counterparty = True
                self._has_lost_account |= not recorded or recorded.links != count_links(payment)
            if (scored := by_leg.get(key)) is None:
                continue
            replayed = compute_checksum(scored)
            if recorded is None:
                yield False
            elif recorded.features != replayed.features:
                yield (
                    (self._has_unlink and recorded.links[0] > replayed.links[0])
                    or self._is_affected(payment.payer, payment.payer_party)
                    or (
                        recorded.payer_features == replayed.payer_features
                        and self._is_affected(payment.payee, payment.payee_party)
                    )
                )
            elif recorded.score != replayed.score:  # The online model learns from every customer.
                yield scored.model.digest == DIGEST and bool(self._keys or self._has_unlink)

    def _is_affected(self, account: bytes, party: Party | None) -> bool:
        party = party or Party(account, account)
        if not self._keys.isdisjoint((party.key, *party.linked)):
            return True
        if party.is_customer:
            return self._has_lost_account and party.account is not None
        return self._has_lost_counterparty


def _load_input_changes(snapshot: ReadSnapshot) -> _InputChanges:
    payments = snapshot.tables.payments.c
    is_unlink = administrative_condition(snapshot), payments.kind == NUMBER_BY_KIND[UnlinkCustomer]
    unlinks = snapshot.connection.scalar(
        select(func.count()).where(*is_unlink, payments.reason == 0)
    )
    late = select(LATE_MESSAGES.c.position).where(LATE_MESSAGES.c.is_monitored)
    has_holdings = (
        has_holdings_table(snapshot.connection)
        and snapshot.connection.scalar(select(HOLDINGS.c.entry).limit(1)) is not None
    )
    return _InputChanges(set(snapshot.connection.scalars(late)), bool(unlinks), has_holdings)


class _Rescorer:
    """Scores past payments again, and recomputes the hash of each recorded range of scores."""

    def __init__(
        self, recorded: Sequence[ScoredRange], model_loader: ModelLoader, changes: _InputChanges
    ) -> None:
        self.explained = {scored_range: Counter[bool]() for scored_range in recorded}
        """The number of differing scores in each range, by whether a change explains them."""
        self._changes = changes
        self.digests = [
            ScoreDigest(scored_range.after, scored_range.model) for scored_range in recorded
        ]
        self.pending_ranges = deque(zip(recorded, self.digests, strict=True))
        self._model_loader = model_loader
        self.scorer = PaymentScorer()
        by_account = (scored_range for scored_range in recorded if not scored_range.by_customer)
        self.scorer.by_account_until = max(
            (scored_range.until for scored_range in by_account), default=-1
        )

    def rescore(self, payments: Sequence[ObservedPayment]) -> None:
        """Score the next payments with the model that each recorded range used, and hash them."""
        while payments and self.pending_ranges:
            recorded_range, digest = self.pending_ranges[0]
            self.scorer.is_by_customer = bool(recorded_range.by_customer)
            start = bisect_right(payments, recorded_range.after, key=_get_position)
            end = bisect_right(payments, recorded_range.until, key=_get_position)
            for payment in payments[:start]:
                self.scorer.update_without_scoring(payment)
            self.scorer.set_models(self._model_loader(recorded_range.model), shadow=None)
            scores = self.scorer.process_payments(payments[start:end]) if start < end else []
            explained = self._changes.explain_differences(payments[:end], scores)
            self.explained[recorded_range].update(explained)
            if start < end:
                digest.add(scores, payments[end - 1].position)
            payments = payments[end:]
            if payments or digest.until == recorded_range.until:
                self.pending_ranges.popleft()


def _get_position(payment: ObservedPayment) -> int:
    return payment.position
