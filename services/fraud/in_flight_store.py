"""Stores each payment before it is assessed, so that the next active instance counts it too.

The write is fenced and durable. No instance can therefore return an assessment that its successor
does not know, even after a database failover. SQLite serves one instance, so nothing is stored.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeAlias, cast

from sqlalchemy import Connection, Row, delete, select
from sqlalchemy.dialects.postgresql import insert

from tallystick.network.wire.ids import TxDigest
from tallystick.network.wire.transactions.codec import TRANSACTION
from tallystick.services.database.tables.fraud import IN_FLIGHT
from tallystick.services.database.tables.ledger import id_suffix
from tallystick.services.fraud.config import SCORE_VALIDITY_MS
from tallystick.services.fraud.requested_payments import Outgoing
from tallystick.services.sql.batches import batched
from tallystick.services.sql.connections import Database, PostgresDatabase

_StoredPayment: TypeAlias = tuple[TxDigest, Outgoing, int]


class InFlightStore:
    """The payments in flight, from their assessment until their results are recorded."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._fence: Callable[[Connection], None] | None = None

    async def take_over(self, fence: Callable[[Connection], None]) -> list[list[_StoredPayment]]:
        """Start storing. Return the stored payments and their times in batches, oldest first."""
        if not isinstance(self._database, PostgresDatabase):
            return []
        self._fence = fence
        query = select(IN_FLIGHT).order_by(IN_FLIGHT.c.time_ms)
        rows = await self._database.read(lambda connection: connection.execute(query).all())
        return [list(map(_decode_row, batch)) for batch in batched(rows)]

    async def add(self, payments: Mapping[TxDigest, Outgoing], now_ms: int) -> None:
        """Store payments by digest. Raise `LeaseLost` if another instance has taken over."""
        if (fence := self._fence) is None or not payments:
            return
        rows = [
            {"digest_end": id_suffix(digest), "digest": digest, "payment": TRANSACTION.encode(item)}
            for digest, item in sorted(payments.items())
        ]
        statement = (
            insert(IN_FLIGHT)
            .values(time_ms=now_ms)
            .on_conflict_do_update(index_elements=["digest_end"], set_={"time_ms": now_ms})
        )

        def write(connection: Connection) -> None:
            fence(connection)
            connection.execute(statement, rows)

        await self._database.write_durably(write)


def delete_in_flight(connection: Connection, suffixes: Sequence[int], now_ms: int) -> None:
    """Delete the payments with these digest suffixes, and those whose assessments have expired."""
    if connection.dialect.name != "postgresql":
        return
    for batch in batched(suffixes):
        connection.execute(delete(IN_FLIGHT).where(IN_FLIGHT.c.digest_end.in_(batch)))
    connection.execute(
        delete(IN_FLIGHT).where(IN_FLIGHT.c.time_ms < now_ms - 2 * SCORE_VALIDITY_MS)
    )


def _decode_row(row: Row[Any]) -> _StoredPayment:
    return row.digest, cast(Outgoing, TRANSACTION.decode(row.payment)), row.time_ms
