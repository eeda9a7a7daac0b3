"""Waits for the books database, before the gateway concludes anything from what it lacks."""

import time
from collections.abc import Callable
from typing import Final, TypeVar

from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.sql.changes import Topic
from tallystick.wallet.client import Wallet

WAIT_S: Final = 5.0
"""How long one pass waits. The message then stays pending until the next."""
POLL_S: Final = 0.25

T = TypeVar("T")


async def wait_for_result(books: Books, query: Callable[[ReadSnapshot], T]) -> T:
    """Repeat a query until its result is true or `WAIT_S` has passed, and return that result."""
    changes, deadline_s = books.database.watch(Topic.LEDGER), time.monotonic() + WAIT_S
    while not (result := await books.run_query(query)) and time.monotonic() < deadline_s:
        await changes.wait(POLL_S)
    return result


async def wait_for_ledger_height(books: Books, wallet: Wallet) -> bool:
    """Return whether the books have reached the height that the validators report now."""
    height = await wallet.reader.height(WAIT_S)
    return height > 0 and await wait_for_result(
        books, lambda snapshot: snapshot.as_of.height >= height
    )
