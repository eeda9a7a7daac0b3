"""What a bank's own store knows of payments and accounts: the messages that its hub took, gave away or got, and its directory of payees."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from sqlalchemy import Connection

from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import (
    Account,
    BankTransfer,
    CustomerTransfer,
    Initiation,
    Return,
)
from tallystick.network.iso20022.xml_element import Amount
from tallystick.services.iso import store as taken_messages
from tallystick.services.iso.interbank import store
from tallystick.services.iso.interbank.envelope import Passed
from tallystick.services.iso.interbank.store import Key, Side, State
from tallystick.services.iso.message_ids import PAYING
from tallystick.services.iso.report_entries import Paid
from tallystick.services.iso.stored_messages import unsealed
from tallystick.services.personal_data.identifiers import account_mark
from tallystick.services.personal_data.payee_directory import account_for, find
from tallystick.services.personal_data.vault import Vault


@dataclass(frozen=True, slots=True)
class StoredMessages:
    """Implements `entries.Known`. What is about somebody who was erased is not known any more."""

    vault: Vault
    bank: int
    """Our number on the ledger."""
    paying: bytes
    """The account that our hub pays from."""
    bic: str = ""
    """By which our accounts' numbers are known; empty: accounts are looked up by IBAN alone."""

    def messages(
        self, connection: Connection, payments: Collection[Paid]
    ) -> Mapping[Paid, tuple[Message, int]]:
        """See `entries.Known`."""
        taken = self._taken(connection, payments)
        return taken | self._shared(connection, [each for each in payments if each not in taken])

    def _taken(
        self, connection: Connection, payments: Collection[Paid]
    ) -> dict[Paid, tuple[Message, int]]:
        """What our hub was handed by its bank, and has paid."""
        own = {each.id: each for each in payments if each.payer == self.paying}
        rows = [row for row in taken_messages.found(connection, own).values() if row.name in PAYING]
        messages = unsealed(self.vault, [(row.people, row.sealed) for row in rows])
        return {
            own[row.key]: (message, 1)
            for row, message in zip(rows, messages, strict=True)
            if message is not None and _amount(message) == _amount_of(own[row.key])
        }

    def _shared(
        self, connection: Connection, payments: Collection[Paid]
    ) -> dict[Paid, tuple[Message, int]]:
        """What our hub gave to other banks' hubs, or got from them."""
        keys = {key: paid for paid in payments if (key := self._key(paid)) is not None}
        rows = [
            row
            for row in store.found(connection, list(keys)).values()
            if row.state is not State.DISPUTED
        ]
        found = {}
        for row, kept in zip(rows, store.payments_in(self.vault, rows), strict=True):
            paid = keys[row.key]
            if kept is not None and _is_of(kept[0], paid):
                found[paid] = kept[1], 1
        return found

    def _key(self, paid: Paid) -> Key | None:
        """Where the message of a payment lies; None if it left or reached no other bank."""
        if paid.payer_bank == self.bank and paid.payee_bank not in (None, self.bank):
            return Key(Side.GIVEN, paid.payee_bank or 0, paid.id)
        if paid.payee_bank == self.bank and paid.payer_bank not in (None, self.bank):
            return Key(Side.GOT, paid.payer_bank or 0, paid.id)
        return None

    def accounts(
        self, connection: Connection, accounts: Collection[bytes]
    ) -> Mapping[bytes, Account]:
        """See `entries.Known`. Where several payees with different numbers are paid at one account, it has none of them."""
        marks = {account_mark(account): account for account in accounts}
        found = {}
        for mark, entries in find(connection, self.vault, self.bank, marks).items():
            numbers = {(each.payee.iban or None, each.payee.number or None) for each in entries}
            iban, number = numbers.pop()
            if not numbers and (iban or number):
                found[marks[mark]] = Account(iban, number, None)
        return found

    def account(self, connection: Connection, named: Account) -> bytes | None:
        """See `entries.Known`."""
        return account_for(
            connection,
            self.vault,
            self.bank,
            iban=named.iban,
            bic=self.bic if named.number else None,
            number=named.number,
        )


def _amount_of(paid: Paid) -> Amount:
    return Amount(paid.asset, paid.amount_minor)


def _amount(message: Message) -> Amount | None:
    """What a message pays. Somebody may have paid another amount by hand, under the same id."""
    match message.content:
        case CustomerTransfer(amount=amount) | BankTransfer(amount=amount) | Return(amount=amount):
            return amount
        case Initiation(batches=(batch,)):
            return batch.orders[0].amount
    return None


def _is_of(passed: Passed, paid: Paid) -> bool:
    """Whether a message is about this very payment, and not about another one under the same id."""
    said = passed.payment, passed.payer, passed.payee, passed.asset, passed.amount_minor
    return said == (paid.id, paid.payer, paid.payee, paid.asset, paid.amount_minor)
