"""Identifies the bank's own customer in a payment message, by the account that it names.

A customer is a data subject of the vault, whose blind index maps each account to a random id. An
entry of the payee directory joins an IBAN, a number and a ledger account into one customer.
"""

import re
from collections.abc import Mapping, Sequence
from html import unescape
from typing import Final, NamedTuple

from tallystick.network.iso20022.entry_details import Details, extract_details
from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import (
    Account,
    Agent,
    BankTransfer,
    Party,
    Return,
    Underlying,
)
from tallystick.services.database.queries.bank_accounts import list_pooled_accounts
from tallystick.services.database.queries.name_lookup import load_parties_by_account
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.store.customer_payments import (
    CustomerName,
    CustomerPayment,
    encrypt_customer_names,
)
from tallystick.services.iso.messages.bank_codes import is_same_bank
from tallystick.services.iso.messages.data_subjects import bank_identifier, normalize_account
from tallystick.services.personal_data.identifiers import (
    account_number_identifier,
    customer_number_alias,
    iban_identifier,
    name_identifier,
)
from tallystick.services.personal_data.payee_directory import find_entries
from tallystick.services.personal_data.payee_entry import Payee
from tallystick.services.personal_data.vault import Vault

_CUSTOMER_NUMBER: Final = re.compile(rb"<Othr><Id>([^<]+)</Id><SchmeNm><Cd>CUST<")


class IdentifiedPayment(NamedTuple):
    """A payment with its customer, and every identifier by which the bank may know them."""

    payment: CustomerPayment
    identifiers: tuple[str, ...] = ()


class _NamedParty(NamedTuple):
    name: CustomerName
    identifiers: tuple[str, ...]
    """The account as it is written, and then in its standard form. The name if there is none."""

    def list_marks(self, identifier: str) -> list[str]:
        """Return the identifiers under which the vault registers the party."""
        return [identifier, name_identifier(self.name.name)] if self.name.name else [identifier]


def identify_customers(
    snapshot: ReadSnapshot,
    vault: Vault,
    own_agent: Agent | None,
    payments: Sequence[tuple[CustomerPayment, Message]],
) -> list[IdentifiedPayment]:
    """Fill in the customer and the counterparty of each payment, all of which are one bank's.

    This registers new data subjects, so call it outside a write transaction.
    """
    results = [IdentifiedPayment(payment) for payment, _ in payments]
    parties = {
        index: sides
        for index, (payment, message) in enumerate(payments)
        if (sides := _extract_sides(message, own_agent, is_outgoing=payment.sender is None))
    }
    if not parties:
        return results
    bank = results[0].payment.bank
    marks = {mark for customer, _ in parties.values() for mark in customer.identifiers}
    entries = find_entries(snapshot.connection, vault, bank, marks)
    directory = {mark: matches[0].payee for mark, matches in entries.items()}
    own_accounts = _select_customer_accounts(snapshot, bank, directory)
    mark_sets = []
    for index, (customer, counterparty) in parties.items():
        payee = next(filter(None, map(directory.get, customer.identifiers)), None)
        payment, identifiers = results[index].payment, customer.identifiers[::-1]
        if payee is not None:
            identifiers = (*payee.unique_identifiers, *identifiers)
            account = payee.account if payee.account in own_accounts else None
            payment = payment._replace(account=account, customer_type=payee.customer_type or None)
        results[index] = IdentifiedPayment(payment, identifiers)
        aliases = _list_customer_numbers(payments[index][1]) if payment.sender is None else []
        has_account = bool(customer.name.account)
        mark_sets.append(customer.list_marks(identifiers[0]) + (aliases if has_account else []))
        mark_sets.append(counterparty.list_marks(counterparty.identifiers[0]))
    # Two spellings of an account are one data subject, so that an erasure finds both.
    spellings = {side.identifiers for side, _ in parties.values() if len(set(side.identifiers)) > 1}
    people = vault.get_or_create_persons([*mark_sets, *spellings])[: len(mark_sets)]
    names = (
        (person, results[index].payment.id, customer.name)
        for person, (index, (customer, _)) in zip(people[::2], parties.items(), strict=True)
    )
    rows = zip(
        parties, people[::2], people[1::2], encrypt_customer_names(vault, names), strict=True
    )
    for index, person, other, sealed in rows:
        payment = results[index].payment._replace(person=person, counterparty=other, sealed=sealed)
        results[index] = results[index]._replace(payment=payment)
    return _add_other_spellings(snapshot, vault, bank, results)


