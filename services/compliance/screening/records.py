"""Erases a data subject's screening hits and screening requests.

The kind is confidential: disclosing a hit to its data subject would be tipping off.
"""

from typing import Final

from sqlalchemy import ColumnElement, Connection, delete, func, select

from tallystick.services.compliance.screening import requests as screening_requests
from tallystick.services.compliance.screening.freeze_scope import find_freeze_subjects
from tallystick.services.compliance.screening.hits import (
    ANY_ACCOUNT,
    load_hits_for_people,
    reassign_hit,
)
from tallystick.services.compliance.screening.stopped_payments import FINAL_STATES
from tallystick.services.database.tables.screening import BLOCKED, HITS, REQUESTS, STOPPED
from tallystick.services.personal_data.record_kinds import (
    DataSubject,
    Record,
    RecordKind,
    Separation,
)
from tallystick.services.personal_data.tables import find_linked_records
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.batches import batched
from tallystick.services.sql.changes import Topic, change_rows


def _list_retention_records(
    connection: Connection, vault: Vault, subject: DataSubject
) -> list[Record]:
    """Return the time of each hit or its decision, at which its retention period starts.

    A payment that is held back is an open record of everyone that its message or its hits name,
    because it could be neither released nor returned without them. So is a freeze, which an
    erasure would lift.
    """
    is_frozen = (HITS.c.account == ANY_ACCOUNT) & (HITS.c.state != "cleared")
    time = func.coalesce(HITS.c.decided_ms, HITS.c.found_ms)
    query = select(time, is_frozen).where(HITS.c.person.in_(subject.ids)).order_by(time)
    records = [Record(row[0], {}, is_open=bool(row[1])) for row in connection.execute(query)]
    subjects = find_freeze_subjects(connection, vault, None, subject.ids).values()
    for batch in batched(set[bytes]().union(*subjects).difference(subject.ids)):
        freezes = select(HITS.c.found_ms).where(is_frozen, HITS.c.person.in_(batch))
        records += [Record(found_ms, {}, is_open=True) for found_ms in connection.scalars(freezes)]
    held = select(STOPPED.c.stopped_ms).where(
        STOPPED.c.account != STOPPED.c.payer, STOPPED.c.state.not_in((*FINAL_STATES, "return_sent"))
    )
    hit_digests = select(BLOCKED.c.digest).join(HITS, HITS.c.id == BLOCKED.c.hit)
    conditions: list[ColumnElement[bool]] = [
        STOPPED.c.digest.in_(hit_digests.where(HITS.c.person.in_(subject.ids)))
    ]
    held_keys = select(REQUESTS.c.key).filter_by(is_clear=False)
    for keys in batched(find_linked_records(connection, screening_requests.KIND, subject.ids)):
        for key in connection.scalars(held_keys.where(REQUESTS.c.key.in_(keys))).all():
            payer, payment_id = screening_requests.split_request_key(key)
            conditions.append((STOPPED.c.payer == payer) & (STOPPED.c.payment == payment_id))
    return records + [
        Record(stopped_ms, {}, is_open=True)
        for condition in conditions
        for stopped_ms in connection.scalars(held.where(condition))
    ]


def _erase_screening_data(connection: Connection, subject: DataSubject) -> int:
    is_subject = HITS.c.person.in_(subject.ids)
    _unlink_cleared_hits(connection, is_subject)
    has_erased_hit = BLOCKED.c.hit.in_(select(HITS.c.id).where(is_subject))
    digests = connection.scalars(select(BLOCKED.c.digest).where(has_erased_hit)).all()
    connection.execute(delete(BLOCKED).where(has_erased_hit))
    has_hit = select(BLOCKED.c.hit).where(BLOCKED.c.digest == STOPPED.c.digest).exists()
    for batch in batched(digests):
        connection.execute(delete(STOPPED).where(STOPPED.c.digest.in_(batch), ~has_hit))
    count = change_rows(connection, Topic.RECORDS, delete(HITS).where(is_subject))
    keys = find_linked_records(connection, screening_requests.KIND, subject.ids)
    screening_requests.erase_requests(connection, keys)
    return count + len(keys)


def _unlink_cleared_hits(connection: Connection, is_erased: ColumnElement[bool]) -> None:
    """Keep an outgoing payment from counting as cleared because its other hit is erased."""
    query = select(BLOCKED.c.digest).join(HITS, HITS.c.id == BLOCKED.c.hit)
    query = query.join(STOPPED, STOPPED.c.digest == BLOCKED.c.digest)
    query = query.where(is_erased, HITS.c.state != "cleared", STOPPED.c.account == STOPPED.c.payer)
    is_cleared = BLOCKED.c.hit.in_(select(HITS.c.id).filter_by(state="cleared"))
    for digests in batched(connection.scalars(query).all()):
        connection.execute(delete(BLOCKED).where(BLOCKED.c.digest.in_(digests), is_cleared))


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
