"""Delivers an incoming message to the bank's payment hub once its payment has settled.

The payment is identified on the ledger by the message commitment that it carries, and must match
the message. `screening.delivery_gate` can withhold it. A message is deleted when its payment can no
longer settle. `receiver` accepts the messages, and `network.iso20022.status_writer` formats the
files.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from datetime import UTC, datetime
from functools import lru_cache, partial
from typing import Any, Final, NamedTuple

import structlog
from sqlalchemy import (
    ColumnElement,
    Connection,
    FromClause,
    Select,
    Table,
    bindparam,
    exists,
    select,
    true,
    tuple_,
)

from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.network.iso20022.header_writer import RespondingBank
from tallystick.network.iso20022.status_writer import build_forwarded_file
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import Refused
from tallystick.services.compliance.screening.requests import (
    delete_requests,
    keep_requests,
)
from tallystick.services.database.cursor import LedgerPosition, decode_position
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.tables.interbank import IS_OPEN_OFFER, OFFERS, PASSED
from tallystick.services.database.tables.screening import REQUESTS
from tallystick.services.iso.delivery.gap_messages import GapMessages
from tallystick.services.iso.delivery.history_check import find_early_recalls
from tallystick.services.iso.delivery.lost_messages import repeat_search
from tallystick.services.iso.delivery.outbox import Contents, Outbox
from tallystick.services.iso.interbank.app_header import header_from_wire
from tallystick.services.iso.interbank.envelope import AnnouncedPayment, Notice
from tallystick.services.iso.messages.instant_terms import is_instant_document
from tallystick.services.iso.messages.message_ids import response_message_id
from tallystick.services.iso.messages.payment_log import log_payment
from tallystick.services.iso.messages.recall_parts import narrow_recall
from tallystick.services.iso.screening.delivery_gate import (
    DeliveryGate,
    InboundMessage,
    ScreenedMessages,
)
from tallystick.services.iso.store import interbank_store, offer_store
from tallystick.services.iso.store.interbank_store import ROWS, Key, Row, State, decode_row
from tallystick.services.iso.store.offer_state import OfferOutcome
from tallystick.services.iso.store.outbox_store import (
    INCOMING_KINDS,
    Kind,
    OutboxEntry,
    delete_entries,
)
from tallystick.services.iso.store.own_accounts import OwnAccounts
from tallystick.services.iso.store.stored_messages import decrypt_intact
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.changes import Topic

DELIVERY_BATCH_MAX: Final = 500
"""Maximum number of messages delivered in one pass."""
POLL_INTERVAL_S: Final = 0.5
"""Longest interval between two polls for settled payments."""
INTERVAL_S_MIN: Final = 0.01
"""Shortest interval between two passes."""
IDLE_POLL_S: Final = 5.0
"""Interval between two polls while no message awaits delivery."""
RETRY_DELAY_S: Final = 1.0
RETRY_LOG_MS: Final = 5_000
"""Interval at which a message is logged while its delivery keeps failing."""
RETENTION_MARGIN_MS: Final = 3_600_000
"""How long a message is kept after its payment's deadline, measured in ledger time."""
CLEANUP_INTERVAL_MS: Final = 60_000
RECALL_RETRY_MS: Final = 3_000
"""Interval at which a withheld recall is checked for the delivery of its payment."""

_IS_UNDELIVERED: Final = PASSED.c.until_ms.is_not(None), PASSED.c.state != int(State.QUEUED)
_BACKLOG: Final = select(
    select(PASSED.c.until_ms).where(*_IS_UNDELIVERED).exists(),
    select(OFFERS.c.key).where(IS_OPEN_OFFER).exists(),
)
_IS_RETRY_DUE: Final = (PASSED.c.state == int(State.WITHHELD)) & (
    PASSED.c.until_ms <= bindparam("now_ms")
)
_NOTICES: Final = (
    ROWS.where(PASSED.c.until_ms.is_not(None), PASSED.c.root == ZERO)
    .where((PASSED.c.state == int(State.PENDING)) | _IS_RETRY_DUE)
    .order_by(PASSED.c.until_ms)
    .limit(DELIVERY_BATCH_MAX)
)
"""Messages that carry no payment, such as recalls."""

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


