"""Delivers responses, incoming messages and notifications to the payment hub, at least once.

An entry is added in the transaction that creates its message, and deleted when it is acknowledged.
Either the hub fetches entries over HTTPS, or each instance writes them to its own folders.

A file is staged, its entry is committed with the folder's id, and the file is then published and
acknowledged. A folder therefore gets each file once, even across crashes. An entry that names
another folder is written again when its claim ends, because that disk may be lost.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial, wraps
from pathlib import Path
from typing import Final

import structlog
from sqlalchemy import Connection

from tallystick.common import tracing
from tallystick.common.errors import OperationalError
from tallystick.network.wire.errors import Refused
from tallystick.services.database.store import payment_traces
from tallystick.services.iso.delivery.atomic_folder import AtomicFolder
from tallystick.services.iso.store import outbox_store
from tallystick.services.iso.store.outbox_store import KINDS, Kind, OutboxEntry
from tallystick.services.sql.changes import Topic
from tallystick.services.sql.connections import Database

BATCH_MAX: Final = 500
"""Maximum number of entries that are loaded together."""
FOLDER_CLAIM_MS: Final = 3_000
"""How long an instance has to publish an entry's file before another may write it."""
FOLDER_POLL_S: Final = 1.0
POSTPONE_MS: Final = 2_000
"""How long an entry that cannot be delivered yet makes way for later ones."""
FETCH_POLL_S: Final = 1.0
"""Interval at which a waiting fetch looks for postponed entries and expired claims."""

Contents = Mapping[OutboxEntry, bytes | None]
"""The content of entries. It is None if it will never be delivered, for example after an erasure,
and absent if it cannot be delivered yet.
"""
Loader = Callable[[Sequence[OutboxEntry]], Awaitable[Contents]]
Record = Callable[[Connection], Sequence[OutboxEntry]]
"""Stores messages, and returns the entries of those that are new."""

log = structlog.get_logger("iso")


