"""A books database with two customers, for tests of erasure, separation and backup."""

from tallystick.services.books.store import notes, payment_references
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.webhooks import subscriptions
from tallystick.services.personal_data.identifiers import account_mark, iban_mark, name_mark
from tests.books.ledgers import ALDER, Town, filled_books

BANK = Viewer("token:alder", participant=ALDER)


async def two_customers(database, vault):
    """Return the books and the customers Erika and Max. They have paid each other, and Erika's
    account is empty.
    """
    town = Town()
    erika, max_ = town.open(ALDER), town.open(ALDER)
    town.seal(town.issues(erika, 100_00), town.issues(max_, 50_00))
    town.seal(
        town.pays(erika, max_, 100_00, payment_id=b"\1" * 32),
        town.pays(max_, erika, 20_00, payment_id=b"\2" * 32),
        town.pays(max_, town.root(ALDER), 1_00, payment_id=b"\3" * 32),
    )
    town.seal(town.pays(erika, max_, 20_00, payment_id=b"\4" * 32))
    books = await filled_books(database, town, vault)
    names = [name_mark("Erika Mustermann"), iban_mark("DE89 3704 0044 0532 0130 00")]
    vault.person(account_mark(erika.account), *names)
    vault.person(account_mark(max_.account), name_mark("Max Muster"))
    named = [
        ((erika.account, b"\1" * 32), "Mustermann, Miete"),
        ((max_.account, b"\2" * 32), "Rückzahlung an Erika"),
        ((max_.account, b"\3" * 32), "Gebühr Max"),
    ]
    await database.keep(payment_references.store_references, vault, named, town.now_ms)
    await database.keep(notes.write, vault, BANK, erika.account, None, "Erika rief an", 5)
    await database.keep(notes.write, vault, BANK, max_.account, None, "Max rief an", 6)
    app = Viewer("token:erika@example", accounts=frozenset({erika.account}))
    await database.keep(subscriptions.add, vault, app, "https://hooks.example/", None, 0, 7)
    return books, erika, max_
