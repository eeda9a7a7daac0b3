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
from tallystick.network.iso20022.messages import Message, read_in_parts
from tallystick.network.proofs.uetr_ids import attempt_ids
from tallystick.services.books.database import Database
from tallystick.services.iso import store
from tallystick.services.iso.execution_dates import FUTURE_DATE, future_date_error
from tallystick.services.iso.interbank.original_payments import originals_of
from tallystick.services.iso.legacy_orders import LegacyOrders, index_legacy_orders
from tallystick.services.iso.message_ids import duplicate_hash, key_of, key_of_other_content
from tallystick.services.iso.order_files import (
    REUSED_ID,
    REUSED_ID_TEXT,
    Known,
    is_summary,
    with_summaries,
)
from tallystick.services.iso.stored_messages import New, rows_for, unsealed
from tallystick.services.iso.tables import State
from tallystick.services.personal_data.vault import Vault

MESSAGES_PER_TRANSACTION: Final = 500
"""Number of messages stored per database transaction."""
REPEATED_MAX: Final = 100_000
"""Maximum number of duplicate messages that are recorded for one file."""
NOT_TAKEN: Final = "NOT_TAKEN"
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
    reason: str = NOT_TAKEN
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
    def __init__(self, bad: FileRejection) -> None:
        super().__init__(bad.sentence)
        self.bad = bad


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
        reused: Callable[[Sequence[Message]], Awaitable[Message | None]] | None = None,
        accepts_early: Callable[[Message], Awaitable[bool]] | None = None,
    ) -> None:
        """Set up the intake.

        Args:
            zone: The time zone in which the network's days begin.
            reused: Checks the files that the store lacks against the ledger (`FileClaims.reused`).
            accepts_early: Decides on a future-dated message (`PaymentProcessor.accepts_early`).
        """
        self._accepts_early = accepts_early
        self._reused = reused
        self._database = database
        self._vault = vault
        self._now_ms = now_ms
        self._zone = zone
        self._turn = asyncio.Lock()
        self._unfinished: int | None = None
        """A file that was neither released nor deleted because the store failed. It must be deleted
        before the next file, or its messages would be mistaken for duplicates.
        """

    async def begin(self) -> None:
        """At startup, delete the messages of files that were only partly read, and index the
        payment orders that earlier software versions stored.
        """
        await self._database.keep(store.drop_unreleased)
        await index_legacy_orders(self._database, self._vault)

    async def take(self, pieces: Iterable[bytes], is_request: bool = False) -> IntakeResult:
        """Validate and store the messages of a file, which is given in chunks of any size.

        If the file is invalid, nothing is stored and `IntakeResult.bad` gives the reason. Set
        `is_request` if the caller waits for the responses and needs the messages' row numbers.
        """
        async with self._turn:
            if self._unfinished is not None:
                await self._database.keep(store.drop, self._unfinished)
            taken = IntakeResult(randbits(62))
            self._unfinished = taken.file
            try:
                await self._read(pieces, taken)
                if is_request:
                    taken.numbers = await self._database.read(store.numbers_of, taken.file)
                taken.new = await self._database.keep(store.release, taken.file, self._now_ms())
            except BaseException as error:
                await asyncio.shield(self._database.keep(store.drop, taken.file))
                if not isinstance(error, _BadFile | Unreadable):
                    raise
                taken.bad = (
                    error.bad if isinstance(error, _BadFile) else FileRejection("", error.sentence)
                )
            self._unfinished = None
            return taken

    async def _read(self, pieces: Iterable[bytes], taken: IntakeResult) -> None:
        messages = with_summaries(read_in_parts(pieces))
        legacy = LegacyOrders(self._database, self._known)
        now = datetime.fromtimestamp(self._now_ms() / 1_000, self._zone)
        while some := await asyncio.to_thread(list, islice(messages, MESSAGES_PER_TRANSACTION)):
            await self._validate(some, now)
            originals = await originals_of(self._database, (each.content for each in some))
            new = await asyncio.to_thread(rows_for, self._vault, some, originals)
            new, changed = await legacy.rekeyed(new, some)
            if changed is not None:
                raise _reused_id(changed)
            new = await self._with_attempt_keys(new, some)
            keys = {each.key for each in new}
            known = await self._known(keys)
            files = [it for it in some if is_summary(it) and key_of(it) not in known]
            if files and self._reused is not None and (file := await self._reused(files)):
                raise _reused_id(file)
            if known or len(keys) < len(some):
                new = await asyncio.to_thread(_without_duplicates, new, some, known, taken)
                others = await self._known({each.key for each in new} - keys)
                taken.repeated += [
                    row.number for row, _ in others.values() if _is_recordable_duplicate(row, taken)
                ]
                new = [each for each in new if each.key not in others]
            await self._database.write(store.add, taken.file, new, self._now_ms())

    async def _with_attempt_keys(
        self, new: Sequence[New], messages: Sequence[Message]
    ) -> list[New]:
        """Give each copy of a payment's later attempt the key under which that is stored."""
        later_ids = [attempt_ids(entry.key)[1:] for entry in new]
        stored = await self._known(chain.from_iterable(later_ids))
        entries = list(new)
        for position, message in enumerate(messages):
            for id_ in stored.keys() & later_ids[position]:
                if duplicate_hash(stored[id_][1]) == duplicate_hash(message):
                    entries[position] = replace(new[position], key=id_)
        return entries

    async def _validate(self, messages: Sequence[Message], now: datetime) -> None:
        """Raise `_BadFile` at the first message that is invalid or too early."""
        for message in messages:
            reference = message.reference or ""
            if message.faults:
                fault = message.faults[0]
                more = len(message.faults) - 1 + message.faults_more
                sentence = str(fault) + (f" Further errors: {more}." if more else "")
                raise _BadFile(FileRejection(reference, sentence, fault.element, message))
            early = future_date_error(message, now)
            if early and not (self._accepts_early and await self._accepts_early(message)):
                raise _BadFile(
                    FileRejection(reference, str(early), early.element, message, FUTURE_DATE)
                )

    async def _known(self, keys: Iterable[bytes]) -> Known:
        """Return the stored messages with these keys.

        Messages that can no longer be decrypted are deleted. This happens after the store or its
        keys are restored from a backup, and the ledger then determines whether they were paid.
        """
        rows = list((await self._database.read(store.found, keys)).values())
        if not rows:
            return {}
        pairs = [(row.people, row.sealed) for row in rows]
        opened = list(zip(rows, await asyncio.to_thread(unsealed, self._vault, pairs), strict=True))
        if lost := [row.key for row, message in opened if message is None]:
            await self._database.keep(store.forget, lost)
        return {row.key: (row, message) for row, message in opened if message is not None}


