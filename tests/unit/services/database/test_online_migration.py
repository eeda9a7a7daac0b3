"""Large PostgreSQL tables are migrated while other transactions write to them."""

import asyncio
import os
import re
from contextlib import suppress

import pytest
from alembic import command
from alembic.config import Config
from sqlalchemy import event, insert, inspect, select, text

from localnet.waiting import wait_until_async
from tallystick.common.errors import OperationalError
from tallystick.services.database import online_migration, wide_numbers
from tallystick.services.database.generations.table_generations import (
    create_generation,
    initialize_books,
)
from tallystick.services.database.migration_runner import (
    MIGRATIONS,
    has_pending_migrations,
    migrate,
)
from tallystick.services.database.tables.gateway import ANSWERS, MESSAGES
from tallystick.services.sql import session_monitor
from tallystick.services.sql.connections import open_database
from tallystick.services.sql.postgres_hosts import connect
from tests.books.ledgers import FakeLedger

RELEASED_HEADS = (
    "approval_batches",
    "customer_pages",
    "instant_offers",
    "payees",
    "signed_screening",
    "urgent_messages",
)
"""Those of release 0.5.0."""
LARGE_TABLES = "iso_messages|iso_answers|passed_messages|customer_payments|payees|people_links"
FULL_SCAN = re.compile(
    rf"\s*(CREATE (UNIQUE )?INDEX \w+ ON|UPDATE|DELETE FROM) ({LARGE_TABLES})\b|.* TYPE bigint"
)


def create_released_schema(connection):
    config = Config()
    config.set_main_option("script_location", str(MIGRATIONS))
    config.attributes |= {"connection": connection, "vault": None}
    for revision in RELEASED_HEADS:
        command.upgrade(config, revision)


def add_answered_message(connection):
    message = {
        "file": 1,
        "name": "pacs.008",
        "state": 3,
        "came_ms": 1,
        "people": b"",
        "sealed": b"",
    }
    statement = insert(MESSAGES).values(key=os.urandom(32), **message)
    number = connection.scalar(statement.returning(MESSAGES.c.number))
    answer = {"status": "ACSC", "sealed": b"", "made_ms": 1, "staged": 0}
    connection.execute(insert(ANSWERS).values(id=str(number), message=number, **answer))
    return number


@pytest.fixture
def url(server):
    return server.create_database()


@pytest.fixture
async def released(url, monkeypatch):
    """A database of the previous release, in which every table counts as large."""
    monkeypatch.setattr(online_migration, "LARGE_TABLE_BYTES", 0)
    monkeypatch.setattr(online_migration, "RETRY_DELAY_S", 0.05)
    database = open_database(url)
    await database.write(create_released_schema)
    yield database
    await database.close()


async def test_index_builds_let_writes_pass_and_resume_after_an_interruption(released, url):
    statements = []

    def record_migration(connection):
        event.listen(connection, "after_cursor_execute", lambda *call: statements.append(call[2]))
        migrate(connection)

    reader, admin = await connect(url, "read-write", {}), await connect(url, "read-write", {})
    find_builder = """
        SELECT pid FROM pg_stat_progress_create_index
        WHERE datname = current_database() AND phase = 'waiting for old snapshots'
    """
    async with reader.transaction(isolation="repeatable_read"):
        await reader.execute("SELECT 1")
        migration = asyncio.create_task(released.write(record_migration))
        builder = await wait_until_async(lambda: admin.fetchval(find_builder))
        await released.write(add_answered_message)
        await admin.execute("SELECT pg_cancel_backend($1)", builder)
        with pytest.raises(OperationalError):
            await migration
    assert list(filter(FULL_SCAN.match, statements)) == []
    assert await released.read(has_pending_migrations)

    await asyncio.gather(released.write(migrate), released.write(migrate))
    assert not await released.read(has_pending_migrations)
    indexes = dict(await admin.fetch("SELECT indexrelid::regclass::text, indisvalid FROM pg_index"))
    assert all(indexes.values())
    assert {index.name for index in MESSAGES.indexes | ANSWERS.indexes} <= indexes.keys()
    await asyncio.gather(reader.close(), admin.close())


