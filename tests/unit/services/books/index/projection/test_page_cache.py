"""Empty blocks do not fill the page cache that payments need."""

from tallystick.services.books.index.projection.block_writer import BlockWriter
from tallystick.services.books.index.projection.page_cache import QUIET_BLOCKS_MIN, QUIET_CACHE_KB
from tallystick.services.sql.connections import CACHE_KB, SqliteDatabase
from tests.books.ledgers import ALDER, FakeLedger
from tests.books.migrated_schema import initialize_from_template


def index_and_read_cache_kb(connection, blocks) -> int:
    BlockWriter().write(connection, blocks)
    return -connection.exec_driver_sql("PRAGMA cache_size").scalar_one()


async def test_cache_is_small_from_a_quiet_batch_until_the_next_payment(tmp_path):
    ledger, database, sizes_kb = FakeLedger(), SqliteDatabase(tmp_path / "books.sqlite"), []
    await initialize_from_template(database, ledger.genesis)
    await database.write(BlockWriter().write, ledger.blocks)
    for count in (QUIET_BLOCKS_MIN - 1, QUIET_BLOCKS_MIN, 1):
        for _ in range(count):
            ledger.seal()
        sizes_kb.append(await database.write(index_and_read_cache_kb, ledger.blocks[-count:]))
    ledger.seal(ledger.make_issue(ledger.get_root_holder(ALDER), 100))
    sizes_kb.append(await database.write(index_and_read_cache_kb, ledger.blocks[-1:]))
    await database.close()
    assert sizes_kb == [CACHE_KB, QUIET_CACHE_KB, QUIET_CACHE_KB, CACHE_KB]
