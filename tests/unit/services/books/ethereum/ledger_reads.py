"""Reads a books database through the Ethereum translation layer."""

from typing import Any

from tallystick.services.books.database.read_snapshot import Books
from tallystick.services.books.database.visibility import Viewer
from tallystick.services.books.ethereum.digest_cache import DigestCache
from tallystick.services.books.ethereum.ledger_reads import LedgerReads

EVERYTHING = Viewer("supervisor", everything=True)


async def read_ledger(books: Books, viewer: Viewer, method: str, *args: object) -> Any:
    return await books.run_query(
        lambda snapshot: getattr(LedgerReads(snapshot, viewer, DigestCache()), method)(*args)
    )
