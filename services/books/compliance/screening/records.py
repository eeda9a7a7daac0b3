"""Erases a data subject's screening hits and screening requests.

The kind is confidential: disclosing a hit to its data subject would be tipping off.
"""

from typing import Final

from sqlalchemy import Connection, delete, func, select

from tallystick.services.books.compliance.screening import requests as screening_requests
from tallystick.services.books.compliance.screening.hits import load_hits_for_people, reassign_hit
from tallystick.services.books.compliance.screening.tables import BLOCKED, HITS
from tallystick.services.personal_data.record_kinds import (
    DataSubject,
    Record,
    RecordKind,
    Separation,
)
from tallystick.services.personal_data.tables import find_linked_records
from tallystick.services.personal_data.vault import Vault


def _list_retention_records(connection: Connection, _: Vault, subject: DataSubject) -> list[Record]:
    """Return the time of each hit or its decision, at which its retention period starts."""
    query = select(func.coalesce(HITS.c.decided_ms, HITS.c.found_ms))
    times_ms = connection.scalars(query.where(HITS.c.person.in_(subject.ids)))
    return [Record(time_ms, {}) for time_ms in sorted(times_ms)]


def _erase_screening_data(connection: Connection, subject: DataSubject) -> int:
    is_subject = HITS.c.person.in_(subject.ids)
    connection.execute(
        delete(BLOCKED).where(BLOCKED.c.hit.in_(select(HITS.c.id).where(is_subject)))
    )
    count = connection.execute(delete(HITS).where(is_subject)).rowcount
    keys = find_linked_records(connection, screening_requests.KIND, subject.ids)
    screening_requests.delete_requests(connection, keys)
    return count + len(keys)


def _reassign_hits(connection: Connection, vault: Vault, separation: Separation) -> None:
    for hit in load_hits_for_people(connection, vault, None, separation.ids):
        if (owner := separation.owners.get(hit.party.mark, hit.person)) != hit.person:
            reassign_hit(connection, vault, hit, owner)


SCREENING_RECORDS: Final = RecordKind(
    "screening",
    _list_retention_records,
    _erase_screening_data,
    reassign=_reassign_hits,
    is_confidential=True,
)
