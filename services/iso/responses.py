"""Creates response messages, stores them, and publishes each exactly once in the output folder.

Files are staged first, then recorded in the transaction that completes their messages, and then
moved into the folder. After a crash, a response has either not been recorded and is created again,
or is published by the next process.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime

from tallystick.network.iso20022 import status_writer as answers
from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.versions import PAIN_001_2009
from tallystick.services.books.database import Database
from tallystick.services.iso import store
from tallystick.services.iso.intake import INVALID_FILE, NOT_TAKEN, FileRejection
from tallystick.services.iso.interbank.atomic_folder import AtomicFolder
from tallystick.services.iso.message_ids import response_message_id
from tallystick.services.iso.metrics import GatewayMetrics
from tallystick.services.iso.payment_status import OPEN, Verdict
from tallystick.services.iso.stored_messages import ANSWER, people_of
from tallystick.services.personal_data.vault import Vault

StatusUpdate = tuple[store.Row, Message, Verdict]


@dataclass(frozen=True, slots=True)
class Reply:
    """A response message that has not been stored yet."""

    row: store.Row
    status: str
    number: str
    content: bytes


class GatewayResponses:
    """Stores, publishes and looks up the gateway's responses."""

    def __init__(
        self,
        database: Database,
        vault: Vault,
        by: answers.Writer,
        folder: AtomicFolder | None,
        watch: GatewayMetrics,
        now_ms: Callable[[], int],
        pain_002: bool = False,
    ) -> None:
        """Set up the responses of one gateway.

        Args:
            folder: Where responses are published, or None if they are only served on request.
            pain_002: Answer pain.001.001.09 with pain.002. Version 03 always gets pain.002.
        """
        self._pain_002 = pain_002
        self._database = database
        self._vault = vault
        self._by = by
        self._folder = folder
        self._watch = watch
        self._now_ms = now_ms
        self._news = asyncio.Condition()
        self._is_behind = False
        """True if an error may have left stored responses unpublished."""

    async def begin(self) -> None:
        """Recover the output folder at startup: publish the response files that the database has
        recorded, and delete any other files in the staging folder.
        """
        left = await self._show_staged()
        if self._folder is not None:
            await asyncio.to_thread(self._folder.discard_all_but, set(map(file_name, left)))

    async def catch_up(self) -> None:
        """Publish the stored responses that a disk or database error has left unpublished."""
        if self._is_behind:
            self._is_behind = False
            with self._noting_errors():
                await self._show_staged()

    async def _show_staged(self) -> list[str]:
        """Publish all responses that may not have been published yet, and return their ids."""
        left = await self._database.read(store.staged)
        await self._show_open([(id_, n) for id_, n, status in left if status in store.INTERIM])
        await self._publish([id_ for id_, _, status in left if status not in store.INTERIM])
        return [id_ for id_, _, _ in left]

    @contextmanager
    def _noting_errors(self) -> Iterator[None]:
        try:
            yield
        except Exception:
            self._is_behind = True
            raise

    async def say(self, verdicts: Sequence[StatusUpdate]) -> bool:
        """Send the final status of these payments, and return whether any response was new."""
        if not verdicts:
            return False
        return await self.end(await asyncio.to_thread(self._written, verdicts))

    async def say_open(self, messages: Sequence[tuple[store.Row, Message, str]]) -> None:
        """Send PDNG, with the given explanation, for each payment that has no response yet."""
        if not messages:
            return
        said = [(row, message, Verdict(OPEN, None, why)) for row, message, why in messages]
        await self.open(await asyncio.to_thread(self._written, said))

    async def send_warnings(self, warnings: Sequence[StatusUpdate]) -> None:
        """Send each of these PDNG statuses once, in place of the payment's earlier PDNG."""
        if warnings:
            await self.open(await asyncio.to_thread(self._written, warnings), supersede=True)

    async def open(self, replies: Sequence[Reply], supersede: bool = False) -> None:
        """Store and publish interim responses, except for messages that already have a response.

        With `supersede`, they replace other interim responses.
        """
        if not replies:
            return
        new = await asyncio.to_thread(self._sealed, replies)
        with self._noting_errors():
            kept = await self._database.keep(store.add_interim_responses, new, supersede)
            self._count(kept)
            await self._show_open([(each.id, each.message) for each in kept])
        await self._tell()

    async def _show_open(self, answers: Sequence[tuple[str, int]]) -> None:
        """Publish interim responses to the output folder, skipping messages that already have a
        final response.

        Each response is given as (response id, message number).
        """
        if answers:
            ids = [id_ for id_, _ in answers]
            await self.repeat(sorted({number for _, number in answers}), set(ids))
            await self._database.write(store.published, ids)

    async def end(self, replies: Sequence[Reply]) -> bool:
        """Store and publish final responses, and return whether any was new.

        A message never gets a second final response.
        """
        if not replies:
            return False
        with self._noting_errors():
            kept = await self._end(replies)
        await self._tell()
        return kept

    async def _end(self, replies: Sequence[Reply]) -> bool:
        if self._folder is not None:
            files = {file_name(each.number): each.content for each in replies}
            await asyncio.to_thread(self._folder.stage, files)
        new = await asyncio.to_thread(self._sealed, replies)
        kept = await self._database.keep(store.end, new)
        self._count(kept)
        await self._publish([each.id for each in kept])
        if self._folder is not None and len(kept) < len(new):
            noted = {id_ for id_, _, _ in await self._database.read(store.staged)}
            lost = [file_name(each.id) for each in new if each.id not in noted]
            await asyncio.to_thread(self._folder.discard, lost)
        return bool(kept)

    async def repeat(self, numbers: Sequence[int], only: Collection[str] | None = None) -> None:
        """Publish the existing responses to these messages again.

        If `only` is given, only the responses with those ids are published.
        """
        for at in range(0, len(numbers), store.TOGETHER_MAX):
            found = await self.of(numbers[at : at + store.TOGETHER_MAX])
            files = {
                file_name(id_): content
                for answers in found.values()
                for id_, content in answers
                if only is None or id_ in only
            }
            if self._folder is not None and files:
                await asyncio.to_thread(self._folder.put, files)

    async def of(self, numbers: Sequence[int]) -> Mapping[int, list[tuple[str, bytes]]]:
        """Return the (id, content) of the current responses, by message number.

        Messages without a response, or whose data subjects were erased, are omitted.
        """
        known = await self._database.read(store.answers_to, numbers)
        found = [each for answers in known.values() for each in answers]
        sealed = [(each.people, each.sealed, ANSWER) for each in found]
        opened = await asyncio.to_thread(self._vault.open_many, sealed)
        answers: dict[int, list[tuple[str, bytes]]] = defaultdict(list)
        for each, content in zip(found, opened, strict=True):
            if content is not None:
                answers[each.message].append((each.id, content))
        return answers

    async def wait(self, seconds: float) -> bool:
        """Wait up to `seconds` for a new response to any message, and return whether there was
        one.
        """
        try:
            async with asyncio.timeout(seconds), self._news:
                await self._news.wait()
        except TimeoutError:
            return False
        return True

    async def refuse_file(self, bad: FileRejection, name: str, in_folder: bool = True) -> bytes:
        """Create and return the rejection of a whole file. `name` is the sender's name for the
        file.
        """
        self._watch.refused_files.inc()
        number = response_message_id(f"{name}\n{bad.sentence}".encode(errors="replace"), "file")
        header = None if bad.message is None else bad.message.header
        reference = bad.reference or name
        by, now = self._by, self._now()
        if bad.message is not None and self._gets_pain_002(bad.message):
            reason = INVALID_FILE if bad.reason == NOT_TAKEN else bad.reason
            content = answers.orders_rejected(by, bad.message, reason, bad.sentence, now, number)
        else:
            content = answers.rejection_file(
                by, reference, bad.reason, bad.sentence, bad.place, now, number, header
            )
        if self._folder is not None and in_folder:
            await asyncio.to_thread(self._folder.put, {file_name(number): content})
        return content

    def _written(self, verdicts: Sequence[StatusUpdate]) -> list[Reply]:
        now = self._now()
        replies = []
        for row, message, verdict in verdicts:
            # Each status has its own file name, so a late status never replaces the staged file of
            # the recorded one.
            detail = "warning" if verdict.is_warning else verdict.reason or ""
            number = response_message_id(row.key, verdict.status + detail)
            content = self._status(message, verdict, now, number)
            replies.append(Reply(row, verdict.status, number, content))
        return replies

    def _status(self, message: Message, verdict: Verdict, now: datetime, number: str) -> bytes:
        """Return the pacs.002 or pain.002 that reports a payment's status."""
        by, entry, settled = self._by, verdict.entry, verdict.settlement_time
        status = answers.Status(verdict.status, verdict.reason, verdict.text)
        if self._gets_pain_002(message):
            return answers.order_status(by, message, message.order, status, now, number, entry)
        return answers.payment_status(
            by, message, message.order or None, *status, now, number, settled=settled, entry=entry
        )

    def _gets_pain_002(self, message: Message) -> bool:
        name = message.name
        return name == PAIN_001_2009 or (self._pain_002 and name == "pain.001.001.09")

    def _sealed(self, replies: Sequence[Reply]) -> list[store.Answer]:
        now_ms = self._now_ms()
        sealed = self._vault.seal_many(
            (people_of(each.row.people), each.content, ANSWER) for each in replies
        )
        return [
            store.Answer(each.number, each.row.number, each.status, data, now_ms)
            for each, data in zip(replies, sealed, strict=True)
        ]

    def _count(self, answers: Sequence[store.Answer]) -> None:
        for each in answers:
            self._watch.answers.labels(each.status).inc()

    async def _tell(self) -> None:
        async with self._news:
            self._news.notify_all()

    async def _publish(self, ids: Sequence[str]) -> None:
        if not ids:
            return
        if self._folder is not None:
            await asyncio.to_thread(self._folder.publish, [file_name(id_) for id_ in ids])
        await self._database.write(store.published, ids)

    def _now(self) -> datetime:
        return datetime.fromtimestamp(self._now_ms() / 1000, UTC)


def file_name(id_: str) -> str:
    """Return the file name of the response with this id."""
    return f"{id_}.xml"
