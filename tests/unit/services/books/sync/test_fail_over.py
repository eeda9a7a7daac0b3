"""A failover is an outage, after which the follower fetches any lost blocks again."""

from contextlib import suppress

import pytest
from sqlalchemy import text
from sqlalchemy.exc import DBAPIError

from tallystick.services.sql.connections import open_database
from tallystick.services.sql.errors import Unreachable
from tests.books.ledgers import build_random_ledger
from tests.books.postgres import Server
from tests.unit.services.books.sync.followers import (
    HonestNode,
    assert_all_blocks_stored,
    read_height,
    running_follower,
    wait_for_height,
)


async def test_blocks_lost_in_failover_are_refetched_once(
    server: Server,
) -> None:
    fake_ledger = build_random_ledger(5, blocks=12, payments=3, customer_count=3)
    url = server.create_database()
    name = f"books_{server.database_count}"
    old_primary = open_database(url)
    async with running_follower(old_primary, fake_ledger, [HonestNode(fake_ledger)]):
        await wait_for_height(old_primary, fake_ledger.ledger.height)
    await old_primary.close()
    server.sql(f"create database next_primary template {name}")
    standby_height = fake_ledger.ledger.height

    database, node = open_database(url), HonestNode(fake_ledger)
    async with running_follower(database, fake_ledger, [node]):
        for _ in range(5):
            fake_ledger.seal()
        await wait_for_height(database, fake_ledger.ledger.height)
        server.sql(f"alter database {name} allow_connections false")
        server.sql(
            f"select pg_terminate_backend(pid) from pg_stat_activity where datname = '{name}'"
        )
        server.sql(f"alter database {name} rename to dead_primary")
        server.sql(f"alter database next_primary rename to {name}")
        assert await database.read(read_height) == standby_height
        fake_ledger.seal()
        await wait_for_height(database, fake_ledger.ledger.height)
    assert node.asked.count(standby_height + 1) == 2
    await assert_all_blocks_stored(database, fake_ledger)
    await database.close()


async def test_connection_lost_in_an_optional_statement_is_an_outage(server: Server) -> None:
    def lose_connection(connection):
        with suppress(DBAPIError), connection.begin_nested():
            connection.execute(text("SELECT pg_terminate_backend(pg_backend_pid())"))
        connection.execute(text("SELECT 1"))

    database = open_database(server.create_database())
    with pytest.raises(Unreachable):
        await database.write(lose_connection)
    assert await database.write(lambda connection: connection.scalar(text("SELECT 1"))) == 1
    await database.close()
