"""Reads a file of ISO 20022 messages into the gateway's database. The messages are queued for
processing only if the whole file is valid.

Nothing is paid from a file that contains an error or a future-dated payment that the ledger cannot
queue. Duplicates are detected here: a repeated message gets its original response again, and a
different message with the same UETR is left to `payment_attempts`. `worker` processes the messages.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, tzinfo
from itertools import chain, islice
from secrets import randbits
from typing import Final

from tallystick.network.iso20022.errors import Unreadable
from tallystick.network.iso20022.messages import Message, iter_messages
from tallystick.network.proofs.uetr_ids import list_attempt_ids
from tallystick.services.books.database.connections import Database
from tallystick.services.iso import store
from tallystick.services.iso.execution_dates import FUTURE_DATE, find_future_date_error
from tallystick.services.iso.interbank.original_payments import read_original_subjects
from tallystick.services.iso.legacy_orders import LegacyOrders, index_legacy_orders
from tallystick.services.iso.message_ids import (
    derive_conflict_key,
    derive_message_key,
    duplicate_hash,
)
from tallystick.services.iso.order_files import (
    REUSED_ID,
    REUSED_ID_TEXT,
    Known,
    add_file_summaries,
    is_summary,
)
from tallystick.services.iso.stored_messages import NewMessage, decrypt_messages, encrypt_messages
from tallystick.services.iso.tables import State
from tallystick.services.personal_data.vault import Vault

MESSAGES_PER_TRANSACTION: Final = 500
"""Number of messages stored per database transaction."""
REPEATED_MAX: Final = 100_000
"""Maximum number of duplicate messages that are recorded for one file."""
NOT_ACCEPTED_REASON: Final = "NOT_TAKEN"
"""The reason that an admi.002 gives for an invalid file."""
INVALID_FILE: Final = "FF01"
"""The same reason in a pain.002, which uses the ISO 20022 code list."""


@dataclass(frozen=True, slots=True)
class FileRejection:
    """The reason why a whole file was rejected."""

    reference: str
    """The id of the invalid message, or empty if it cannot be read."""
    sentence: str
    place: str | None = None
    """The path of the invalid element."""
    message: Message | None = None
    reason: str = NOT_ACCEPTED_REASON
    """The reason code for the response."""


@dataclass(slots=True)
class IntakeResult:
    """The result of reading one file."""

    file: int
    """The file's number in the store."""
    new: int = 0
    """The number of new messages that were released for processing."""
    numbers: list[int] = field(default_factory=list)
    """Row numbers of the new messages. Set only for an HTTP request."""
    repeated: list[int] = field(default_factory=list)
    """Row numbers of earlier messages that this file repeats with the same content."""
    bad: FileRejection | None = None


class _BadFile(Exception):
    def __init__(self, rejection: FileRejection) -> None:
        super().__init__(rejection.sentence)
        self.bad = rejection