async def test_long_index_build_is_not_ended_as_a_stalled_process(released, url):
    reader, admin = await connect(url, "read-write", {}), await connect(url, "read-write", {})
    find_old_build = """
        SELECT pid FROM pg_stat_progress_create_index JOIN pg_stat_activity USING (pid)
        WHERE pg_stat_activity.datname = current_database()
            AND xact_start < now() - make_interval(secs => $1)
    """
    age_s = session_monitor.STALLED_S + 2 * session_monitor.HEARTBEAT_S
    async with reader.transaction(isolation="repeatable_read"):
        await reader.execute("SELECT 1")
        migration = asyncio.create_task(released.write(migrate))

        async def has_outlived_the_limit():
            return migration.done() or await admin.fetchval(find_old_build, age_s)

        await wait_until_async(has_outlived_the_limit)
        assert not await released.read(session_monitor.is_earlier_release_connected)
    await migration
    assert not await released.read(has_pending_migrations)
    await asyncio.gather(reader.close(), admin.close())


async def test_numbers_are_widened_between_writes_and_after_interruptions(released, monkeypatch):
    monkeypatch.setattr(wide_numbers, "BATCH_NUMBERS", 4)
    await released.write(migrate)
    with monkeypatch.context() as upgrade:
        upgrade.setattr(wide_numbers, "is_earlier_release_connected", lambda *_: True)
        await wide_numbers.widen_numbers(released)
    assert await released.read(wide_numbers.has_narrow_numbers)
    numbers, interrupted = [], set()

    class BusyDatabase:
        """Stores a message after each step, and fails after the first step of each kind."""

        async def write(self, step, *arguments):
            result = await released.write(step, *arguments)
            numbers.append(await released.write_durably(add_answered_message))
            if step not in interrupted:
                interrupted.add(step)
                raise InterruptedError
            return result

        write_durably = write

    while await released.read(wide_numbers.has_narrow_numbers):
        with suppress(InterruptedError):
            await wide_numbers.widen_numbers(BusyDatabase())

    def check_tables(connection):
        connection.execute(text("SELECT setval('iso_messages_number_seq', 4294967296)"))
        assert add_answered_message(connection) == 2**32 + 1
        query = select(MESSAGES.c.number, ANSWERS.c.id).where(
            MESSAGES.c.number == ANSWERS.c.message
        )
        expected = {number: str(number) for number in (*numbers, 2**32 + 1)}
        assert dict(connection.execute(query).all()) == expected
        schema = inspect(connection)
        assert schema.get_pk_constraint(MESSAGES.name)["constrained_columns"] == ["number"]
        assert schema.has_index(ANSWERS.name, "iso_answers_of")

    await released.write_durably(check_tables)


async def test_queues_are_vacuumed_whatever_their_size_also_after_a_rebuild(released):
    genesis = FakeLedger().genesis

    def list_queues(connection):
        initialize_books(connection, genesis)
        for table in ("waits_1", "parties_1"):  # as the previous release created them
            connection.execute(text(f"ALTER TABLE {table} RESET (autovacuum_vacuum_scale_factor)"))
        migrate(connection)
        create_generation(connection, genesis, 2, "building")
        is_queue = "'autovacuum_vacuum_scale_factor=0' = ANY(reloptions)"
        return set(connection.scalars(text(f"SELECT relname FROM pg_class WHERE {is_queue}")))

    gateway_tables = {"iso_messages", "passed_messages", "instant_offers", "screening_requests"}
    ledger_tables = {"waits_1", "parties_1", "waits_2", "parties_2"}
    assert await released.write(list_queues) == gateway_tables | ledger_tables


async def test_planner_expects_one_entry_per_token_beside_a_pooled_account(released):
    def estimate_entries(connection):
        tokens = "CASE WHEN n % 3 = 0 THEN 'pooled' ELSE int4send(n) END"
        rows = f"SELECT {tokens}, int4send(n) FROM generate_series(1, 30000) n"
        connection.execute(text(f"INSERT INTO payee_marks {rows}"))
        connection.execute(text("SET LOCAL default_statistics_target = 1"))  # a sample of 1 %
        connection.execute(text("ANALYZE payee_marks"))
        explain = text("EXPLAIN (FORMAT JSON) SELECT * FROM payee_marks WHERE token = 'other'")
        before = connection.scalar(explain)[0]["Plan"]["Plan Rows"]
        migrate(connection)
        return before, connection.scalar(explain)[0]["Plan"]["Plan Rows"]

    before, after = await released.write(estimate_entries)
    assert before > 10
    assert after <= 2
