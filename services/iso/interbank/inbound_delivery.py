"""Delivers an incoming message to the bank's payment hub once its payment has settled.

The payment is identified on the ledger by the message commitment that it carries, and must match
the message. A message is deleted when its payment can no longer settle. `receiver` accepts the
messages, and `network.iso20022.status_writer` formats the files.
"""

import asyncio
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from datetime import UTC, datetime
from typing import Final, NamedTuple, Protocol

import structlog
from sqlalchemy import Connection, select

from tallystick.common.clock import unix_ms
from tallystick.network.iso20022.status_writer import Writer, forwarded_file
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.services.books.cursor import Place, place_at
from tallystick.services.books.read_snapshot import Books, ReadSnapshot
from tallystick.services.books.store.screening_requests import incoming_key
from tallystick.services.iso.interbank import store
from tallystick.services.iso.interbank.app_header import header_from
from tallystick.services.iso.interbank.envelope import AnnouncedPayment, Notice
from tallystick.services.iso.interbank.store import Key, Row, State, row_of
from tallystick.services.iso.interbank.tables import PASSED
from tallystick.services.iso.message_ids import response_message_id
from tallystick.services.iso.screening import MessageScreening, MessageToScreen
from tallystick.services.personal_data.vault import Vault

DELIVERY_BATCH_MAX: Final = 500
"""Maximum number of messages delivered in one pass."""
EVERY_S: Final = 0.5
"""Interval between two polls for settled payments."""
AFTER_FAULT_S: Final = 5.0
MARGIN_MS: Final = 3_600_000
"""How long a message is kept after its payment's deadline, measured in ledger time."""
FORGET_EVERY_MS: Final = 60_000

log = structlog.get_logger("iso")


class DeliveryFolder(Protocol):
    """The folder from which the bank's payment hub collects messages. `AtomicFolder` implements
    it.
    """

    def stage(self, files: Mapping[str, bytes]) -> None: ...
    def publish(self, names: Sequence[str]) -> None: ...
    def discard_all_but(self, names: Collection[str]) -> None: ...


class SettledInboundPayment(NamedTuple):
    """A settled incoming payment, paired with the stored ISO 20022 message whose hash it
    carries.
    """

    row: Row
    place: Place
    payer: bytes
    payee: bytes
    asset: str
    amount_minor: int
    id: bytes


Dispute = Callable[[SettledInboundPayment], None]
"""Callback for a settled payment that does not match the message it commits to."""


class InboundDelivery:
    """Polls for settled incoming payments and delivers their messages. Use one per process."""

    def __init__(
        self,
        books: Books,
        vault: Vault,
        folder: DeliveryFolder,
        by: Writer,
        dispute: Dispute,
        clock_ms: Callable[[], int] = unix_ms,
        screening: MessageScreening | None = None,
    ) -> None:
        """Set up the delivery of incoming messages to the bank's payment hub.

        `by` identifies this bank in the headers of delivered messages.
        """
        self._books = books
        self._vault = vault
        self._folder = folder
        self._by = by
        self._dispute = dispute
        self._clock_ms = clock_ms
        self._screening = screening
        self.delivered = 0
        """The number of messages delivered since startup."""
        self._is_sure = False
        """True if no recorded file can be left in the staging folder."""
        self._is_first = True
        """True until this process has cleared the staging folder."""
        self._forgotten_ms = 0
        """The ledger time at which expired messages were last deleted."""

    async def run(self) -> None:
        """Poll and deliver until cancelled."""
        while True:
            began_s = time.monotonic()
            try:
                if await self.look() == DELIVERY_BATCH_MAX:
                    continue
                pause_s = max(EVERY_S, time.monotonic() - began_s)
            except (OperationalError, Refused, OSError) as error:
                pause_s = AFTER_FAULT_S
                log.warning(
                    "cannot deliver the messages of settled payments; will retry", why=str(error)
                )
            await asyncio.sleep(pause_s)

    async def look(self) -> int:
        """Deliver the messages of up to `DELIVERY_BATCH_MAX` settled payments, and return their
        count.

        Also delivers pending notices, and deletes messages whose payments can no longer settle.
        """
        database = self._books.database
        if not self._is_sure:
            await self._publish(await database.read(_ready))
            self._is_sure = True
        if self._is_first:
            # Unrecorded files of a previous process are regenerated, unless a data subject was
            # erased.
            await asyncio.to_thread(self._folder.discard_all_but, ())
            self._is_first = False
        settled, ledger_ms, overdue = await self._books.ask(self._ledger_state)
        notices = [*await database.read(_notices)]
        messages = await asyncio.to_thread(
            store.unsealed, self._vault, [*(each.row for each in settled), *notices]
        )
        files: dict[Key, bytes] = {}
        others: list[Key] = []
        to_screen = []
        for each, message in zip(settled, messages, strict=False):
            if isinstance(message, AnnouncedPayment) and _matches_announcement(each, message):
                files[each.row.key] = self._file(each.row.key, message)
                to_screen.append(_to_screen(each, message))
            elif each.row.state != State.DISPUTED:
                others.append(each.row.key)
                self._dispute(each)
        for row, notice in zip(notices, messages[len(settled) :], strict=True):
            if notice is not None:
                files[row.key] = self._file(row.key, notice)
        if others:
            await database.keep(store.dispute, [key for key in others if key not in files])
        if self._screening is not None:
            await self._screening.request(to_screen)
        if files:
            named = {_name(key): content for key, content in files.items()}
            await asyncio.to_thread(self._folder.stage, named)
            self._is_sure = False
            await database.keep(store.ready, list(files))
            await self._publish(list(files))
            self._is_sure = True
        if overdue is not None:
            await database.keep(store.prolong, overdue, ledger_ms)
            while await database.keep(store.forget, ledger_ms - MARGIN_MS) == store.TOGETHER_MAX:
                pass
            self._forgotten_ms = ledger_ms
        return len(files)

    def _ledger_state(
        self, look: ReadSnapshot
    ) -> tuple[list[SettledInboundPayment], int, list[Key] | None]:
        """Return the payments to deliver, the ledger time, and the overdue messages to keep.

        The last is None if no message may be deleted now. That includes the time during which a
        backlog is delivered, because its messages can be past their deadlines.
        """
        settled, ledger_ms = _settled(look)
        undelivered = sum(each.row.state is State.WAITS for each in settled)
        if undelivered == DELIVERY_BATCH_MAX or ledger_ms - self._forgotten_ms <= FORGET_EVERY_MS:
            return settled, ledger_ms, None
        return settled, ledger_ms, _still_pending(look, ledger_ms - MARGIN_MS)

    def _file(self, key: Key, message: AnnouncedPayment | Notice) -> bytes:
        """Return the file content that the bank's payment hub receives for a message."""
        header = header_from(message.head, message.name)
        now = datetime.fromtimestamp(self._clock_ms() / 1000, UTC)
        return forwarded_file(
            self._by, message.document, header, now, response_message_id(key.raw, "got")
        )

    async def _publish(self, keys: Sequence[Key]) -> None:
        if keys:
            await asyncio.to_thread(self._folder.publish, [_name(key) for key in keys])
            await self._books.database.keep(store.end, keys)
            self.delivered += len(keys)


