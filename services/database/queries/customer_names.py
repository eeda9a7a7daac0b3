"""Names a bank's customers, and says where each name comes from.

A name in a message is a claim by its writer. It is used only if the directory has no name.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from sqlalchemy import bindparam, select

from tallystick.services.database.queries.bank_accounts import list_pooled_accounts
from tallystick.services.database.queries.customers import (
    BankCustomer,
    load_customer,
    load_customers,
)
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.store.customer_payments import (
    CustomerName,
    CustomerPayment,
    decrypt_customer_name,
)
from tallystick.services.database.tables.customers import CUSTOMER_PAYMENTS
from tallystick.services.personal_data.holdings import END_MS, read_account_holdings
from tallystick.services.personal_data.name_index import read_identifiers

NAMES_MAX: Final = 50
"""The number of an account's newest payments that are searched for names."""
_NEWEST_PAYMENTS: Final = (
    select(CUSTOMER_PAYMENTS)
    .filter_by(bank=bindparam("bank"), person=bindparam("person"))
    .where(CUSTOMER_PAYMENTS.c.time_ms <= bindparam("until_ms"))
    .order_by(CUSTOMER_PAYMENTS.c.time_ms.desc())
    .limit(NAMES_MAX)
)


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
    number: str = ""
    """The customer number, if the bank has given one."""
    is_frozen: bool = False
    """Set only in the results of a search."""


def find_customer_name(
    snapshot: ReadSnapshot, bank: int, key: bytes, at_ms: int = END_MS
) -> NamedCustomer | None:
    """Return who was behind a key at a time, or None if it is not a customer's."""
    return find_customer_names(snapshot, bank, [(key, at_ms)])[key, at_ms]


def find_customer_names(
    snapshot: ReadSnapshot, bank: int, lookups: Collection[tuple[bytes, int]]
) -> dict[tuple[bytes, int], NamedCustomer | None]:
    """Do `find_customer_name` for many pairs of a key and a time, reading their rows together."""
    by_key = load_customers(snapshot, bank, (key for key, _ in lookups))
    customers = [(_select_holder(snapshot, by_key[key], at_ms), at_ms) for key, at_ms in lookups]
    return dict(zip(lookups, name_customers(snapshot, bank, customers), strict=True))


def _select_holder(snapshot: ReadSnapshot, customer: BankCustomer, at_ms: int) -> BankCustomer:
    """Return the sole holder of an account at a time, or else the account."""
    holders = {row.customer for row in customer.holdings if row.covers(at_ms)}
    if customer.id is None and len(holders) == 1:
        return load_customer(snapshot, customer.bank, holders.pop())
    if customer.id is None and customer.holdings and not holders:
        return customer._replace(entries=())  # they name a later holder
    return customer


def name_customer(snapshot: ReadSnapshot, customer: BankCustomer) -> NamedCustomer | None:
    """Return a customer's name, or None if the bank has no such customer."""
    return name_customers(snapshot, customer.bank, [(customer, END_MS)])[0]


def name_customers(
    snapshot: ReadSnapshot, bank: int, customers: Sequence[tuple[BankCustomer, int]]
) -> list[NamedCustomer | None]:
    """Do `name_customer` for many customers, each as of a time."""
    listed = [customer for customer, _ in customers if customer.entries]
    accounts = {row.account for customer in listed if customer.id for row in customer.holdings}
    marks = read_identifiers(snapshot.vault, accounts) if snapshot.vault else {}
    pooled = list_pooled_accounts(snapshot, bank) if listed else set()
    return [
        _name_holder(customer.id, customer, marks)
        if customer.id and customer.entries
        else _name_account(snapshot, customer, at_ms, pooled)
        for customer, at_ms in customers
    ]


def _name_holder(
    id_: bytes, customer: BankCustomer, marks_by_account: Mapping[bytes, set[str]]
) -> NamedCustomer:
    current = [row.account for row in customer.holdings if row.is_current]
    marks = {mark for account in current for mark in marks_by_account.get(account, ())}
    held = [entry for entry in customer.entries if marks & {*entry.unique_identifiers}]
    numbers = ", ".join(sorted({entry.iban or entry.number for entry in held}))
    entry = customer.entries[0]
    return NamedCustomer(id_, entry.name, numbers, NameSource.DIRECTORY, entry.customer_number)


def _name_account(
    snapshot: ReadSnapshot, customer: BankCustomer, at_ms: int, pooled: set[bytes]
) -> NamedCustomer | None:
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
    """Return the names in a customer's newest payments. Those in outgoing ones come first.

    A name in a payment of a joint account may be either holder's, so it counts for neither.
    """
    if (vault := snapshot.vault) is None:
        return {}
    holdings = read_account_holdings(snapshot.connection, customer.people) if customer.id else ()
    others = [row for row in holdings if row.bank == customer.bank and row.customer != customer.id]
    parameters: dict[str, object] = {"bank": customer.bank, "until_ms": until_ms}
    payments = [
        CustomerPayment(*row)
        for person in customer.people
        for row in snapshot.connection.execute(_NEWEST_PAYMENTS, parameters | {"person": person})
        if customer.has_held(person, row.time_ms)
        and not any(other.account == person and other.covers(row.time_ms) for other in others)
    ]
    names: dict[CustomerName, NameSource] = {}
    for payment in sorted(payments, key=lambda payment: payment.sender is not None):
        if name := decrypt_customer_name(vault, payment):
            is_own = payment.sender is None
            names.setdefault(name, NameSource.OWN_MESSAGE if is_own else NameSource.OTHER_BANK)
    return names
