"""Reads a file of ISO 20022 messages into the gateway's database. The messages are queued for
processing only if the whole file is valid.

Nothing is paid from a file that contains an error or a future-dated payment that the ledger cannot
queue. Duplicates are detected here: a repeated message gets its original response again, and a
different message with the same UETR is left to `payment_attempts`. `worker` processes the messages.

Small files that arrive together share one transaction, and each gets the result that it would get
alone.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, tzinfo
from itertools import chain, islice
from secrets import randbits
from typing import Final, TypeAlias

from sqlalchemy import Connection

from tallystick.network.iso20022.errors import Unreadable
from tallystick.network.iso20022.messages import Message, iter_messages
from tallystick.network.proofs.uetr_ids import ids_for_uetr, list_attempt_ids
from tallystick.network.wire.errors import OperationalError
from tallystick.services.db.connections import Database
from tallystick.services.iso.intake.legacy_orders import LegacyOrders, index_legacy_orders
from tallystick.services.iso.messages.data_subjects import referenced_uetrs
from tallystick.services.iso.messages.execution_dates import FUTURE_DATE, find_future_date_error
from tallystick.services.iso.messages.file_rejection import (
    FileRejection,
)
from tallystick.services.iso.messages.message_ids import (
    deduplication_hash,
    derive_conflict_key,
    derive_message_key,
)
from tallystick.services.iso.store import message_store
from tallystick.services.iso.store.call_batcher import CallBatcher
from tallystick.services.iso.store.order_files import (
    REUSED_ID,
    REUSED_ID_TEXT,
    MessagesByKey,
    add_file_summaries,
    is_summary,
)
from tallystick.services.iso.store.original_payments import read_original_subjects
from tallystick.services.iso.store.stored_messages import (
    NewMessage,
    decrypt_messages,
    encrypt_messages,
)
from tallystick.services.iso.store.tables import State
from tallystick.services.personal_data.vault import Vault

MESSAGES_PER_TRANSACTION: Final = 500
"""Number of messages stored per database transaction."""
SMALL_FILE_BYTES_MAX: Final = 32 * 1024
"""Size up to which a file is parsed in one piece and can share a transaction with others."""
SMALL_FILES_MAX: Final = 250
"""Maximum number of small files that are held in memory together."""
REPEATED_MAX: Final = 100_000
"""Maximum number of duplicate messages that are recorded for one file."""


@dataclass(slots=True)
class IntakeResult:
    """The result of reading one file."""

    new: int = 0
    """The number of new messages that were released for processing."""
    numbers: list[int] = field(default_factory=list)
    """Row numbers of the new messages. Set only for an HTTP request or a small file."""
    repeated: list[int] = field(default_factory=list)
    """Row numbers of earlier messages that this file repeats with the same content."""
    rejection: FileRejection | None = None


_Resolved: TypeAlias = NewMessage | message_store.MessageRow | None
"""A message to store, the stored one that it repeats, or None for a repeat within its batch."""


class _BadFile(Exception):
    def __init__(self, rejection: FileRejection) -> None:
        super().__init__(rejection.sentence)
        self.bad = rejection


class Intake:
    """Validates and stores incoming files, one transaction at a time so that duplicates across
    files are detected.
    """

    def __init__(
        self,
        database: Database,
        vault: Vault,
        now_ms: Callable[[], int],
        zone: tzinfo,
        find_reused_id: Callable[[Sequence[Message]], Awaitable[Message | None]] | None = None,
        accepts_early: Callable[[Message], Awaitable[bool]] | None = None,
    ) -> None:
        """Set up the intake.

        Args:
            zone: The time zone in which the network's days begin.
            find_reused_id: Checks the files that the store lacks against the ledger
                (`FileClaims.find_reused_msg_id`).
            accepts_early: Decides on a future-dated message
                (`PaymentProcessor.should_accept_early`).
        """
        self._accepts_early = accepts_early
        self._find_reused_id = find_reused_id
        self._database = database
        self._vault = vault
        self._now_ms = now_ms
        self._zone = zone
        self._lock = asyncio.Lock()
        self._requests = CallBatcher(self.ingest_small_files, SMALL_FILES_MAX)
        self._unfinished_file: int | None = None
        """A file that was neither released nor deleted because the store failed. It must be deleted
        before the next file, or its messages would be mistaken for duplicates.
        """

    async def begin(self) -> None:
        """At startup, delete the messages of files that were only partly read, and index the
        payment orders that earlier software versions stored.
        """
        await self._database.write_durably(message_store.delete_partial_file_messages)
        await index_legacy_orders(self._database, self._vault)

    async def ingest_request(self, body: bytes) -> IntakeResult:
        """Validate and store the messages of an HTTP request, together with concurrent ones."""
        if len(body) > SMALL_FILE_BYTES_MAX:
            return await self.ingest_file([body], is_request=True)
        return await self._requests.submit(body)

    async def ingest_small_files(
        self, contents: Sequence[bytes]
    ) -> AsyncGenerator[IntakeResult | Exception, None]:
        """Validate and store files in order, and yield each one's result once it is durable.

        An internal error affects only its file, and is yielded in place of the result.

        Raises:
            OperationalError: The store failed. No later file is stored, so the order is kept.
        """
        for group in await asyncio.to_thread(list, _group_independent_files(contents)):
            if isinstance(group, Exception):
                yield _to_rejection_or_error(group)
            else:
                for result in await self._ingest_group(group):
                    yield result

    async def _ingest_group(
        self, files: Sequence[Sequence[Message]]
    ) -> Sequence[IntakeResult | Exception]:
        """Store files together. On failure, bisect the group to isolate the bad files."""
        try:
            async with self._lock:
                return await self._store_group(files)
        except OperationalError:
            raise
        except Exception as error:  # noqa: BLE001  # returned to the file's sender
            if len(files) == 1:
                return [_to_rejection_or_error(error)]
        middle = len(files) // 2
        return [
            *await self._ingest_group(files[:middle]),
            *await self._ingest_group(files[middle:]),
        ]

    async def _store_group(self, files: Sequence[Sequence[Message]]) -> list[IntakeResult]:
        """Store and release all of these files in one transaction, or raise `_BadFile`."""
        await self._drop_unfinished_file()
        legacy = LegacyOrders(self._database, self._read_stored_messages)
        resolved_rows = await self._prepare_messages_for_storage(
            list(chain(*files)), legacy, self._local_time()
        )
        new_rows = [row for row in resolved_rows if isinstance(row, NewMessage)]
        numbers = iter(
            await self._database.write_durably(_insert_ready_messages, new_rows, self._now_ms())
        )
        results = []
        remaining_rows = iter(resolved_rows)
        for messages in files:
            rows = list(islice(remaining_rows, len(messages)))
            own_numbers = [next(numbers) for row in rows if isinstance(row, NewMessage)]
            results.append(
                IntakeResult(len(own_numbers), own_numbers, _list_duplicate_row_numbers(rows))
            )
        return results

    async def ingest_file(self, chunks: Iterable[bytes], is_request: bool = False) -> IntakeResult:
        """Validate and store the messages of a file, which is given in chunks of any size.

        If the file is invalid, nothing is stored and `IntakeResult.rejection` gives the reason. Set
        `is_request` if the caller waits for the responses and needs the messages' row numbers.
        """
        async with self._lock:
            await self._drop_unfinished_file()
            result = IntakeResult()
            file = self._unfinished_file = randbits(62)
            try:
                await self._store_messages(chunks, file, result)
                if is_request:
                    result.numbers = await self._database.read(
                        message_store.read_file_row_numbers, file
                    )
                result.new = await self._database.write_durably(
                    message_store.release_file, file, self._now_ms()
                )
            except BaseException as error:
                await asyncio.shield(self._database.write_durably(message_store.drop_file, file))
                if not isinstance(error, _BadFile | Unreadable):
                    raise
                result.rejection = _describe_rejection(error)
            self._unfinished_file = None
            return result

    async def _drop_unfinished_file(self) -> None:
        if self._unfinished_file is not None:
            await self._database.write_durably(message_store.drop_file, self._unfinished_file)
            self._unfinished_file = None

    def _local_time(self) -> datetime:
        return datetime.fromtimestamp(self._now_ms() / 1_000, self._zone)

    async def _store_messages(
        self, chunks: Iterable[bytes], file: int, result: IntakeResult
    ) -> None:
        messages = add_file_summaries(iter_messages(chunks))
        legacy = LegacyOrders(self._database, self._read_stored_messages)
        now = self._local_time()
        while batch := await asyncio.to_thread(list, islice(messages, MESSAGES_PER_TRANSACTION)):
            resolved = await self._prepare_messages_for_storage(batch, legacy, now)
            result.repeated += _list_duplicate_row_numbers(resolved)[
                : REPEATED_MAX - len(result.repeated)
            ]
            new_rows = [row for row in resolved if isinstance(row, NewMessage)]
            await self._database.write(message_store.add_messages, file, new_rows, self._now_ms())

    async def _prepare_messages_for_storage(
        self, batch: Sequence[Message], legacy: LegacyOrders, now: datetime
    ) -> Sequence[_Resolved]:
        """Validate and encrypt messages, and determine which of them are duplicates."""
        await self._validate_messages(batch, now)
        originals = await read_original_subjects(
            self._database, (message.content for message in batch)
        )
        new_rows = await asyncio.to_thread(encrypt_messages, self._vault, batch, originals)
        new_rows, changed = await legacy.apply_legacy_keys(new_rows, batch)
        if changed is not None:
            raise _reused_id_error(changed)
        new_rows = await self._assign_attempt_keys(new_rows, batch)
        keys = {new_row.key for new_row in new_rows}
        stored = await self._read_stored_messages(keys)
        summaries = [
            candidate
            for candidate in batch
            if is_summary(candidate) and derive_message_key(candidate) not in stored
        ]
        if (
            summaries
            and self._find_reused_id is not None
            and (reused_summary := await self._find_reused_id(summaries))
        ):
            raise _reused_id_error(reused_summary)
        if not stored and len(keys) == len(batch):
            return new_rows
        resolved = await asyncio.to_thread(_resolve_duplicates, new_rows, batch, stored)
        variants = await self._read_stored_messages(
            {row.key for row in resolved if isinstance(row, NewMessage)} - keys
        )
        return [variants[row.key][0] if row and row.key in variants else row for row in resolved]

    async def _assign_attempt_keys(
        self, new: Sequence[NewMessage], messages: Sequence[Message]
    ) -> list[NewMessage]:
        """Give each copy of a payment's later attempt the key under which that is stored."""
        later_ids = [list_attempt_ids(entry.key)[1:] for entry in new]
        stored = await self._read_stored_messages(chain.from_iterable(later_ids))
        entries = list(new)
        for position, message in enumerate(messages):
            for id_ in stored.keys() & later_ids[position]:
                if deduplication_hash(stored[id_][1]) == deduplication_hash(message):
                    entries[position] = replace(new[position], key=id_)
        return entries

    async def _validate_messages(self, messages: Sequence[Message], now: datetime) -> None:
        """Raise `_BadFile` at the first message that is invalid or too early."""
        for message in messages:
            reference = message.reference or ""
            if message.faults:
                error = message.faults[0]
                further_errors = len(message.faults) - 1 + message.faults_more
                text = str(error)
                if further_errors:
                    text += f" Further errors: {further_errors}."
                raise _BadFile(FileRejection(reference, text, error.element, message))
            date_error = find_future_date_error(message, now)
            if date_error and not (self._accepts_early and await self._accepts_early(message)):
                raise _BadFile(
                    FileRejection(
                        reference, str(date_error), date_error.element, message, FUTURE_DATE
                    )
                )

    async def _read_stored_messages(self, keys: Iterable[bytes]) -> MessagesByKey:
        """Return the stored messages with these keys.

        Messages that can no longer be decrypted are deleted. This happens after the store or its
        keys are restored from a backup, and the ledger then determines whether they were paid.
        """
        rows = list((await self._database.read(message_store.find_messages, keys)).values())
        if not rows:
            return {}
        pairs = [(row.people, row.sealed) for row in rows]
        messages = await asyncio.to_thread(decrypt_messages, self._vault, pairs)
        decrypted = list(zip(rows, messages, strict=True))
        if unreadable_keys := [row.key for row, message in decrypted if message is None]:
            await self._database.write_durably(message_store.delete_messages, unreadable_keys)
        return {row.key: (row, message) for row, message in decrypted if message is not None}


