"""Follows which pending payments a sanctions hit has paused.

From level 8, the ledger blocks the funds of a paused payment when it ends. Its outcome does not say
so, because the payer reads it. The pause is therefore derived from the findings of the hold and
from the bank's pause actions.
"""

from collections.abc import Mapping
from typing import Any

from sqlalchemy import Connection, delete

from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import Attest, Instruction
from tallystick.services.database.tables.ledger import Tables
from tallystick.services.sql.batches import batched
from tallystick.services.sql.bulk_insert import insert_rows


def get_payment_target(payment: Any, digest: bytes) -> bytes:
    """Return how pause actions name a payment: an instruction by its payer and id."""
    return payment.account + payment.id if isinstance(payment, Instruction) else digest


def get_action_target(action: Attest) -> bytes:
    """Return the `get_payment_target` of the payment that a pause action names."""
    payer = b"" if action.payload_root == ZERO else action.payload_root[-len(action.account) :]
    return payer + action.basis


def write_pauses(connection: Connection, tables: Tables, pauses: Mapping[bytes, bool]) -> None:
    """Store whether each of these payments is paused now."""
    table = tables.pending.pauses
    for batch in batched(list(pauses)):
        connection.execute(delete(table).where(table.c.target.in_(batch)))
    insert_rows(connection, table, [(target,) for target, is_paused in pauses.items() if is_paused])
