"""Delivers an incoming message to the bank's payment hub once its payment has settled.

The payment is identified on the ledger by the message commitment that it carries, and must match
the message. `screening.delivery_gate` can withhold it. A message is deleted when its payment can no
longer settle. `receiver` accepts the messages, and `network.iso20022.status_writer` formats the
files.
"""

import asyncio
import time
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from functools import lru_cache, partial
from typing import Any, Final, NamedTuple

import structlog
from sqlalchemy import Connection, Select, Table, exists, select, tuple_

from tallystick.common.clock import unix_ms
from tallystick.network.iso20022.header_writer import RespondingBank
from tallystick.network.iso20022.status_writer import build_forwarded_file
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.services.books.app.reader import sleep_unless_stopped
from tallystick.services.books.compliance.screening.requests import incoming_request_key
from tallystick.services.books.compliance.screening.tables import REQUESTS
from tallystick.services.books.database.cursor import LedgerPosition, decode_position
from tallystick.services.books.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.iso.delivery.gap_messages import GapMessages
from tallystick.services.iso.delivery.outbox import Contents, Outbox
from tallystick.services.iso.interbank.app_header import header_from_wire
from tallystick.services.iso.interbank.envelope import AnnouncedPayment, Notice
from tallystick.services.iso.messages.message_ids import response_message_id
from tallystick.services.iso.screening.delivery_gate import (
    DeliveryGate,
    InboundMessage,
    keep_requests,
)
from tallystick.services.iso.screening.screener import MessageScreening, MessageToScreen
from tallystick.services.iso.store import interbank_store
from tallystick.services.iso.store.interbank_store import Key, Row, State, decode_row
from tallystick.services.iso.store.interbank_tables import PASSED
from tallystick.services.iso.store.outbox_store import OutboxEntry, delete_entries
from tallystick.services.iso.store.stored_messages import decrypt_intact
from tallystick.services.personal_data.vault import Vault

DELIVERY_BATCH_MAX: Final = 500
"""Maximum number of messages delivered in one pass."""
POLL_INTERVAL_S: Final = 0.5
"""Longest interval between two polls for settled payments."""
HEIGHT_POLL_S: Final = 0.05
"""Interval at which the books' height is read, so that a new block is delivered sooner."""
IDLE_POLL_S: Final = 5.0
"""Interval between two polls while no message awaits delivery, if this instance receives all."""
RETRY_DELAY_S: Final = 1.0
RETENTION_MARGIN_MS: Final = 3_600_000
"""How long a message is kept after its payment's deadline, measured in ledger time."""
CLEANUP_INTERVAL_MS: Final = 60_000

_IS_UNDELIVERED: Final = PASSED.c.until_ms.is_not(None), PASSED.c.state != int(State.QUEUED)
_ANY_UNDELIVERED: Final = select(PASSED.c.until_ms).where(*_IS_UNDELIVERED).limit(1)

log = structlog.get_logger("iso")


class SettledInboundPayment(NamedTuple):
    """A settled incoming payment, paired with the stored ISO 20022 message whose hash it
    carries.
    """

    row: Row
    place: LedgerPosition
    payer: bytes
    payee: bytes
    asset: str
    amount_minor: int
    id: bytes


Dispute = Callable[[SettledInboundPayment], None]
"""Callback for a settled payment that does not match the message it commits to."""


