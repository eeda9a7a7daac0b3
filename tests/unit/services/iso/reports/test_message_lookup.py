"""A statement entry includes the bank's stored details for that payment, and never those of another
payment.
"""

from collections.abc import Iterator
from dataclasses import replace as replace_field
from typing import Any

import pytest
from msgspec.structs import replace

from tallystick.network.iso20022.camt_writer import STATEMENT
from tallystick.network.iso20022.values import Account
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.money import format_amount
from tallystick.services.iso.interbank.envelope import AnnouncedPayment, MessageAcknowledgement
from tallystick.services.iso.reports.message_lookup import StoredMessages
from tallystick.services.iso.reports.report_entries import NoReportData, ReportedPayment
from tallystick.services.iso.store import interbank_store, message_store
from tallystick.services.iso.store.interbank_store import Key, NewMessage, Side, State
from tallystick.services.iso.store.stored_messages import encrypt_messages
from tallystick.services.personal_data.key_database import open_key_database
from tallystick.services.personal_data.payee_directory import add_payees
from tallystick.services.personal_data.payee_entry import Payee
from tallystick.services.personal_data.tables import pair_with_key_database
from tallystick.services.personal_data.vault import Vault
from tests.books.ledgers import ALDER, BIRCH, FakeLedger
from tests.books.populated_books import PopulatedBooks
from tests.books.statement_scenario import build_statement_scenario, list_closed_days
from tests.unit.network.iso20022.samples import IBAN, UETR, parse_single_message, sample_document
from tests.unit.services.iso.statements import ZONE, StatementPage, fetch_pages

BIC = "BANKDEFF"


def fake_ledger() -> FakeLedger:
    return build_statement_scenario().fake_ledger


@pytest.fixture(scope="module")
def vault(
    populated_books: PopulatedBooks, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Vault]:
    vault = Vault(open_key_database("sqlite:///keys.sqlite", tmp_path_factory.mktemp("keys")))
    populated_books.write(lambda connection: pair_with_key_database(connection, vault))
    yield vault
    vault.close()


class RecordingStore(NoReportData):
    """A fake store that records which payments are looked up."""

    def __init__(self) -> None:
        self.requested: set[ReportedPayment] = set()

    def messages(self, connection: Any, payments: Any) -> Any:
        self.requested |= set(payments)
        return {}


def fetch_statements(
    populated_books: PopulatedBooks, report_data: NoReportData | StoredMessages
) -> list[StatementPage]:
    alice = build_statement_scenario().alice
    return [
        page
        for day in list_closed_days(ZONE)
        for page in fetch_pages(populated_books, alice, day, STATEMENT, known=report_data)
    ]


def make_interbank_message(paid: ReportedPayment) -> NewMessage:
    """Return a payment's message as our gateway sent it to, or received it from, another bank."""
    is_outbound = paid.payer_bank == ALDER
    other_bank = paid.payee_bank if is_outbound else paid.payer_bank
    message = parse_single_message(sample_document())
    content = AnnouncedPayment(
        paid.id,
        paid.payer,
        paid.payee,
        paid.asset,
        paid.amount_minor,
        1,
        bytes(32),
        message.name,
        message.canonical,
        None,
    )
    key = Key(Side.SENT if is_outbound else Side.RECEIVED, other_bank or 0, paid.id)
    acknowledgement = MessageAcknowledgement(1, bytes(32), bytes(64))
    return NewMessage(key, b"\1" * 32, message.content, content, acknowledgement, None, State.ENDED)


def test_entries_include_interbank_messages(populated_books: PopulatedBooks, vault: Vault) -> None:
    recorder = RecordingStore()
    fetch_statements(populated_books, recorder)
    interbank_payments = sorted(
        payment
        for payment in recorder.requested
        if BIRCH in (payment.payer_bank, payment.payee_bank)
    )
    assert {payment.payer_bank for payment in interbank_payments} == {ALDER, BIRCH}
    first, *rest = [make_interbank_message(payment) for payment in interbank_payments]
    mismatched = replace(first.message, amount_minor=first.message.amount_minor + 1)
    rows = interbank_store.encrypt_messages(vault, [first._replace(message=mismatched), *rest], {})
    populated_books.write(lambda connection: interbank_store.insert_rows(connection, rows))

    payer_names = [
        entry.findtext(".//{*}RltdPties/{*}Dbtr/{*}Pty/{*}Nm")
        for page in fetch_statements(
            populated_books,
            StoredMessages(vault, ALDER, build_statement_scenario().alice.account, BIC),
        )
        for entry in page.root.iter("{*}Ntry")
        if entry.findtext(".//{*}UETR") == UETR
    ]
    assert payer_names == ["Müller & Söhne"] * len(rest)


def test_entries_include_messages_paid_by_own_gateway(
    populated_books: PopulatedBooks, vault: Vault
) -> None:
    recorder = RecordingStore()
    fetch_statements(populated_books, recorder)
    alice = build_statement_scenario().alice.account
    internal_payments = [
        payment
        for payment in sorted(recorder.requested)
        if (payment.payer, payment.payee_bank, payment.asset) == (alice, ALDER, "EUR")
    ]
    matching, mismatched = internal_payments[:2]
    text = sample_document().replace(UETR, UETR[:-1] + "7")
    matching_message = parse_single_message(
        text.replace("1250.75", format_amount(matching.amount_minor, 2))
    )
    rows = encrypt_messages(vault, [matching_message, parse_single_message(text)], {})
    new_rows = [
        replace_field(row, key=payment.id)
        for row, payment in zip(rows, (matching, mismatched), strict=True)
    ]
    populated_books.write(lambda connection: message_store.add_messages(connection, 1, new_rows, 1))

    amounts = [
        entry.findtext("{*}Amt")
        for page in fetch_statements(populated_books, StoredMessages(vault, ALDER, alice, BIC))
        for entry in page.root.iter("{*}Ntry")
        if entry.findtext(".//{*}UETR") == UETR[:-1] + "7"
    ]
    assert amounts == [format_amount(matching.amount_minor, 2)], "another amount is another payment"


def test_accounts_use_directory_identifiers(populated_books: PopulatedBooks, vault: Vault) -> None:
    alice, friend = (AccountId(holder.account) for holder in build_statement_scenario().people[:2])
    payees = [Payee("Alice", alice, IBAN), Payee("A friend", friend, "", BIC, "4711")]
    populated_books.write(
        lambda connection: add_payees(connection, vault, ALDER, payees, (), "a clerk", 1)
    )
    report_data = StoredMessages(vault, ALDER, build_statement_scenario().alice.account, BIC)
    page = fetch_statements(populated_books, report_data)[-1]
    assert page.root.findtext(".//{*}Acct/{*}Id/{*}IBAN") == IBAN
    assert page.root.findtext(".//{*}Acct/{*}Prxy/{*}Id") == alice.hex()

    def find_account(snapshot: Any, iban: str | None, number: str | None) -> bytes | None:
        return report_data.account(snapshot.connection, Account(iban, number, None))

    assert populated_books.ask(find_account, IBAN, None) == alice
    assert populated_books.ask(find_account, None, "4711") == friend
    assert populated_books.ask(find_account, None, "4712") is None
