"""Reads a books database through the Ethereum translation layer."""

from typing import Any

from tallystick.services.books.ethereum.ledger_reads import LedgerReads
from tallystick.services.database.blocks.digest_cache import DigestCache
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.visibility import Viewer

EVERYTHING = Viewer("supervisor", everything=True)


async def read_ledger(books: Books, viewer: Viewer, method: str, *args: object) -> Any:
    return await books.run_query(
        lambda snapshot: getattr(LedgerReads(snapshot, viewer, DigestCache()), method)(*args)
    )
