"""Reads a file of ISO 20022 messages into the gateway's database. The messages are queued for
processing only if `validation` accepts the whole file.

Duplicates are detected here: a repeated message gets its original response again, and a different
message with the same UETR is left to `payment_attempts`. `worker` processes the messages.

Small files that arrive together share one transaction, and each gets the result that it would get
alone. Between instances, the unique key of a message decides which copy is the first.
"""

import asyncio
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime, tzinfo
from functools import partial
from itertools import chain, islice, repeat
from secrets import randbits
from typing import Final, NamedTuple, TypeVar

from sqlalchemy import Connection

from tallystick.common import tracing
from tallystick.common.errors import OperationalError
from tallystick.network.iso20022.errors import Unreadable
from tallystick.network.iso20022.messages import Message
from tallystick.network.proofs.uetr_ids import ids_for_uetr, list_attempt_ids
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.database.store import payment_traces
from tallystick.services.database.tables.gateway import State
from tallystick.services.iso.intake.duplicates import (
    BadFile,
    Copy,
    DuplicateResolver,
    Resolved,
    reused_id_error,
)
from tallystick.services.iso.intake.legacy_orders import LegacyOrders, index_legacy_orders
from tallystick.services.iso.intake.overload import guess_payment_id
from tallystick.services.iso.intake.validation import FileValidator
from tallystick.services.iso.messages.data_subjects import referenced_uetrs
from tallystick.services.iso.messages.file_rejection import FileRejection
from tallystick.services.iso.messages.message_ids import (
    derive_message_key,
    is_payment_message,
    list_message_keys,
)
from tallystick.services.iso.messages.status_requests import is_status_request
from tallystick.services.iso.store import message_store, store_ownership
from tallystick.services.iso.store.call_batcher import CallBatcher, SharedLookup
from tallystick.services.iso.store.order_files import is_summary
from tallystick.services.iso.store.original_payments import read_original_subjects
from tallystick.services.iso.store.stored_messages import NewMessage, encrypt_messages
from tallystick.services.personal_data.erasure_barrier import require_not_erased
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.connections import Database

MESSAGES_PER_TRANSACTION: Final = 500
"""Number of messages stored per database transaction."""
SMALL_FILE_BYTES_MAX: Final = 32 * 1024
"""Size up to which a file is parsed in one piece and can share a transaction with others."""
SMALL_FILES_MAX: Final = 250
"""Maximum number of small files that are held in memory together."""
REPEATED_MAX: Final = 100_000
"""Maximum number of duplicate messages that are recorded for one file."""
INSERT_ATTEMPTS_MAX: Final = 5
"""How often a batch is checked for duplicates while other instances store the same messages."""
ABANDONED_MS: Final = 600_000
"""Time without progress after which the messages of a partly read file are deleted."""
REFUSAL_PAUSE_S: Final = 0.1
"""Pause between the reads with which an overloaded gateway tells new payments from resends."""

OVERLOADED_TEXT: Final = "The gateway is overloaded and stored none of these messages. Resend them."

T = TypeVar("T")


@dataclass(slots=True)
class IntakeResult:
    """The result of reading one file."""

    new: int = 0
    """The number of new messages that were released for processing."""
    numbers: list[int] = field(default_factory=list)
    """Numbers of the new messages. Set only for an HTTP request or a small file."""
    repeated: list[int] = field(default_factory=list)
    """Numbers of earlier messages that this file repeats with the same content."""
    rejection: FileRejection | None = None
    messages: list[tuple[message_store.MessageRow, Message]] = field(default_factory=list)
    """The new messages of a small file, which this instance may process without reading them."""
    has_status_requests: bool = False
    """Whether a file that was read in chunks contains a pacs.028."""
    copies: list[int] = field(default_factory=list)
    """A new message's number for each further copy in the file, if each gets its own status."""


class Upload(NamedTuple):
    """A small file or request."""

    content: bytes
    traceparent: str = ""
    is_overloaded: bool = False
    is_request: bool = False


