"""Finds the restrictions that one reviewer has lifted, and that wait for a second one."""

from collections.abc import Collection
from typing import Final

from sqlalchemy import exists, select

from tallystick.contracts.second_approvals import APPROVAL_MS
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Restrict
from tallystick.network.wire.transactions.codec import decode
from tallystick.services.database.blocks.receipts import build_receipt_at
from tallystick.services.database.cursor import decode_position
from tallystick.services.database.queries.index_ranges import bank_condition, unsettled_condition
from tallystick.services.database.queries.periods import find_first_position_from, get_block_time_ms
from tallystick.services.database.queries.versions import in_force_condition
from tallystick.services.database.read_snapshot import ReadSnapshot

APPROVALS_MAX: Final = 20
"""Number of the latest first approvals that are read, each from its stored block."""


def find_open_lifts(
    snapshot: ReadSnapshot, bank: int, own_accounts: Collection[bytes]
) -> dict[bytes, int]:
    """Return when each other reviewer's approval expires, by the restricted account."""
    payments, expiries_ms = snapshot.tables.payments.c, {}
    query = select(payments.position).where(
        payments.reason == RejectReason.SECOND_APPROVAL_NEEDED.number,
        unsettled_condition(snapshot),
        payments.position
        >= find_first_position_from(snapshot, snapshot.as_of.time_ms - APPROVAL_MS),
        bank_condition(snapshot, payments.payer, bank),
    )
    query = query.order_by(payments.position.desc()).limit(APPROVALS_MAX)
    for position in snapshot.connection.scalars(query).all():
        place = decode_position(position)
        lift = decode(build_receipt_at(snapshot.connection, place).transaction)
        is_own = lift.account in own_accounts
        if isinstance(lift, Restrict) and not is_own and _is_unchanged(snapshot, lift, position):
            expiries_ms[bytes(lift.holder)] = (
                get_block_time_ms(snapshot, place.height) + APPROVAL_MS
            )
    return expiries_ms


def _is_unchanged(snapshot: ReadSnapshot, lift: Restrict, position: int) -> bool:
    table, links = snapshot.tables.controls.restrictions, snapshot.tables.controls.customers.c
    customer = select(links.customer).where(links.account == lift.holder).scalar_subquery()
    is_in_force = exists().where(
        table.c.subject == (customer if lift.whole_customer else lift.holder),
        table.c.reference == lift.reference,
        table.c.flags != 0,
        table.c.position < position,
        ~table.c.by_authority,
        in_force_condition(snapshot, table),
    )
    return bool(snapshot.connection.scalar(select(is_in_force)))