class InboundDelivery:
    """Polls for settled incoming payments and adds their messages to the outbox."""

    def __init__(
        self,
        books: Books,
        vault: Vault,
        outbox: Outbox,
        writer: RespondingBank,
        on_dispute: Dispute,
        clock_ms: Callable[[], int] = unix_ms,
        screening: MessageScreening | None = None,
        gate: DeliveryGate | None = None,
    ) -> None:
        """Set up the delivery of incoming messages to the bank's payment hub.

        `writer` identifies this bank in the headers of delivered messages.
        """
        self._books = books
        self._vault = vault
        self._outbox = outbox
        outbox.register("received", self._offer_messages)
        self._writer = writer
        self._on_dispute = on_dispute
        self._clock_ms = clock_ms
        self._screening = screening
        self._gate = gate
        self.idle_poll_s = IDLE_POLL_S
        self._height = 0
        """The height of the books at the last pass."""
        self._last_cleanup_ms = 0
        """The ledger time at which expired messages were last deleted."""
        self._message_stored = asyncio.Event()
        self._gap_messages = GapMessages()

    def wake(self) -> None:
        """Resume polling, because a message has been stored."""
        self._message_stored.set()

    async def run(self) -> None:
        """Poll and deliver until cancelled."""
        while True:
            started_s = time.monotonic()
            try:
                if await self.deliver_settled() < DELIVERY_BATCH_MAX:
                    await asyncio.sleep(max(HEIGHT_POLL_S, time.monotonic() - started_s))
                    await self._wait_for_message()
                    await self._wait_for_block(started_s + POLL_INTERVAL_S)
            except (OperationalError, Refused, OSError) as error:
                log.warning(
                    "cannot deliver the messages of settled payments; will retry", why=str(error)
                )
                await asyncio.sleep(RETRY_DELAY_S)

    async def _wait_for_message(self) -> None:
        """Return once a message awaits delivery, or after `IDLE_POLL_S`."""
        self._message_stored.clear()
        if not await self._books.database.read(_has_undelivered_messages):
            await sleep_unless_stopped(self.idle_poll_s, self._message_stored)

    async def _wait_for_block(self, deadline_s: float) -> None:
        """Return once the books have a block that the last pass did not see, or at the deadline."""
        while time.monotonic() < deadline_s:
            if await self._books.run_query(lambda snapshot: snapshot.as_of.height) != self._height:
                return
            await asyncio.sleep(HEIGHT_POLL_S)

    async def deliver_settled(self) -> int:
        """Deliver the messages of up to `DELIVERY_BATCH_MAX` settled payments, and return their
        count.

        Also delivers pending notices, and deletes messages whose payments can no longer settle.
        """
        database = self._books.database
        settled, ledger_ms, overdue = await self._books.run_query(self._read_ledger_state)
        notices = [*await database.read(_read_undelivered_notices)]
        messages = await asyncio.to_thread(
            interbank_store.decrypt_messages,
            self._vault,
            [*(payment.row for payment in settled), *notices],
        )
        matched: dict[Key, tuple[SettledInboundPayment, AnnouncedPayment]] = {}
        disputed: list[Key] = []
        for payment, message in zip(settled, messages, strict=False):
            if isinstance(message, AnnouncedPayment) and _matches_announcement(payment, message):
                matched[payment.row.key] = payment, message
            elif payment.row.state != State.DISPUTED:
                disputed.append(payment.row.key)
                self._on_dispute(payment)
        if disputed:
            await database.write_durably(
                interbank_store.mark_disputed, [key for key in disputed if key not in matched]
            )
        clear, exempt = await self._select_deliverable(matched)
        deliverable: dict[Key, AnnouncedPayment | Notice] = {
            item.row.key: item.payment for item in clear + exempt
        }
        for row, notice in zip(notices, messages[len(settled) :], strict=True):
            if notice is not None:
                deliverable[row.key] = notice
        delivered_count = await self._add_to_outbox(deliverable, clear) if deliverable else 0
        if overdue is not None:
            await database.write_durably(interbank_store.extend_deadlines_to, overdue, ledger_ms)
            cutoff_ms = ledger_ms - RETENTION_MARGIN_MS
            kept = await self._books.run_query(
                self._gap_messages.find, cutoff_ms, RETENTION_MARGIN_MS
            )
            has_more = True
            while has_more:
                deleted_count = await database.write_durably(
                    interbank_store.delete_expired, cutoff_ms, kept
                )
                has_more = deleted_count == interbank_store.KEYS_PER_QUERY_MAX
            self._last_cleanup_ms = ledger_ms
        return delivered_count

    async def _select_deliverable(
        self, matched: Mapping[Key, tuple[SettledInboundPayment, AnnouncedPayment]]
    ) -> tuple[list[InboundMessage], list[InboundMessage]]:
        """Return the messages that are clear, and those that are screened afterwards."""
        clear: list[InboundMessage] = []
        exempt = [InboundMessage(payment.row, message) for payment, message in matched.values()]
        if self._gate is not None:
            clear, exempt = await self._gate.select_screened(exempt)
        if self._screening is not None:
            await self._screening.request(
                [_to_screening_request(*matched[item.row.key]) for item in exempt]
            )
        return clear, exempt

    async def _add_to_outbox(
        self, messages: Mapping[Key, AnnouncedPayment | Notice], clear: Sequence[InboundMessage]
    ) -> int:
        """Add the messages that no other instance has added, and return their count.

        A folder gets its files immediately. Over HTTPS, screening ends when they are first offered.
        """
        is_immediate = self._outbox.folder is not None

        def add_messages(connection: Connection) -> list[OutboxEntry]:
            states = interbank_store.lock_states(connection, list(messages))
            keys = [key for key in messages if states.get(key, State.QUEUED) is not State.QUEUED]
            if not is_immediate:
                interbank_store.mark_queued(connection, keys)
                keep_requests(connection, clear)
            elif not self._mark_delivered(connection, keys, clear):
                return []
            return list(map(to_outbox_entry, keys))

        files = {
            to_outbox_entry(key).file_name: self._build_file(key, message, self._clock_ms())
            for key, message in messages.items()
            if is_immediate
        }
        return len(await self._outbox.add("received", add_messages, files))

    def _mark_delivered(
        self, connection: Connection, keys: Sequence[Key], clear: Sequence[InboundMessage]
    ) -> bool:
        """End the screening of these messages, or return False if one is no longer clear."""
        delivered = set(keys)
        screened = [message for message in clear if message.row.key in delivered]
        if self._gate is not None and not self._gate.end_screening(connection, screened):
            return False
        interbank_store.mark_delivered(connection, keys)
        return True

    async def _offer_messages(self, entries: Sequence[OutboxEntry]) -> Contents:
        """Return the content of the outbox entries that screening does not withhold.

        A message counts as delivered from its first offer, because the hub may have booked it.
        """
        database = self._books.database
        keys = [interbank_store.decode_key(entry.source) for entry in entries]
        rows = list((await database.read(interbank_store.fetch_rows, keys)).values())
        decrypt = partial(interbank_store.decrypt_messages, self._vault)
        decrypted = await asyncio.to_thread(lambda: decrypt_intact(decrypt, rows))
        messages = {row.key: message for row, message in decrypted if message is not None}
        delivered = {row.key for row in rows if row.state is State.ENDED}
        if undelivered := [row for row in rows if row.key not in delivered]:
            delivered |= await self._end_screening(undelivered, messages)
        contents: dict[OutboxEntry, bytes | None] = {}
        for entry, key in zip(entries, keys, strict=True):
            if key not in messages:
                log.error("an incoming message is erased or corrupt", id=entry.id)
                contents[entry] = None
            elif key in delivered:
                contents[entry] = self._build_file(key, messages[key], entry.added_ms)
        return contents

    async def _end_screening(
        self, rows: Sequence[Row], messages: Mapping[Key, AnnouncedPayment | Notice]
    ) -> set[Key]:
        """Mark the queued messages that are still clear as delivered, and return their keys. The
        others leave the outbox until they are clear again.
        """
        payments = [
            InboundMessage(row, message)
            for row in rows
            if row.state is State.QUEUED
            and isinstance(message := messages.get(row.key), AnnouncedPayment)
        ]
        clear, exempt = list[InboundMessage](), payments
        if self._gate is not None:
            clear, exempt = await self._gate.select_screened(payments)
        allowed = {message.row.key for message in clear + exempt}
        allowed |= {key for key, message in messages.items() if isinstance(message, Notice)}

        def mark_delivered(connection: Connection) -> set[Key]:
            keys = [row.key for row in rows]
            interbank_store.mark_unreadable(
                connection, [key for key in keys if key not in messages]
            )
            states = interbank_store.lock_states(connection, keys)
            current = interbank_store.fetch_rows(connection, keys).values()
            withheld = [
                to_outbox_entry(row.key).id for row in current if row.state is State.WITHHELD
            ]
            delete_entries(connection, withheld)
            offered = [key for key in allowed if states.get(key) is State.QUEUED]
            return set(offered) if self._mark_delivered(connection, offered, clear) else set()

        return await self._books.database.write_durably(mark_delivered)

    def _read_ledger_state(
        self, snapshot: ReadSnapshot
    ) -> tuple[list[SettledInboundPayment], int, list[Key] | None]:
        """Return the payments to deliver, the ledger time, and the overdue messages to keep.

        The last is None if no message may be deleted now. That includes the time during which a
        backlog is delivered, because its messages can be past their deadlines.
        """
        self._height = snapshot.as_of.height
        settled, ledger_ms = _read_settled_payments(snapshot)
        undelivered = sum(payment.row.state is State.WAITS for payment in settled)
        is_cleanup_due = ledger_ms - self._last_cleanup_ms > CLEANUP_INTERVAL_MS
        if undelivered == DELIVERY_BATCH_MAX or not is_cleanup_due:
            return settled, ledger_ms, None
        overdue_keys = _read_overdue_pending_keys(snapshot, ledger_ms - RETENTION_MARGIN_MS)
        return settled, ledger_ms, overdue_keys

    def _build_file(self, key: Key, message: AnnouncedPayment | Notice, now_ms: int) -> bytes:
        """Return the file content that the bank's payment hub receives for a message."""
        header = header_from_wire(message.head, message.name)
        now = datetime.fromtimestamp(now_ms / 1000, UTC)
        return build_forwarded_file(
            self._writer, message.document, header, now, response_message_id(key.raw, "got")
        )


