"""Keeps an incoming message from the payment hub until the fraud service has found it clear.

The gateway learns only whether it may deliver a message. One that is not screened yet looks the
same as one that a hit holds back. `services.fraud.screening.incoming_payments` is the other side.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import NamedTuple

from sqlalchemy import Connection, select, update

from tallystick.services.books.compliance.screening.hits import holds_back_hits
from tallystick.services.books.compliance.screening.lists import read_current_digest
from tallystick.services.books.compliance.screening.requests import (
    FOREVER_MS,
    ScreeningRequest,
    add_requests,
    delete_requests,
    inbound_message_key,
)
from tallystick.services.books.compliance.screening.stopped_payments import find_stopped_payments
from tallystick.services.books.compliance.screening.tables import REQUESTS
from tallystick.services.db.connections import Database
from tallystick.services.iso.interbank.envelope import AnnouncedPayment
from tallystick.services.iso.screening.named_parties import extract_parties
from tallystick.services.iso.store import interbank_store
from tallystick.services.iso.store.interbank_store import Key, Row, State
from tallystick.services.iso.store.interbank_tables import PASSED
from tallystick.services.personal_data.person_keys import batched
from tallystick.services.personal_data.vault import Vault


class InboundMessage(NamedTuple):
    """A received payment message, with its row."""

    row: Row
    payment: AnnouncedPayment

    @property
    def request_key(self) -> bytes:
        """The key of its screening request."""
        return inbound_message_key(self.payment.payer, self.payment.payment)


class DeliveryGate:
    """Has one bank's incoming messages screened, and withholds those that are not clear."""

    def __init__(self, database: Database, vault: Vault, bank: int, is_enabled: bool) -> None:
        """Without `is_enabled`, only the messages whose screening has begun are withheld."""
        self._database = database
        self._vault = vault
        self._bank = bank
        self._is_enabled = is_enabled

    async def request_screening(self, messages: Sequence[InboundMessage]) -> None:
        """Have newly stored messages screened while their payments are on the way."""
        if self._is_enabled and messages:
            await self._add_requests(messages, self._database.write)

    async def select_screened(
        self, messages: Sequence[InboundMessage]
    ) -> tuple[list[InboundMessage], list[InboundMessage]]:
        """Withhold those of these settled payments' messages that are not clear. Return those that
        are clear, and those that need no screening before delivery.
        """
        if not messages:
            return [], []
        results = await self._database.read(self._read_results, messages)
        clear, exempt, withheld = [], [], []
        for message in messages:
            is_clear = results.get(message.request_key)
            if is_clear:
                clear.append(message)
            elif is_clear is None and not (self._is_enabled or message.row.state is State.WITHHELD):
                exempt.append(message)
            else:
                withheld.append(message)
        if withheld:
            returned = await self._database.read(self._find_returned, withheld)
            unscreened = [item for item in withheld if item.request_key not in results]
            await self._add_requests(
                [item for item in unscreened if item not in returned], self._database.write_durably
            )
            await self._database.write_durably(_withhold_messages, withheld, returned)
        return clear, exempt

    def end_screening(self, connection: Connection, messages: Sequence[InboundMessage]) -> bool:
        """Delete the requests of messages that this transaction delivers. Return False instead if
        one of them is no longer clear, because the lists or the hits have changed.
        """
        if messages:
            results = self._read_results(connection, messages, should_lock=True)
            if not all(results.get(message.request_key) for message in messages):
                return False
            delete_requests(connection, [message.request_key for message in messages])
            interbank_store.mark_screened(connection, [message.row.key for message in messages])
        return True

    def _read_results(
        self, connection: Connection, messages: Sequence[InboundMessage], should_lock: bool = False
    ) -> dict[bytes, bool]:
        """Return whether each message that has a request may be delivered, by the request's key."""
        query = select(REQUESTS.c.key, REQUESTS.c.commitment, REQUESTS.c.lists, REQUESTS.c.is_clear)
        query = query.with_for_update() if should_lock else query
        commitments = {message.request_key: message.row.root for message in messages}
        rows = [
            row
            for keys in batched(commitments)
            for row in connection.execute(query.where(REQUESTS.c.key.in_(keys)))
            if row.commitment == commitments[row.key]
        ]
        digest = read_current_digest(connection, self._bank) if rows else None
        return {row.key: bool(row.is_clear and row.lists == digest) for row in rows}

    def _find_returned(
        self, connection: Connection, messages: Sequence[InboundMessage]
    ) -> list[InboundMessage]:
        ids = (message.payment.payment for message in messages)
        stopped = find_stopped_payments(connection, self._bank, ids)
        returned = {key for key, payment in stopped.items() if payment.state == "returned"}
        return [item for item in messages if (item.payment.payer, item.payment.payment) in returned]

    async def _add_requests(
        self, messages: Sequence[InboundMessage], write: Callable[..., Awaitable[None]]
    ) -> None:
        """Store requests. One that a power failure loses is stored again at settlement."""
        if messages:
            requests = await asyncio.to_thread(list, map(self._build_request, messages))
            await write(add_requests, self._vault, requests)

    def _build_request(self, message: InboundMessage) -> ScreeningRequest:
        return ScreeningRequest(
            key=message.request_key,
            bank=self._bank,
            account=message.payment.payee,
            position=None,
            until_ms=message.payment.until_ms,
            people=message.row.people,
            parties=extract_parties(message.payment.document),
            commitment=message.row.root,
        )


