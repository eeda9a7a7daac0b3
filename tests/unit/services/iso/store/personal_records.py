"""A payment with personal data, and helpers that read the gateway's encrypted records."""

import sqlite3
from contextlib import closing
from types import SimpleNamespace

from tallystick.services.books.people.erasure import erase_subject
from tallystick.services.iso.store.interbank_records import PASSED_RECORDS
from tallystick.services.iso.store.personal_records import GATEWAY_RECORDS
from tallystick.services.iso.store.stored_messages import ANSWER_PURPOSE, PURPOSE, split_subject_ids
from tallystick.services.personal_data.record_kinds import DataSubject
from tests.unit.network.iso20022.samples import sample_document

NAME = "Erika Mustermann"
SUBJECT_PAYMENT = sample_document().replace("Müller &amp; Söhne", NAME)
REASON_WITH_NAME = f"</Rsn><AddtlInf>{NAME} asks for it</AddtlInf>"


def read_encrypted_records(gateway):
    """Return all encrypted records in the store."""
    with closing(sqlite3.connect(gateway.folder / "books.sqlite")) as connection:
        messages = connection.execute("SELECT people, sealed, ? FROM iso_messages", [PURPOSE])
        responses = connection.execute(
            "SELECT people, a.sealed, ? FROM iso_answers a JOIN iso_messages ON number = message",
            [ANSWER_PURPOSE],
        )
        return [(split_subject_ids(people), *rest) for people, *rest in [*messages, *responses]]


def decrypt_records(gateway, records) -> bytes:
    return b"".join(filter(None, gateway.vault.decrypt_many(records)))


async def erase_person(gateway, identifier: str) -> None:
    (person,) = gateway.vault.search_persons(identifier)
    books = SimpleNamespace(keys=gateway.vault, database=gateway.database)
    subject = DataSubject(*gateway.vault.get_ids_and_identifiers(person))
    await erase_subject(books, [GATEWAY_RECORDS, PASSED_RECORDS], subject)
