"""Finds out whether the network has the protocol level at which the gateway can pay."""

import asyncio
from contextlib import suppress
from functools import partial

from tallystick.common.errors import OperationalError
from tallystick.network.wire.errors import Refused
from tallystick.services.database.queries.active_limits import get_protocol_level
from tallystick.services.database.read_snapshot import Books
from tallystick.services.iso.identity import is_invalid_token
from tallystick.services.runtime.level_wait import LevelWait
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.required_level import REQUIRED_LEVEL
from tallystick.wallet.errors import Denied


async def start_level_wait(books: Books, wallet: Wallet) -> LevelWait:
    """Return the wait after one check, so that the gateway's first request finds the result."""
    level, has_begun = LevelWait(partial(_read_level, books, wallet)), asyncio.Event()
    asyncio.get_running_loop().call_soon(has_begun.set)
    await level.wait(stopping=has_begun)
    return level


async def _read_level(books: Books, wallet: Wallet) -> int:
    """Ask the books first, so that the gateway can restart while the nodes are down."""
    with suppress(OperationalError, Refused):  # the books service may never have run
        if (level := await books.run_query(get_protocol_level)) >= REQUIRED_LEVEL:
            return level
    if not (levels := await _fetch_levels(wallet)):
        raise OperationalError("the network's protocol level is not known: no node responds")
    return min(levels)


async def _fetch_levels(wallet: Wallet) -> list[int]:
    try:
        return [(await wallet.level()).level]
    except Denied as error:
        if is_invalid_token(error):
            raise
    # Without the validator set, trust only a level that every responding node has reached.
    return [node.status.level for node in await wallet.status() if node.status]
