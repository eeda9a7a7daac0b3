"""Looks up stored payment messages and account numbers in the bank's store, for use in reports."""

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
from tallystick.services.iso.interbank.envelope import AnnouncedPayment
from tallystick.services.iso.interbank.store import Key, Side, State
from tallystick.services.iso.message_ids import PAYMENT_CONTENT_TYPES
from tallystick.services.iso.report_entries import ReportedPayment
from tallystick.services.iso.stored_messages import unsealed
from tallystick.services.personal_data.identifiers import account_mark
from tallystick.services.personal_data.payee_directory import account_for, find
from tallystick.services.personal_data.vault import Vault


@dataclass(frozen=True, slots=True)
class StoredMessages:
    """Supplies account reports with details from the gateway's stored messages and the payee
    directory. Erased personal data is omitted. Implements `ReportDataSource`.
    """

    vault: Vault
    bank: int
    """This bank's participant id."""
    paying: bytes
    """The account that the gateway pays from."""
    bic: str = ""
    """The bank's BIC, used to look up account numbers. If empty, accounts are found by IBAN
    only.
    """

    def messages(
        self, connection: Connection, payments: Collection[ReportedPayment]
    ) -> Mapping[ReportedPayment, tuple[Message, int]]:
        """Return the stored message of each payment, whether from this bank or from another
        bank.
        """
        taken = self._taken(connection, payments)
        return taken | self._shared(connection, [each for each in payments if each not in taken])

    def _taken(
        self, connection: Connection, payments: Collection[ReportedPayment]
    ) -> dict[ReportedPayment, tuple[Message, int]]:
        """Return the messages that this bank submitted to its gateway for these payments."""
        own = {each.id: each for each in payments if each.payer == self.paying}
        rows = [
            row
            for row in taken_messages.found(connection, own).values()
            if row.name in PAYMENT_CONTENT_TYPES
        ]
        messages = unsealed(self.vault, [(row.people, row.sealed) for row in rows])
        return {
            own[row.key]: (message, 1)
            for row, message in zip(rows, messages, strict=True)
            if message is not None and instructed_amount(message) == _amount_of(own[row.key])
        }

    def _shared(
        self, connection: Connection, payments: Collection[ReportedPayment]
    ) -> dict[ReportedPayment, tuple[Message, int]]:
        """Return the messages that were exchanged with other banks' gateways for these payments."""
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

    def _key(self, paid: ReportedPayment) -> Key | None:
        """Return the key of a payment's interbank message, or None if no other bank is involved."""
        if paid.payer_bank == self.bank and paid.payee_bank not in (None, self.bank):
            return Key(Side.GIVEN, paid.payee_bank or 0, paid.id)
        if paid.payee_bank == self.bank and paid.payer_bank not in (None, self.bank):
            return Key(Side.GOT, paid.payer_bank or 0, paid.id)
        return None

    def accounts(
        self, connection: Connection, accounts: Collection[bytes]
    ) -> Mapping[bytes, Account]:
        """Return the IBAN or number of each ledger account, omitting those that have more than
        one.
        """
        marks = {account_mark(account): account for account in accounts}
        found = {}
        for mark, entries in find(connection, self.vault, self.bank, marks).items():
            numbers = {(each.payee.iban or None, each.payee.number or None) for each in entries}
            iban, number = numbers.pop()
            if not numbers and (iban or number):
                found[marks[mark]] = Account(iban, number, None)
        return found

    def account(self, connection: Connection, named: Account) -> bytes | None:
        """Return the ledger account that the payee directory has for an IBAN or number, or None."""
        return account_for(
            connection,
            self.vault,
            self.bank,
            iban=named.iban,
            bic=self.bic if named.number else None,
            number=named.number,
        )


def _amount_of(paid: ReportedPayment) -> Amount:
    return Amount(paid.asset, paid.amount_minor)


def instructed_amount(message: Message) -> Amount | None:
    """Return the amount that a payment message instructs, or None for any other message.

    A manual payment with the same id may have had a different amount.
    """
    match message.content:
        case CustomerTransfer(amount=amount) | BankTransfer(amount=amount) | Return(amount=amount):
            return amount
        case Initiation(batches=(batch,)):
            return batch.orders[0].amount
    return None


def _is_of(passed: AnnouncedPayment, paid: ReportedPayment) -> bool:
    """Return whether a payment that was announced between gateways has the same id, accounts, asset
    and amount as the settled payment.
    """
    said = passed.payment, passed.payer, passed.payee, passed.asset, passed.amount_minor
    return said == (paid.id, paid.payer, paid.payee, paid.asset, paid.amount_minor)
