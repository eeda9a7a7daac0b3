"""Stores which hits have stopped which payments, and the events that the ledger does not record.

Only this package writes `STOPPED` and `BLOCKED`.
"""

from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Any, Final, NamedTuple

from sqlalchemy import (
    ColumnElement,
    Connection,
    Executable,
    Select,
    Table,
    bindparam,
    case,
    column,
    delete,
    func,
    insert,
    inspect,
    select,
    update,
)

from tallystick.network.proofs.uetr_ids import list_attempt_ids
from tallystick.services.compliance.screening.hits import BlockedPayment
from tallystick.services.compliance.stops.decisions import FINISHED_PHASES, Phase
from tallystick.services.database.store.gateway_wakeups import wake_gateway
from tallystick.services.database.tables.gateway import MESSAGES, State
from tallystick.services.database.tables.screening import BLOCKED, HITS, STOPPED
from tallystick.services.sql.batches import batched, find_present
from tallystick.services.sql.changes import Topic, announce, change_rows

IS_UNFINISHED: Final = STOPPED.c.last_phase.in_(sorted(map(str, set(Phase) - FINISHED_PHASES)))
IS_OPEN_MESSAGE: Final = MESSAGES.c.state.in_((int(State.RELEASED), int(State.SIGNED)))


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
    last_phase: str = Phase.BLOCKING.value
    revision: int = 0
    due_ms: int | None = 0
    sent_until_ms: int = 0
    sent_blocks: int = 0
    refusal: str = ""
    released_ms: int | None = None
    is_manual: bool | None = None
    return_message: bytes | None = None

    @property
    def is_incoming(self) -> bool:
        """Whether the bank has received the payment."""
        return self.account != self.payer


_SELECT: Final = select(*(STOPPED.c[name] for name in StoppedPayment._fields))
_BY_IDS: Final = _SELECT.where(STOPPED.c.payment.in_(bindparam("ids")))
_UPDATE: Final = update(STOPPED).values(revision=STOPPED.c.revision + 1)


def build_payment(bank: int, blocked: BlockedPayment, payer: bytes | None) -> StoppedPayment:
    """Return the row of a newly stopped payment. Only an incoming one has a `payer`."""
    phase = Phase.IN_FLIGHT if payer is None else Phase.BLOCKING
    return StoppedPayment(
        digest=blocked.digest,
        bank=bank,
        account=blocked.payer,
        payer=payer or blocked.payer,
        payment=blocked.payment,
        asset=blocked.asset,
        amount_minor=blocked.amount_minor,
        stopped_ms=blocked.attested_ms,
        last_phase=phase.value,
    )


def link_hit(connection: Connection, hit_id: bytes, payment: BlockedPayment) -> bool:
    """Record that a hit was found in a payment or a request, and return whether that is new."""
    query = select(BLOCKED.c.hit).filter_by(hit=hit_id, digest=payment.digest)
    if is_new := connection.scalar(query) is None:
        connection.execute(insert(BLOCKED), payment._asdict() | {"hit": hit_id})
    return is_new


def has_payment(connection: Connection, digest: bytes) -> bool:
    return connection.scalar(select(STOPPED.c.bank).filter_by(digest=digest)) is not None


def add_payment(connection: Connection, payment: StoppedPayment) -> None:
    connection.execute(insert(STOPPED), payment._asdict())
    announce(connection, Topic.RECORDS)


def load_payments(connection: Connection, *conditions: ColumnElement[bool]) -> list[StoppedPayment]:
    """Return the payments that meet all conditions. Those that are due first come first."""
    query = _SELECT.where(*conditions).order_by(STOPPED.c.due_ms)
    return list(map(StoppedPayment._make, connection.execute(query)))


def load_due_payments(
    connection: Connection, waits: Table, bank: int, now_ms: int, limit: int
) -> list[StoppedPayment]:
    """Return the bank's due payments that are not pending in `waits`, the longest due first."""
    rows = connection.execute(_select_due(waits, limit), {"bank": bank, "now_ms": now_ms})
    return list(map(StoppedPayment._make, rows))


@lru_cache(maxsize=2)
def _select_due(waits: Table, limit: int) -> Executable:
    is_pending = select(waits.c.digest).filter_by(digest=STOPPED.c.digest, ended=None).exists()
    is_due = STOPPED.c.due_ms <= bindparam("now_ms"), STOPPED.c.bank == bindparam("bank")
    return _SELECT.where(*is_due, ~is_pending).order_by(STOPPED.c.due_ms).limit(limit)


def load_by_digest(
    connection: Connection, bank: int, digests: Iterable[bytes]
) -> list[StoppedPayment]:
    """Return the bank's stopped payments that have these references."""
    pages = (load_payments(connection, STOPPED.c.digest.in_(batch)) for batch in batched(digests))
    return [payment for page in pages for payment in page if payment.bank == bank]


def load_by_id(connection: Connection, bank: int, ids: Iterable[bytes]) -> list[StoppedPayment]:
    """Return the bank's stopped payments with these ids, from any payer."""
    rows = (row for batch in batched(ids) for row in connection.execute(_BY_IDS, {"ids": batch}))
    return [StoppedPayment._make(row) for row in rows if row.bank == bank]


