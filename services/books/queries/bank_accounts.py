"""Finds the accounts at which banks are paid on behalf of their customers."""

from sqlalchemy import select

from tallystick.network.proofs.governance_records import SETTLEMENT_ACCOUNT
from tallystick.services.books.database.read_snapshot import ReadSnapshot
from tallystick.services.books.queries.active_limits import last_position


def get_settlement_accounts(snapshot: ReadSnapshot) -> dict[int, bytes]:
    """Return the current holder of each bank's `settlement-account` role, by bank.

    Like a root account, such an account serves many customers, and identifies none of them. A shard
    knows only the roles of the banks that it stores.
    """
    roles = snapshot.tables.controls.bank_roles.c
    query = select(roles.bank, roles.holder).where(
        roles.role == SETTLEMENT_ACCOUNT, roles.position <= last_position(snapshot)
    )
    holders = {
        row.bank: row.holder for row in snapshot.connection.execute(query.order_by(roles.position))
    }
    return {bank: holder for bank, holder in holders.items() if holder is not None}