class Outbox:
    """One instance's access to the bank's outbox."""

    def __init__(self, database: Database, now_ms: Callable[[], int], folder: Path | None) -> None:
        """`folder` contains the output folders. It is None if the hub fetches over HTTPS."""
        self.folder = folder
        self.failed_kinds: set[Kind] = set()
        """The kinds whose folder could not be written at the last attempt."""
        self._database = database
        self._now_ms = now_ms
        self._loaders: dict[Kind, Loader] = {}
        self._folders: dict[Kind, AtomicFolder] = {}
        self._recovered: set[Kind] = set()
        self._locks = {kind: asyncio.Lock() for kind in KINDS}
        """Keeps an interim response that has been loaded from appearing after the final one."""

    def register(self, kind: Kind, loader: Loader) -> None:
        """Deliver the entries of this kind, whose content `loader` provides."""
        self._loaders[kind] = loader
        if self.folder is not None:
            self._folders[kind] = AtomicFolder(self.folder / kind)

    async def add(
        self, kind: Kind, record: Record, files: Mapping[str, bytes] | None = None
    ) -> Sequence[OutboxEntry]:
        """Run `record` durably, add its entries in the same transaction, and return them.

        `files` has their content by file name. It saves a folder from claiming and loading them.
        """
        if self.folder is not None and files:
            async with self._lock_folder(kind) as folder:
                return await self._write_files(folder, files, record)
        entries = await self._commit(record)
        if self.folder is not None:
            # `run` writes any backlog. A large report would keep this caller waiting for minutes.
            for _ in range(0, len(entries), BATCH_MAX):
                await self._write_next_batch(kind)
        return entries

    async def fetch(
        self,
        kind: Kind | None,
        limit: int,
        claim_ms: int = 0,
        wait_s: float = 0.0,
        is_stopping: Callable[[], bool] = bool,
    ) -> dict[OutboxEntry, bytes]:
        """Return the oldest messages that may be delivered, waiting up to `wait_s` for one."""
        deadline_s = time.monotonic() + wait_s
        kinds = [name for name in self._loaders if kind in (None, name)]
        additions = self._database.watch(Topic.OUTBOX)
        while True:
            entries = await self._claim(kinds, limit, claim_ms)
            contents = await self._load(entries)
            messages = {entry: data for entry in entries if (data := contents.get(entry))}
            if entries and not messages and time.monotonic() < deadline_s + 1:
                continue  # these entries may have hidden later ones
            if messages or is_stopping() or time.monotonic() >= deadline_s:
                return messages
            await additions.wait(min(FETCH_POLL_S, deadline_s - time.monotonic()))

    async def trace_delivery(self, entries: Sequence[OutboxEntry]) -> dict[OutboxEntry, str]:
        """Record that the hub gets these entries now, and return the traced ones' contexts."""
        contexts: dict[OutboxEntry, str] = {}
        if tracing.is_enabled() and (
            entries := [item for item in entries if item.kind != "booked"]
        ):
            with suppress(*payment_traces.IGNORED_ERRORS):
                parents = await self._database.read(outbox_store.find_traces, entries)
                for entry, (id_, parent) in parents.items():
                    name = "deliver response" if entry.kind == "out" else "deliver message"
                    with tracing.trace_payments(name, {id_: parent}, "PRODUCER") as traces:
                        contexts[entry] = traces.get(id_, parent)
        return contexts

    async def acknowledge(self, ids: Sequence[str]) -> int:
        """Delete entries and return their count. If the commit is lost, they are offered again."""
        return await self._database.write(outbox_store.delete_entries, ids) if ids else 0

    async def run(self) -> None:
        """Write the entries that errors or lost instances have left over, until cancelled."""
        last_error = ""
        while True:
            try:
                await self.flush()
                last_error = ""
            except (OperationalError, Refused, OSError) as error:
                if last_error != str(error):
                    log.warning("cannot write to the output folders; will retry", why=str(error))
                last_error = str(error)
            await asyncio.sleep(FOLDER_POLL_S)

    async def flush(self, only: Kind | None = None) -> None:
        """Recover the folders if necessary, and write the files of all unclaimed entries."""
        kinds = [kind for kind in self._folders if only in (None, kind)]
        has_entries = kinds and await self._claim(kinds, 1, 0)
        for kind in kinds:
            has_more = bool(has_entries) or kind not in self._recovered
            while has_more:
                has_more = await self._write_next_batch(kind)

    async def _write_next_batch(self, kind: Kind) -> bool:
        """Write the files of the oldest unclaimed entries, and return whether more may follow."""
        async with self._lock_folder(kind) as folder:
            entries = await self._claim([kind], BATCH_MAX, FOLDER_CLAIM_MS)
            folder_id = await asyncio.to_thread(folder.read_id)
            # These were published, but a database failover lost their acknowledgement.
            await self.acknowledge([item.id for item in entries if item.staged_in == folder_id])
            contents = await self._load([item for item in entries if item.staged_in != folder_id])
            if files := {entry.file_name: data for entry, data in contents.items() if data}:
                loaded = [entry for entry, data in contents.items() if data]
                record = partial(outbox_store.lock_entries, entries=loaded)
                await self._write_files(folder, files, record)
        is_full = len(entries) == BATCH_MAX or any(entry.report_bytes for entry in entries)
        return is_full and bool(contents)

    async def _claim(self, kinds: Sequence[Kind], limit: int, claim_ms: int) -> list[OutboxEntry]:
        run = self._database.write if claim_ms else self._database.read
        return await run(outbox_store.list_due_entries, kinds, self._now_ms(), limit, claim_ms)

    async def _load(self, entries: Sequence[OutboxEntry]) -> Contents:
        """Load the content of entries, and delete those that will never have any."""
        contents: dict[OutboxEntry, bytes | None] = {}
        for kind, loader in self._loaders.items():
            if group := [entry for entry in entries if entry.kind == kind]:
                with suppress(Refused):  # the books service is rebuilding its tables
                    contents.update(await loader(group))
        if postponed := [entry.id for entry in entries if entry not in contents]:
            due_ms = self._now_ms() + POSTPONE_MS
            await self._database.write(outbox_store.postpone_entries, postponed, due_ms)
        await self.acknowledge([entry.id for entry, data in contents.items() if data is None])
        return contents

    async def _commit(self, record: Record, folder_id: str | None = None) -> Sequence[OutboxEntry]:
        @wraps(record)
        def record_and_add(connection: Connection) -> Sequence[OutboxEntry]:
            entries, now_ms = record(connection), self._now_ms()
            due_ms = now_ms + FOLDER_CLAIM_MS if folder_id else 0
            outbox_store.add_entries(connection, entries, now_ms, due_ms, folder_id)
            return entries

        return await self._database.write_durably(record_and_add)

    async def _write_files(
        self, folder: AtomicFolder, files: Mapping[str, bytes], record: Record
    ) -> Sequence[OutboxEntry]:
        folder_id = await asyncio.to_thread(folder.stage_with_id, files)
        entries = await self._commit(record, folder_id)
        names = [entry.file_name for entry in entries]
        await asyncio.to_thread(folder.publish_only, names, files, folder_id)
        await self.acknowledge([entry.id for entry in entries])
        await self.trace_delivery(entries)
        return entries

    @asynccontextmanager
    async def _lock_folder(self, kind: Kind) -> AsyncIterator[AtomicFolder]:
        """Use a folder exclusively, after recovering it from a restart or an error."""
        async with self._locks[kind]:
            try:
                if kind not in self._recovered:
                    await self._recover_folder(kind)
                self._recovered.discard(kind)
                yield self._folders[kind]
                self._recovered.add(kind)
                self.failed_kinds.discard(kind)
            except OSError as error:
                self.failed_kinds.add(kind)
                # A file's name would tell the log's readers which payment screening has cleared.
                raise OSError(error.errno, error.strerror, f"{self.folder}/{kind}") from None

    async def _recover_folder(self, kind: Kind) -> None:
        """Publish the staged files that have an entry, and delete the others.

        The folder gets a new id. An entry whose commit is still in flight is thus written again.
        """
        folder = self._folders[kind]
        folder_id = await asyncio.to_thread(folder.read_id)
        if entries := await self._database.read(outbox_store.list_staged_entries, kind, folder_id):
            await asyncio.to_thread(folder.publish, [entry.file_name for entry in entries])
            ids = [entry.id for entry in entries]
            await self._database.write_durably(outbox_store.delete_entries, ids)
        await asyncio.to_thread(folder.reset)