def has_hit(condition: ColumnElement[bool]) -> ColumnElement[bool]:
    """Select the stopped payments that have a hit which meets a condition."""
    digests = select(BLOCKED.c.digest).join(HITS, HITS.c.id == BLOCKED.c.hit)
    return STOPPED.c.digest.in_(digests.where(condition))


def has_uncleared_hit(connection: Connection, digests: Sequence[bytes]) -> bool:
    """Return whether an open or confirmed hit has stopped any of these payments."""
    hits = select(HITS.c.id).join(BLOCKED, BLOCKED.c.hit == HITS.c.id)
    hits = hits.where(BLOCKED.c.digest.in_(digests), HITS.c.state != "cleared")
    return connection.scalar(hits.limit(1)) is not None


def select_unfinished_hits() -> Select[Any]:
    """Select the ids of the hits whose payments have not left yet."""
    hit_ids = select(BLOCKED.c.hit).join(STOPPED, STOPPED.c.digest == BLOCKED.c.digest)
    return hit_ids.where(IS_UNFINISHED)


def update_payment(connection: Connection, /, payment: StoppedPayment, **values: object) -> bool:
    """Change a payment unless it was changed or woken since it was read. Return whether it did."""
    statement = _UPDATE.filter_by(digest=payment.digest, revision=payment.revision)
    return bool(change_rows(connection, Topic.RECORDS, statement.values(**values)))


def update_payments(
    connection: Connection, *conditions: ColumnElement[bool], **values: object
) -> None:
    """Change the payments that meet all conditions, whatever has happened since they were read."""
    change_rows(connection, Topic.RECORDS, _UPDATE.where(*conditions).values(**values))


def wake_payments(connection: Connection, digests: Iterable[bytes]) -> None:
    """Have the fraud service decide again about these payments."""
    for batch in batched(sorted(digests)):
        update_payments(connection, STOPPED.c.digest.in_(batch), due_ms=0)


def wake_messages(connection: Connection, hit_id: bytes, now_ms: int) -> None:
    """Make the gateway's open messages of a hit's payments due, in the decision's transaction."""
    payment_ids = connection.scalars(select(BLOCKED.c.payment).filter_by(hit=hit_id)).all()
    keys = {key for payment_id in payment_ids for key in list_attempt_ids(payment_id)}
    wake_gateway(connection, keys, now_ms)


def forget_hits(connection: Connection, is_erased: ColumnElement[bool]) -> None:
    """Delete the links of the hits that are about to be erased, and the payments without others.

    A payment also loses its cleared hits, so that it never counts as cleared through an erasure.
    """
    erased_ids = select(HITS.c.id).where(is_erased)
    links = select(BLOCKED.c.digest).where(BLOCKED.c.hit.in_(erased_ids))
    digests = connection.scalars(links).all()
    is_uncleared = has_hit(is_erased & (HITS.c.state != "cleared"))
    is_cleared = BLOCKED.c.hit.in_(select(HITS.c.id).filter_by(state="cleared"))
    for batch in batched(connection.scalars(select(STOPPED.c.digest).where(is_uncleared)).all()):
        connection.execute(delete(BLOCKED).where(BLOCKED.c.digest.in_(batch), is_cleared))
    connection.execute(delete(BLOCKED).where(BLOCKED.c.hit.in_(erased_ids)))
    is_linked = select(BLOCKED.c.hit).where(BLOCKED.c.digest == STOPPED.c.digest).exists()
    for batch in batched(digests):
        connection.execute(delete(STOPPED).where(STOPPED.c.digest.in_(batch), ~is_linked))


def select_for_restore(connection: Connection) -> Select[Any]:
    """Select the rows that `merge_payments` needs from a store, which may be that of 0.6.0."""
    names = {item["name"] for item in inspect(connection).get_columns(STOPPED.name)}
    columns: list[ColumnElement[Any]] = [item for item in STOPPED.c if item.name in names]
    if "state" in names:
        released_ms = case((column("state") == "released", STOPPED.c.stopped_ms))
        columns.append(released_ms.label("released_ms"))
    return select(*columns).order_by(STOPPED.c.digest)


def merge_links(connection: Connection, rows: Sequence[Mapping[str, Any]]) -> None:
    """Add a replaced store's links to a restored one, as far as that has their hits."""
    hit_ids = find_present(connection, HITS.c.id, (row["hit"] for row in rows))
    for row in rows:
        if row["hit"] in hit_ids:
            payment = BlockedPayment._make(row[name] for name in BlockedPayment._fields)
            link_hit(connection, row["hit"], payment)


def merge_payments(connection: Connection, rows: Sequence[Mapping[str, Any]]) -> None:
    """Keep what a replaced store knows about its payments, unless the restored one has no hit."""
    linked = find_present(connection, BLOCKED.c.digest, (row["digest"] for row in rows))
    stored = find_present(connection, STOPPED.c.digest, linked)
    for payment in (StoppedPayment(**row) for row in rows if row["digest"] in linked):
        if payment.digest not in stored:
            add_payment(connection, payment._replace(due_ms=0))
        elif payment.released_ms is not None or payment.return_message:
            update_payments(
                connection,
                STOPPED.c.digest == payment.digest,
                released_ms=func.coalesce(STOPPED.c.released_ms, payment.released_ms),
                is_manual=payment.is_manual or STOPPED.c.is_manual,
                return_message=payment.return_message or STOPPED.c.return_message,
                due_ms=0,
            )
