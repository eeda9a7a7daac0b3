"""Erases a data subject's screening hits and screening requests.

The kind is confidential: disclosing a hit to its data subject would be tipping off.
"""

from typing import Final

from sqlalchemy import Connection, delete, func, select

from tallystick.services.compliance.screening import requests as screening_requests
from tallystick.services.compliance.screening.freeze_scope import find_freeze_subjects
from tallystick.services.compliance.screening.hits import (
    ANY_ACCOUNT,
    load_hits_for_people,
    reassign_hit,
)
from tallystick.services.compliance.stops import store
from tallystick.services.database.tables.screening import HITS, REQUESTS, STOPPED
from tallystick.services.personal_data.account_links import merge_linked_ids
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

    A stopped payment whose amount has not left is an open record of everyone that its message or
    its hits name, because nobody could decide it without them. So is a freeze, which an erasure
    would lift.
    """
    is_frozen = (HITS.c.account == ANY_ACCOUNT) & (HITS.c.state != "cleared")
    time = func.coalesce(HITS.c.decided_ms, HITS.c.found_ms)
    query = select(time, is_frozen).where(HITS.c.person.in_(subject.ids)).order_by(time)
    records = [Record(row[0], {}, is_open=bool(row[1])) for row in connection.execute(query)]
    subjects = find_freeze_subjects(connection, vault, None, subject.ids)
    for batch in batched(merge_linked_ids(subjects).difference(subject.ids)):
        freezes = select(HITS.c.found_ms).where(is_frozen, HITS.c.person.in_(batch))
        records += [Record(found_ms, {}, is_open=True) for found_ms in connection.scalars(freezes)]
    conditions = [store.has_hit(HITS.c.person.in_(subject.ids))]
    held_keys = select(REQUESTS.c.key).where(REQUESTS.c.commitment.is_not(None))
    for keys in batched(find_linked_records(connection, screening_requests.KIND, subject.ids)):
        for key in connection.scalars(held_keys.where(REQUESTS.c.key.in_(keys))).all():
            payer, payment_id = screening_requests.split_request_key(key)
            conditions.append((STOPPED.c.payer == payer) & (STOPPED.c.payment == payment_id))
    return records + [
        Record(payment.stopped_ms, {}, is_open=True)
        for condition in conditions
        for payment in store.load_payments(connection, condition, store.IS_UNFINISHED)
    ]


def _erase_screening_data(connection: Connection, subject: DataSubject) -> int:
    is_subject = HITS.c.person.in_(subject.ids)
    store.forget_hits(connection, is_subject)
    count = change_rows(connection, Topic.RECORDS, delete(HITS).where(is_subject))
    keys = find_linked_records(connection, screening_requests.KIND, subject.ids)
    screening_requests.erase_requests(connection, keys)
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