class _Backlog(NamedTuple):
    """What was unfinished when a pass began, whether or not it was due."""

    has_messages: bool
    has_offers: bool


class _Batch(NamedTuple):
    """What one snapshot shows to be due."""

    deliverable: dict[Key, AnnouncedPayment | Notice]
    screened: ScreenedMessages
    mismatches: list[SettledInboundPayment]
    disputed: list[Key]
    """The messages of `mismatches` whose right payment has not settled."""
    ledger_ms: int
    overdue: list[Key] | None
    """The overdue messages to keep, or None if no message may be deleted now."""
    unapplied: list[Key]
    """The offers that were paid late or despite a refusal."""
    unanswered: dict[int, InboundMessage]
    """The offers that were paid in time without a recorded answer, by ledger position."""
    early_recalls: dict[Key, bool]
    credited: set[Key]
    """The messages whose money is in a customer's ledger account."""


class InboundDelivery:
    """Polls for settled incoming payments and adds their messages to the outbox."""

    def __init__(
        self,
        books: Books,
        vault: Vault,
        outbox: Outbox,
        writer: RespondingBank,
        on_dispute: Dispute,
        gate: DeliveryGate,
        own_accounts: OwnAccounts,
        clock_ms: Callable[[], int] = unix_ms,
    ) -> None:
        """Set up the delivery of incoming messages to the bank's payment hub.

        `writer` identifies this bank in the headers of delivered messages. A payment to an account
        outside `own_accounts` is delivered as `credited`.
        """
        self._books = books
        self._vault = vault
        self._outbox = outbox
        for kind in INCOMING_KINDS:
            outbox.register(kind, self._offer_messages)
        self._own_accounts = own_accounts
        self._writer = writer
        self._on_dispute = on_dispute
        self.on_unapplied: Callable[[], None] = lambda: None
        self._clock_ms = clock_ms
        self._gate = gate
        self._last_cleanup_ms = 0
        """The ledger time at which expired messages were last deleted."""
        self._gap_messages = GapMessages()
        self._log_due_ms: dict[Key, int] = {}
        """The messages of the current pass, each with the time from which a failure is logged."""
        self._backlog = _Backlog(has_messages=True, has_offers=True)

    async def run(self, report_statuses: Callable[[], Awaitable[int]]) -> None:
        """Deliver until cancelled. While any offer is open, each pass ends with `report_statuses`,
        which reports a batch of the offers' statuses and returns their count.
        """
        watch = self._books.database.watch
        # An empty block can show that an offer has expired.
        progress = watch(Topic.BLOCK, Topic.SCREENED)
        while True:
            try:
                arrivals = watch(Topic.PEER_MESSAGES)
                count = await self._run_pass(report_statuses)
                if not (count or self._backlog.has_messages):
                    await arrivals.wait(IDLE_POLL_S)
                if count < DELIVERY_BATCH_MAX:
                    await progress.wait(POLL_INTERVAL_S, INTERVAL_S_MIN)
            except (OperationalError, Refused, OSError) as error:
                log.warning(
                    "cannot deliver the messages of settled payments; will retry", why=str(error)
                )
                await asyncio.sleep(RETRY_DELAY_S)

    async def _run_pass(self, report_statuses: Callable[[], Awaitable[int]]) -> int:
        try:
            delivered_count = await self.deliver_settled()
        except (OperationalError, Refused, OSError):
            await report_statuses()  # a rejection needs no delivery
            raise
        return max(delivered_count, await report_statuses() if self._backlog.has_offers else 0)

    async def deliver_settled(self) -> int:
        """Deliver the messages of up to `DELIVERY_BATCH_MAX` settled payments, and return their
        count.

        Also delivers pending notices, and deletes messages whose payments can no longer settle.
        """
        try:
            batch = await self._gate.read_current(partial(self._books.run_query, self._read_batch))
            delivered_count = await self._commit_batch(batch)
        except (OperationalError, Refused, OSError) as error:
            self._log_retries(str(error))
            raise
        self._log_due_ms = {}
        # Messages that were left undelivered can be past their deadlines.
        if batch.overdue is not None and delivered_count == len(batch.deliverable):
            await self._delete_expired_messages(batch.overdue, batch.ledger_ms)
        return delivered_count

    def _log_retries(self, reason: str) -> None:
        """Log the messages of a failed pass, whether or not screening would have withheld them."""
        now_ms = self._clock_ms()
        for key, due_ms in self._log_due_ms.items():
            if due_ms <= now_ms:
                log_payment("incoming message will be retried", key.id, bank=key.bank, why=reason)
                self._log_due_ms[key] = now_ms + RETRY_LOG_MS

    def _read_batch(self, snapshot: ReadSnapshot) -> _Batch:
        connection, ledger_ms = snapshot.connection, snapshot.as_of.time_ms
        self._backlog = _Backlog(*map(bool, connection.execute(_BACKLOG).one()))
        settled = _read_settled_payments(snapshot)
        notices = list(map(decode_row, connection.execute(_NOTICES, {"now_ms": self._clock_ms()})))
        rows = [*(payment.row for payment in settled), *notices]
        due_keys = sorted(row.key for row in rows if row.state is not State.DISPUTED)
        self._log_due_ms = {key: self._log_due_ms.get(key, 0) for key in due_keys}
        messages = interbank_store.decrypt_messages(self._vault, rows)
        matched, positions, mismatches = {}, {}, []
        for payment, message in zip(settled, messages, strict=False):
            if isinstance(message, AnnouncedPayment) and _matches_announcement(payment, message):
                matched[payment.row.key] = InboundMessage(payment.row, message)
                positions[payment.row.key] = payment.place.position
            elif payment.row.state is not State.DISPUTED:
                mismatches.append(payment)
        disputed = [item.row.key for item in mismatches if item.row.key not in matched]
        unapplied, unanswered_keys = _check_offers(snapshot, matched, positions)
        unanswered = {positions[key]: matched.pop(key) for key in unanswered_keys}
        for key in unapplied:
            del matched[key]
        screened = self._gate.classify(snapshot, list(matched.values()))
        deliverable: dict[Key, AnnouncedPayment | Notice] = {
            item.row.key: item.payment for item in screened.clear
        }
        for row, notice in zip(notices, messages[len(settled) :], strict=True):
            if notice is not None:
                deliverable[row.key] = notice
        early_recalls = find_early_recalls(connection, deliverable)
        for key in early_recalls:
            del deliverable[key]
        has_backlog = sum(item.row.state is State.PENDING for item in settled) == DELIVERY_BATCH_MAX
        overdue = None
        if ledger_ms - self._last_cleanup_ms > CLEANUP_INTERVAL_MS and not has_backlog:
            overdue = _read_overdue_pending_keys(snapshot, ledger_ms - RETENTION_MARGIN_MS)
        fields = deliverable, screened, mismatches, disputed, ledger_ms, overdue
        credited = self._select_credited_keys(snapshot, screened.clear)
        return _Batch(*fields, unapplied, unanswered, early_recalls, credited)

    def _select_credited_keys(
        self, snapshot: ReadSnapshot, messages: list[InboundMessage]
    ) -> set[Key]:
        customers = self._own_accounts.select_others(
            snapshot, (item.payment.payee for item in messages)
        )
        return {item.row.key for item in messages if item.payment.payee in customers}

    async def _commit_batch(self, batch: _Batch) -> int:
        """Record a batch, and return how many messages it added to the outbox."""
        for payment in batch.mismatches:
            self._on_dispute(payment)
        for key in batch.unapplied:
            log.error("an instant payment was late or refused", payment=key.id.hex(), bank=key.bank)
            self.on_unapplied()
        if batch.early_recalls:
            await self._books.database.write_durably(self._withhold_recalls, batch.early_recalls)
        if batch.unanswered:
            await self._books.database.write_durably(self._await_proofs, batch.unanswered)
        if not (batch.deliverable or batch.screened.withheld or batch.disputed or batch.unapplied):
            return 0
        count = await self._deliver(batch, "received", batch.deliverable.keys() - batch.credited)
        if batch.credited:
            count += await self._deliver(batch, "credited", batch.credited)
        return count

    async def _deliver(self, batch: _Batch, kind: Kind, selection: set[Key]) -> int:
        """Record one kind of message in one transaction, and return the number of new entries.

        A folder gets its files immediately. Over HTTPS, screening ends when they are first offered.
        """
        messages = {key: item for key, item in batch.deliverable.items() if key in selection}
        clear = [item for item in batch.screened.clear if item.row.key in selection]
        is_immediate = self._outbox.folder is not None

        def record_batch(connection: Connection) -> list[OutboxEntry]:
            if kind == "received":  # the batch's first transaction
                interbank_store.mark_disputed(connection, batch.disputed)
                interbank_store.mark_unapplied(connection, batch.unapplied)
                self._gate.withhold(connection, batch.screened)
            states = interbank_store.lock_states(connection, list(messages))
            keys = [key for key in messages if states.get(key, State.QUEUED) is not State.QUEUED]
            if not is_immediate:
                interbank_store.mark_queued(connection, keys)
                keep_requests(connection, [message.request_key for message in clear])
            elif not self._gate.mark_delivered(connection, self._books, keys, clear):
                return []
            return [to_outbox_entry(key, kind) for key in keys]

        files = {
            to_outbox_entry(key).file_name: self._build_file(key, message, self._clock_ms())
            for key, message in messages.items()
            if is_immediate
        }
        return len(await self._outbox.add(kind, record_batch, files))

    def _await_proofs(self, connection: Connection, offers: Mapping[int, InboundMessage]) -> None:
        """Treat unanswered offers as lost. Without a screening request, a release by officers
        counts as a credit by hand, which a later proof does not repeat.
        """
        repeat_search(connection, min(offers))
        requests = {item.row.key: item.request_key for item in offers.values()}
        events = dict.fromkeys(requests, OfferOutcome.PAID_WITHOUT_ANSWER)
        keys = [item.key for item in offer_store.apply_events(connection, events, self._clock_ms())]
        interbank_store.mark_unapplied(connection, keys)
        delete_requests(connection, [requests[key] for key in keys])

    def _withhold_recalls(self, connection: Connection, recalls: Mapping[Key, bool]) -> None:
        """Postpone recalls, and end those whose payments will never be delivered."""
        keys = list(recalls)
        interbank_store.mark_withheld(connection, keys)
        interbank_store.extend_deadlines_to(connection, keys, self._clock_ms() + RECALL_RETRY_MS)
        interbank_store.mark_returned(connection, [key for key in keys if not recalls[key]])

    async def _delete_expired_messages(self, overdue: Sequence[Key], ledger_ms: int) -> None:
        """Delete the messages whose payments can no longer settle, except those in `overdue`."""
        write, cutoff_ms = self._books.database.write_durably, ledger_ms - RETENTION_MARGIN_MS
        await write(interbank_store.extend_deadlines_to, overdue, ledger_ms)
        kept = await self._books.run_query(self._gap_messages.find, cutoff_ms, RETENTION_MARGIN_MS)
        has_more = True
        while has_more:
            deleted_count = await write(interbank_store.delete_expired, cutoff_ms, kept)
            has_more = deleted_count == interbank_store.KEYS_PER_QUERY_MAX
        self._last_cleanup_ms = ledger_ms

    async def _offer_messages(self, entries: Sequence[OutboxEntry]) -> Contents:
        """Return the content of the outbox entries that screening does not withhold.

        A message counts as delivered from its first offer, because the hub may have booked it.
        """
        database = self._books.database
        keys = [interbank_store.decode_key(entry.source) for entry in entries]
        read_offer = partial(self._books.run_query, self._read_offer, keys)
        try:
            rows, messages, screened = await self._gate.read_current(read_offer)
        except Refused:  # the hub still gets its other entries
            return {}
        delivered = {row.key for row in rows if row.state is State.ENDED}
        if undelivered := [row.key for row in rows if row.key not in delivered]:
            delivered |= await database.write_durably(
                self._record_offer, undelivered, messages, screened
            )
        contents: dict[OutboxEntry, bytes | None] = {}
        for entry, key in zip(entries, keys, strict=True):
            if key not in messages:
                log.error("an incoming message is erased or corrupt", id=entry.id)
                contents[entry] = None
            elif key in delivered:
                contents[entry] = self._build_file(key, messages[key], entry.added_ms)
        return contents

    def _read_offer(
        self, snapshot: ReadSnapshot, keys: Sequence[Key]
    ) -> tuple[list[Row], dict[Key, AnnouncedPayment | Notice], ScreenedMessages]:
        """Return these rows, their readable messages, and the screening of the queued payments."""
        rows = list(interbank_store.fetch_rows(snapshot.connection, keys).values())
        decrypted = decrypt_intact(partial(interbank_store.decrypt_messages, self._vault), rows)
        payments = [
            InboundMessage(row, message)
            for row, message in decrypted
            if row.state is State.QUEUED and isinstance(message, AnnouncedPayment)
        ]
        messages = {row.key: message for row, message in decrypted if message is not None}
        return rows, messages, self._gate.classify(snapshot, payments)

    def _record_offer(
        self,
        connection: Connection,
        keys: Sequence[Key],
        messages: Mapping[Key, AnnouncedPayment | Notice],
        screened: ScreenedMessages,
    ) -> set[Key]:
        """Mark the queued messages that are still clear as delivered, and return their keys. The
        others leave the outbox until they are clear again.
        """
        self._gate.withhold(connection, screened)
        interbank_store.mark_unreadable(connection, [key for key in keys if key not in messages])
        states = interbank_store.lock_states(connection, keys)
        unqueued = [key for key in keys if states.get(key) is not State.QUEUED]
        rows = interbank_store.fetch_rows(connection, unqueued).values()
        withheld = [row.key for row in rows if row.state is State.WITHHELD]
        ids = (to_outbox_entry(key, kind).id for key in withheld for kind in INCOMING_KINDS)
        delete_entries(connection, ids)
        allowed = {message.row.key for message in screened.clear}
        allowed |= {key for key, message in messages.items() if isinstance(message, Notice)}
        offered = {key for key in allowed if states.get(key) is State.QUEUED}
        return (
            offered
            if self._gate.mark_delivered(connection, self._books, offered, screened.clear)
            else set()
        )

    def _build_file(self, key: Key, message: AnnouncedPayment | Notice, now_ms: int) -> bytes:
        """Return the file content that the bank's payment hub receives for a message."""
        header = header_from_wire(message.head, message.name)
        now = datetime.fromtimestamp(now_ms / 1000, UTC)
        document = message.document
        if isinstance(message, Notice):  # a recall that 0.4.0 first sent names all its payments
            document = narrow_recall(document, message.about) or document
        return build_forwarded_file(
            self._writer, document, header, now, response_message_id(key.raw, "got")
        )


