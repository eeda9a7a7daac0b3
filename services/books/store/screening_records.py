"""Erases a data subject's screening hits and screening requests.

The kind is confidential: disclosing a hit to its data subject would be tipping off.
"""

from typing import Final

from sqlalchemy import Connection, delete, func, select

from tallystick.services.books.store import screening_requests
from tallystick.services.books.store.screening_hits import hits_of_people, move_hit
from tallystick.services.books.store.screening_tables import BLOCKED, HITS
from tallystick.services.personal_data.record_kinds import DataSubject, Kind, Record, Separation
from tallystick.services.personal_data.tables import linked
from tallystick.services.personal_data.vault import Vault


def _about(connection: Connection, _: Vault, subject: DataSubject) -> list[Record]:
    """Return the time of each hit or its decision, at which its retention period starts."""
    times = select(func.coalesce(HITS.c.decided_ms, HITS.c.found_ms))
    found = connection.scalars(times.where(HITS.c.person.in_(subject.ids)))
    return [Record(when_ms, {}) for when_ms in sorted(found)]


def _erase(connection: Connection, subject: DataSubject) -> int:
    own = HITS.c.person.in_(subject.ids)
    connection.execute(delete(BLOCKED).where(BLOCKED.c.hit.in_(select(HITS.c.id).where(own))))
    count = connection.execute(delete(HITS).where(own)).rowcount
    keys = linked(connection, screening_requests.KIND, subject.ids)
    screening_requests.delete_requests(connection, keys)
    return count + len(keys)


def _reassign(connection: Connection, vault: Vault, separation: Separation) -> None:
    for hit in hits_of_people(connection, vault, None, separation.ids):
        if (owner := separation.owners.get(hit.party.mark, hit.person)) != hit.person:
            move_hit(connection, vault, hit, owner)


SCREENING_RECORDS: Final = Kind(
    "screening", _about, _erase, reassign=_reassign, is_confidential=True
)
