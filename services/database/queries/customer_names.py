"""Names a bank's customers, and says where each name comes from.

A name in a message is a claim by its writer. It is used only if the directory has no name.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from sqlalchemy import select

from tallystick.services.database.queries.bank_accounts import list_pooled_accounts
from tallystick.services.database.queries.customers import BankCustomer, load_customer
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.store.customer_payments import (
    CustomerName,
    CustomerPayment,
    decrypt_customer_name,
)
from tallystick.services.database.tables.customers import CUSTOMER_PAYMENTS
from tallystick.services.personal_data.holdings import END_MS
from tallystick.services.personal_data.name_index import read_identifiers

NAMES_MAX: Final = 50
"""The number of an account's newest payments that are searched for names."""


class NameSource(StrEnum):
    """Who wrote a name, as pages say it."""

    DIRECTORY = "your bank’s records"
    OWN_MESSAGE = "an outgoing payment"
    OTHER_BANK = "another bank’s message"


@dataclass(frozen=True, slots=True)
class NamedCustomer:
    """One of the bank's customers. `id` is their key (`queries.customers`)."""

    id: bytes
    name: str
    hub_account: str = ""
    name_source: NameSource | None = None


def find_customer_name(
    snapshot: ReadSnapshot, bank: int, key: bytes, at_ms: int = END_MS
) -> NamedCustomer | None:
    """Return who was behind a key at a time, or None if it is not a customer's."""
    customer = load_customer(snapshot, bank, key)
    holders = {row.customer for row in customer.holdings if row.covers(at_ms)}
    if customer.id is None and len(holders) == 1:
        customer = load_customer(snapshot, bank, holders.pop())
    elif customer.id is None and customer.holdings and not holders:
        customer = customer._replace(entries=())  # they name a later holder
    return name_customer(snapshot, customer, at_ms)


def name_customer(
    snapshot: ReadSnapshot, customer: BankCustomer, at_ms: int = END_MS
) -> NamedCustomer | None:
    """Return a customer's name, or None if the bank has no such customer."""
    if customer.id and customer.entries and snapshot.vault:
        current = [row.account for row in customer.holdings if row.is_current]
        marks = set[str]().union(*read_identifiers(snapshot.vault, current).values())
        held = [entry for entry in customer.entries if marks & {*entry.unique_identifiers}]
        numbers = ", ".join(sorted({entry.iban or entry.number for entry in held}))
        return NamedCustomer(customer.id, customer.entries[0].name, numbers, NameSource.DIRECTORY)
    pooled = list_pooled_accounts(snapshot, customer.bank) if customer.entries else set()
    entries = [
        entry
        for entry in customer.entries
        if entry.account in pooled.union(customer.accounts) and not entry.is_bank
    ]
    claims = list_claimed_names(snapshot, customer, at_ms)
    if not claims and at_ms != END_MS:
        claims = list_claimed_names(snapshot, customer)
    if not (claims or entries or customer.accounts):
        return None
    claim, source = next(iter(claims.items()), (CustomerName("", ""), None))
    accounts = *(entry.iban or entry.number for entry in entries), claim.account
    numbers = ", ".join(dict.fromkeys(filter(None, accounts)))
    key = (*customer.accounts, *customer.people)[0]
    if entries:
        holders = sorted({entry.name for entry in entries if entry.customer_number})
        name = " and ".join(holders) or entries[0].name
        return NamedCustomer(key, name, numbers, NameSource.DIRECTORY)
    return NamedCustomer(key, claim.name or numbers, numbers, source if claim.name else None)


def list_claimed_names(
    snapshot: ReadSnapshot, customer: BankCustomer, until_ms: int = END_MS
) -> dict[CustomerName, NameSource]:
    """Return the names in a customer's newest payments. Those in outgoing ones come first."""
    if (vault := snapshot.vault) is None:
        return {}
    columns = CUSTOMER_PAYMENTS.c
    query = select(CUSTOMER_PAYMENTS).filter_by(bank=customer.bank)
    query = query.where(columns.time_ms <= until_ms).order_by(columns.time_ms.desc())
    payments = [
        CustomerPayment(*row)
        for person in customer.people
        for row in snapshot.connection.execute(query.filter_by(person=person).limit(NAMES_MAX))
        if customer.has_held(person, row.time_ms)
    ]
    names: dict[CustomerName, NameSource] = {}
    for payment in sorted(payments, key=lambda payment: payment.sender is not None):
        if name := decrypt_customer_name(vault, payment):
            is_own = payment.sender is None
            names.setdefault(name, NameSource.OWN_MESSAGE if is_own else NameSource.OTHER_BANK)
    return names
