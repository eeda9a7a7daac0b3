"""Erasing a user removes their name from the payee entries, notes and verdicts that they wrote."""

import pytest
from sqlalchemy import text

from tallystick.cli.record_kinds import KINDS
from tallystick.network.wire.errors import OperationalError
from tallystick.services.books import payee_directory
from tallystick.services.books.erasure import erase, subject_data
from tallystick.services.books.fraud_dispositions import record_disposition
from tallystick.services.books.key_reconciliation import prepare
from tallystick.services.books.queries.fraud_alerts import require_fraud_alert
from tallystick.services.books.store import fraud_dispositions, notes
from tallystick.services.books.visibility import Viewer
from tallystick.services.personal_data.identifiers import account_mark
from tests.books.ledgers import ALDER, filled_books
from tests.books.noticed import noticed_town

CLERK = Viewer("token:anna.clerk", participant=ALDER)


@pytest.fixture(params=["pseudonyms", "plain names of an earlier release"])
async def written(request, database, vault, monkeypatch):
    town = noticed_town()
    books = await filled_books(database, town.town, vault)
    await database.keep(town.write_notices)
    place, account = town.place("abroad"), town.alice.account
    with monkeypatch.context() as patch:
        if request.param != "pseudonyms":
            for module in (payee_directory, notes):
                patch.setattr(module, "conceal_principal", lambda _, name: name)
        for name in ("Alice", "Alice Example"):
            typed = {"name": name, "iban": "DE89370400440532013000", "account": account.hex()}
            await payee_directory.put(books, CLERK, [typed], 1, replace=True)
        await database.keep(notes.write, vault, CLERK, account, None, "called her", 2)
    for is_fraud in (True, False):
        if request.param == "pseudonyms":
            await record_disposition(books, CLERK, place, 3, is_fraud=is_fraud, compliance=True)
        else:
            said = fraud_dispositions.DispositionRecord(place.position, ALDER, is_fraud)
            await database.keep(fraud_dispositions.store_disposition, said, "anna.clerk", 3)
    if request.param != "pseudonyms":
        await prepare(books)

    async def authors():
        entries = await books.ask(payee_directory.listed, CLERK, None, 10, ended=True)
        (note,) = await database.read(notes.notes_for, vault, CLERK, account, None)
        notice = await books.ask(require_fraud_alert, CLERK, place)
        found = [name for each in entries for name in (each.entry.author, each.entry.ended_by)]
        said = (notice.verdict, *notice.earlier_verdicts)
        return [*filter(None, found), note.author, *(each.author for each in said)]

    return books, account, authors


async def test_authors_are_shown_but_not_stored_and_go_with_the_user(written, vault):
    books, _, authors = written
    assert await authors() == ["token:anna.clerk"] * 4 + ["anna.clerk"] * 2
    for table in ("payees", "fraud_verdicts", "fraud_verdict_history"):
        query = text(f"SELECT * FROM {table}")
        assert "anna" not in repr(await books.database.read(lambda c, q=query: c.execute(q).all()))
    [clerk] = vault.meant("anna.clerk")
    known = await subject_data(books, KINDS, clerk)
    actions = [record.says["action"] for record in known.records["authorship"]]
    assert len([each for each in actions if each != "access log: decision"]) == 6
    await erase(books, KINDS, known.subject, wait_s=0)
    assert await authors() == ["(erased)"] * 6


async def test_a_legal_hold_on_the_customer_keeps_the_author(written, vault):
    books, account, _ = written
    vault.hold(vault.person(account_mark(account)), "a court", 1)
    known = await subject_data(books, KINDS, *vault.meant("user:anna.clerk"))
    with pytest.raises(OperationalError, match="5 records are shared"):
        await erase(books, KINDS, known.subject, wait_s=0)
