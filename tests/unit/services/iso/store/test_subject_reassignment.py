"""When two merged people are separated, each message goes to the person whose account it names."""

from types import SimpleNamespace

from tallystick.services.books.people import person_separation
from tallystick.services.books.people.erasure import erase_subject
from tallystick.services.iso.store.personal_records import GATEWAY_RECORDS
from tallystick.services.personal_data.identifiers import iban_identifier
from tallystick.services.personal_data.record_kinds import DataSubject
from tallystick.services.sql.connections import open_database
from tests.books.keys import share_one_key
from tests.unit.network.iso20022.samples import IBAN, sample_document
from tests.unit.services.iso.harness import make_uetrs, payment_xml, running_gateway
from tests.unit.services.iso.store.personal_records import (
    NAME,
    REASON_WITH_NAME,
    SUBJECT_PAYMENT,
    decrypt_records,
    read_encrypted_records,
)

OTHER_IBAN = "DE02120300000000202051"


async def test_separating_data_subjects_reassigns_messages_by_account(tmp_path):
    database = open_database(f"sqlite:///{tmp_path / 'books.sqlite'}")
    async with running_gateway(tmp_path, database) as bank:
        vault, books = bank.vault, SimpleNamespace(keys=bank.vault, database=database)
        share_one_key(vault, iban_identifier(OTHER_IBAN), iban_identifier(IBAN))
        await bank.take(payment_xml(*make_uetrs(1)).replace(IBAN, OTHER_IBAN))
        await bank.take(SUBJECT_PAYMENT)
        await bank.take(sample_document("camt.056.001.08").replace("</Rsn>", REASON_WITH_NAME))
        await bank.process_due()

        await person_separation.separate_person(
            books, [GATEWAY_RECORDS], *vault.search_persons(IBAN), {iban_identifier(IBAN)}
        )
        other_subject, subject = (
            DataSubject(*vault.get_ids_and_identifiers(*vault.search_persons(iban)))
            for iban in (OTHER_IBAN, IBAN)
        )
        other_messages, subject_messages = [
            await database.read(_message_types, vault, person)
            for person in (other_subject, subject)
        ]
        assert (other_messages, subject_messages) == (
            ["pacs.008.001.08"],
            ["pacs.008.001.08", "camt.056.001.08"],
        )

        await erase_subject(books, [GATEWAY_RECORDS], other_subject)
        assert None not in vault.decrypt_many(read_encrypted_records(bank))
        assert NAME.encode() in decrypt_records(bank, read_encrypted_records(bank))
        assert OTHER_IBAN.encode() not in decrypt_records(bank, read_encrypted_records(bank))
    await database.close()


def _message_types(connection, vault, subject):
    return [
        record.fields["message"] for record in GATEWAY_RECORDS.about(connection, vault, subject)
    ]
