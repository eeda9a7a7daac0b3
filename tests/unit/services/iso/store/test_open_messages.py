"""Neither status requests nor messages without evidence make the worker read its backlog."""

import pytest
from sqlalchemy import create_engine, event, select

from tallystick.network.wire.errors import Refused
from tallystick.services.database.migration_runner import migrate
from tallystick.services.database.tables.cases import ACCESS_LOG
from tallystick.services.iso.identity import Identity
from tallystick.services.iso.store.message_numbers import get_row_number
from tallystick.services.iso.store.message_queries import Traffic
from tallystick.services.iso.store.message_store import read_due_messages
from tallystick.services.iso.store.store_ownership import acquire
from tallystick.services.iso.store.unproven_messages import (
    BACKLOG_MS_MAX,
    list_unresolved_messages,
    record_resolution,
    record_unproven,
)
from tests.unit.network.iso20022.samples import sample_document
from tests.unit.services.iso.harness import running_gateway


def test_status_lane_reads_only_status_requests():
    statements = []
    with create_engine("sqlite://").begin() as connection:
        migrate(connection)
        event.listen(
            connection, "before_cursor_execute", lambda *call: statements.append(call[2:4])
        )
        read_due_messages(connection, 1, 1, [1], Traffic.STATUS_REQUESTS)
        ((text, values),) = statements
        plan = connection.exec_driver_sql(f"EXPLAIN QUERY PLAN {text}", values).all()
    connection.engine.dispose()
    assert "iso_messages_requests" in str(plan)


async def test_unproven_message_is_due_until_the_limit_and_after_a_logged_resolution(
    tmp_path, database
):
    async with running_gateway(tmp_path, database) as gateway:
        store, now_ms = gateway.database, gateway.now_ms
        payments = (await gateway.intake.ingest_request(sample_document().encode())).messages
        for age_ms, count in (0, 1), (BACKLOG_MS_MAX - 1, 1), (BACKLOG_MS_MAX, 0):
            await store.write(record_unproven, payments, now_ms + age_ms)
            assert len(await store.read(read_due_messages, now_ms + BACKLOG_MS_MAX, 9)) == count
        (row,) = await store.read(list_unresolved_messages)
        await store.write(acquire, Identity(7, bytes(20)), ())
        await store.write(record_resolution, row, False, now_ms)
        with pytest.raises(Refused, match="just been resolved"):
            await store.write(record_resolution, row, True, now_ms)
        entry = await store.read(lambda connection: connection.execute(select(ACCESS_LOG)).one())
        assert (entry.institution, entry.author, entry.action) == (7, "operator", "decision")
        number = get_row_number(row.number)
        assert entry.subject == f"payment {row.key.hex()}, message {number}: resolved as not paid"
        await store.write(record_unproven, payments, now_ms + BACKLOG_MS_MAX)  # a stale pass
        (row,) = await store.read(read_due_messages, now_ms, 9)
        assert row.is_resolved_as_paid is False