class SmallFile(NamedTuple):
    messages: list[Message]
    upload: Upload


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
        validator: FileValidator | None = None,
        reserve_ms: int = 0,
        shared_account: bytes | None = None,
    ) -> None:
        """Set up the intake.

        Args:
            zone: The time zone in which the network's days begin.
            find_reused_id: Checks the files that the store lacks against the ledger
                (`FileClaims.find_reused_msg_id`).
            reserve_ms: How long other instances leave the messages of a request or a small file to
                this one.
            shared_account: The paying account, if other instances may use the same store.
        """
        self.validator = validator or FileValidator()
        self._duplicates = DuplicateResolver(database, vault, find_reused_id)
        self._reserve_ms = reserve_ms
        self._shared_account = shared_account
        self.is_paused = False
        """Set while the outbox is full."""
        self.lacks_capacity: Callable[[Sequence[Message]], bool] = lambda _: False
        """Returns whether a request's payments would wait for places under the ledger's caps."""
        self.screen_refused: Callable[[Iterable[bytes]], Awaitable[None]] | None = None
        """Receives the content of a refused file or request before its rejection is reported."""
        self._database = database
        self._vault = vault
        self._now_ms = now_ms
        self._zone = zone
        self._lock = asyncio.Lock()
        self._requests = CallBatcher(self.ingest_small_files, SMALL_FILES_MAX, pause_s_max=0.03)
        self._stored_numbers = SharedLookup(self._find_numbers, SMALL_FILES_MAX, REFUSAL_PAUSE_S)

    async def begin(self) -> None:
        """At startup, delete the messages of abandoned files, and index the payment orders that
        earlier software versions stored.
        """
        # A single instance reserves nothing, and knows that no other is reading a file.
        age_ms = ABANDONED_MS if self._reserve_ms else -ABANDONED_MS
        await self._database.write_durably(
            message_store.drop_abandoned_files, self._now_ms() - age_ms
        )
        await index_legacy_orders(self._database, self._vault)

    async def ingest_request(
        self, body: bytes, traceparent: str = "", is_overloaded: bool = False
    ) -> IntakeResult:
        """Validate and store the messages of an HTTP request, together with concurrent ones.

        Raises:
            Refused: `is_overloaded` or `lacks_capacity`, and a small request has only new payments.
        """
        if len(body) > SMALL_FILE_BYTES_MAX:
            result = await self.ingest_file([body], is_request=True, traceparent=traceparent)
        elif is_overloaded and await self._is_new_transfer(body):
            raise Refused(RejectReason.OVERLOADED, OVERLOADED_TEXT)
        else:
            result = await self._requests.submit(
                Upload(body, traceparent, is_overloaded, is_request=True)
            )
        if result.rejection and self.screen_refused:
            await self.screen_refused([body])
        return result

    async def _is_new_transfer(self, body: bytes) -> bool:
        id_ = guess_payment_id(body)
        return id_ is not None and await self._stored_numbers.get(id_) is None

    async def _find_numbers(self, keys: Sequence[bytes]) -> dict[bytes, int]:
        return await self._database.read(message_store.find_numbers, keys)

    async def ingest_small_files(
        self, uploads: Sequence[Upload]
    ) -> AsyncGenerator[IntakeResult | Exception, None]:
        """Validate and store files in order, and yield each one's result once it is durable.

        An internal error affects only its file, and is yielded in place of the result.

        Raises:
            OperationalError: The store failed. No later file is stored, so the order is kept.
        """
        groups = _group_independent_files(uploads, self.validator)
        for group in await asyncio.to_thread(list, groups):
            if isinstance(group, Exception):
                yield _to_rejection_or_error(group)
                continue
            refused = await self._select_refused_files(group)
            accepted = [file for index, file in enumerate(group) if index not in refused]
            results = iter(await self._ingest_group(accepted) if accepted else ())
            for index in range(len(group)):
                yield refused.get(index) or next(results)

    async def _select_refused_files(self, files: Sequence[SmallFile]) -> dict[int, Refused]:
        """Return the error for each request that an overloaded gateway refuses, by position.

        Resends and inquiries pass, because they concern payments that may have been made.
        """
        keys = {
            index: [key for message in messages for key in list_message_keys(message)]
            for index, (messages, upload) in enumerate(files)
            if upload.is_request
            and not any(message.faults for message in messages)
            and all(is_payment_message(message) or is_summary(message) for message in messages)
            and (upload.is_overloaded or self.lacks_capacity(messages))
        }
        if not keys:
            return {}
        stored = await self._find_numbers([*chain(*keys.values())])
        new = (index for index in keys if stored.keys().isdisjoint(keys[index]))
        return {index: Refused(RejectReason.OVERLOADED, OVERLOADED_TEXT) for index in new}

    async def _ingest_group(self, files: Sequence[SmallFile]) -> Sequence[IntakeResult | Exception]:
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

    async def _store_group(self, files: Sequence[SmallFile]) -> list[IntakeResult]:
        """Store and release all of these files in one transaction, or raise `BadFile`."""
        await self._begin_file()

        async def insert(
            messages: Sequence[NewMessage], expects_new: bool = False
        ) -> tuple[dict[bytes, message_store.MessageRow], bool]:
            return await self._database.write_durably(
                self._insert_released_messages, messages, expects_new
            )

        legacy = LegacyOrders(self._database, self._duplicates.read_stored_messages)
        batch = [message for file in files for message in file.messages]
        parents = (file.upload.traceparent for file in files for _ in file.messages)
        validated, resolved, (rows, is_own_store) = await self._store_batch(
            batch, legacy, self._local_time(), insert, parents, partial(insert, expects_new=True)
        )
        results, remaining = [], zip(resolved, validated, strict=True)
        for messages, _ in files:
            pairs = list(islice(remaining, len(messages)))
            own = [item for item, _ in pairs]
            new = [
                (rows[item.key], message) for item, message in pairs if isinstance(item, NewMessage)
            ]
            numbers, repeated = [row.number for row, _ in new], _list_duplicate_numbers(own)
            result = IntakeResult(len(new), numbers, repeated, None, new if is_own_store else [])
            result.copies = [rows[key].number for key in _list_copied_keys(own)]
            results.append(result)
        return results

    def _insert_released_messages(
        self, connection: Connection, messages: Sequence[NewMessage], expects_new: bool = False
    ) -> tuple[dict[bytes, message_store.MessageRow], bool]:
        """Insert messages that are ready for processing. Return their rows by key, and whether the
        store still belongs to this instance's account.

        With `expects_new`, raise `KeyTaken` if any attempt of one of them is stored.
        """
        keys = [message.key for message in messages]
        if expects_new and message_store.find_numbers(
            connection, [*keys, *(id_ for key in keys for id_ in list_attempt_ids(key)[1:])]
        ):
            raise message_store.KeyTaken("a message may be a duplicate")
        file, now_ms = randbits(62), self._now_ms()
        self._add_messages(connection, file, messages, now_ms, now_ms + self._reserve_ms)
        numbers = message_store.find_numbers(connection, keys)
        rows = {}
        for new in messages:
            fields = new.key, new.name, State.RELEASED, b"".join(new.people), new.sealed, None
            rows[new.key] = message_store.MessageRow(numbers[new.key], *fields, now_ms, file)
        # The account cannot change while these messages are open, so this follows the insert.
        owner = store_ownership.owner(connection) if self._shared_account else None
        return rows, self._shared_account == (owner and owner.account)

    def _add_messages(
        self,
        connection: Connection,
        file: int,
        messages: Sequence[NewMessage],
        now_ms: int,
        due_ms: int | None = None,
    ) -> None:
        people = (person for message in messages for person in message.people)
        require_not_erased(connection, self._vault, people)
        message_store.add_messages(connection, file, messages, now_ms, due_ms)

    async def ingest_file(
        self, chunks: Iterable[bytes], is_request: bool = False, traceparent: str = ""
    ) -> IntakeResult:
        """Validate and store the messages of a file, which is given in chunks of any size.

        If the file is invalid, nothing is stored and `IntakeResult.rejection` gives the reason. Set
        `is_request` if the caller waits for the responses and needs the messages' numbers.
        """
        async with self._lock:
            await self._begin_file()
            result = IntakeResult()
            file = self._duplicates.own_file = randbits(62)
            try:
                count = await self._store_messages(chunks, file, result, traceparent)
                if is_request:
                    result.numbers = await self._database.read(
                        message_store.read_file_numbers, file
                    )
                due_ms = self._now_ms() + (self._reserve_ms if is_request else 0)
                result.new = await self._database.write_durably(
                    message_store.release_file, file, due_ms, count
                )
                self._duplicates.record_release(is_complete=True)
            except BaseException as error:
                if isinstance(error, message_store.FileIncomplete):
                    self._duplicates.record_release(is_complete=False)
                await asyncio.shield(self._database.write_durably(message_store.drop_file, file))
                if not isinstance(error, BadFile | Unreadable):
                    raise
                result.rejection = _describe_rejection(error)
            self._duplicates.own_file = None
            return result

    async def _begin_file(self) -> None:
        """Delete the previous file if the store failed before it was released or deleted."""
        if self.is_paused:
            raise OperationalError("the outbox is full; the payment hub must acknowledge messages")
        if (file := self._duplicates.own_file) is not None:
            await self._database.write_durably(message_store.drop_file, file)
            self._duplicates.own_file = None

    def _local_time(self) -> datetime:
        return datetime.fromtimestamp(self._now_ms() / 1_000, self._zone)

    async def _store_messages(
        self, chunks: Iterable[bytes], file: int, result: IntakeResult, traceparent: str
    ) -> int:
        """Store a file's new messages without releasing them, and return their count."""

        async def insert(rows: Sequence[NewMessage]) -> int:
            await self._database.write(self._add_messages, file, rows, self._now_ms())
            return len(rows)

        messages = self.validator.parse(chunks)
        legacy = LegacyOrders(self._database, self._duplicates.read_stored_messages)
        now, total = self._local_time(), 0
        while batch := await asyncio.to_thread(list, islice(messages, MESSAGES_PER_TRANSACTION)):
            _, resolved, count = await self._store_batch(
                batch, legacy, now, insert, repeat(traceparent)
            )
            repeated = _list_duplicate_numbers(resolved)
            result.repeated += repeated[: REPEATED_MAX - len(result.repeated)]
            if keys := _list_copied_keys(resolved)[: REPEATED_MAX - len(result.copies)]:
                numbers = await self._find_numbers(keys)
                result.copies += [numbers[key] for key in keys if key in numbers]
            result.has_status_requests |= any(map(is_status_request, batch))
            total += count
        return total

    async def _store_batch(
        self,
        batch: Sequence[Message],
        legacy: LegacyOrders,
        now: datetime,
        insert: Callable[[Sequence[NewMessage]], Awaitable[T]],
        traceparents: Iterable[str],
        insert_if_new: Callable[[Sequence[NewMessage]], Awaitable[T]] | None = None,
    ) -> tuple[Sequence[Message], Sequence[Resolved], T]:
        """Validate and encrypt messages, and insert those that are not duplicates.

        `insert_if_new` is tried first. It checks for duplicates within its own transaction.

        Returns:
            The validated messages, what the store has for each, and the result of the insert.
        """
        start_ns = time.time_ns()
        batch = await self.validator.validate(batch, now)
        # A recall must not overtake a payment whose file another instance is reading.
        await self._duplicates.wait_for_other_files([*chain(*map(_list_referenced_ids, batch))])
        originals = await read_original_subjects(
            self._database, (message.content for message in batch)
        )
        new_rows = await asyncio.to_thread(encrypt_messages, self._vault, batch, originals)
        new_rows, changed = await legacy.apply_legacy_keys(new_rows, batch)
        if changed is not None:
            raise reused_id_error(changed)
        is_plain = len({row.key for row in new_rows}) == len(batch) and not tracing.is_enabled()
        if insert_if_new is not None and is_plain and not any(map(is_summary, batch)):
            with suppress(message_store.KeyTaken):
                return batch, new_rows, await insert_if_new(new_rows)
        attempts_left = INSERT_ATTEMPTS_MAX
        while True:
            resolved = await self._duplicates.resolve(new_rows, batch)
            if tracing.is_enabled() and attempts_left == INSERT_ATTEMPTS_MAX:
                pairs = zip(resolved, traceparents, strict=False)
                parents = {row.key: text for row, text in pairs if isinstance(row, NewMessage)}
                await payment_traces.start_traces(
                    self._database, "validate message", parents, start_ns
                )
            try:
                unstored = [row for row in resolved if isinstance(row, NewMessage)]
                return batch, resolved, await insert(unstored)
            except message_store.KeyTaken:
                if not (attempts_left := attempts_left - 1):
                    raise


