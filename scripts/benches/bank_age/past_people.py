"""Gives a bank customers and counterparties, through the payee directory and the key database."""

from sqlalchemy import Connection

from benches.bank_age.population import AGED, FORMER_PEER, build_person
from localnet.errors import ScriptError
from tallystick.common.clock import unix_ms
from tallystick.network.wire.ids import AccountId
from tallystick.services.database.read_snapshot import Books
from tallystick.services.personal_data.authors import pseudonymize_subject
from tallystick.services.personal_data.identifiers import iban_identifier, name_identifier
from tallystick.services.personal_data.payee_directory import add_payees
from tallystick.services.personal_data.payee_entry import Payee
from tallystick.services.personal_data.person_keys import register_people
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.batches import prefer_index_lookups


async def add_customers(books: Books, bank: int, account: bytes, numbers: range) -> None:
    """List numbered customers on the bank's settlement account."""
    author, payees = pseudonymize_subject(books.keys, "payees"), []
    for number in numbers:
        person = build_person(AGED, number)
        payees.append(
            Payee(person.name, AccountId(account), person.iban, customer_number=f"C{number}")
        )

    def store(connection: Connection) -> None:
        prefer_index_lookups(connection)
        result = add_payees(connection, books.keys, bank, payees, [account], author, unix_ms())
        if result.wrong:
            raise ScriptError(f"the directory refused a customer: {result.wrong[0]}")

    await books.database.write(store)


def add_counterparties(vault: Vault, numbers: range) -> None:
    """Register other banks' customers as a payment message does."""
    cipher = vault.cipher_for_identifiers
    people = (build_person(FORMER_PEER, number) for number in numbers)
    marks = [[iban_identifier(person.iban), name_identifier(person.name)] for person in people]
    vault.keys.write(lambda connection: register_people(connection, cipher, marks))