def _add_other_spellings(
    snapshot: ReadSnapshot, vault: Vault, bank: int, payments: Sequence[IdentifiedPayment]
) -> list[IdentifiedPayment]:
    """Return the payments with the ids, the identifiers and the ledger account that each customer
    has under other spellings of their account, such as an IBAN's BBAN.
    """
    spellings = vault.find_spellings({mark for item in payments for mark in item.identifiers})
    other_ids = [
        {
            other: id_
            for mark in marks
            for other, id_ in spellings.get(mark, {}).items()
            if id_ != payment.person
        }
        for payment, marks in payments
    ]
    if not any(other_ids):
        return list(payments)
    entries = find_entries(snapshot.connection, vault, bank, set[str]().union(*other_ids))
    directory = {mark: matches[0].payee for mark, matches in entries.items()}
    own_accounts = _select_customer_accounts(snapshot, bank, directory)
    results = []
    for (payment, marks), ids in zip(payments, other_ids, strict=True):
        payees = [directory[mark] for mark in ids if mark in directory]
        listed_marks = [mark for payee in payees for mark in payee.unique_identifiers]
        accounts = (payee.account for payee in payees if payee.account in own_accounts)
        row = payment._replace(
            account=payment.account or next(accounts, None),
            spellings=b"".join(sorted(set(ids.values()))) or None,
        )
        results.append(IdentifiedPayment(row, (*marks, *ids, *listed_marks)))
    return results


def _list_customer_numbers(message: Message) -> list[str]:
    """Return the debtor's customer number as an alias, which only points out related accounts."""
    debtor = message.canonical.partition(b"<Dbtr>")[2].partition(b"</Dbtr>")[0]
    match = _CUSTOMER_NUMBER.search(debtor)
    return [customer_number_alias(unescape(match[1].decode()))] if match else []


def _select_customer_accounts(
    snapshot: ReadSnapshot, bank: int, directory: Mapping[str, Payee]
) -> set[bytes]:
    """Return the ledger accounts in these entries that belong to single customers of the bank."""
    if not directory:
        return set()
    owners = load_parties_by_account(snapshot, {payee.account for payee in directory.values()})
    accounts = {account for account, owner in owners.items() if owner.participant == bank}
    return accounts - list_pooled_accounts(snapshot, bank)


def _extract_sides(
    message: Message, own_agent: Agent | None, *, is_outgoing: bool
) -> tuple[_NamedParty, _NamedParty] | None:
    """Return the bank's customer and their counterparty, or None if banks pay for themselves."""
    content = message.content
    details: Details | Underlying | None
    if isinstance(content, BankTransfer):
        details = content.covers
    else:
        details = None if isinstance(content, Return) else extract_details(message)
    if details is None:
        return None
    debtor = details.debtor, details.debtor_account, details.debtor_agent
    creditor = details.creditor, details.creditor_account, details.creditor_agent
    customer, counterparty = (debtor, creditor) if is_outgoing else (creditor, debtor)
    return _describe_party(*customer, own_agent), _describe_party(*counterparty, None)


def _describe_party(
    party: Agent | Party | None,
    written_account: Account | None,
    agent: Agent | None,
    own_agent: Agent | None,
) -> _NamedParty:
    """Return a party's name and identifiers.

    An account number at the bank itself is the same whether the message names the bank by a
    branch's BIC, by its clearing system member id, or not at all.
    """
    name = "" if party is None else party.name or party.bic or ""
    account = normalize_account(written_account)
    if account is not None and account.iban:
        return _NamedParty(CustomerName(name, account.iban), (iban_identifier(account.iban),))
    number = "" if account is None else account.number or account.alias or ""
    if not number:
        return _NamedParty(CustomerName(name, ""), (name_identifier(name or "a bank"),))
    codes = [bank_identifier(agent) or bank_identifier(own_agent)]
    if is_same_bank(agent, own_agent):
        codes.append(bank_identifier(own_agent))
    identifiers = tuple(account_number_identifier(code, number) for code in codes)
    return _NamedParty(CustomerName(name, number), identifiers)
