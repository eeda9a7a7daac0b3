"""Queries for customers: the groups of accounts that a bank has linked on the ledger.

Only the customer's bank and the supervisor may see a link.
"""

from dataclasses import dataclass

from sqlalchemy import select

from tallystick.services.books.database.read_snapshot import ReadSnapshot
from tallystick.services.books.database.visibility import ControlDetail, Viewer


@dataclass(frozen=True, slots=True)
class Customer:
    """A bank's customer."""

    bank: int
    pseudonym: bytes
    accounts: tuple[bytes, ...]
    """In the order in which they were linked."""


def find_customer(snapshot: ReadSnapshot, viewer: Viewer, account: bytes) -> Customer | None:
    """Return an account's customer, or None if it has none or the viewer may not know."""
    links = snapshot.tables.controls.customers.c
    link = snapshot.connection.execute(
        select(links.bank, links.customer).where(
            links.account == account, links.position <= snapshot.last_position
        )
    ).one_or_none()
    if link is None:
        return None
    accounts = list_linked_accounts(snapshot, viewer, link.bank, link.customer)
    return Customer(link.bank, link.customer, accounts) if accounts else None


def list_linked_accounts(
    snapshot: ReadSnapshot, viewer: Viewer, bank: int, pseudonym: bytes
) -> tuple[bytes, ...]:
    """Return a customer's accounts in the order of linking, or none if the viewer may not know."""
    if not viewer.can_see_controls(ControlDetail.CUSTOMERS, bank):
        return ()
    links = snapshot.tables.controls.customers.c
    conditions = (
        links.bank == bank,
        links.customer == pseudonym,
        links.position <= snapshot.last_position,
    )
    query = select(links.account).where(*conditions).order_by(links.position, links.account)
    return tuple(snapshot.connection.scalars(query))