def find_withheld(connection: Connection, bank: int, keys: Collection[Key]) -> dict[Key, bool]:
    """Return the received messages that screening keeps from the payment hub, each with whether it
    will probably be delivered in a moment.
    """
    if not keys:
        return {}
    digest = read_current_digest(connection, bank)
    is_clear = REQUESTS.c.is_clear.is_(True) & REQUESTS.c.lists.is_not_distinct_from(digest)
    is_stopped_in_outbox = (PASSED.c.state == int(State.QUEUED)) & ~is_clear
    states = [State.WITHHELD]
    if holds_back_hits(connection, bank):
        states += [State.WAITS, State.DISPUTED]
    else:
        is_stopped_in_outbox &= REQUESTS.c.key.is_not(None)
    query = (
        select(PASSED.c.key, PASSED.c.until_ms, PASSED.c.state)
        .add_columns(REQUESTS.c.position, REQUESTS.c.is_clear)
        .outerjoin(REQUESTS, REQUESTS.c.commitment == PASSED.c.root)
        .where(PASSED.c.state.in_([int(state) for state in states]) | is_stopped_in_outbox)
    )
    return {
        interbank_store.decode_key(row.key): (
            (row.position is None or bool(row.is_clear))
            and row.until_ms is not None
            and row.state != State.DISPUTED
        )
        for batch in batched(key.raw for key in keys)
        for row in connection.execute(query.where(PASSED.c.key.in_(batch)))
    }


def is_return_allowed(connection: Connection, bank: int, key: Key, payer: bytes) -> bool:
    """Return whether a received payment is not held back, or officers have ordered its return."""
    payment = find_stopped_payments(connection, bank, [key.id]).get((payer, key.id))
    if payment is not None:
        return payment.state not in ("held", "returning")
    return not find_withheld(connection, bank, [key])


def _withhold_messages(
    connection: Connection, messages: Sequence[InboundMessage], returned: Sequence[InboundMessage]
) -> None:
    """Keep these messages and their requests beyond their deadlines. A returned one is final."""
    states = interbank_store.lock_states(connection, [message.row.key for message in messages])
    interbank_store.mark_withheld(connection, list(states))
    interbank_store.mark_returned(connection, [message.row.key for message in returned])
    keep_requests(connection, [message for message in messages if message.row.key in states])
    # Another instance has delivered these in the meantime.
    delete_requests(
        connection, [item.request_key for item in messages if item.row.key not in states]
    )


def keep_requests(connection: Connection, messages: Sequence[InboundMessage]) -> None:
    """Keep the requests of undelivered messages from expiring, so that a hit can withhold them."""
    for keys in batched(message.request_key for message in messages):
        statement = update(REQUESTS).where(REQUESTS.c.key.in_(keys))
        connection.execute(statement.values(until_ms=FOREVER_MS))
