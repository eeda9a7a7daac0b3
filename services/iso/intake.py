"""Takes files of messages: reads each as a stream, checks all of it, and keeps its messages before any of them counts.

A file that is bad anywhere, or holds a payment for later, pays nothing. What came before is recognised: the same message gets its first answer again, and another one under the same
UETR is refused by itself. Decided here: which messages are new. Not here: what is done about them (`worker`).
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, tzinfo
from itertools import islice
from secrets import randbits
from typing import Final

from tallystick.network.iso20022.errors import Unreadable
from tallystick.network.iso20022.messages import Message, read_in_parts
from tallystick.services.books.database import Database
from tallystick.services.iso import store
from tallystick.services.iso.execution_dates import FUTURE_DATE, too_early
from tallystick.services.iso.interbank.original_payments import originals_of
from tallystick.services.iso.message_ids import key_of, key_of_other_content, said_in
from tallystick.services.iso.order_files import (
    REUSED_ID,
    REUSED_ID_TEXT,
    Known,
    LegacyOrders,
    is_summary,
    with_summaries,
)
from tallystick.services.iso.stored_messages import New, rows_for, unsealed
from tallystick.services.iso.tables import State
from tallystick.services.personal_data.vault import Vault

TOGETHER: Final = 500
"""Messages that are kept in one transaction."""
REPEATED_MAX: Final = 100_000
"""Messages of one file that came before."""
NOT_TAKEN: Final = "NOT_TAKEN"
"""The reason that an admi.002 gives for an invalid file."""
INVALID_FILE: Final = "FF01"
"""The same reason in a pain.002, which uses the ISO 20022 code list."""


@dataclass(frozen=True, slots=True)
class Bad:
    """Why nothing of a file is taken."""

    reference: str
    """What the message at fault is called; empty if that cannot be read."""
    sentence: str
    place: str | None = None
    """The element at fault."""
    message: Message | None = None
    reason: str = NOT_TAKEN
    """The code that the answer gives."""


@dataclass(slots=True)
class Taken:
    """What became of a file."""

    file: int
    """Its number in the store."""
    new: int = 0
    """How many messages are worked on now."""
    numbers: list[int] = field(default_factory=list)
    """Those of a request's new messages."""
    repeated: list[int] = field(default_factory=list)
    """Numbers of messages that came before, and said the same."""
    bad: Bad | None = None


class _BadFile(Exception):
    def __init__(self, bad: Bad) -> None:
        super().__init__(bad.sentence)
        self.bad = bad


class Intake:
    """Takes one file at a time: two that hold the same message would not know of each other."""

    def __init__(
        self,
        database: Database,
        vault: Vault,
        now_ms: Callable[[], int],
        zone: tzinfo,
        reused: Callable[[Sequence[Message]], Awaitable[Message | None]] | None = None,
    ) -> None:
        """Set up the intake.

        Args:
            zone: The time zone in which the network's days begin.
            reused: Checks the files that the store lacks against the ledger (`FileClaims.reused`).
        """
        self._reused = reused
        self._database = database
        self._vault = vault
        self._now_ms = now_ms
        self._zone = zone
        self._turn = asyncio.Lock()
        self._unfinished: int | None = None
        """A file that is neither released nor dropped, because the store failed. Its messages would pass for known ones."""

    async def begin(self) -> None:
        """Forget what an earlier process had not read to its end."""
        await self._database.keep(store.drop_unreleased)

    async def take(self, pieces: Iterable[bytes], is_request: bool = False) -> Taken:
        """Keep the messages of a file, which comes in pieces of any size. If it is bad, `Taken.bad` says why, and nothing of it is kept.
        `is_request`: somebody waits for the answers, so the result names its messages."""
        async with self._turn:
            if self._unfinished is not None:
                await self._database.keep(store.drop, self._unfinished)
            taken = Taken(randbits(62))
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
                taken.bad = error.bad if isinstance(error, _BadFile) else Bad("", error.sentence)
            self._unfinished = None
            return taken

    async def _read(self, pieces: Iterable[bytes], taken: Taken) -> None:
        messages, legacy = with_summaries(read_in_parts(pieces)), LegacyOrders(self._known)
        now = datetime.fromtimestamp(self._now_ms() / 1_000, self._zone)
        while some := await asyncio.to_thread(_next, messages, now):
            originals = await originals_of(self._database, (each.content for each in some))
            new = await asyncio.to_thread(rows_for, self._vault, some, originals)
            new = await legacy.rekeyed(new, some)
            for summary in filter(is_summary, some):
                if await legacy.contradicts(summary):
                    raise _reused_id(summary)
            keys = {each.key for each in new}
            known = await self._known(keys)
            files = [it for it in some if is_summary(it) and key_of(it) not in known]
            if files and self._reused is not None and (file := await self._reused(files)):
                raise _reused_id(file)
            if known or len(keys) < len(some):
                new = await asyncio.to_thread(_sorted, new, some, known, taken)
                others = await self._known({each.key for each in new} - keys)
                taken.repeated += [row.number for row, _ in others.values() if _counts(row, taken)]
                new = [each for each in new if each.key not in others]
            await self._database.write(store.add, taken.file, new, self._now_ms())

    async def _known(self, keys: Iterable[bytes]) -> Known:
        """Return the earlier messages under these keys. Those that open no more are deleted: the store or its keys were put back from a backup,
        and the ledger has to tell whether they were paid."""
        rows = list((await self._database.read(store.found, keys)).values())
        if not rows:
            return {}
        pairs = [(row.people, row.sealed) for row in rows]
        opened = list(zip(rows, await asyncio.to_thread(unsealed, self._vault, pairs), strict=True))
        if lost := [row.key for row, message in opened if message is None]:
            await self._database.keep(store.forget, lost)
        return {row.key: (row, message) for row, message in opened if message is not None}


def _sorted(
    new: Sequence[New], messages: Sequence[Message], known: Known, taken: Taken
) -> list[New]:
    """The messages that are not known yet. One with other content than an earlier one under its key gets a key of its own."""
    hashes = {key: said_in(message) for key, (_, message) in known.items()}
    left: dict[bytes, New] = {}
    for each, message in zip(new, messages, strict=True):
        said = said_in(message)
        if each.key not in hashes:
            hashes[each.key] = said
            left[each.key] = each
        elif hashes[each.key] == said:
            if each.key in known and _counts(row := known[each.key][0], taken):
                taken.repeated.append(row.number)
        elif is_summary(message):
            raise _reused_id(message)
        else:
            other = key_of_other_content(each.key, message)
            left[other] = replace(each, key=other)
    return list(left.values())


def _reused_id(summary: Message) -> _BadFile:
    return _BadFile(Bad(summary.reference or "", REUSED_ID_TEXT, None, summary, REUSED_ID))


def _counts(row: store.Row, taken: Taken) -> bool:
    """Whether an earlier message has been released: what came twice in one file has one answer anyway."""
    return row.state is not State.CHECKED and len(taken.repeated) < REPEATED_MAX


def _next(messages: Iterator[Message], now: datetime) -> list[Message]:
    """The next messages of a file. `_BadFile` for the first that is not taken."""
    some = list(islice(messages, TOGETHER))
    for message in some:
        if message.faults:
            fault = message.faults[0]
            more = len(message.faults) - 1 + message.faults_more
            sentence = str(fault) + (f" There are {more} more faults." if more else "")
            raise _BadFile(Bad(message.reference or "", sentence, fault.element, message))
        if early := too_early(message, now):
            reference = message.reference or ""
            raise _BadFile(Bad(reference, str(early), early.element, message, FUTURE_DATE))
    return some
