"""Selects the numbers of a customer's cases by index, however many cases the bank has closed.

`bank + 0` keeps SQLite from walking all of the bank's rows instead.
"""

from collections.abc import Sequence
from typing import Any

from sqlalchemy import Select, false, or_, select

from tallystick.services.database.queries.customers import load_customer
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.alerts import ALERTS
from tallystick.services.database.tables.cases import CASES


def select_subject_cases(
    bank: int, accounts: Sequence[bytes], people: Sequence[bytes]
) -> Select[Any]:
    """Select the cases that began with one of these accounts or people."""
    subjects = (CASES.c.account, accounts), (CASES.c.person, people)
    is_subject = or_(false(), *(column.in_(keys) for column, keys in subjects if keys))
    return select(CASES.c.number).where(CASES.c.bank + 0 == bank, is_subject).correlate(None)


def select_customer_cases(
    snapshot: ReadSnapshot, bank: int, keys: Sequence[bytes]
) -> tuple[Select[Any], Select[Any]]:
    """Select the cases about these customers, and those about a party in their payments."""
    owners = [load_customer(snapshot, bank, key) for key in keys]
    people = [person for owner in owners for person in owner.people]
    accounts = [account for owner in owners for account in owner.accounts]
    alerted = select(ALERTS.c.case_number).where(
        ALERTS.c.customer.in_(people), ALERTS.c.bank + 0 == bank
    )
    return select_subject_cases(bank, accounts, people), alerted
