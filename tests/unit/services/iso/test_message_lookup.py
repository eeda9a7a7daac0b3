"""A statement entry includes the bank's stored details for that payment, and never those of another
payment.
"""

from collections.abc import Iterator
from dataclasses import replace as replace_field
from typing import Any

import pytest
from msgspec.structs import replace

from tallystick.network.iso20022.camt_writer import CLOSED_DAY
from tallystick.network.iso20022.values import Account
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.money import format_amount
from tallystick.services.iso import store as taken_messages
from tallystick.services.iso.interbank import store
from tallystick.services.iso.interbank.envelope import AnnouncedPayment, MessageAcknowledgement
from tallystick.services.iso.interbank.store import Key, New, Side, State
from tallystick.services.iso.message_lookup import StoredMessages
from tallystick.services.iso.report_entries import NoReportData, ReportedPayment
from tallystick.services.iso.stored_messages import rows_for
from tallystick.services.personal_data.key_database import open_keys
from tallystick.services.personal_data.payee_directory import add
from tallystick.services.personal_data.payee_entry import Payee
from tallystick.services.personal_data.tables import bind
from tallystick.services.personal_data.vault import Vault
from tests.books.ledgers import ALDER, BIRCH, Town
from tests.books.lively import closed_days, lively
from tests.unit.network.iso20022.samples import IBAN, UETR, document, one
from tests.unit.services.books.queries.conftest import Filled
from tests.unit.services.iso.statements import ZONE, Page, pages

BIC = "BANKDEFF"


def town() -> Town:
    return lively().town


@pytest.fixture(scope="module")
def vault(filled: Filled, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Vault]:
    vault = Vault(open_keys("sqlite:///keys.sqlite", tmp_path_factory.mktemp("keys")))
    filled.write(lambda connection: bind(connection, vault))
    yield vault
    vault.close()


class Listener(NoReportData):
    """A fake store that records which payments are looked up."""

    def __init__(self) -> None:
        self.heard: set[ReportedPayment] = set()

    def messages(self, connection: Any, payments: Any) -> Any:
        self.heard |= set(payments)
        return {}


def statements(filled: Filled, known: NoReportData | StoredMessages) -> list[Page]:
    alice = lively().alice
    return [
        page for day in closed_days(ZONE) for page in pages(filled, alice, day, CLOSED_DAY, known=known)
    ]  # fmt: skip


def passed(paid: ReportedPayment) -> New:
    """Return a payment's message as our gateway sent it to, or received it from, another bank."""
    given = paid.payer_bank == ALDER
    other = paid.payee_bank if given else paid.payer_bank
    message = one(document())
    content = AnnouncedPayment(
        paid.id, paid.payer, paid.payee, paid.asset, paid.amount_minor, 1, bytes(32), message.name, message.canonical, None
    )  # fmt: skip
    key = Key(Side.GIVEN if given else Side.GOT, other or 0, paid.id)
    word = MessageAcknowledgement(1, bytes(32), bytes(64))
    return New(key, b"\1" * 32, message.content, content, word, None, State.ENDED)


def test_entries_have_the_messages_that_two_hubs_shared(filled: Filled, vault: Vault) -> None:
    listener = Listener()
    statements(filled, listener)
    between = sorted(each for each in listener.heard if BIRCH in (each.payer_bank, each.payee_bank))
    assert {each.payer_bank for each in between} == {ALDER, BIRCH}
    other, *rest = [passed(each) for each in between]
    wrong = replace(other.message, amount_minor=other.message.amount_minor + 1)
    rows = store.rows_for(vault, [other._replace(message=wrong), *rest], {})
    filled.write(lambda connection: store.keep(connection, rows))

    found = [
        entry.findtext(".//{*}RltdPties/{*}Dbtr/{*}Pty/{*}Nm")
        for page in statements(filled, StoredMessages(vault, ALDER, lively().alice.account, BIC))
        for entry in page.root.iter("{*}Ntry")
        if entry.findtext(".//{*}UETR") == UETR
    ]
    assert found == ["Müller & Söhne"] * len(rest)


def test_entries_have_the_messages_that_our_hub_paid(filled: Filled, vault: Vault) -> None:
    listener = Listener()
    statements(filled, listener)
    alice = lively().alice.account
    within = [
        each
        for each in sorted(listener.heard)
        if (each.payer, each.payee_bank, each.asset) == (alice, ALDER, "EUR")
    ]
    paid, other = within[:2]
    text = document().replace(UETR, UETR[:-1] + "7")
    right = one(text.replace("1250.75", format_amount(paid.amount_minor, 2)))
    rows = rows_for(vault, [right, one(text)], {})
    new = [replace_field(row, key=each.id) for row, each in zip(rows, (paid, other), strict=True)]
    filled.write(lambda connection: taken_messages.add(connection, 1, new, 1))

    found = [
        entry.findtext("{*}Amt")
        for page in statements(filled, StoredMessages(vault, ALDER, alice, BIC))
        for entry in page.root.iter("{*}Ntry")
        if entry.findtext(".//{*}UETR") == UETR[:-1] + "7"
    ]
    assert found == [format_amount(paid.amount_minor, 2)], "another amount is another payment"


def test_accounts_go_by_the_numbers_of_the_banks_directory(filled: Filled, vault: Vault) -> None:
    alice, friend = (AccountId(each.account) for each in lively().people[:2])
    payees = [Payee("Alice", alice, IBAN), Payee("A friend", friend, "", BIC, "4711")]
    filled.write(lambda connection: add(connection, vault, ALDER, payees, (), "a clerk", 1))
    known = StoredMessages(vault, ALDER, lively().alice.account, BIC)
    page = statements(filled, known)[-1]
    assert page.root.findtext(".//{*}Acct/{*}Id/{*}IBAN") == IBAN
    assert page.root.findtext(".//{*}Acct/{*}Prxy/{*}Id") == alice.hex()

    def found(look: Any, iban: str | None, number: str | None) -> bytes | None:
        return known.account(look.connection, Account(iban, number, None))

    assert filled.ask(found, IBAN, None) == alice
    assert filled.ask(found, None, "4711") == friend
    assert filled.ask(found, None, "4712") is None
