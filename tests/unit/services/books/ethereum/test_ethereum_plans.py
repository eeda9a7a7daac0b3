"""No Ethereum JSON-RPC query does a full scan of a large table, in either database."""

import pytest

from tallystick.network.ethereum.addresses import Holder
from tallystick.network.ethereum.ledger_port import LogQuery
from tallystick.services.books.ethereum.ledger_reads import LedgerReads
from tallystick.services.database.blocks.digest_cache import DigestCache
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.visibility import Viewer
from tallystick.services.sql.connections import Database
from tests.books.ledgers import ALDER, load_books
from tests.unit.services.database.queries.query_plans import SCENARIO, find_full_scans

BLOCK = SCENARIO.fake_ledger.blocks[-3]
ALICE = SCENARIO.alice.account
QUERIES = {
    "block by link": ("block", BLOCK.link),
    "block by height": ("block", 7),
    "payments of a block": ("list_payments_in_block", 7),
    "payment": ("payment", bytes(32)),
    "logs of blocks": ("transfers", LogQuery(2, 9)),
    "logs of a payee": ("transfers", LogQuery(2, 9, payees=frozenset({ALICE}))),
    "logs of a payer": ("transfers", LogQuery(2, 9, frozenset({"USD"}), frozenset({ALICE}))),
    "last_scannable_height": ("last_scannable_height", 1, 9),
    "an address": ("find_address_holder", ALICE),
    "a key": ("list_spendable_accounts", ALICE),
    "a key's payments": ("has_paid_from", bytes(20), Holder(ALICE, ALICE)),
    "supply": ("supply_minor", "USD", 9),
}


@pytest.mark.parametrize("viewer", ["everybody's", "a bank's", "a customer's"])
async def test_queries_never_scan_large_tables(database: Database, viewer: str) -> None:
    books = await load_books(database, SCENARIO.fake_ledger)
    selected_viewer = {
        "everybody's": Viewer("supervisor", everything=True),
        "a bank's": Viewer("a bank", participant=ALDER),
        "a customer's": Viewer("a customer", accounts=frozenset({ALICE})),
    }[viewer]

    def run_read(snapshot: ReadSnapshot, name: str, *arguments: object) -> None:
        getattr(LedgerReads(snapshot, selected_viewer, DigestCache()), name)(*arguments)

    for name, query in QUERIES.items():
        assert await books.run_query(find_full_scans, run_read, query) == [], name
