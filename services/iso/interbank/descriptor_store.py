"""The cards of other banks' hubs: of each bank the newest that was ever seen, and the address that somebody of our bank has agreed to.

A bank's hub sends its card with everything that it sends, so new keys are known by themselves. A new address is not: before anything is sent
there, a person hands in the card (`tallystick iso trust`), or any bank could have our hub call any machine.
"""

import time
from collections.abc import Callable
from datetime import UTC, datetime

from sqlalchemy import Connection, delete, insert, select

from tallystick.network.wire.eip712 import Digester
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.database import Database
from tallystick.services.iso.interbank.gateway_descriptor import CARD, Card, check_card
from tallystick.services.iso.interbank.root_keys import Roots
from tallystick.services.iso.interbank.tables import HUB_CARDS


def now_ms() -> int:
    return time.time_ns() // 1_000_000


class Cards:
    """The cards that our hub knows."""

    def __init__(
        self,
        database: Database,
        digester: Digester,
        roots: Roots,
        clock_ms: Callable[[], int] = now_ms,
    ) -> None:
        self._database = database
        self.digester = digester
        self.roots = roots
        self._clock_ms = clock_ms
        self._newest: dict[int, int] = {}
        """Bank → when the newest card was made that this process has seen."""

    async def check(self, card: Card) -> None:
        """`Refused` unless the bank's root account has signed the card with the keys that it has today."""
        keys, threshold = await self.roots.of(card.bank)
        check_card(card, self.digester, keys, threshold, self._clock_ms())

    async def know(self, card: Card) -> None:
        """Take a card that a person hands in, and agree to its address. `Refused` if it does not count or is older than the known one."""
        await self.check(card)
        await self._database.keep(_keep, card, True)

    async def meet(self, card: Card) -> None:
        """Take a card that came with something. `Refused` if it does not count, or if the bank has a newer one."""
        await self.check(card)
        if self._newest.get(card.bank) != card.made_ms:
            await self._database.keep(_keep, card, False)
            self._newest[card.bank] = card.made_ms

    async def to_call(self, bank: int) -> Card:
        """The card by which a bank's hub is called. `Refused(NOT_FOUND)` if there is none, or if nobody has agreed to its address."""
        found = await self._database.read(_known, bank)
        if found is None:
            raise Refused(
                RejectReason.NOT_FOUND,
                f"the hub of bank {bank} is not known: ask that bank for its card, then `tallystick iso trust FILE`",
            )
        card, agreed = found
        if card.url != agreed:
            raise Refused(
                RejectReason.NOT_FOUND,
                f"the hub of bank {bank} says that it is at {card.url} now: compare that with its bank, then `tallystick iso trust FILE`",
            )
        await self.check(card)
        return card


def _known(connection: Connection, bank: int) -> tuple[Card, str] | None:
    row = connection.execute(
        select(HUB_CARDS.c.card, HUB_CARDS.c.url).where(HUB_CARDS.c.bank == bank)
    ).one_or_none()
    return None if row is None else (CARD.decode(row.card), row.url)


def _keep(connection: Connection, card: Card, agreed: bool) -> None:
    """Put the card in the place of an older one."""
    before = _known(connection, card.bank)
    url = card.url if agreed else ""
    if before is not None:
        known, known_url = before
        if known.made_ms > card.made_ms:
            made = datetime.fromtimestamp(known.made_ms / 1000, UTC).strftime("%Y-%m-%d %H:%M:%SZ")
            raise Refused(
                RejectReason.BAD_KEY,
                f"bank {card.bank} has a newer card, made {made}: this one counts no more",
            )
        if known.made_ms == card.made_ms and known.fingerprint != card.fingerprint:
            raise Refused(
                RejectReason.BAD_KEY,
                f"bank {card.bank} has another card of the same moment: ask it for a new one",
            )
        if known == card and (not agreed or known_url == url):
            return
        url = url or known_url
    connection.execute(delete(HUB_CARDS).where(HUB_CARDS.c.bank == card.bank))
    row = {"bank": card.bank, "made_ms": card.made_ms, "card": CARD.encode(card), "url": url}
    connection.execute(insert(HUB_CARDS), row)
