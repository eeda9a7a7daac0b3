"""Detects settled incoming payments whose message is missing, and asks the payer's gateway for it.

A message is lost if the store is restored from a backup that was made before it arrived. The
payer's gateway sends it again with its original salt (`InterbankSender.resend`), so it matches the
commitment on the ledger and `inbound_delivery` delivers it as usual. A credit that still has no
message after a grace period gets a case (`cases.unlisted_hits`).

The position up to which payments have been checked is in the same store. A restore moves it back,
and a message that is erased later is not requested again. The search runs ahead of that position in
memory, which is valid only for the database server on which it started.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import structlog
from sqlalchemy import Connection, delete, insert, select, update

from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.network.proofs.uetr_ids import parse_uetr_id
from tallystick.network.wire.errors import Refused
from tallystick.services.compliance.cases.unlisted_hits import NO_MESSAGE_REASON, hold_credit
from tallystick.services.compliance.restores.reopening import (
    RESTORE_GRACE_MS,
    select_awaited_credits,
    select_lost_in_restore,
)
from tallystick.services.compliance.screening.credit_legs import (
    NO_MESSAGE,
    Credit,
    CreditLeg,
    build_credits,
    derive_hit_id,
    read_credit_legs,
    read_credit_page,
)
from tallystick.services.compliance.screening.hits import has_bank, load_hits
from tallystick.services.compliance.stops.orders import clear_hit
from tallystick.services.database.cursor import (
    first_block_position,
)
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.store.access_log import lock_access_log_head
from tallystick.services.database.tables.gateway import GATEWAY
from tallystick.services.database.tables.interbank import CHECKED_POSITION, HUB_CARDS
from tallystick.services.database.tables.ledger import id_suffix
from tallystick.services.database.tables.screening import BLOCKED, HITS
from tallystick.services.iso.delivery.sender import InterbankSender
from tallystick.services.iso.screening.returned_parties import lacks_original
from tallystick.services.iso.screening.unapplied_credits import (
    derive_received_key,
    select_without_message,
)
from tallystick.services.iso.store.interbank_store import Key, existing_keys
from tallystick.services.iso.store.offer_store import fetch_offers
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.batches import batched
from tallystick.services.sql.changes import FALLBACK_S, Topic
from tallystick.services.sql.server_identity import read_server_identity

POLL_INTERVAL_S: Final = 2.0
"""Interval between two searches for payments without a message."""
MISSING_MAX: Final = 100_000
"""The search pauses while this many messages are being requested."""
RETRY_MS: Final = 30_000
"""Longest delay before a message is requested again."""
GIVE_UP_MS: Final = 7 * 24 * 3_600_000
"""How long a running gateway requests a message at that rate."""
ORIGINAL_WAIT_MS: Final = RESTORE_GRACE_MS // 2
"""How long the request for a lost return waits for the hub to resend the original payment."""
CASE_RETRY_MS: Final = 600_000
"""Interval at which the messages of open cases are requested, whatever the earlier replies."""
FIRST_SEARCH_MS: Final = 24 * 3_600_000
"""How far back the search starts if the store has no position yet."""
SAVE_INTERVAL_MS: Final = 60_000
"""Interval at which the checked position is stored."""
BREACH_REASON: Final = (
    "This instant payment settled late, without acceptance, or not as offered, and may be "
    "unscreened. After a restore, check whether your payment hub has already booked it."
)

log = structlog.get_logger("iso")


@dataclass(slots=True)
class MissingMessage:
    """What remains to be done for a credit without a message."""

    detected_ms: int
    needs_case: bool
    retry_ms: int | None
    """When to request the message, or None if it cannot be expected."""


class LostMessages:
    """Recovers the lost messages of one bank. Use one per process."""

    def __init__(
        self,
        books: Books,
        vault: Vault,
        sender: InterbankSender,
        bank: int,
        grace_s: int,
        exempt_names: Sequence[str] = (),
        clock_ms: Callable[[], int] = unix_ms,
    ) -> None:
        self._books, self._vault, self._sender = books, vault, sender
        self._bank, self._clock_ms, self._started_ms = bank, clock_ms, clock_ms()
        self._grace_ms, self._exempt_names = grace_s * 1_000, exempt_names
        self._position: int | None = None
        """The ledger position up to which payments have been read."""
        self._missing: dict[CreditLeg, MissingMessage] = {}
        self._server = ""
        """The database server on which the search started."""
        self._saved_position = self._saved_ms = self._retried_ms = 0

    async def start(self) -> int:
        """Store and return where the search begins, so that reports know what is unchecked."""
        for name in self._exempt_names:
            if await self._books.find_bank(name) is None:
                log.warning("banks_without_messages names an unknown bank", name=name)
        server = await self._books.database.read(read_server_identity)
        if server != self._server:
            self._server, self._missing = server, {}
        since_ms = self._clock_ms() - FIRST_SEARCH_MS
        self._saved_position = position = await self._books.run_query(_starting_position, since_ms)
        await self._save(position, await self._find_exempt_banks())
        return position

    async def _save(self, position: int, exempt_banks: Sequence[int]) -> None:
        values = self._server, self._saved_position, position, exempt_banks, self._grace_ms
        await self._books.database.write(_save_position, *values)
        self._saved_position = position

    async def run(self) -> None:
        """Search and request until cancelled."""
        self._position, self._missing = None, {}  # another instance may have searched since
        changes = self._books.database.watch(Topic.LEDGER)
        while True:
            try:
                await self.recover()
            except (OperationalError, Refused) as error:
                log.debug("cannot search for lost messages; will retry", why=str(error))
            await changes.wait(0 if self._missing else FALLBACK_S, POLL_INTERVAL_S)

    async def recover(self) -> None:
        """Check the newly settled payments, request the missing messages, and open cases."""
        now_ms, exempt_banks = self._clock_ms(), await self._find_exempt_banks()
        if await self._books.database.read(self._must_restart):
            self._position = None
        self._position = position = await self.start() if self._position is None else self._position
        with suppress(Refused):  # a gap ahead must not delay the credits before it
            has_more = True
            while has_more and len(self._missing) < MISSING_MAX:
                legs, position, has_more = await self._books.run_query(self._read_page, position)
                for leg, can_request in legs.items():
                    needs_case = leg.payer_bank not in exempt_banks
                    missing = MissingMessage(now_ms, needs_case, 0 if can_request else None)
                    self._missing.setdefault(leg, missing)
                self._position = position
        await self._handle_missing(now_ms)
        if now_ms - self._saved_ms >= SAVE_INTERVAL_MS:
            position = min((leg.position - 1 for leg in self._missing), default=position)
            await self._save(position, exempt_banks)
            self._saved_ms = now_ms

    def _must_restart(self, connection: Connection) -> bool:
        """Return whether a failover, a restore or `repeat_search` has invalidated the progress."""
        is_other_server = read_server_identity(connection) != self._server
        return is_other_server or _read_position(connection) != self._saved_position

    async def _find_exempt_banks(self) -> list[int]:
        return [
            bank.id for name in self._exempt_names if (bank := await self._books.find_bank(name))
        ]

    async def _handle_missing(self, now_ms: int) -> None:
        books, overdue = self._books, set[CreditLeg]()
        due: dict[int, list[CreditLeg]] = defaultdict(list)
        early_returns = await self._find_early_returns(now_ms)
        for leg, message in self._missing.items():
            is_due = message.retry_ms is not None and message.retry_ms <= now_ms
            if is_due and leg not in early_returns:
                due[leg.payer_bank].append(leg)
            if message.needs_case and now_ms - message.detected_ms >= self._grace_ms:
                overdue.add(leg)
        if requested := [leg for leg in overdue if self._missing[leg].retry_ms is not None]:
            overdue -= await books.run_query(
                select_awaited_credits, self._bank, requested, self._started_ms, now_ms
            )
        overdue_positions = {leg.position for leg in overdue}
        for positions in batched(overdue_positions):
            for credit, reason in await books.run_query(self._read_overdue_credits, positions):
                await books.database.write_durably(
                    hold_credit, self._vault, credit, NO_MESSAGE, reason
                )
        await asyncio.gather(*(self._request(bank, legs, now_ms) for bank, legs in due.items()))
        for leg, message in list(self._missing.items()):
            message.needs_case &= leg.position not in overdue_positions
            if not message.needs_case and message.retry_ms is None:
                del self._missing[leg]
        hit_ids, unresolved = await books.run_query(self._check_open_hits)
        if hit_ids:
            await books.database.write_durably(self._clear_open_hits, hit_ids)
        if now_ms - self._retried_ms >= CASE_RETRY_MS:
            self._retried_ms, ids = now_ms, defaultdict[int, set[bytes]](set)
            for leg in unresolved - self._missing.keys():
                ids[leg.payer_bank].add(leg.id)
            await asyncio.gather(*(self._sender.request_resend(bank, [*ids[bank]]) for bank in ids))

    async def _find_early_returns(self, now_ms: int) -> set[CreditLeg]:
        """Return the lost returns whose original the hub has yet to resend after a restore. A
        return need not name any party, so it would become a hit if it arrived first.
        """

        def select_returns(snapshot: ReadSnapshot) -> set[CreditLeg]:
            return {
                leg
                for leg in select_lost_in_restore(snapshot, legs)
                if lacks_original(snapshot, self._vault, leg.payer_bank, leg.id)
            }

        legs = [
            leg
            for leg, message in self._missing.items()
            if now_ms - message.detected_ms < ORIGINAL_WAIT_MS
        ]
        return await self._books.run_query(select_returns) if legs else set()

    async def _request(self, bank: int, legs: Sequence[CreditLeg], now_ms: int) -> None:
        """Ask one bank for messages, and stop asking for those that have arrived or never will."""
        keys = list({derive_received_key(leg) for leg in legs})
        ids = [key.id for key in keys]
        replies = dict(zip(keys, await self._sender.request_resend(bank, ids), strict=True))
        arrived = await self._books.database.read(_find_stored_keys, keys)
        for leg in legs:
            message, reply = self._missing[leg], replies[derive_received_key(leg)]
            message.retry_ms = None
            if derive_received_key(leg) in arrived:
                log.info("recovered a lost message", payment=leg.id.hex(), bank=bank)
            elif reply.is_final or now_ms - message.detected_ms > GIVE_UP_MS:
                log.error(
                    "a settled payment has no message; ask the payer's bank for it",
                    payment=leg.id.hex(),
                    bank=bank,
                    why=reply.message,
                )
            else:
                message.retry_ms = now_ms + min(RETRY_MS, now_ms - message.detected_ms)

    def _read_page(
        self, snapshot: ReadSnapshot, after: int
    ) -> tuple[dict[CreditLeg, bool], int, bool]:
        """Return the next credits without a message, each with whether it can be requested, the
        position to continue from, and whether more may follow.
        """
        legs, last, has_more = read_credit_page(snapshot, self._bank, after)
        if not (legs := select_without_message(snapshot, self._vault, legs)):
            return {}, last, has_more
        peers = set(snapshot.connection.scalars(select(HUB_CARDS.c.bank)))
        offers = fetch_offers(snapshot.connection, map(derive_received_key, legs))
        decided = {key for key, offer in offers.items() if not offer.is_unanswered}
        lost = {leg for leg in legs if leg.commitment and derive_received_key(leg) not in decided}
        return {leg: leg in lost and leg.payer_bank in peers for leg in legs}, last, has_more

    def _read_overdue_credits(
        self, snapshot: ReadSnapshot, positions: Sequence[int]
    ) -> list[tuple[Credit, str]]:
        is_overdue = snapshot.tables.payments.c.position.in_(positions)
        legs = read_credit_legs(snapshot, self._bank, is_overdue)
        legs = select_without_message(snapshot, self._vault, legs)
        offers = fetch_offers(snapshot.connection, map(derive_received_key, legs))
        offered = {leg.position for leg in legs if derive_received_key(leg) in offers}
        return [
            (credit, BREACH_REASON if credit.position in offered else NO_MESSAGE_REASON)
            for credit in build_credits(snapshot, self._bank, legs, self._clock_ms())
        ]

    def _check_open_hits(self, snapshot: ReadSnapshot) -> tuple[list[bytes], set[CreditLeg]]:
        """Return the open hits whose messages have arrived since, and the credits without one."""
        query = select(BLOCKED.c.hit, BLOCKED.c.digest).join(HITS, HITS.c.id == BLOCKED.c.hit)
        query = query.filter_by(state="open", is_dormant=None).where(has_bank(self._bank))
        rows = snapshot.connection.execute(query).all()
        payments, hit_ids, unresolved = snapshot.tables.payments.c, [], set[CreditLeg]()
        for batch in batched(
            row for row in rows if row.hit == derive_hit_id(NO_MESSAGE, row.digest)
        ):
            is_held = payments.digest_end.in_([id_suffix(row.digest) for row in batch])
            legs = read_credit_legs(snapshot, self._bank, is_held & payments.request.is_not(None))
            missing = {leg.position for leg in select_without_message(snapshot, self._vault, legs)}
            stored = _find_stored_keys(snapshot.connection, list(map(derive_received_key, legs)))
            unresolved.update(leg for leg in legs if derive_received_key(leg) not in stored)
            legs = [leg for leg in legs if leg.position not in missing and parse_uetr_id(leg.id)]
            resolved = build_credits(snapshot, self._bank, legs, 0)
            hit_ids += [derive_hit_id(NO_MESSAGE, credit.blocked.digest) for credit in resolved]
        return hit_ids, unresolved

    def _clear_open_hits(self, connection: Connection, hit_ids: Sequence[bytes]) -> None:
        """The amounts stay blocked until the fraud service has found their messages clear."""
        lock_access_log_head(connection, self._bank)
        for hit in load_hits(connection, self._vault, self._bank, hit_ids):
            if hit.state == "open":
                clear_hit(connection, self._bank, hit.id.hex(), self._clock_ms())


def repeat_search(connection: Connection, position: int) -> None:
    """Have a payment checked again, which the running search may have passed before a failover."""
    connection.execute(select(GATEWAY.c.number).with_for_update())
    if (stored := _read_position(connection)) is not None:  # the search notices only a change
        connection.execute(update(CHECKED_POSITION).values(position=min(stored, position) - 1))


def _find_stored_keys(connection: Connection, keys: Sequence[Key]) -> set[Key]:
    """Return the messages that are on record, except offers whose answer is not."""
    offers = fetch_offers(connection, keys)
    unanswered = {key for key, offer in offers.items() if offer.is_unanswered}
    return {*existing_keys(connection, keys), *offers} - unanswered


def _read_position(connection: Connection) -> int | None:
    position: int | None = connection.scalar(select(CHECKED_POSITION.c.position))
    return position


def _starting_position(snapshot: ReadSnapshot, since_ms: int) -> int:
    """Return the stored position, or else the one before the first block since `since_ms`."""
    connection, blocks = snapshot.connection, snapshot.tables.blocks.c
    if (position := _read_position(connection)) is not None:
        return position
    heights = select(blocks.height).where(blocks.time_ms >= since_ms)
    height = connection.scalar(heights.order_by(blocks.time_ms, blocks.height).limit(1))
    return first_block_position(snapshot.as_of.height + 1 if height is None else height) - 1


def _save_position(
    connection: Connection,
    server: str,
    previous: int,
    position: int,
    exempt_banks: Sequence[int],
    grace_ms: int,
) -> None:
    if read_server_identity(connection) != server:
        raise OperationalError("the database has failed over during the search")
    connection.execute(select(GATEWAY.c.number).with_for_update())  # one writer at a time
    if (stored := _read_position(connection)) is not None and stored != previous:
        position = stored
    connection.execute(delete(CHECKED_POSITION))
    connection.execute(
        insert(CHECKED_POSITION).values(grace_ms=grace_ms),
        {"position": position, "exempt_banks": " ".join(map(str, exempt_banks))},
    )
