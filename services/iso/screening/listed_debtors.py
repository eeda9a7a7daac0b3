"""Stops the payments of a debtor who has an open hit in a rejected instant payment.

The hub learns of that failure before officers decide, and the debtor may retry immediately.
The debtor is identified by account, so that another spelling of the name does not get through.
"""

from collections.abc import Sequence
from typing import Final

from sqlalchemy import Connection, select

from tallystick.network.iso20022.messages import Message
from tallystick.services.compliance.screening.hits import ScreenedParty, load_hits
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
_OPEN_HITS: Final = _HITS.where(HITS.c.state == "open", ~IS_AWAITED)


class ListedDebtors:
    """Reads one bank's open hits."""

    def __init__(self, vault: Vault, bank: int) -> None:
        self._vault, self._bank = vault, bank
        self._unrelated: set[tuple[bytes, bytes]] = set()
        """The pairs of an open hit and a payment that are known to stop no debtor."""
        self.may_have_stops = False
        """Whether a gateway must look for stops although instant payments are disabled."""

    def detect_earlier_hits(self, connection: Connection) -> None:
        """Set `may_have_stops` at start-up. Decided hits count, as a restore can reopen them."""
        self.may_have_stops = connection.execute(_HITS.limit(1)).first() is not None

    def find_stopped(
        self, connection: Connection, payments: Sequence[tuple[message_store.MessageRow, Message]]
    ) -> set[int]:
        """Return the numbers of those of these messages whose debtor may not pay."""
        links = {(row.hit, row.payment) for row in connection.execute(_OPEN_HITS)}
        unrelated = self._unrelated & links
        if not (links := links - unrelated):
            return set()
        hits = load_hits(connection, self._vault, self._bank, {hit_id for hit_id, _ in links})
        parties = {hit.id: _identify(hit.party) for hit in hits}
        rows = message_store.find_messages(connection, {id_ for _, id_ in links})
        debtors = {
            row.key: _identify_debtors(message)
            for row, message in message_store.decrypt_intact_rows(self._vault, [*rows.values()])
            if message and is_instant(message)
        }
        related = {(hit, id_) for hit, id_ in links if parties.get(hit) in debtors.get(id_, ())}
        self._unrelated = unrelated | (links - related)
        listed = {parties[hit] for hit, _ in related}
        return {row.number for row, message in payments if listed & _identify_debtors(message)}


def _identify(party: ScreenedParty) -> str:
    return party.mark or party.identity[0]


def _identify_debtors(message: Message) -> set[str]:
    parties = extract_parties(message.canonical)
    return {_identify(party) for party in parties if "debtor" in party.role.split(", ")}
