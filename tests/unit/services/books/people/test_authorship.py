"""Erasing a user removes their name from the payee entries, notes and verdicts that they wrote."""

import pytest
from sqlalchemy import text

from tallystick.common.errors import OperationalError
from tallystick.deploy.bank.record_kinds import KINDS
from tallystick.services.books.backup.key_reconciliation import prepare_databases
from tallystick.services.books.people import payee_directory
from tallystick.services.books.people.erasure import erase_subject, load_subject_data
from tallystick.services.compliance.fraud_alerts.dispositions import record_disposition
from tallystick.services.compliance.fraud_alerts.queries import require_fraud_alert
from tallystick.services.database.store import fraud_dispositions, notes
from tallystick.services.database.visibility import Viewer
from tallystick.services.personal_data.identifiers import ledger_account_identifier
from tests.books.fraud_alert_scenario import build_fraud_alert_scenario
from tests.books.ledgers import ALDER, load_books

CLERK = Viewer("token:anna.clerk", participant=ALDER)


@pytest.fixture(params=["pseudonyms", "plain names of an earlier release"])
async def authored_records(request, database, vault, monkeypatch):
    fake_ledger = build_fraud_alert_scenario()
    books = await load_books(database, fake_ledger.fake_ledger, vault)
    await database.write_durably(fake_ledger.write_alerts)
    position, account = fake_ledger.get_position("abroad"), fake_ledger.alice.account
    with monkeypatch.context() as patch:
        if request.param != "pseudonyms":
            for module in (payee_directory, notes):
                patch.setattr(module, "conceal_principal", lambda _, name: name)
        for name in ("Alice", "Alice Example"):
            payee = {"name": name, "iban": "DE89370400440532013000", "account": account.hex()}
            await payee_directory.add_payees(books, CLERK, [payee], 1, replace=True)
        await database.write_durably(notes.add_note, vault, CLERK, account, None, "called her", 2)
    for is_fraud in (True, False):
        if request.param == "pseudonyms":
            await record_disposition(books, CLERK, position, 3, is_fraud=is_fraud, compliance=True)
        else:
            disposition = fraud_dispositions.DispositionRecord(position.position, ALDER, is_fraud)
            await database.write_durably(
                fraud_dispositions.store_disposition, disposition, "anna.clerk", 3
            )
    if request.param != "pseudonyms":
        forget_authors = text("UPDATE notes SET written_by = NULL")
        await database.write(lambda connection: connection.execute(forget_authors).close())
        await prepare_databases(books)

    async def list_authors():
        entries = await books.run_query(payee_directory.list_payees, CLERK, None, 10, ended=True)
        (note,) = await database.read(notes.list_notes, vault, CLERK, account, None)
        alert = await books.run_query(require_fraud_alert, CLERK, position)
        entry_authors = [
            name for listed in entries for name in (listed.entry.author, listed.entry.ended_by)
        ]
        verdicts = (alert.verdict, *alert.earlier_verdicts)
        return [
            *filter(None, entry_authors),
            note.author,
            *(verdict.author for verdict in verdicts),
        ]

    return books, account, list_authors


async def test_authors_are_pseudonymized_and_erased_with_user(authored_records, vault):
    books, _, authors = authored_records
    assert await authors() == ["token:anna.clerk"] * 4 + ["anna.clerk"] * 2
    for table in ("payees", "fraud_verdicts", "fraud_verdict_history"):
        query = text(f"SELECT * FROM {table}")
        assert "anna" not in repr(
            await books.database.read(
                lambda connection, statement=query: connection.execute(statement).all()
            )
        )
    [clerk] = vault.search_persons("anna.clerk")
    subject_records = await load_subject_data(books, KINDS, clerk)
    actions = [record.fields["action"] for record in subject_records.records["authorship"]]
    assert len([action for action in actions if action != "access log: decision"]) == 5
    assert "added a payee (2 times)" in actions
    await erase_subject(books, KINDS, subject_records.subject)
    assert await authors() == ["(erased)"] * 6


async def test_legal_hold_on_customer_blocks_author_erasure(authored_records, vault):
    books, account, _ = authored_records
    vault.set_legal_hold(
        vault.get_or_create_person(ledger_account_identifier(account)), "a court", 1
    )
    subject_records = await load_subject_data(
        books, KINDS, *vault.search_persons("user:anna.clerk")
    )
    with pytest.raises(OperationalError, match="5 records are shared"):
        await erase_subject(books, KINDS, subject_records.subject)
