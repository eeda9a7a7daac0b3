"""After a failover to a server that lacks the latest blocks, the follower fetches them again."""

from tallystick.services.books.database import open_database
from tests.books.ledgers import random_town
from tests.books.postgres import Server
from tests.unit.services.books.sync.test_block_follower import (
    Honest,
    check_whole,
    following,
    height,
    reach,
)


async def test_blocks_that_the_next_primary_lacks_are_written_again_and_once(
    server: Server,
) -> None:
    town = random_town(5, blocks=12, payments=3, customers=3)
    url = server.new_database()
    name = f"books_{server.databases}"
    before = open_database(url)
    async with following(before, town, [Honest(town)]):
        await reach(before, town.ledger.height)
    await before.close()
    server.sql(f"create database next_primary template {name}")
    behind = town.ledger.height

    database, node = open_database(url), Honest(town)
    async with following(database, town, [node]):
        for _ in range(5):
            town.seal()
        await reach(database, town.ledger.height)
        server.sql(f"alter database {name} allow_connections false")
        server.sql(
            f"select pg_terminate_backend(pid) from pg_stat_activity where datname = '{name}'"
        )
        server.sql(f"alter database {name} rename to dead_primary")
        server.sql(f"alter database next_primary rename to {name}")
        assert await database.read(height) == behind
        town.seal()
        await reach(database, town.ledger.height)
    assert node.asked.count(behind + 1) == 2
    await check_whole(database, town)
    await database.close()
