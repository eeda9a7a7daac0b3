"""Maintains a running validator's id history: fills gaps, expires entries and serves other nodes.

Gaps are filled from the newest block down, so every step extends the heights that lookups cover.
"""

import asyncio
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from typing import Annotated, Final

import structlog
from msgspec import Meta, Struct

from tallystick.common.background_tasks import start_background_task
from tallystick.common.errors import OperationalError
from tallystick.network.proofs.id_statements import SIGNED_RESPONSE, SignedResponse
from tallystick.network.proofs.quorum_certificates import Verify
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.keys import verify_vote
from tallystick.node.core.ledger.block_record import BlockRecord
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.maintenance.id_history.backfill import find_agreed_range, read_certified_range
from tallystick.node.maintenance.id_history.entries import EntryRange, lacks_terms
from tallystick.node.maintenance.id_history.peer_queries import PeerQueries
from tallystick.node.maintenance.id_history.store import IdStore
from tallystick.node.maintenance.id_history.terms_repair import TermsRepair
from tallystick.node.maintenance.prune.archive import Archive, ArchivedBlocks
from tallystick.node.maintenance.prune.online_pruner import PAUSE_FACTOR
from tallystick.node.maintenance.verify.checked_reads import CorruptRowError, read_block
from tallystick.node.maintenance.verify.validator_sets import Epochs
from tallystick.node.runtime.scheduler import Scheduler
from tallystick.node.storage.encrypted_store import EncryptedStore

RANGE_MESSAGE: Final = "id-range"
RANGE_TIMEOUT_S: Final = 5.0
"""Timeout for the validators' responses to one `RangeQuery`."""
IDLE_PAUSE_S: Final = 2.0
"""Pause when there is nothing to do."""
RETRY_PAUSE_S_MAX: Final = 60.0
"""Longest pause after an error, or while no source has the missing ids."""

_log = structlog.get_logger("ids")


class RangeQuery(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=2):
    """Asks for the entries from height `last` down towards `first`."""

    first: Annotated[int, Meta(ge=1, lt=2**47)]
    last: Annotated[int, Meta(ge=1, lt=2**47)]


RANGE_QUERY: Final = Codec(RangeQuery, bytes_max=64)
ENTRY_RANGE: Final = Codec(EntryRange, bytes_max=SIGNED_RESPONSE.bytes_max)


