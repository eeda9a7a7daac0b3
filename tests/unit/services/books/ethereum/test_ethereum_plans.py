"""No Ethereum JSON-RPC query does a full scan of a large table, in either database."""

import pytest

from tallystick.network.ethereum.ledger_port import LogQuery
from tallystick.services.books.database import Database
from tallystick.services.books.ethereum.digest_cache import DigestCache
from tallystick.services.books.ethereum.ledger_reads import LedgerReads
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.visibility import Viewer
from tests.books.ledgers import ALDER, filled_books
from tests.unit.services.books.queries.test_plans import STORY, whole_reads

BLOCK = STORY.town.blocks[-3]
ALICE = STORY.alice.account
QUESTIONS = {
    "block by link": ("block", BLOCK.link),
    "block by height": ("block", 7),
    "payments of a block": ("payments_in", 7),
    "payment": ("payment", bytes(32)),
    "logs of blocks": ("transfers", LogQuery(2, 9)),
    "logs of a payee": ("transfers", LogQuery(2, 9, payees=frozenset({ALICE}))),
    "logs of a payer": ("transfers", LogQuery(2, 9, frozenset({"USD"}), frozenset({ALICE}))),
    "reach": ("reach", 1, 9),
    "an address": ("holder_at", ALICE),
    "a key": ("spent_by", ALICE),
    "supply": ("supply_minor", "USD", 9),
}


@pytest.mark.parametrize("viewer", ["everybody's", "a bank's", "a customer's"])
async def test_no_large_table_is_read_from_end_to_end(database: Database, viewer: str) -> None:
    books = await filled_books(database, STORY.town)
    who = {
        "everybody's": Viewer("supervisor", everything=True),
        "a bank's": Viewer("a bank", participant=ALDER),
        "a customer's": Viewer("a customer", accounts=frozenset({ALICE})),
    }[viewer]

    def asked(look: ReadSnapshot, name: str, *arguments: object) -> None:
        getattr(LedgerReads(look, who, DigestCache()), name)(*arguments)

    for name, question in QUESTIONS.items():
        assert await books.ask(whole_reads, asked, question) == [], name