def _matches_announcement(settled: SettledInboundPayment, message: AnnouncedPayment) -> bool:
    """Return whether a settled payment has the id, accounts, asset and amount that the sending bank
    announced beforehand.

    The announcement was checked against the message when it was received.
    """
    announced = message.payment, message.payer, message.payee, message.asset, message.amount_minor
    paid = settled.id, settled.payer, settled.payee, settled.asset, settled.amount_minor
    return announced == paid


def _check_offers(
    snapshot: ReadSnapshot, messages: Mapping[Key, InboundMessage], positions: Mapping[Key, int]
) -> tuple[list[Key], list[Key]]:
    """Return the `unapplied` and the `unanswered` offers among these settled messages."""
    keys = (
        key
        for key, (_, item, _) in messages.items()
        if is_instant_document(item.name, item.document)
    )
    offers = offer_store.fetch_offers(snapshot.connection, keys)
    breaches = offer_store.find_breaches(snapshot, {positions[key]: offers[key] for key in offers})
    unapplied = [key for key in offers if positions[key] in breaches]
    return unapplied, [key for key in offers.keys() - unapplied if offers[key].is_unanswered]


def to_outbox_entry(key: Key, kind: Kind = "received") -> OutboxEntry:
    """Return a message's entry, which is named after the payment id and the sending bank."""
    return OutboxEntry(kind, f"{key.id.hex()}-{key.bank}", key.raw)


