"""Looks up the payments that returns, recalls and status reports refer to."""

from collections import defaultdict
from collections.abc import Iterable, Mapping

from sqlalchemy import Connection, select

from tallystick.network.iso20022.values import Content
from tallystick.network.proofs.uetr_ids import derive_attempt_id, ids_for_uetr
from tallystick.services.database.tables.interbank import HUB_CARDS
from tallystick.services.iso.messages.data_subjects import SubjectsByUetr, referenced_uetrs
from tallystick.services.iso.store import interbank_store, message_store
from tallystick.services.iso.store.stored_messages import split_subject_ids
from tallystick.services.personal_data.vault import PersonId
from tallystick.services.sql.connections import Database


async def read_original_subjects(
    database: Database, contents: Iterable[Content | None]
) -> SubjectsByUetr:
    """Return the data subjects of the payments that these messages refer to, by UETR.

    Payments that are not in the store are omitted.
    """
    uetrs = {
        uetr for content in contents if content is not None for uetr in referenced_uetrs(content)
    }
    return await database.read(_read_data_subjects, uetrs) if uetrs else {}


def _read_data_subjects(connection: Connection, uetrs: set[str]) -> SubjectsByUetr:
    ids: dict[bytes, str] = {id_: uetr for uetr in uetrs for id_ in ids_for_uetr(uetr)}
    people: dict[str, list[PersonId]] = defaultdict(list)
    for id_, row in message_store.find_messages(connection, ids).items():
        people[ids[id_]] += split_subject_ids(row.people)
    for key, received in read_received_messages(connection, ids).items():
        people[ids[key.id]] += received.people
    return people


def read_received_messages(
    connection: Connection, uetrs_by_id: Mapping[bytes, str]
) -> dict[interbank_store.Key, interbank_store.Row]:
    """Return the messages with these ids that other banks have sent.

    If a UETR has a first attempt, only its senders are searched for later attempts.
    """
    banks = connection.scalars(select(HUB_CARDS.c.bank)).all()
    first_ids = {derive_attempt_id(id_, 1) for id_ in uetrs_by_id}
    keys = [
        interbank_store.Key(interbank_store.Side.RECEIVED, bank, id_)
        for bank in banks
        for id_ in first_ids
    ]
    rows = interbank_store.fetch_rows(connection, keys)
    senders: dict[str, set[int]] = defaultdict(set)
    for key in rows:
        senders[uetrs_by_id[key.id]].add(key.bank)
    later_keys = [
        interbank_store.Key(interbank_store.Side.RECEIVED, bank, id_)
        for id_, uetr in uetrs_by_id.items()
        if id_ not in first_ids
        for bank in senders.get(uetr, banks)
    ]
    return rows | interbank_store.fetch_rows(connection, later_keys)
