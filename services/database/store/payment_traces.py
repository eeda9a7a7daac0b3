"""Stores the trace context of each sampled payment, so that all of a bank's processes continue it.

Nothing here reads or writes while tracing is off, and a database error only loses spans. That is
why the table is never written in a payment's own transaction.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Final

from sqlalchemy import Connection, bindparam, select
from sqlalchemy.dialects import postgresql, sqlite
from sqlalchemy.exc import SQLAlchemyError

from tallystick.common import tracing
from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.common.tracing import NO_TRACES, Traces
from tallystick.network.wire.errors import Refused
from tallystick.services.database.cursor import first_block_position, last_block_position
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.operations import PAYMENT_TRACES
from tallystick.services.sql.batches import batched
from tallystick.services.sql.connections import Database

OWN_HUB: Final = -1
"""The `sender` of a message from the bank's own payment hub."""
RETENTION_MS: Final = 3_600_000
"""How long a payment is traced. A held payment would otherwise add spans for days."""
LOOKUPS_MAX: Final = 64
"""Maximum number of background lookups. Further steps get no span."""
IGNORED_ERRORS: Final = OperationalError, Refused, SQLAlchemyError
"""Includes the errors that `Database` does not translate, such as a missing table."""

_COLUMNS: Final = PAYMENT_TRACES.c
_CONTEXTS: Final = select(_COLUMNS.id, _COLUMNS.traceparent)
_BY_IDS: Final = _CONTEXTS.where(
    _COLUMNS.id.in_(bindparam("ids", expanding=True)), _COLUMNS.sender == bindparam("sender")
)
_lookups: Final[set[asyncio.Task[None]]] = set()


async def start_traces(
    database: Database, name: str, parents: Traces, start_ns: int, sender: int = OWN_HUB
) -> None:
    """Record the first step of these payments, and store the contexts of the sampled ones."""
    with tracing.trace_payments(name, parents, start_ns=start_ns) as traces:
        if traces:
            with suppress(*IGNORED_ERRORS):
                await database.write(_add_traces, traces, sender)


async def load_traces(database: Database, ids: Iterable[bytes]) -> Traces:
    """Return the contexts of those of the hub's payments that are traced."""
    if tracing.is_enabled():
        with suppress(*IGNORED_ERRORS):
            return await database.read(read_traces, list(ids))
    return NO_TRACES


def record_step(name: str, look_up: Callable[[], Awaitable[Traces]], start_ns: int = 0) -> None:
    """Record a step that ends now, without making the caller wait for its payments' contexts.

    Without `start_ns`, the step has no duration.
    """
    if not tracing.is_enabled() or len(_lookups) >= LOOKUPS_MAX:
        return
    end_ns = time.time_ns()

    async def record() -> None:
        with (
            suppress(*IGNORED_ERRORS),
            tracing.trace_payments(name, await look_up(), "INTERNAL", start_ns or end_ns, end_ns),
        ):
            pass

    _lookups.add(task := asyncio.create_task(record()))
    task.add_done_callback(_lookups.discard)


def read_traces(connection: Connection, ids: Iterable[bytes], sender: int = OWN_HUB) -> Traces:
    """Return the contexts of those of a sender's payments that are traced."""
    return {
        row.id: row.traceparent
        for batch in batched(ids)
        for row in connection.execute(_BY_IDS, {"ids": batch, "sender": sender})
    }


def read_block_traces(snapshot: ReadSnapshot, first_height: int, last_height: int) -> Traces:
    """Return the contexts of the traced payments that these blocks ordered.

    The end of a hold is left out. It would tell a held payment from a rejection that the gateway
    withholds because of a sanctions hit.
    """
    payments, earlier = snapshot.tables.payments.c, snapshot.tables.payments.alias().c
    start = first_block_position(first_height)
    is_same = (earlier.id_end == payments.id_end) & (earlier.payer == payments.payer)
    ids = select(payments.id).where(
        payments.position.between(start, last_block_position(last_height)),
        payments.id.in_(select(PAYMENT_TRACES.alias().c.id)),
        ~select(earlier.position).where(is_same, earlier.position < start).exists(),
    )
    query = _CONTEXTS.where(_COLUMNS.id.in_(ids)).order_by(_COLUMNS.added_ms)
    return {row.id: row.traceparent for row in snapshot.connection.execute(query)}


async def copy_trace(database: Database, old_id: bytes, new_id: bytes) -> None:
    """Continue a message's trace under the id of its next attempt."""
    if traces := await load_traces(database, [old_id]):
        with suppress(*IGNORED_ERRORS):
            await database.write(_add_traces, {new_id: traces[old_id]}, OWN_HUB)


async def delete_old_traces(database: Database, now_ms: int) -> None:
    """Delete the contexts that are older than `RETENTION_MS`."""
    if tracing.is_enabled():
        statement = PAYMENT_TRACES.delete().where(_COLUMNS.added_ms < now_ms - RETENTION_MS)
        with suppress(*IGNORED_ERRORS):
            await database.write(lambda connection: connection.execute(statement).rowcount)


def _add_traces(connection: Connection, traces: Traces, sender: int) -> None:
    dialect = postgresql if connection.dialect.name == "postgresql" else sqlite
    statement = dialect.insert(PAYMENT_TRACES).values(sender=sender, added_ms=unix_ms())
    changes = {name: statement.excluded[name] for name in ("traceparent", "added_ms")}
    connection.execute(
        statement.on_conflict_do_update(index_elements=["id", "sender"], set_=changes),
        [{"id": id_, "traceparent": traces[id_]} for id_ in sorted(traces)],
    )
