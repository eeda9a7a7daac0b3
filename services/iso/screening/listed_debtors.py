"""Stops the payments of a debtor who has an uncleared hit in a rejected instant payment.

The hub learns of that failure before officers decide, and the debtor may retry immediately.
The debtor is identified by account, so that another spelling of the name does not get through.

The fraud service marks such a hit, so that the stop outlasts the loss of the message. For a hit
that an earlier release has recorded, the message tells.

Hits are looked up by debtor, because a restore reopens every hit that was ever cleared. A hit is
stored under the person who has its party's identifier (`hits.add_hit`).
"""

from collections.abc import Collection, Sequence
from hashlib import sha256
from threading import Lock
from typing import Final

from sqlalchemy import Connection, select

from tallystick.common.bounded_cache import BoundedCache
from tallystick.common.clock import unix_ms
from tallystick.network.iso20022.messages import Message
from tallystick.services.compliance.restores.dormant_hits import wake_hits
from tallystick.services.compliance.screening.hits import ScreenedParty, load_hits
from tallystick.services.database.tables.gateway import MESSAGES
from tallystick.services.database.tables.screening import BLOCKED, HITS
from tallystick.services.iso.messages.instant_terms import is_instant
from tallystick.services.iso.screening.named_parties import extract_parties
from tallystick.services.iso.store import message_store
from tallystick.services.iso.store.withheld_rejections import IS_AWAITED
from tallystick.services.personal_data.identifiers import name_identifier
from tallystick.services.personal_data.person_keys import KEY_LIST, MARKS, PEOPLE
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.batches import batched
from tallystick.services.sql.connections import Database

CACHED_PAYMENTS_MAX: Final = 20_000
"""Number of payments with an unmarked hit whose message need not be decrypted again."""

_LINKS: Final = select(BLOCKED.c.hit, BLOCKED.c.payment).join(
    MESSAGES, MESSAGES.c.key == BLOCKED.c.payment
)
_ANSWERED_LINKS: Final = _LINKS.where(BLOCKED.c.hit.in_(KEY_LIST), ~IS_AWAITED)
_MARKED_HITS: Final = select(HITS.c.id).where(HITS.c.stops_debtor)
_UNCLEARED_HITS: Final = select(*HITS.c["id", "stops_debtor", "is_dormant"]).where(
    HITS.c.person.in_(KEY_LIST), HITS.c.state != "cleared"
)
_LINKED: Final = PEOPLE.alias("linked")
_PERSON_IDS: Final = (
    select(_LINKED.c.id)
    .join_from(MARKS, PEOPLE, PEOPLE.c.id == MARKS.c.person)
    .join(_LINKED, _LINKED.c.one == PEOPLE.c.one)
    .where(MARKS.c.token.in_(KEY_LIST))
)

_Payments = Sequence[tuple[message_store.MessageRow, Message]]


class ListedDebtors:
    """Reads the uncleared hits of one bank's debtors."""

    def __init__(self, database: Database, vault: Vault, bank: int) -> None:
        self._database, self._vault, self._bank = database, vault, bank
        self._debtors = BoundedCache[bytes, tuple[bytes, ...]](limit=CACHED_PAYMENTS_MAX)
        """The results of `_read_instant_debtors`."""
        self._debtors_lock = Lock()
        self.may_have_stops = False
        """Whether a gateway must look for stops although instant payments are disabled."""

    def detect_earlier_hits(self, connection: Connection) -> None:
        """Set `may_have_stops` at start-up. Decided hits count, as a restore can reopen them."""
        self.may_have_stops = any(
            connection.execute(query.limit(1)).first() for query in (_LINKS, _MARKED_HITS)
        )

    async def stop_payments(self, payments: _Payments) -> set[int]:
        """Return the numbers of those of these messages whose debtor may not pay, and ask the
        officers to decide the dormant hits that stop them.
        """
        numbers, dormant_ids = await self._database.read(self._find_stops, payments)
        if dormant_ids:
            await self._database.write_durably(
                wake_hits, self._vault, self._bank, dormant_ids, unix_ms()
            )
        return numbers

    def _find_stops(
        self, connection: Connection, payments: _Payments
    ) -> tuple[set[int], set[bytes]]:
        """Return the numbers of the stopped messages, and the dormant ones of their hits."""
        debtors = {row.number: _identify_debtors(message) for row, message in payments}
        marks = set[str]().union(*debtors.values())
        rows = {
            row.id: row
            for batch in batched(_find_person_ids(self._vault, marks))
            for row in connection.execute(_UNCLEARED_HITS, {"keys": batch})
        }
        hits = load_hits(connection, self._vault, self._bank, rows) if rows else []
        parties = {hit.id: mark for hit in hits if (mark := _identify(hit.party)) in marks}
        stop_ids = {hit_id for hit_id in parties if rows[hit_id].stops_debtor}
        for batch in batched(parties.keys() - stop_ids):
            links = connection.execute(_ANSWERED_LINKS, {"keys": batch}).all()
            hashes = self._read_instant_debtors(connection, {link.payment for link in links})
            for hit_id, payment_id in links:
                if _hash_mark(parties[hit_id]) in hashes.get(payment_id, ()):
                    stop_ids.add(hit_id)
        listed = {parties[hit_id] for hit_id in stop_ids}
        numbers = {number for number, debtor_marks in debtors.items() if listed & debtor_marks}
        return numbers, {hit_id for hit_id in stop_ids if rows[hit_id].is_dormant}

    def _read_instant_debtors(
        self, connection: Connection, ids: set[bytes]
    ) -> dict[bytes, tuple[bytes, ...]]:
        """Return the hashed debtors of each payment by id. An ordinary payment has none."""
        with self._debtors_lock:
            hashes = {id_: self._debtors[id_] for id_ in ids if id_ in self._debtors}
        for batch in batched(ids - hashes.keys()):
            rows = message_store.find_messages(connection, batch)
            for row, message in message_store.decrypt_intact_rows(self._vault, [*rows.values()]):
                if message:
                    marks = _identify_debtors(message) if is_instant(message) else set()
                    with self._debtors_lock:
                        hashes[row.key] = self._debtors.put(row.key, tuple(map(_hash_mark, marks)))
        return hashes


def _find_person_ids(vault: Vault, marks: Collection[str]) -> set[bytes]:
    """Return all ids of the people with these identifiers. During a separation, an identifier can
    have a new id while its hits still have the former one.
    """
    batches = list(batched(map(vault.cipher_for_identifiers.token, marks)))
    return vault.keys.read(
        lambda keys: {
            person for batch in batches for person in keys.scalars(_PERSON_IDS, {"keys": batch})
        }
    )


def _hash_mark(mark: str) -> bytes:
    return sha256(mark.encode()).digest()


def _identify(party: ScreenedParty) -> str:
    return party.mark or name_identifier(party.name)


def _identify_debtors(message: Message) -> set[str]:
    parties = extract_parties(message.canonical)
    return {_identify(party) for party in parties if "debtor" in party.role.split(", ")}