def _matches_announcement(settled: SettledInboundPayment, message: AnnouncedPayment) -> bool:
    """Return whether a settled payment has the id, accounts, asset and amount that the sending bank
    announced beforehand.

    The announcement was checked against the message when it was received.
    """
    announced = message.payment, message.payer, message.payee, message.asset, message.amount_minor
    paid = settled.id, settled.payer, settled.payee, settled.asset, settled.amount_minor
    return announced == paid


def _to_screening_request(
    settled: SettledInboundPayment, message: AnnouncedPayment
) -> MessageToScreen:
    position = settled.place.position
    key = incoming_request_key(position)
    return MessageToScreen(message.document, settled.row.people, key, settled.payee, position)


def to_outbox_entry(key: Key) -> OutboxEntry:
    """Return a message's entry, which is named after the payment id and the sending bank."""
    return OutboxEntry("received", f"{key.id.hex()}-{key.bank}", key.raw)


def _read_settled_payments(snapshot: ReadSnapshot) -> tuple[list[SettledInboundPayment], int]:
    """Return settled payments whose messages await delivery, and the latest indexed block's
    time.
    """
    tables = snapshot.tables
    query = _select_settled_payments(tables.payments, tables.accounts, tables.assets)
    rows = snapshot.connection.execute(query.limit(DELIVERY_BATCH_MAX))
    settled = [
        SettledInboundPayment(
            decode_row(row),
            decode_position(row.position),
            row.payer,
            row.payee,
            row.code,
            row.amount_minor,
            row.id,
        )
        for row in rows
    ]
    return settled, snapshot.as_of.time_ms