def _without_duplicates(
    new: Sequence[New], messages: Sequence[Message], known: Known, taken: IntakeResult
) -> list[New]:
    """Filter out messages that were already received. A message that has the same id as an earlier
    one but different content is kept, under a new database key.
    """
    hashes = {key: duplicate_hash(message) for key, (_, message) in known.items()}
    left: dict[bytes, New] = {}
    for each, message in zip(new, messages, strict=True):
        said = duplicate_hash(message)
        if each.key not in hashes:
            hashes[each.key] = said
            left[each.key] = each
        elif hashes[each.key] == said:
            if each.key in known and _is_recordable_duplicate(row := known[each.key][0], taken):
                taken.repeated.append(row.number)
        elif is_summary(message):
            raise _reused_id(message)
        else:
            other = key_of_other_content(each.key, message)
            left[other] = replace(each, key=other)
    return list(left.values())


def _reused_id(summary: Message) -> _BadFile:
    return _BadFile(
        FileRejection(summary.reference or "", REUSED_ID_TEXT, None, summary, REUSED_ID)
    )


def _is_recordable_duplicate(row: store.Row, taken: IntakeResult) -> bool:
    """Return whether a duplicate message should be listed as a repeat, so that its earlier response
    is sent again.

    Only messages from fully validated files are listed, since a message repeated within one file
    has one response.
    """
    return row.state is not State.CHECKED and len(taken.repeated) < REPEATED_MAX
