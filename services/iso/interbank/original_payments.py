"""Looks up the data subjects of the payments that returns, recalls and status reports refer to."""

from collections import defaultdict
from collections.abc import Iterable

from sqlalchemy import Connection, select

from tallystick.network.iso20022.values import Content
from tallystick.services.books.database import Database
from tallystick.services.iso import store
from tallystick.services.iso.data_subjects import Originals, referenced_uetrs
from tallystick.services.iso.interbank import store as passed
from tallystick.services.iso.interbank.tables import HUB_CARDS
from tallystick.services.iso.message_ids import payment_ids
from tallystick.services.iso.stored_messages import people_of
from tallystick.services.personal_data.vault import PersonId


async def originals_of(database: Database, contents: Iterable[Content | None]) -> Originals:
    """Return the data subjects of the payments that these messages refer to, by UETR.

    Payments that are not in the store are omitted.
    """
    uetrs = {uetr for each in contents if each is not None for uetr in referenced_uetrs(each)}
    return await database.read(_people, uetrs) if uetrs else {}


def _people(connection: Connection, uetrs: set[str]) -> Originals:
    ids = {id_: uetr for uetr in uetrs for id_ in payment_ids(uetr)}
    found: dict[str, list[PersonId]] = defaultdict(list)
    for id_, taken in store.found(connection, ids).items():
        found[ids[id_]] += people_of(taken.people)
    banks = connection.scalars(select(HUB_CARDS.c.bank)).all()
    keys = [passed.Key(passed.Side.GOT, bank, id_) for bank in banks for id_ in ids]
    for key, got in passed.found(connection, keys).items():
        found[ids[key.id]] += got.people
    return found
