"""Connects a scorer to a stored history, and writes its changes together with its position."""

import time
from collections.abc import Callable, Collection
from dataclasses import dataclass
from pathlib import Path
from secrets import token_bytes
from typing import Final, TypeAlias

import msgspec
from sqlalchemy import Connection

from tallystick.network.wire.genesis import genesis_hash
from tallystick.services.database.cursor import last_block_position
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.store.fraud_histories import remove_erased_rows
from tallystick.services.database.tables.fraud import lock_scores
from tallystick.services.fraud.activity_store.activity_cache import ActivityCache, write_rows
from tallystick.services.fraud.features import PaymentHistory
from tallystick.services.fraud.history_store import heads, online_models, sweep
from tallystick.services.fraud.history_store.heads import Head, HistoryState
from tallystick.services.fraud.history_store.snapshot_import import import_snapshot
from tallystick.services.fraud.score_recorder import RecordedScoresLost
from tallystick.services.fraud.scorer import PaymentScorer
from tallystick.services.sql.connections import Database, require_primary

SWEEP_INTERVAL_S: Final = 20.0

Step: TypeAlias = Callable[[Connection], None]
"""A part of a write transaction."""


def do_nothing(_: Connection) -> None:
    """The empty `Step`."""


@dataclass(frozen=True, slots=True)
class HistoryOwner:
    """A service, which may have several instances."""

    lease_name: str = "fraud "
    state_file: Path | None = None
    """Where releases up to 0.5.0 saved their snapshot."""

    async def claim_heads(self, books: Books, fence: Step) -> tuple[Head, Head | None]:
        """Do `heads.claim_heads` unless `fence` raises, and fill a new history from a snapshot."""

        def claim(connection: Connection) -> tuple[Head, Head | None]:
            lock_scores(connection)
            fence(connection)
            return heads.claim_heads(connection, self.lease_name, gap_ends)

        with require_primary():
            gap_ends = await books.run_query(lambda snapshot: [gap.last for gap in snapshot.gaps])
            head, outdated = await books.database.write_durably(claim)
            if head.state == HistoryState.NEW:
                network = genesis_hash(books.genesis)
                head = await import_snapshot(books.database, head, network, self.state_file)
        return head, outdated


class StoredHistory:
    """A claimed history. Its scorer must not process payments during a write."""

    def __init__(self, database: Database, head: Head, scorer: PaymentScorer) -> None:
        self.head = head
        """The head as it was last written."""
        self.scorer = scorer
        self.read_until = head.position
        """The position up to which the scorer has every payment."""
        self.cache = ActivityCache(database, head.number)
        self.replaced: int | None = None
        """The number of a history that the next write retires."""
        self._database = database
        self._gap_ends = head.decode_gap_ends()
        self._swept_key = token_bytes(2)  # Frequent restarts then neglect no part of the table.
        self._sweep_due_s = time.monotonic() + SWEEP_INTERVAL_S

    @classmethod
    async def open(cls, database: Database, head: Head, scorer: PaymentScorer) -> "StoredHistory":
        """Make a scorer continue from a head."""
        with require_primary():
            models = await online_models.load_models(database, head.number)
        stored = cls(database, head, scorer)
        history = PaymentHistory(stored.cache)
        history.position, history.time_ms = head.position, head.time_ms
        history.started_ms = head.started_ms
        scorer.resume(history, models)
        return stored

    @property
    def has_changes(self) -> bool:
        """Whether the scorer has processed payments since the last write."""
        return self.scorer.history.position > self.head.position

    def follow_gaps(self, gap_ends: Collection[int]) -> bool:
        """Record the gaps that the books have now, and return whether one has been filled.

        Raises:
            RecordedScoresLost: The history has passed that gap, so it must be rebuilt.
        """
        filled = self._gap_ends.difference(gap_ends)
        if filled.intersection(self._list_passed_gaps()):
            raise RecordedScoresLost
        self._gap_ends = set(gap_ends)
        return bool(filled)

    async def write(self, fence: Step = do_nothing, write_results: Step = do_nothing) -> None:
        """Commit the changes, the position and the caller's results in one transaction.

        After an `OperationalError`, the next call writes the changes again.
        """
        history = self.scorer.history
        head = self.head._replace(
            position=history.position,
            time_ms=history.time_ms,
            started_ms=history.started_ms,
            gap_ends=msgspec.json.encode(self._list_passed_gaps()),
        )
        # Encode here, because SQLite runs the transaction in another thread.
        rows = self.cache.encode_changes()
        models = online_models.encode_changed_models(self.scorer.trees)

        def write_all(connection: Connection) -> int:
            fence(connection)
            lock_scores(connection)
            erasures = heads.advance_head(connection, head, self.head.position)
            write_rows(connection, head.number, rows)
            if erasures != head.erasures:
                remove_erased_rows(connection, head.number, rows)
            online_models.write_models(connection, head.number, models)
            self._free_space(connection, head)
            write_results(connection)
            return erasures

        self.head = head._replace(erasures=await self._database.write(write_all))
        self.replaced = None
        self.cache.mark_written()
        for row in models:
            self.scorer.trees[row.bank].mark_saved()
        if self.head.erasures != head.erasures:
            self.cache.clear()

    def _free_space(self, connection: Connection, head: Head) -> None:
        if self.replaced is not None:
            heads.retire_history(connection, self.replaced)
        if time.monotonic() >= self._sweep_due_s:
            self._sweep_due_s = time.monotonic() + SWEEP_INTERVAL_S
            self._swept_key = sweep.expire_page(connection, head, self._swept_key)
            sweep.delete_retired_page(connection)

    def _list_passed_gaps(self) -> list[int]:
        position = self.scorer.history.position
        return sorted(end for end in self._gap_ends if last_block_position(end) < position)