def _group_independent_files(
    contents: Sequence[bytes],
) -> Iterator[list[list[Message]] | Exception]:
    """Parse files, and yield them in order: an error for an unreadable one, and otherwise groups
    that can share a transaction.

    A file that repeats or refers to a message of the group starts the next group, because it must
    find that message in the store.
    """
    group: list[list[Message]] = []
    group_keys = set[bytes]()
    for content in contents:
        try:
            messages = list(add_file_summaries(iter_messages([content])))
            valid = [message for message in messages if not message.faults]
            keys = set(map(derive_message_key, valid))
            related_keys = keys.union(*map(_list_referenced_ids, valid))
        except Exception as error:  # noqa: BLE001  # returned to the file's sender
            if group:
                yield group
            yield error
            group, group_keys = [], set()
            continue
        if len(group_keys) >= MESSAGES_PER_TRANSACTION or not group_keys.isdisjoint(related_keys):
            yield group
            group, group_keys = [], set()
        group.append(messages)
        group_keys |= keys
    if group:
        yield group


def _list_referenced_ids(message: Message) -> list[bytes]:
    uetrs = [] if message.content is None else referenced_uetrs(message.content)
    return [id_ for uetr in uetrs for id_ in ids_for_uetr(uetr)]


def _insert_ready_messages(
    connection: Connection, messages: Sequence[NewMessage], now_ms: int
) -> list[int]:
    """Insert messages that are ready for processing, and return their row numbers in order."""
    file = randbits(62)
    message_store.add_messages(connection, file, messages, now_ms)
    numbers = message_store.read_file_row_numbers(connection, file)
    message_store.release_file(connection, file, now_ms)
    return numbers


