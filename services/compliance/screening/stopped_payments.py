"""Stores the payments that sanctions hits have stopped, and the progress of what follows.

An outgoing payment is `stopped` until nothing is left to enforce. An incoming one is `held` until
its hits are cleared or officers return it:

    held ─► released
      └───► returning ─► return_due ─► return_sent ─► returned

The fraud service makes the changes that depend on the ledger, and the gateway sends the return.
"""

from collections.abc import Iterable
from typing import Final, Literal, NamedTuple

from sqlalchemy import ColumnElement, Connection, bindparam, insert, select, update

from tallystick.services.compliance.screening.hits import BlockedPayment, HitState
from tallystick.services.database.tables.screening import BLOCKED, HITS, STOPPED
from tallystick.services.sql.batches import batched
from tallystick.services.sql.changes import Topic, announce, change_rows

PaymentState = Literal[
    "stopped", "ended", "held", "released", "returning", "return_due", "return_sent", "returned"
]
FINAL_STATES: Final = ("ended", "released", "returned")


class StoppedPayment(NamedTuple):
    """A row of `database.tables.screening.STOPPED`."""

    digest: bytes
    bank: int
    account: bytes
    payer: bytes
    payment: bytes
    asset: str
    amount_minor: int
    stopped_ms: int
    state: PaymentState
    due_ms: int | None = 0
    sent_until_ms: int = 0
    refusal: str = ""
    is_waived: bool = False
    approved_action: str | None = None
    first_approver: str | None = None
    is_manual: bool | None = None
    lacks_order: bool | None = None

    @property
    def is_incoming(self) -> bool:
        """Whether the bank has received the payment."""
        return self.account != self.payer


def stop_payment(
    connection: Connection, bank: int, blocked: BlockedPayment, payer: bytes | None = None
) -> None:
    """Record that a new hit concerns a payment. Only an incoming payment has a `payer`."""
    state: PaymentState = "stopped" if payer is None else "held"
    stored = load_stopped_payments(connection, STOPPED.c.digest == blocked.digest)
    if not stored:
        payment = StoppedPayment(
            digest=blocked.digest,
            bank=bank,
            account=blocked.payer,
            payer=payer or blocked.payer,
            payment=blocked.payment,
            asset=blocked.asset,
            amount_minor=blocked.amount_minor,
            stopped_ms=blocked.attested_ms,
            state=state,
        )
        connection.execute(insert(STOPPED), payment._asdict())
        announce(connection, Topic.RECORDS)
    elif stored[0].bank == bank and stored[0].state not in ("return_sent", "returned"):
        update_payment(connection, stored[0], state=state, due_ms=0, is_waived=False)


def update_payment(connection: Connection, /, payment: StoppedPayment, **values: object) -> bool:
    """Change a payment unless its state has changed since it was read. Return whether it did."""
    statement = update(STOPPED).filter_by(digest=payment.digest, state=payment.state)
    return bool(change_rows(connection, Topic.RECORDS, statement.values(**values)))


_SELECT: Final = select(*(STOPPED.c[name] for name in StoppedPayment._fields))
_BY_IDS: Final = _SELECT.where(STOPPED.c.payment.in_(bindparam("ids"))).order_by(STOPPED.c.due_ms)
_HIT_STATES: Final = (
    select(HITS.c.id, HITS.c.state, HITS.c.bank)
    .join(BLOCKED, BLOCKED.c.hit == HITS.c.id)
    .where(BLOCKED.c.digest == bindparam("digest"))
)


def load_stopped_payments(
    connection: Connection, *conditions: ColumnElement[bool], limit: int | None = None
) -> list[StoppedPayment]:
    """Return the payments that meet all conditions. Those that are due first come first."""
    query = _SELECT.where(*conditions)
    rows = connection.execute(query.order_by(STOPPED.c.due_ms).limit(limit))
    return [StoppedPayment(*row) for row in rows]


def find_stopped_payments(
    connection: Connection, bank: int, payment_ids: Iterable[bytes]
) -> dict[tuple[bytes, bytes], StoppedPayment]:
    """Return the bank's stopped payments with these ids, by payer and id."""
    return {
        (payment.payer, payment.payment): payment
        for batch in batched(payment_ids)
        for payment in map(StoppedPayment._make, connection.execute(_BY_IDS, {"ids": batch}))
        if payment.bank == bank
    }


def find_ordered_returns(
    connection: Connection, bank: int, payment_ids: Iterable[bytes]
) -> set[tuple[bytes, bytes]]:
    """Return the payer and id of those of these received payments that officers are returning."""
    stopped = find_stopped_payments(connection, bank, payment_ids)
    return {
        key
        for key, payment in stopped.items()
        if payment.state in ("return_due", "return_sent") and not payment.lacks_order
    }


def load_payment_hit_states(
    connection: Connection, payment: StoppedPayment
) -> dict[bytes, HitState]:
    """Return the state of each hit on a payment, by the hit's id."""
    rows = connection.execute(_HIT_STATES, {"digest": payment.digest})
    return {row.id: row.state for row in rows if row.bank == payment.bank}
