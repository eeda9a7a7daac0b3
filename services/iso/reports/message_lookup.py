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
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.iso.interbank.envelope import AnnouncedPayment
from tallystick.services.iso.messages.message_ids import PAYMENT_CONTENT_TYPES
from tallystick.services.iso.reports.report_entries import ReportedPayment
from tallystick.services.iso.screening.delivery_gate import find_withheld
from tallystick.services.iso.screening.unapplied_credits import find_unapplied
from tallystick.services.iso.store import interbank_store, message_store
from tallystick.services.iso.store.interbank_store import Key, Side, State
from tallystick.services.personal_data.payee_directory import find_account, find_account_entries
from tallystick.services.personal_data.vault import Vault


@dataclass(frozen=True, slots=True)
class StoredMessages:
    """Supplies account reports with details from the gateway's stored messages and the payee
    directory. Erased personal data is omitted. Implements `ReportDataSource`.
    """

    vault: Vault
    bank: int
    """This bank's participant id."""
    paying_account: bytes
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
        submitted = self._find_submitted_messages(connection, payments)
        return submitted | self._find_interbank_messages(
            connection, [payment for payment in payments if payment not in submitted]
        )

    def withheld(
        self, connection: Connection, payments: Collection[ReportedPayment]
    ) -> Mapping[ReportedPayment, bool]:
        """Return the incoming payments whose messages screening has not cleared."""
        keys = {
            payment: key
            for payment in payments
            if (key := self._interbank_key(payment)) is not None and key.side is Side.RECEIVED
        }
        withheld = find_withheld(connection, self.bank, keys.values())
        return {payment: withheld[key] for payment, key in keys.items() if key in withheld}

    def find_unapplied(
        self, snapshot: ReadSnapshot, positions: Collection[int]
    ) -> Mapping[int, bool]:
        """Return the credits at these positions that lack their message."""
        return find_unapplied(snapshot, self.vault, self.bank, positions)

    def _find_submitted_messages(
        self, connection: Connection, payments: Collection[ReportedPayment]
    ) -> dict[ReportedPayment, tuple[Message, int]]:
        """Return the messages that this bank submitted to its gateway for these payments."""
        own_payments = {
            payment.id: payment for payment in payments if payment.payer == self.paying_account
        }
        rows = [
            row
            for row in message_store.find_messages(connection, own_payments).values()
            if row.name in PAYMENT_CONTENT_TYPES
        ]
        return {
            own_payments[row.key]: (message, 1)
            for row, message in message_store.decrypt_intact_rows(self.vault, rows)
            if message is not None
            and instructed_amount(message) == _payment_amount(own_payments[row.key])
        }

    def _find_interbank_messages(
        self, connection: Connection, payments: Collection[ReportedPayment]
    ) -> dict[ReportedPayment, tuple[Message, int]]:
        """Return the messages that were exchanged with other banks' gateways for these payments."""
        keys = {
            key: payment
            for payment in payments
            if (key := self._interbank_key(payment)) is not None
        }
        rows = [
            row
            for row in interbank_store.fetch_rows(connection, list(keys)).values()
            if row.state is not State.DISPUTED
        ]
        messages = {}
        for row, decrypted in zip(
            rows, interbank_store.decrypt_payments(self.vault, rows), strict=True
        ):
            payment = keys[row.key]
            if decrypted is not None and _matches_payment(decrypted[0], payment):
                messages[payment] = decrypted[1], 1
        return messages

    def _interbank_key(self, payment: ReportedPayment) -> Key | None:
        """Return the key of a payment's interbank message, or None if no other bank is involved."""
        if payment.payer_bank == self.bank and payment.payee_bank not in (None, self.bank):
            return Key(Side.SENT, payment.payee_bank or 0, payment.id)
        if payment.payee_bank == self.bank and payment.payer_bank not in (None, self.bank):
            return Key(Side.RECEIVED, payment.payer_bank or 0, payment.id)
        return None

    def accounts(
        self, connection: Connection, accounts: Collection[bytes]
    ) -> Mapping[bytes, Account]:
        """Return the IBAN or number of each ledger account, omitting those that have more than
        one.
        """
        entries_by_account, _ = find_account_entries(connection, self.vault, self.bank, accounts)
        account_numbers = {}
        for account, entries in entries_by_account.items():
            payees = (entry.payee for entry in entries if entry.ended_ms is None)
            numbers = {(payee.iban or None, payee.number or None) for payee in payees}
            if len(numbers) == 1 and any(number := numbers.pop()):
                account_numbers[account] = Account(*number, None)
        return account_numbers

    def account(self, connection: Connection, account: Account) -> bytes | None:
        """Return the ledger account that the payee directory has for an IBAN or number, or None."""
        return find_account(
            connection,
            self.vault,
            self.bank,
            iban=account.iban,
            bic=self.bic if account.number else None,
            number=account.number,
        )


def _payment_amount(payment: ReportedPayment) -> Amount:
    return Amount(payment.asset, payment.amount_minor)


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


def _matches_payment(announced: AnnouncedPayment, payment: ReportedPayment) -> bool:
    """Return whether a payment that was announced between gateways has the same id, accounts, asset
    and amount as the settled payment.
    """
    announced_fields = (
        announced.payment,
        announced.payer,
        announced.payee,
        announced.asset,
        announced.amount_minor,
    )
    return announced_fields == (
        payment.id,
        payment.payer,
        payment.payee,
        payment.asset,
        payment.amount_minor,
    )
