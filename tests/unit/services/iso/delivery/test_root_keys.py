"""Root keys in use are refreshed before they expire, and are never trusted for longer."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from localnet.waiting import wait_until_async
from tallystick.common.errors import OperationalError
from tallystick.services.iso.delivery.root_keys import (
    REFRESH_AGE_S,
    ROOT_KEYS_CACHE_S,
    LedgerRootKeys,
    RootKeys,
)
from tallystick.wallet.errors import Unreachable

OLD, NEW = RootKeys((b"old",), 1), RootKeys((b"new",), 1)


async def test_refresh_delays_no_caller_and_its_failure_extends_no_lifetime():
    wallet, now_s, outage = AsyncMock(), 0.0, Unreachable("No node responds")
    query = wallet.badges.fetch_keys
    query.side_effect = [OLD, OLD, OLD, outage, NEW, outage]
    roots = LedgerRootKeys(wallet, lambda: now_s)
    refresher = asyncio.create_task(roots.refresh_used_keys())
    for bank in 1, 2, 3:
        await roots.fetch_root_keys(bank)

    now_s = REFRESH_AGE_S
    assert [await roots.fetch_root_keys(bank) for bank in (1, 2, 2)] == [OLD] * 3
    assert query.await_count == 3
    await wait_until_async(lambda: query.await_count > 4)

    now_s = ROOT_KEYS_CACHE_S
    assert await roots.fetch_root_keys(2) == NEW
    with pytest.raises(OperationalError, match="keys of bank 1"):
        await roots.fetch_root_keys(1)
    assert [call.args[0] for call in query.await_args_list] == [1, 2, 3, 1, 2, 1]
    assert refresher.cancel()


@pytest.mark.parametrize("is_overtaken", [False, True])
async def test_slow_query_neither_revives_replaced_keys_nor_extends_their_lifetime(is_overtaken):
    async def respond_slowly(bank):
        nonlocal now_s
        now_s = ROOT_KEYS_CACHE_S - 1
        wallet.badges.fetch_keys = AsyncMock(return_value=NEW)
        if is_overtaken:
            await roots.fetch_root_keys(bank)
        return OLD

    wallet, now_s = AsyncMock(), 0.0
    wallet.badges.fetch_keys = respond_slowly
    roots = LedgerRootKeys(wallet, lambda: now_s)
    assert await roots.fetch_root_keys(1) == (NEW if is_overtaken else OLD)
    now_s = ROOT_KEYS_CACHE_S
    assert await roots.fetch_root_keys(1) == NEW
    assert wallet.badges.fetch_keys.await_count == 1
