"""Creates response messages, stores them, and adds them to the outbox in the same transaction."""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from itertools import groupby
from typing import Final

import structlog
from sqlalchemy import Connection

from tallystick.common.bounded_cache import BoundedCache
from tallystick.network.iso20022 import status_writer
from tallystick.network.iso20022.header_writer import RespondingBank
from tallystick.network.iso20022.messages import Message
from tallystick.services.database.tables.gateway import State
from tallystick.services.iso.delivery.corruption_notice import build_corruption_notice
from tallystick.services.iso.delivery.outbox import Contents, Outbox
from tallystick.services.iso.delivery.status_documents import StatusDocuments
from tallystick.services.iso.messages.file_rejection import FileRejection
from tallystick.services.iso.messages.message_ids import get_uetr, response_message_id
from tallystick.services.iso.messages.payment_log import log_file_rejection, log_status
from tallystick.services.iso.messages.payment_status import (
    BLOCKED,
    PENDING,
    Verdict,
)
from tallystick.services.iso.metrics import GatewayMetrics
from tallystick.services.iso.store import message_store
from tallystick.services.iso.store.call_batcher import SharedLookup
from tallystick.services.iso.store.message_numbers import get_row_number
from tallystick.services.iso.store.outbox_store import OutboxEntry, add_entries
from tallystick.services.iso.store.report_store import REPORT_REQUEST, REPORT_STATUS
from tallystick.services.iso.store.stored_messages import (
    ANSWER_PURPOSE,
    decrypt_intact,
    split_subject_ids,
)
from tallystick.services.iso.store.withheld_rejections import read_awaited_messages
from tallystick.services.personal_data.identifiers import ANYBODY
from tallystick.services.personal_data.vault import EncryptionInput, PersonId, SubjectErased, Vault
from tallystick.services.sql.connections import Database

StatusUpdate = tuple[message_store.MessageRow, Message, Verdict]
StatusCheck = Callable[[Sequence[message_store.MessageRow]], Awaitable[Sequence[StatusUpdate]]]

CONFIRMED_MAX: Final = 10_000
"""Number of its own latest statuses that a process repeats without asking the ledger again."""

log = structlog.get_logger("iso")


@dataclass(frozen=True, slots=True)
class Reply:
    """A response message that has not been stored yet."""

    row: message_store.MessageRow
    status: str
    number: str
    content: bytes
    verdict: Verdict | None = None
    """Set, with the UETR, if the response is a payment's own status."""
    uetr: str | None = None


