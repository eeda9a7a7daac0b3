"""Lists a customer's accounts, or an account's holders, for the customer page."""

from collections.abc import Mapping
from typing import NamedTuple

from tallystick.common.errors import require_present
from tallystick.services.compliance.screening.freeze_scope import find_freeze_subjects
from tallystick.services.database.queries.customers import BankCustomer
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.personal_data.holdings import Holding, read_account_holdings
from tallystick.services.personal_data.payee_directory import fetch_entries
from tallystick.services.personal_data.payee_entry import Payee


class HeldAccount(NamedTuple):
    """One directory entry with a customer number."""

    holding: Holding
    payee: Payee
    joint_holders: Mapping[bytes, str]
    """The names of the account's other current holders, by their keys."""
    is_frozen: bool


def list_held_accounts(
    snapshot: ReadSnapshot, customer: BankCustomer, freezes: set[bytes]
) -> list[HeldAccount]:
    """Return the stated holdings, current ones first, and withdrawn ones that are still frozen."""
    if not customer.holdings:
        return []
    connection, vault = snapshot.connection, require_present(snapshot.vault, "no vault")
    keys = {row.account for row in customer.holdings}
    subjects = find_freeze_subjects(connection, vault, customer.bank, keys) if freezes else {}
    frozen = {key for key, ids in subjects.items() if not freezes.isdisjoint(ids)}
    rows = [row for row in read_account_holdings(connection, keys) if row.bank == customer.bank]
    entries = fetch_entries(connection, vault, list({row.entry for row in rows}))
    payees = {entry.id: entry.payee for entry in entries}
    holders: dict[bytes, dict[bytes, str]] = {key: {} for key in keys}
    for row in rows:
        if row.is_current and row.entry in payees:
            holders[row.account][row.customer] = payees[row.entry].name
    unlisted = frozen - {row.account for row in customer.holdings if row.is_stated}
    accounts: dict[object, HeldAccount] = {}
    for row in customer.holdings:
        if row.entry in payees and (row.is_stated or row.account in unlisted):
            payee, current = payees[row.entry], holders[row.account] if row.is_current else {}
            others = {id_: name for id_, name in current.items() if id_ != row.customer}
            key = row.entry if row.is_stated else payee.account_identifiers
            accounts[key] = HeldAccount(row, payee, others, row.account in frozen)
    return sorted(
        accounts.values(), key=lambda held: (not held.holding.is_current, held.payee.identifiers)
    )