def _read_settled_payments(snapshot: ReadSnapshot) -> list[SettledInboundPayment]:
    """Return settled payments whose messages await delivery."""
    tables = snapshot.tables
    dialect = snapshot.connection.dialect.name
    query = _select_settled_payments(tables.payments, tables.accounts, tables.assets, dialect)
    rows = snapshot.connection.execute(query, {"count": DELIVERY_BATCH_MAX}).all()
    return [
        SettledInboundPayment(decode_row(row), decode_position(row.position), *row[-5:])
        for row in rows
    ]


@lru_cache(maxsize=2)
def _select_settled_payments(
    table: Table, accounts: Table, assets: Table, dialect: str
) -> Select[*tuple[Any, ...]]:
    """Return the query for undelivered messages and their settled payments.

    A plain join may read every payment ever stored. Each database needs its own form of the join
    to look up the payments of one message at a time.
    """
    payer, payee = accounts.alias("payer"), accounts.alias("payee")
    committing = table.alias("committing")
    legs = select(committing).where(committing.c.request == PASSED.c.root).correlate(PASSED)
    payments: FromClause = table
    has_commitment: ColumnElement[bool] = true()
    if dialect == "sqlite":
        leg_keys = legs.with_only_columns(committing.c.position, committing.c.leg)
        has_commitment = tuple_(table.c.position, table.c.leg).in_(leg_keys)
    else:
        payments = legs.offset(0).lateral("legs")  # the offset keeps it from becoming a plain join
    is_not_clear = exists().where(
        REQUESTS.c.commitment == PASSED.c.root, REQUESTS.c.is_clear.is_not(True)
    )
    return (
        ROWS.add_columns(payments.c.position, payer.c.account, payee.c.account)
        .add_columns(assets.c.code, payments.c.amount_minor, payments.c.id)
        .join_from(PASSED, payments, has_commitment)
        .join(payer, payer.c.number == payments.c.payer)
        .join(payee, payee.c.number == payments.c.payee)
        .join(assets, assets.c.number == payments.c.asset)
        .where(
            *_IS_UNDELIVERED,
            (PASSED.c.state != int(State.WITHHELD)) | ~is_not_clear,
            PASSED.c.root != ZERO,
            # For a bare column, SQLite 3.54 would first index every payment by its status.
            payments.c.status + 0 == int(Status.SETTLED),
        )
        .order_by(PASSED.c.state)
        .limit(bindparam("count", DELIVERY_BATCH_MAX))
    )


def _read_overdue_pending_keys(snapshot: ReadSnapshot, before_ms: int) -> list[Key]:
    """Return the messages whose announced deadline has passed, but whose payment is still held or
    queued. One that was announced below protocol level 6 can outlast its announcement.
    """
    waits = snapshot.tables.waits.c
    pending = select(waits.request).where(waits.ended.is_(None), waits.request.is_not(None))
    overdue = select(PASSED.c.key).where(PASSED.c.until_ms < before_ms, PASSED.c.root.in_(pending))
    return [interbank_store.decode_key(key) for key in snapshot.connection.scalars(overdue)]
