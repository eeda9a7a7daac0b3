"""After a failover to a server that lacks the latest blocks, the follower fetches them again."""

from tallystick.services.db.connections import open_database
from tests.books.ledgers import build_random_ledger
from tests.books.postgres import Server
from tests.unit.services.books.sync.test_block_follower import (
    HonestNode,
    assert_all_blocks_stored,
    read_height,
    running_follower,
    wait_for_height,
)


async def test_blocks_lost_in_failover_are_refetched_once(
    server: Server,
) -> None:
    town = build_random_ledger(5, blocks=12, payments=3, customer_count=3)
    url = server.create_database()
    name = f"books_{server.database_count}"
    old_primary = open_database(url)
    async with running_follower(old_primary, town, [HonestNode(town)]):
        await wait_for_height(old_primary, town.ledger.height)
    await old_primary.close()
    server.sql(f"create database next_primary template {name}")
    standby_height = town.ledger.height

    database, node = open_database(url), HonestNode(town)
    async with running_follower(database, town, [node]):
        for _ in range(5):
            town.seal()
        await wait_for_height(database, town.ledger.height)
        server.sql(f"alter database {name} allow_connections false")
        server.sql(
            f"select pg_terminate_backend(pid) from pg_stat_activity where datname = '{name}'"
        )
        server.sql(f"alter database {name} rename to dead_primary")
        server.sql(f"alter database next_primary rename to {name}")
        assert await database.read(read_height) == standby_height
        town.seal()
        await wait_for_height(database, town.ledger.height)
    assert node.asked.count(standby_height + 1) == 2
    await assert_all_blocks_stored(database, town)
    await database.close()
