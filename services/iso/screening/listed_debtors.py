"""Stops the payments of a debtor who has an uncleared hit in a rejected instant payment.

The hub learns of that failure before officers decide, and the debtor may retry immediately.
The debtor is identified by account, so that another spelling of the name does not get through.

The fraud service marks such a hit, so that the stop outlasts the loss of the message. For a hit
that an earlier release has recorded, the message tells.
"""

from collections.abc import Sequence
from hashlib import sha256
from typing import Final

from sqlalchemy import Connection, select

from tallystick.network.iso20022.messages import Message
from tallystick.services.compliance.screening.hits import IS_ACTIVE, ScreenedParty, load_hits
from tallystick.services.database.tables.gateway import MESSAGES
from tallystick.services.database.tables.screening import BLOCKED, HITS
from tallystick.services.iso.messages.instant_terms import is_instant
from tallystick.services.iso.screening.named_parties import extract_parties
from tallystick.services.iso.store import message_store
from tallystick.services.iso.store.withheld_rejections import IS_AWAITED
from tallystick.services.personal_data.vault import Vault

_HITS: Final = (
    select(BLOCKED.c.hit, BLOCKED.c.payment)
    .join(HITS, HITS.c.id == BLOCKED.c.hit)
    .join(MESSAGES, MESSAGES.c.key == BLOCKED.c.payment)
)
_ACTIVE_LINKS: Final = _HITS.where(IS_ACTIVE, HITS.c.stops_debtor.is_(None), ~IS_AWAITED)
_MARKED_HITS: Final = select(HITS.c.id).where(IS_ACTIVE, HITS.c.stops_debtor)

_Link = tuple[bytes, bytes | None]
"""A hit and the id of one of its payments, or None for a marked hit."""


class ListedDebtors:
    """Reads one bank's uncleared hits."""

    def __init__(self, vault: Vault, bank: int) -> None:
        self._vault, self._bank = vault, bank
        self._debtors: dict[_Link, bytes | None] = {}
        """The debtor whom each current link stops, if it stops one."""
        self.may_have_stops = False
        """Whether a gateway must look for stops although instant payments are disabled."""

    def detect_earlier_hits(self, connection: Connection) -> None:
        """Set `may_have_stops` at start-up. Decided hits count, as a restore can reopen them."""
        self.may_have_stops = any(
            connection.execute(query.limit(1)).first() for query in (_HITS, _MARKED_HITS)
        )

    def find_stopped(
        self, connection: Connection, payments: Sequence[tuple[message_store.MessageRow, Message]]
    ) -> set[int]:
        """Return the numbers of those of these messages whose debtor may not pay."""
        links: set[_Link] = {(row.hit, row.payment) for row in connection.execute(_ACTIVE_LINKS)}
        links.update((hit_id, None) for hit_id in connection.scalars(_MARKED_HITS))
        debtors = {link: debtor for link, debtor in self._debtors.items() if link in links}
        if new_links := links - debtors.keys():
            debtors |= self._resolve_links(connection, new_links)
        self._debtors = debtors
        if not (listed := set(filter(None, debtors.values()))):
            return set()
        return {row.number for row, message in payments if listed & _identify_debtors(message)}

    def _resolve_links(
        self, connection: Connection, links: set[_Link]
    ) -> dict[_Link, bytes | None]:
        hits = load_hits(connection, self._vault, self._bank, {hit_id for hit_id, _ in links})
        parties = {hit.id: _identify(hit.party) for hit in hits}
        rows = message_store.find_messages(connection, {id_ for _, id_ in links if id_})
        debtors = {
            row.key: _identify_debtors(message)
            for row, message in message_store.decrypt_intact_rows(self._vault, [*rows.values()])
            if message and is_instant(message)
        }
        stopped: dict[_Link, bytes | None] = dict.fromkeys(links)
        for hit_id, id_ in links:
            if id_ is None or parties.get(hit_id) in debtors.get(id_, ()):
                stopped[hit_id, id_] = parties.get(hit_id)
        return stopped


def _identify(party: ScreenedParty) -> bytes:
    return sha256((party.mark or party.identity[0]).encode()).digest()


def _identify_debtors(message: Message) -> set[bytes]:
    parties = extract_parties(message.canonical)
    return {_identify(party) for party in parties if "debtor" in party.role.split(", ")}
