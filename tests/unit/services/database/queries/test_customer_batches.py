"""A page of a busy customer's payments reads few more rows than it lists."""

from types import SimpleNamespace

from sqlalchemy import insert, select, text

from tallystick.services.database.queries import customers
from tallystick.services.database.tables.customers import CUSTOMER_PAYMENTS
from tallystick.services.sql.batches import prefer_index_lookups
from tallystick.services.sql.connections import open_database

PAYMENT_COUNT = 2_000
FETCHED_ROWS = text(
    "SELECT idx_tup_fetch FROM pg_stat_xact_user_tables WHERE relname = 'customer_payments'"
)


def read_two_batches(connection):
    CUSTOMER_PAYMENTS.create(connection)
    terms = {"payer": b"", "bank": 1, "asset": "EUR", "amount_minor": 1, "person": b"busy"}
    rows = [
        terms | {"id": number.to_bytes(2), "time_ms": number // 3}
        for number in range(PAYMENT_COUNT)
    ]
    connection.execute(insert(CUSTOMER_PAYMENTS), rows)
    prefer_index_lookups(connection)
    query = select(*CUSTOMER_PAYMENTS.c["id", "time_ms"]).filter_by(bank=1, person=b"busy")
    snapshot = SimpleNamespace(connection=connection)
    batches = customers._iter_batches(snapshot, query, ("time_ms", "id"), PAYMENT_COUNT)
    numbers = [int.from_bytes(row.id) for row in next(batches) + next(batches)]
    return numbers, connection.scalar(FETCHED_ROWS)


async def test_batch_does_not_sort_all_of_a_customers_payments(server, monkeypatch):
    monkeypatch.setattr(customers, "BATCH_SIZES", (10, 20))
    database = open_database(server.create_database())
    numbers, fetched_rows = await database.write(read_two_batches)
    await database.close()
    assert numbers == list(range(PAYMENT_COUNT))[::-1][:30]
    assert fetched_rows < 100