def _resolve_duplicates(
    new_rows: Sequence[NewMessage], messages: Sequence[Message], stored: MessagesByKey
) -> list[_Resolved]:
    """Replace the messages that were already received. A message that has the same id as an earlier
    one but different content is kept, under a new database key.
    """
    hashes = {key: deduplication_hash(message) for key, (_, message) in stored.items()}
    resolved: list[_Resolved] = []
    for new_row, message in zip(new_rows, messages, strict=True):
        key, content_hash = new_row.key, deduplication_hash(message)
        if hashes.get(key, content_hash) != content_hash:
            if is_summary(message):
                raise _reused_id_error(message)
            key = derive_conflict_key(key, message)
        if key in hashes:
            resolved.append(stored[key][0] if key in stored else None)
        else:
            hashes[key] = content_hash
            resolved.append(replace(new_row, key=key))
    return resolved


def _describe_rejection(error: _BadFile | Unreadable) -> FileRejection:
    return error.bad if isinstance(error, _BadFile) else FileRejection("", error.sentence)


def _to_rejection_or_error(error: Exception) -> IntakeResult | Exception:
    """Return the rejection for an error that is the sender's, and any other error unchanged."""
    if isinstance(error, _BadFile | Unreadable):
        return IntakeResult(rejection=_describe_rejection(error))
    return error


def _reused_id_error(summary: Message) -> _BadFile:
    return _BadFile(
        FileRejection(summary.reference or "", REUSED_ID_TEXT, None, summary, REUSED_ID)
    )


def _list_duplicate_row_numbers(rows: Iterable[_Resolved]) -> list[int]:
    """Return the numbers of the repeated messages whose earlier responses are sent again.

    Only messages from fully validated files are listed, since a message repeated within one file
    has one response.
    """
    return [
        row.number
        for row in rows
        if isinstance(row, message_store.MessageRow) and row.state is not State.CHECKED
    ]