def _matches_announcement(settled: SettledInboundPayment, message: AnnouncedPayment) -> bool:
    """Return whether a settled payment has the id, accounts, asset and amount that the sending bank
    announced beforehand.

    The announcement was checked against the message when it was received.
    """
    announced = message.payment, message.payer, message.payee, message.asset, message.amount_minor
    paid = settled.id, settled.payer, settled.payee, settled.asset, settled.amount_minor
    return announced == paid


def _to_screen(settled: SettledInboundPayment, message: AnnouncedPayment) -> MessageToScreen:
    position = settled.place.position
    key = incoming_key(position)
    return MessageToScreen(message.document, settled.row.people, key, settled.payee, position)


def _name(key: Key) -> str:
    """Return a message's file name, made of the payment id and the sending bank's number."""
    return f"{key.id.hex()}-{key.bank}.xml"


def _settled(look: ReadSnapshot) -> tuple[list[SettledInboundPayment], int]:
    """Return settled payments whose messages await delivery, and the latest indexed block's
    time.
    """
    payments, accounts, assets = look.tables.payments.c, look.tables.accounts, look.tables.assets.c
    payer, payee = accounts.alias("payer"), accounts.alias("payee")
    waits = (
        PASSED.c.until_ms.is_not(None),
        PASSED.c.state != int(State.READY),
        PASSED.c.root != ZERO,
    )
    found = look.connection.execute(
        select(
            PASSED,
            payments.position,
            payments.id,
            payments.amount_minor,
            payer.c.account.label("payer"),
            payee.c.account.label("payee"),
            assets.code,
        )
        .join(look.tables.payments, payments.request == PASSED.c.root)
        .join(payer, payer.c.number == payments.payer)
        .join(payee, payee.c.number == payments.payee)
        .join(look.tables.assets, assets.number == payments.asset)
        .where(*waits, payments.status == int(Status.SETTLED))
        .order_by(PASSED.c.state)
        .limit(DELIVERY_BATCH_MAX)
    )
    settled = [
        SettledInboundPayment(row_of(row), place_at(row.position), row.payer, row.payee, row.code, row.amount_minor, row.id)
        for row in found
    ]  # fmt: skip
    return settled, look.as_of.time_ms


def _still_pending(look: ReadSnapshot, before_ms: int) -> list[Key]:
    """Return the messages whose announced deadline has passed, but whose payment is still held or
    queued. A payment that was signed after a protocol upgrade can outlast its announcement.
    """
    waits = look.tables.waits.c
    pending = select(waits.request).where(waits.ended.is_(None), waits.request.is_not(None))
    late = select(PASSED.c.key).where(PASSED.c.until_ms < before_ms, PASSED.c.root.in_(pending))
    return [store.key_from(key) for key in look.connection.scalars(late)]


def _ready(connection: Connection) -> list[Key]:
    """Return the keys of messages whose files were written to the staging folder but may not have
    been moved to the output folder yet.
    """
    staged = PASSED.c.until_ms.is_not(None), PASSED.c.state == int(State.READY)
    return [store.key_from(key) for key in connection.scalars(select(PASSED.c.key).where(*staged))]


def _notices(connection: Connection) -> list[Row]:
    """Return the undelivered non-payment messages, such as recalls. These can be delivered without
    waiting for a payment to settle.
    """
    waits = (
        PASSED.c.until_ms.is_not(None),
        PASSED.c.state == int(State.WAITS),
        PASSED.c.root == ZERO,
    )
    found = connection.execute(select(PASSED).where(*waits).limit(DELIVERY_BATCH_MAX))
    return [row_of(row) for row in found]