@lru_cache(maxsize=2)
def _select_settled_payments(payments: Table, accounts: Table, assets: Table) -> Select[Any]:
    """Return the query for undelivered messages and their settled payments."""
    payer, payee = accounts.alias("payer"), accounts.alias("payee")
    # With a plain join on the commitment, SQLite would read every payment and message ever stored.
    committing = payments.alias("committing").c
    legs = select(committing.position, committing.leg).where(committing.request == PASSED.c.root)
    has_commitment = tuple_(payments.c.position, payments.c.leg).in_(legs.correlate(PASSED))
    is_not_clear = exists().where(
        REQUESTS.c.commitment == PASSED.c.root, REQUESTS.c.is_clear.is_not(True)
    )
    return (
        select(
            PASSED,
            payments.c.position,
            payments.c.id,
            payments.c.amount_minor,
            payer.c.account.label("payer"),
            payee.c.account.label("payee"),
            assets.c.code,
        )
        .join_from(PASSED, payments, has_commitment)
        .join(payer, payer.c.number == payments.c.payer)
        .join(payee, payee.c.number == payments.c.payee)
        .join(assets, assets.c.number == payments.c.asset)
        .where(
            *_IS_UNDELIVERED,
            (PASSED.c.state != int(State.WITHHELD)) | ~is_not_clear,
            PASSED.c.root != ZERO,
            payments.c.status == int(Status.SETTLED),
        )
        .order_by(PASSED.c.state)
    )


def _read_overdue_pending_keys(snapshot: ReadSnapshot, before_ms: int) -> list[Key]:
    """Return the messages whose announced deadline has passed, but whose payment is still held or
    queued. A payment that was signed after a protocol upgrade can outlast its announcement.
    """
    waits = snapshot.tables.waits.c
    pending = select(waits.request).where(waits.ended.is_(None), waits.request.is_not(None))
    overdue = select(PASSED.c.key).where(PASSED.c.until_ms < before_ms, PASSED.c.root.in_(pending))
    return [interbank_store.decode_key(key) for key in snapshot.connection.scalars(overdue)]


def _has_undelivered_messages(connection: Connection) -> bool:
    return connection.scalar(_ANY_UNDELIVERED) is not None


def _read_undelivered_notices(connection: Connection) -> list[Row]:
    """Return the undelivered non-payment messages, such as recalls. These can be delivered without
    waiting for a payment to settle.
    """
    conditions = (
        PASSED.c.until_ms.is_not(None),
        PASSED.c.state == int(State.WAITS),
        PASSED.c.root == ZERO,
    )
    rows = connection.execute(select(PASSED).where(*conditions).limit(DELIVERY_BATCH_MAX))
    return [decode_row(row) for row in rows]
