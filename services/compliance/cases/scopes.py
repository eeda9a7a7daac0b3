"""Finds what belongs to a case or a customer, to filter the restrictions and the access log."""

from collections.abc import Collection
from typing import Final, NamedTuple

from sqlalchemy import select, union

from tallystick.services.compliance.alerts import AlertSource, decrypt_alert_details
from tallystick.services.compliance.cases.freezes import freeze_reference
from tallystick.services.compliance.cases.queries import require_case
from tallystick.services.compliance.cases.related_cases import (
    select_customer_cases,
    select_subject_cases,
)
from tallystick.services.compliance.cases.store import CaseKey
from tallystick.services.database.queries.bank_accounts import list_pooled_accounts
from tallystick.services.database.queries.customers import list_customer_accounts, load_customer
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.alerts import ALERTS
from tallystick.services.database.tables.cases import CASES

SCOPE_CASES_MAX: Final = 100
"""Number of a customer's newest cases that a filter covers."""


class Scope(NamedTuple):
    """The records of one case or one customer."""

    cases: Collection[int]
    accounts: Collection[bytes]
    """The customer's own ledger accounts."""
    customers: Collection[bytes]
    """The keys of the customer's pages. A case has none."""
    hits: Collection[bytes]
    digests: Collection[bytes]
    """The payments of the sanctions alerts."""

    @property
    def references(self) -> set[bytes]:
        """The references of the freezes and blocks that the hits can cause."""
        return {*self.digests, *map(freeze_reference, self.hits)}


def load_case_scope(snapshot: ReadSnapshot, bank: int, number: int) -> Scope:
    """Return a case's records, or raise `Refused(NOT_FOUND)`."""
    account = require_case(snapshot.connection, CaseKey(bank, number)).account
    accounts = set(list_customer_accounts(snapshot, account) if account else ())
    return _build_scope(
        snapshot, bank, [number], accounts - list_pooled_accounts(snapshot, bank), ()
    )


def load_customer_scope(snapshot: ReadSnapshot, bank: int, key: bytes) -> Scope:
    """Return a customer's records, without other customers' payments in their cases."""
    customer = load_customer(snapshot, bank, key)
    keys = {key, *customer.people, *customer.accounts}
    related = select_customer_cases(snapshot, bank, [key])
    numbers = union(select_subject_cases(bank, [key], ()), *related)
    query = select(CASES.c.number).filter_by(bank=bank).where(CASES.c.number.in_(numbers))
    cases = snapshot.connection.scalars(
        query.order_by(CASES.c.number.desc()).limit(SCOPE_CASES_MAX)
    )
    return _build_scope(snapshot, bank, cases.all(), {key, *customer.accounts}, keys)


def _build_scope(
    snapshot: ReadSnapshot,
    bank: int,
    cases: Collection[int],
    accounts: Collection[bytes],
    customers: Collection[bytes],
) -> Scope:
    query = select(ALERTS).where(ALERTS.c.bank + 0 == bank, ALERTS.c.case_number.in_(cases))
    rows = [
        row
        for row in snapshot.connection.execute(query)
        if row.source == AlertSource.SANCTIONS
        and (not customers or {row.customer, row.account, row.person}.intersection(customers))
    ]
    details = filter(None, decrypt_alert_details(snapshot.vault, rows))
    hits = {bytes.fromhex(item.hit) for item in details if item.hit}
    return Scope(cases, accounts, customers, hits, {row.digest for row in rows if row.digest})