class IdKeeper:
    """Background service of the id history. A node that has every block needs no `store`."""

    def __init__(
        self,
        ledger: Ledger,
        store: IdStore | None,
        peers: PeerQueries,
        scheduler: Scheduler,
        get_archive: Callable[[], Archive | None],
        retention_ms: int,
        check_vote: Verify = verify_vote,
    ) -> None:
        self._ledger = ledger
        self._store = store
        self._peers = peers
        self._scheduler = scheduler
        self._get_archive = get_archive
        self._retention_ms = retention_ms
        self._epochs = Epochs(ledger.genesis, check_vote)
        self._known_epoch = 0
        self._is_filter_loading = True
        self._archived_blocks: ArchivedBlocks | None = None
        """The archive's index, while a gap is being filled."""
        self._serving_lock = threading.Lock()
        """Held while the worker thread reads a range for a peer."""
        self._stopping = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []
        peers.serve_queries(RANGE_MESSAGE, self._respond_to_peer)

    async def start(self) -> None:
        if (store := self._store) is not None:
            repair = TermsRepair(store, self.fetch_range)
            maintaining = self._repeat_step(lambda: self.run_step(store))
            repairing = self._repeat_step(lambda: repair.run_step(self._ledger.time_ms))
            self._tasks.append(start_background_task(maintaining, "id history"))
            self._tasks.append(start_background_task(repairing, "id terms"))

    async def stop(self) -> None:
        """Stop after the current steps, so that no database is closed during a read."""
        self._stopping.set()
        await asyncio.to_thread(self._serving_lock.acquire)
        self._serving_lock.release()
        await asyncio.gather(*self._tasks)

    async def _repeat_step(self, run_step: Callable[[], Awaitable[bool]]) -> None:
        pause_s = 0.0
        while not self._stopping.is_set():
            started_s = time.monotonic()
            try:
                has_progressed = await run_step()
                busy_s = time.monotonic() - started_s
                pause_s = PAUSE_FACTOR * busy_s if has_progressed else IDLE_PAUSE_S
            except Exception as error:  # noqa: BLE001  # consensus does not depend on this store
                _log.warning("id history incomplete", error=str(error))
                self._archived_blocks = None
                pause_s = max(2 * pause_s, IDLE_PAUSE_S)
            pause_s = min(pause_s, RETRY_PAUSE_S_MAX)
            with suppress(TimeoutError):
                await asyncio.wait_for(self._stopping.wait(), pause_s)

    async def run_step(self, store: IdStore) -> bool:
        """Re-encrypt, expire, backfill or load some entries, and return whether any needed it.

        Raises `OperationalError` if no source has the next missing ids.
        """
        cutoff_ms = self._ledger.time_ms - self._retention_ms
        if await asyncio.to_thread(
            lambda: _reencrypt_rows(store) or store.expire_entries(cutoff_ms)
        ):
            return True
        span = store.find_span(self._ledger.first - 1)
        if span.first == 1 or span.since_ms < cutoff_ms:
            self._archived_blocks = None
            was_loading = self._is_filter_loading
            self._is_filter_loading = await asyncio.to_thread(store.load_filter_keys)
            if was_loading and not self._is_filter_loading:
                _log.info("id filter loaded")
            return self._is_filter_loading
        first = 1 + max((lower.last for lower in store.spans if lower.last < span.first), default=0)
        query = RangeQuery(first, span.first - 1)
        self._learn_epochs()
        entries = await asyncio.to_thread(self._read_archive, query)
        entries = entries or await self.fetch_range(query.first, query.last)
        if entries is None:
            raise OperationalError(
                f"neither the archive nor f+1 validators have the ids of block {query.last}"
            )
        await asyncio.to_thread(store.add_range, entries)
        return True

    def _learn_epochs(self) -> None:
        while self._known_epoch < self._ledger.members.epoch:
            step = self._ledger.get_epoch_step(self._known_epoch + 1)
            self._epochs.add_validator_set(step.members, step.result.next_epoch)
            self._known_epoch += 1

    def _find_ledger_records(self, height: int) -> Iterator[BlockRecord]:
        with suppress(CorruptRowError):
            yield read_block(self._ledger.store, height)

    def _read_archive(self, query: RangeQuery) -> EntryRange | None:
        if self._archived_blocks is None and (archive := self._get_archive()):
            with suppress(OperationalError):  # the folder appears with its first file
                self._archived_blocks = ArchivedBlocks(archive)

        def find_records(height: int) -> Iterator[BlockRecord]:
            if (archived_blocks := self._archived_blocks) is not None:
                yield from archived_blocks.find_records(height)
            yield from self._find_ledger_records(height)

        return read_certified_range(find_records, self._epochs, query.first, query.last)

    async def fetch_range(self, first: int, last: int) -> EntryRange | None:
        """Return the entries from `last` down towards `first` on which f+1 validators agree."""
        query = RangeQuery(first, last)
        needed = self._ledger.members.faults + 1
        ranges: dict[int, EntryRange] = {}
        agreed_range = None

        def accept(response: SignedResponse) -> bool:
            nonlocal agreed_range
            ranges[response.signature.signer] = ENTRY_RANGE.decode(response.payload)
            if len(ranges) >= needed:
                agreed_range = find_agreed_range(ranges.values(), query.last, needed)
            # One validator must neither blank the terms nor slow us down with short ranges.
            if agreed_range is None or any(map(lacks_terms, agreed_range.blocks)):
                return False
            return agreed_range.first == min(entries.first for entries in ranges.values())

        await self._peers.collect_responses(
            RANGE_MESSAGE, RANGE_QUERY.encode(query), accept, needed, RANGE_TIMEOUT_S
        )
        return agreed_range

    async def _respond_to_peer(self, encoded_query: bytes) -> bytes:
        query = RANGE_QUERY.decode(encoded_query)
        if self._stopping.is_set():
            return b""
        self._learn_epochs()
        return await self._scheduler.run_in_thread(lambda: self._encode_own_range(query))

    def _encode_own_range(self, query: RangeQuery) -> bytes:
        entries = None
        with self._serving_lock, suppress(OperationalError):
            if not self._stopping.is_set():
                entries = self._read_own_range(query.first, query.last)
        return b"" if entries is None else ENTRY_RANGE.encode(entries)

    def _read_own_range(self, first: int, last: int) -> EntryRange | None:
        if self._store is not None:
            with self._store.write_lock:
                if (stored_first := self._store.find_span(last).first) <= last:
                    return self._store.read_range(max(first, stored_first), last)
        return read_certified_range(self._find_ledger_records, self._epochs, first, last)


def _reencrypt_rows(store: IdStore) -> bool:
    """Re-encrypt some rows after a key rotation, and return whether one was in progress."""
    with store.write_lock:
        rows = store.rows
        return isinstance(rows, EncryptedStore) and next(rows.reencrypt_all(), None) is not None