class Intake:
    """Validates and stores incoming files, one at a time so that duplicates across files are
    detected.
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
        self._unfinished_file: int | None = None
        """A file that was neither released nor deleted because the store failed. It must be deleted
        before the next file, or its messages would be mistaken for duplicates.
        """

    async def begin(self) -> None:
        """At startup, delete the messages of files that were only partly read, and index the
        payment orders that earlier software versions stored.
        """
        await self._database.write_durably(store.drop_unreleased)
        await index_legacy_orders(self._database, self._vault)

    async def ingest_file(self, chunks: Iterable[bytes], is_request: bool = False) -> IntakeResult:
        """Validate and store the messages of a file, which is given in chunks of any size.

        If the file is invalid, nothing is stored and `IntakeResult.bad` gives the reason. Set
        `is_request` if the caller waits for the responses and needs the messages' row numbers.
        """
        async with self._lock:
            if self._unfinished_file is not None:
                await self._database.write_durably(store.drop_file, self._unfinished_file)
            result = IntakeResult(randbits(62))
            self._unfinished_file = result.file
            try:
                await self._store_messages(chunks, result)
                if is_request:
                    result.numbers = await self._database.read(
                        store.read_file_row_numbers, result.file
                    )
                result.new = await self._database.write_durably(
                    store.release_file, result.file, self._now_ms()
                )
            except BaseException as error:
                await asyncio.shield(self._database.write_durably(store.drop_file, result.file))
                if not isinstance(error, _BadFile | Unreadable):
                    raise
                result.bad = (
                    error.bad if isinstance(error, _BadFile) else FileRejection("", error.sentence)
                )
            self._unfinished_file = None
            return result

    async def _store_messages(self, chunks: Iterable[bytes], result: IntakeResult) -> None:
        messages = add_file_summaries(iter_messages(chunks))
        legacy = LegacyOrders(self._database, self._read_stored_messages)
        now = datetime.fromtimestamp(self._now_ms() / 1_000, self._zone)
        while batch := await asyncio.to_thread(list, islice(messages, MESSAGES_PER_TRANSACTION)):
            await self._validate_messages(batch, now)
            originals = await read_original_subjects(
                self._database, (message.content for message in batch)
            )
            new_rows = await asyncio.to_thread(encrypt_messages, self._vault, batch, originals)
            new_rows, changed = await legacy.apply_legacy_keys(new_rows, batch)
            if changed is not None:
                raise _reused_id_error(changed)
            new_rows = await self._with_attempt_keys(new_rows, batch)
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
            if stored or len(keys) < len(batch):
                new_rows = await asyncio.to_thread(
                    _filter_duplicates, new_rows, batch, stored, result
                )
                stored_variants = await self._read_stored_messages(
                    {new_row.key for new_row in new_rows} - keys
                )
                result.repeated += [
                    row.number
                    for row, _ in stored_variants.values()
                    if _is_recordable_duplicate(row, result)
                ]
                new_rows = [new_row for new_row in new_rows if new_row.key not in stored_variants]
            await self._database.write(store.add_messages, result.file, new_rows, self._now_ms())

    async def _with_attempt_keys(
        self, new: Sequence[NewMessage], messages: Sequence[Message]
    ) -> list[NewMessage]:
        """Give each copy of a payment's later attempt the key under which that is stored."""
        later_ids = [list_attempt_ids(entry.key)[1:] for entry in new]
        stored = await self._read_stored_messages(chain.from_iterable(later_ids))
        entries = list(new)
        for position, message in enumerate(messages):
            for id_ in stored.keys() & later_ids[position]:
                if duplicate_hash(stored[id_][1]) == duplicate_hash(message):
                    entries[position] = replace(new[position], key=id_)
        return entries

    async def _validate_messages(self, messages: Sequence[Message], now: datetime) -> None:
        """Raise `_BadFile` at the first message that is invalid or too early."""
        for message in messages:
            reference = message.reference or ""
            if message.faults:
                error = message.faults[0]
                further_errors = len(message.faults) - 1 + message.faults_more
                text = str(error) + (
                    f" Further errors: {further_errors}." if further_errors else ""
                )
                raise _BadFile(FileRejection(reference, text, error.element, message))
            date_error = find_future_date_error(message, now)
            if date_error and not (self._accepts_early and await self._accepts_early(message)):
                raise _BadFile(
                    FileRejection(
                        reference, str(date_error), date_error.element, message, FUTURE_DATE
                    )
                )

    async def _read_stored_messages(self, keys: Iterable[bytes]) -> Known:
        """Return the stored messages with these keys.

        Messages that can no longer be decrypted are deleted. This happens after the store or its
        keys are restored from a backup, and the ledger then determines whether they were paid.
        """
        rows = list((await self._database.read(store.find_messages, keys)).values())
        if not rows:
            return {}
        pairs = [(row.people, row.sealed) for row in rows]
        decrypted = list(
            zip(rows, await asyncio.to_thread(decrypt_messages, self._vault, pairs), strict=True)
        )
        if unreadable_keys := [row.key for row, message in decrypted if message is None]:
            await self._database.write_durably(store.delete_messages, unreadable_keys)
        return {row.key: (row, message) for row, message in decrypted if message is not None}


def _filter_duplicates(
    new_rows: Sequence[NewMessage], messages: Sequence[Message], stored: Known, result: IntakeResult
) -> list[NewMessage]:
    """Filter out messages that were already received. A message that has the same id as an earlier
    one but different content is kept, under a new database key.
    """
    hashes = {key: duplicate_hash(message) for key, (_, message) in stored.items()}
    unique: dict[bytes, NewMessage] = {}
    for new_row, message in zip(new_rows, messages, strict=True):
        content_hash = duplicate_hash(message)
        if new_row.key not in hashes:
            hashes[new_row.key] = content_hash
            unique[new_row.key] = new_row
        elif hashes[new_row.key] == content_hash:
            if new_row.key in stored and _is_recordable_duplicate(
                row := stored[new_row.key][0], result
            ):
                result.repeated.append(row.number)
        elif is_summary(message):
            raise _reused_id_error(message)
        else:
            variant_key = derive_conflict_key(new_row.key, message)
            unique[variant_key] = replace(new_row, key=variant_key)
    return list(unique.values())


def _reused_id_error(summary: Message) -> _BadFile:
    return _BadFile(
        FileRejection(summary.reference or "", REUSED_ID_TEXT, None, summary, REUSED_ID)
    )


def _is_recordable_duplicate(row: store.MessageRow, result: IntakeResult) -> bool:
    """Return whether a duplicate message should be listed as a repeat, so that its earlier response
    is sent again.

    Only messages from fully validated files are listed, since a message repeated within one file
    has one response.
    """
    return row.state is not State.CHECKED and len(result.repeated) < REPEATED_MAX
