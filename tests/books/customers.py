"""A books database with two customers, for tests of erasure, separation and backup."""

from tallystick.services.books.webhooks import subscriptions
from tallystick.services.database.store import notes, payment_references
from tallystick.services.database.visibility import Viewer
from tallystick.services.personal_data.identifiers import (
    iban_identifier,
    ledger_account_identifier,
    name_identifier,
)
from tests.books.ledgers import ALDER, FakeLedger, load_books

BANK_VIEWER = Viewer("token:alder", participant=ALDER)


async def build_books_with_two_customers(database, vault):
    """Return the books and the customers Erika and Max. They have paid each other, and Erika's
    account is empty.
    """
    network = FakeLedger()
    erika, max_ = network.open(ALDER), network.open(ALDER)
    network.seal(network.make_issue(erika, 100_00), network.make_issue(max_, 50_00))
    network.seal(
        network.make_transfer(erika, max_, 100_00, payment_id=b"\1" * 32),
        network.make_transfer(max_, erika, 20_00, payment_id=b"\2" * 32),
        network.make_transfer(max_, network.get_root_holder(ALDER), 1_00, payment_id=b"\3" * 32),
    )
    network.seal(network.make_transfer(erika, max_, 20_00, payment_id=b"\4" * 32))
    books = await load_books(database, network, vault)
    erika_marks = [
        name_identifier("Erika Mustermann"),
        iban_identifier("DE89 3704 0044 0532 0130 00"),
    ]
    vault.get_or_create_person(ledger_account_identifier(erika.account), *erika_marks)
    vault.get_or_create_person(
        ledger_account_identifier(max_.account), name_identifier("Max Muster")
    )
    references = [
        ((erika.account, b"\1" * 32), "Mustermann, Miete"),
        ((max_.account, b"\2" * 32), "Rückzahlung an Erika"),
        ((max_.account, b"\3" * 32), "Gebühr Max"),
    ]
    await database.write_durably(
        payment_references.store_references, vault, references, network.now_ms
    )
    await database.write_durably(
        notes.add_note, vault, BANK_VIEWER, erika.account, None, "Erika rief an", 5
    )
    await database.write_durably(
        notes.add_note, vault, BANK_VIEWER, max_.account, None, "Max rief an", 6
    )
    app_viewer = Viewer("token:erika@example", accounts=frozenset({erika.account}))
    await database.write_durably(
        subscriptions.create_webhook, vault, app_viewer, "https://hooks.example/", None, 0, 7
    )
    return books, erika, max_