class GatewayResponses:
    """Stores, publishes and looks up the gateway's responses."""

    def __init__(
        self,
        database: Database,
        vault: Vault,
        writer: RespondingBank,
        outbox: Outbox,
        metrics: GatewayMetrics,
        now_ms: Callable[[], int],
        pain_002: bool = False,
    ) -> None:
        """Set up the responses of one gateway. `StatusDocuments` describes `pain_002`."""
        self.documents = StatusDocuments(writer, pain_002)
        self._database = database
        self._vault = vault
        self._writer = writer
        self._outbox = outbox
        outbox.register("out", self._load_contents)
        self.metrics = metrics
        self._now_ms = now_ms
        self._waiters: dict[int, list[asyncio.Future[list[bytes]]]] = {}
        """The requests that wait for a message's final responses, by its number."""
        self.find_corrections: StatusCheck | None = None
        """See `StoredStatuses.find_corrections`."""
        self._confirmed = BoundedCache[int, None](limit=CONFIRMED_MAX)
        # Under overload, hundreds of requests stop waiting and read the store together.
        self._open_rows = SharedLookup(self._read_open_rows, message_store.KEYS_PER_QUERY_MAX)
        self._rows = SharedLookup(self._read_rows, message_store.KEYS_PER_QUERY_MAX)
        self._responses = SharedLookup(
            self._load_numbered_responses, message_store.KEYS_PER_QUERY_MAX
        )

    async def send_final_statuses(self, verdicts: Sequence[StatusUpdate]) -> bool:
        """Send the final status of these payments, and return whether any response was new."""
        if not verdicts:
            return False
        return await self._send_final(partial(self._build_status_replies, verdicts))

    async def list_unanswered(self, numbers: Sequence[int]) -> set[int]:
        """Return those of these messages that have no response, so that none is built twice."""
        responses = await self._database.read(message_store.read_responses, numbers)
        return set(numbers) - responses.keys()

    async def send_pending_statuses(
        self, messages: Sequence[tuple[message_store.MessageRow, Message, str]]
    ) -> None:
        """Send PDNG, with the given explanation, for each payment that has no response yet."""
        if not messages:
            return
        updates = [(row, message, Verdict(PENDING, None, text)) for row, message, text in messages]
        await self.send_interim_replies(
            await asyncio.to_thread(self._build_status_replies, updates)
        )

    async def send_warnings(self, warnings: Sequence[StatusUpdate]) -> None:
        """Send each of these PDNG statuses once, in place of the payment's earlier PDNG."""
        if warnings:
            await self.send_interim_replies(
                await asyncio.to_thread(self._build_status_replies, warnings), supersede=True
            )

    async def send_blocked_statuses(self, updates: Sequence[StatusUpdate]) -> None:
        """Send BLCK once for each of these payments, in place of its PDNG."""
        replies = await asyncio.to_thread(self._build_status_replies, updates)
        await self.send_interim_replies(replies, supersede=True)
        self._notify_waiters({reply.row.number: [reply.content] for reply in replies})

    async def send_interim_replies(self, replies: Sequence[Reply], supersede: bool = False) -> None:
        """Store and publish interim responses, except for messages that already have a response.

        With `supersede`, they replace other interim responses.
        """
        if not replies:
            return
        encrypted = await asyncio.to_thread(self._encrypt_replies, replies)

        def add_interim_responses(connection: Connection) -> list[OutboxEntry]:
            stored = message_store.add_interim_responses(connection, encrypted, supersede)
            return [build_entry(response.id, response.message) for response in stored]

        # A call may repeat a stored response, so no file is staged in advance.
        self._count_responses(replies, await self._outbox.add("out", add_interim_responses))

    async def send_final_replies(self, replies: Sequence[Reply]) -> bool:
        """Store and publish final responses, and return whether any was new.

        A message never gets a second final response.
        """
        return bool(replies) and await self._send_final(lambda: replies)

    async def _send_final(self, build_replies: Callable[[], Sequence[Reply]]) -> bool:
        def build_and_encrypt() -> tuple[Sequence[Reply], list[message_store.Answer]]:
            replies = build_replies()
            return replies, self._encrypt_replies(replies)

        replies, encrypted = await asyncio.to_thread(build_and_encrypt)

        def add_final_responses(connection: Connection) -> list[OutboxEntry]:
            stored = message_store.add_final_responses(connection, encrypted)
            return [build_entry(response.id, response.message) for response in stored]

        files = {f"{reply.number}.xml": reply.content for reply in replies}
        entries = await self._outbox.add("out", add_final_responses, files)
        self._count_responses(replies, entries)
        stored_ids = {entry.name for entry in entries}
        contents = defaultdict[int, list[bytes]](list)
        for reply in sorted(replies, key=lambda reply: reply.number):
            if reply.number in stored_ids:
                contents[reply.row.number].append(reply.content)
                self._confirmed.put(reply.row.number, None)
        self._notify_waiters(contents)
        return bool(stored_ids)

    async def complete_without_response(self, numbers: Sequence[int]) -> None:
        """Mark messages that get no response as complete."""
        if numbers:
            await self._database.write_durably(message_store.mark_complete, numbers)
            self._notify_waiters({number: [] for number in numbers})

    async def announce_report(self, number: int, page_count: int) -> None:
        """Start to deliver the pages with which `ReportPages` has completed a request."""
        self.metrics.responses.labels(REPORT_STATUS).inc(page_count)
        await self._outbox.flush("out")
        self._notify_waiters({number: []})

    async def republish(self, numbers: Sequence[int]) -> None:
        """Add the responses to these messages to the outbox again, or their corrections."""
        for start in range(0, len(numbers), message_store.KEYS_PER_QUERY_MAX):
            chunk = numbers[start : start + message_store.KEYS_PER_QUERY_MAX]
            rows = await self._rows.list_values(chunk)
            corrections = await self._build_corrections(rows)
            confirmed = [number for number in chunk if number not in corrections]
            await self._outbox.add("out", partial(_list_entries, numbers=confirmed))
            if corrections:
                await self.publish_unstored(
                    {reply.number: reply.content for reply in corrections.values()}
                )

    async def _build_corrections(
        self, rows: Sequence[message_store.MessageRow]
    ) -> dict[int, Reply]:
        """Return, by message number, what to send in place of final statuses that the ledger does
        not confirm.
        """
        ended = [
            row for row in rows if row.state is State.ENDED and row.number not in self._confirmed
        ]
        if not ended or self.find_corrections is None:
            return {}
        updates = await self.find_corrections(ended)
        replies = await asyncio.to_thread(self._build_status_replies, updates)
        return {reply.row.number: reply for reply in replies}

    async def _load_contents(self, entries: Sequence[OutboxEntry]) -> Contents:
        """Return the content of outbox entries. Superseded and erased responses have none."""
        numbers = {int.from_bytes(entry.source) for entry in entries if entry.sealed is None}
        names = [entry.name for entry in entries]
        by_message = await self._database.read(message_store.read_responses_by_row, numbers, names)
        responses = {response.id: response for group in by_message.values() for response in group}
        records: dict[OutboxEntry, EncryptionInput] = {}
        for entry in entries:
            if entry.sealed is not None:
                records[entry] = [PersonId(entry.source)], entry.sealed, ANSWER_PURPOSE
            elif (response := responses.get(entry.name)) is not None:
                records[entry] = response.people, response.sealed, ANSWER_PURPOSE

        def decrypt(group: Sequence[OutboxEntry]) -> list[bytes | None]:
            return self._vault.decrypt_many(records[entry] for entry in group)

        contents = dict(await asyncio.to_thread(lambda: decrypt_intact(decrypt, list(records))))
        if corrupt := [entry for entry in records if entry not in contents]:
            self._report_corrupt([responses[entry.name] for entry in corrupt if not entry.sealed])
        stored = {get_row_number(number).to_bytes(8) for number in by_message}
        if lost := [
            item for item in entries if not contents.get(item) and item.source not in stored
        ]:
            notices = await asyncio.to_thread(
                self._encrypt_unstored, dict(map(self._build_loss_notice, lost))
            )
            await self._database.write_durably(add_entries, notices, self._now_ms())
        return {entry: contents.get(entry) for entry in entries}

    def _build_loss_notice(self, entry: OutboxEntry) -> tuple[str, bytes]:
        """Return the id and content of the admi.002 that replaces an erased response."""
        message_id = response_message_id(entry.name.encode(), "erased")
        text = (
            f"A response of {datetime.fromtimestamp(entry.added_ms / 1_000, UTC):%FT%TZ} was "
            "erased. This rejects no payment. Resend what is unanswered, or request its status."
        )
        return message_id, status_writer.build_rejection_file(
            self._writer, entry.name, "NARR", text, None, self._now(), message_id, None
        )

    def _report_corrupt(self, responses: Sequence[message_store.EncryptedResponse]) -> None:
        ids = [response.id for response in responses]
        log.error("stored responses are corrupt; request their status again", ids=ids)
        self.metrics.damaged_records.inc()
        for response in responses:
            self._confirmed.pop(response.message, None)

    async def load_responses(self, numbers: Sequence[int]) -> Mapping[int, list[tuple[str, bytes]]]:
        """Return the (id, content) of the current responses, by message number.

        Responses that are corrupt, or whose data subjects were erased, are omitted.
        """
        by_message = await self._database.read(message_store.read_responses, numbers)
        stored = [response for answers in by_message.values() for response in answers]

        def decrypt(group: Sequence[message_store.EncryptedResponse]) -> list[bytes | None]:
            return self._vault.decrypt_many(
                (response.people, response.sealed, ANSWER_PURPOSE) for response in group
            )

        contents = dict(await asyncio.to_thread(lambda: decrypt_intact(decrypt, stored)))
        if corrupt := [response for response in stored if response not in contents]:
            self._report_corrupt(corrupt)
        answers: dict[int, list[tuple[str, bytes]]] = defaultdict(list)
        for response, content in contents.items():
            if content is not None:
                answers[response.message].append((response.id, content))
        return answers

    async def _load_numbered_responses(
        self, numbers: Sequence[int]
    ) -> dict[int, tuple[int, list[bytes]]]:
        return {
            number: (number, [content for _, content in responses])
            for number, responses in (await self.load_responses(numbers)).items()
        }

    async def read_contents(self, numbers: Sequence[int]) -> list[bytes]:
        """Return the current responses to these messages, in order.

        Raises:
            MessageLost: One of the messages is no longer stored.
        """
        contents = dict(await self._responses.list_values(numbers))
        rows = await self._rows.list_values(numbers)
        if len(rows) < len(numbers):
            raise message_store.MessageLost("a message is no longer in the database; resend it")
        for number, reply in (await self._build_corrections(rows)).items():
            contents[number] = [reply.content]
        return [content for number in numbers for content in contents.get(number, ())]

    async def iter_contents(self, numbers: Sequence[int]) -> AsyncIterator[bytes]:
        """Like `read_contents`, but load the pages of reports one at a time."""
        rows = await self._rows.list_values(numbers)
        requests = {row.number for row in rows if row.name.startswith(REPORT_REQUEST)}
        for is_report, group in groupby(numbers, key=lambda number: number in requests):
            if is_report:
                for entry in await self._database.read(_list_entries, list(group)):
                    if page := (await self._load_contents([entry]))[entry]:
                        yield page
                    else:
                        raise message_store.MessageLost("a report is lost; request it again")
            else:
                for content in await self.read_contents(list(group)):
                    yield content

    async def _read_rows(self, numbers: Sequence[int]) -> dict[int, message_store.MessageRow]:
        rows = await self._database.read(message_store.read_messages, numbers)
        return {row.number: row for row in rows}

    async def list_open_messages(self, numbers: Sequence[int]) -> list[message_store.MessageRow]:
        """Return those of these messages that have neither a final response nor BLCK."""
        return await self._open_rows.list_values(numbers)

    async def _read_open_rows(self, numbers: Sequence[int]) -> dict[int, message_store.MessageRow]:
        rows = await self._database.read(read_awaited_messages, numbers)
        return {row.number: row for row in rows}

    async def wait_for_final_responses(
        self, numbers: Sequence[int], timeout_s: float
    ) -> list[bytes] | None:
        """Wait until all of these messages end, and return their stored final responses.

        Returns None after `timeout_s`, also if a message had ended before the call.
        """
        loop = asyncio.get_running_loop()
        futures: dict[int, asyncio.Future[list[bytes]]] = {
            number: loop.create_future() for number in numbers
        }
        for number, future in futures.items():
            self._waiters.setdefault(number, []).append(future)
        try:
            async with asyncio.timeout(timeout_s):
                return [content for number in numbers for content in await futures[number]]
        except TimeoutError:
            return None
        finally:
            for number, future in futures.items():
                self._waiters[number].remove(future)
                if not self._waiters[number]:
                    del self._waiters[number]

    async def reject_file(
        self, rejection: FileRejection, name: str, in_folder: bool = True, start: bytes = b""
    ) -> bytes:
        """Create and return the admi.002 for a whole file. `name` is the sender's name for the
        file, and `start` is the beginning of its content.

        A pain.002 would give the file the status RJCT, although it may repeat settled orders.
        """
        self.metrics.refused_files.inc()
        message_id = response_message_id(
            f"{name}\n{rejection.sentence}".encode(errors="replace"), "file"
        )
        header = None if rejection.message is None else rejection.message.header
        content = status_writer.build_rejection_file(
            self._writer,
            rejection.reference or name,
            rejection.reason,
            rejection.sentence,
            rejection.place,
            self._now(),
            message_id,
            header,
        )
        log_file_rejection(rejection.reason, message_id, start)
        if in_folder:
            await self.publish_unstored({message_id: content})
        return content

    async def publish_unstored(self, contents: Mapping[str, bytes]) -> None:
        """Deliver responses, given by message id, that are kept only in the outbox.

        They may name anyone, so every erasure destroys their key.
        """
        entries = await asyncio.to_thread(self._encrypt_unstored, contents)
        files = {entry.file_name: contents[entry.name] for entry in entries}
        await self._outbox.add("out", lambda _: entries, files)

    def _encrypt_unstored(self, contents: Mapping[str, bytes]) -> list[OutboxEntry]:
        person = self._vault.get_or_create_person(ANYBODY)
        records = [([person], content, ANSWER_PURPOSE) for content in contents.values()]
        return [
            OutboxEntry("out", message_id, person, data)
            for message_id, data in zip(contents, self._vault.encrypt_many(records), strict=True)
        ]

    async def report_corrupt_messages(self, rows: Sequence[message_store.MessageRow]) -> None:
        """Raise the alert, and ask the sender once to resend each of these messages."""
        self.metrics.damaged_records.inc(len(rows))
        for row in rows:
            message_id = response_message_id(row.key, "corrupt")
            content = build_corruption_notice(self._writer, row, self._now(), message_id)
            try:
                await self.send_interim_replies(
                    [Reply(row, PENDING, message_id, content)], supersede=True
                )
            except SubjectErased:  # the row's list of data subjects is damaged too
                await self.publish_unstored({message_id: content})

    def _build_status_replies(self, verdicts: Sequence[StatusUpdate]) -> list[Reply]:
        now = self._now()
        replies = []
        for row, message, verdict in verdicts:
            # Each status has its own file name, so a late status never replaces the staged file of
            # the recorded one.
            detail = "warning" if verdict.is_warning else verdict.reason or ""
            message_id = response_message_id(row.key, verdict.status + detail)
            content = self.documents.build_response(row.key, message, verdict, now, message_id)
            replies.append(
                Reply(row, verdict.status, message_id, content, verdict, get_uetr(message))
            )
        return replies

    def _encrypt_replies(self, replies: Sequence[Reply]) -> list[message_store.Answer]:
        now_ms = self._now_ms()
        sealed = self._vault.encrypt_many(
            (split_subject_ids(reply.row.people), reply.content, ANSWER_PURPOSE)
            for reply in replies
        )
        return [
            message_store.Answer(reply.number, reply.row.number, reply.status, data, now_ms)
            for reply, data in zip(replies, sealed, strict=True)
        ]

    def _count_responses(self, replies: Sequence[Reply], stored: Sequence[OutboxEntry]) -> None:
        """Count and log the responses that this instance was the first to store."""
        replies_by_id = {reply.number: reply for reply in replies}
        for reply in (replies_by_id[entry.name] for entry in stored):
            status = PENDING if reply.status == BLOCKED else reply.status  # only the hub may know
            self.metrics.responses.labels(status).inc()
            if reply.verdict is not None:
                self.metrics.count_status(reply.verdict, reply.row.came_ms)
                log_status(reply.row.key, reply.uetr, reply.verdict)

    def _notify_waiters(self, contents: Mapping[int, list[bytes]]) -> None:
        for number in contents.keys() & self._waiters.keys():
            for future in self._waiters[number]:
                if not future.done():
                    future.set_result(contents[number])

    def _now(self) -> datetime:
        return datetime.fromtimestamp(self._now_ms() / 1000, UTC)


def build_entry(response_id: str, message_number: int) -> OutboxEntry:
    """Return the outbox entry of a stored response."""
    return OutboxEntry("out", response_id, get_row_number(message_number).to_bytes(8))


def _list_entries(connection: Connection, numbers: Sequence[int]) -> list[OutboxEntry]:
    """Return the entries of the current responses to these messages."""
    groups = message_store.read_responses(connection, numbers, page_ids=()).values()
    return [build_entry(response.id, response.message) for group in groups for response in group]