def _list_copied_keys(rows: Iterable[Resolved]) -> list[bytes]:
    """Return the key of each message that repeats a new one in the same file."""
    return [row.key for row in rows if isinstance(row, Copy)]


def _group_independent_files(
    uploads: Iterable[Upload], validator: FileValidator
) -> Iterator[list[SmallFile] | Exception]:
    """Parse files, and yield them in order: an error for an unreadable one, and otherwise groups
    that can share a transaction.

    A file that repeats or refers to a message of the group starts the next group, because it must
    find that message in the store.
    """
    group: list[SmallFile] = []
    group_keys = set[bytes]()
    for upload in uploads:
        try:
            messages = list(validator.parse([upload.content]))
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
        group.append(SmallFile(messages, upload))
        group_keys |= keys
    if group:
        yield group


def _list_referenced_ids(message: Message) -> list[bytes]:
    uetrs = [] if message.content is None else referenced_uetrs(message.content)
    return [id_ for uetr in uetrs for id_ in ids_for_uetr(uetr)]


def _describe_rejection(error: BadFile | Unreadable) -> FileRejection:
    return error.rejection if isinstance(error, BadFile) else FileRejection("", error.sentence)


def _to_rejection_or_error(error: Exception) -> IntakeResult | Exception:
    """Return the rejection for an error that is the sender's, and any other error unchanged."""
    if isinstance(error, BadFile | Unreadable):
        return IntakeResult(rejection=_describe_rejection(error))
    return error


def _list_duplicate_numbers(rows: Iterable[Resolved]) -> list[int]:
    """Return the numbers of the repeated messages whose earlier responses are sent again."""
    return [row.number for row in rows if isinstance(row, message_store.MessageRow)]
