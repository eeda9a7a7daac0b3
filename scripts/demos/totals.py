"""Reads every account's balance from each back-end system, bypassing the books service where
possible.

Each function returns the non-zero balances in US cents, keyed by hex account id.
"""

import asyncio
from collections import Counter
from collections.abc import Iterable
from functools import partial

from demos.backend import BackEnd
from demos.cache_contents import balances_in
from localnet.bulk_client import NodeClient
from localnet.network import BOOKS, OBSERVER, LocalNetwork, wait_until
from servers.patroni import PatroniCluster
from tallystick.server.ratelimit.redis_address import redis_address
from tallystick.services.books.cache.factory import cache_cipher_for
from tallystick.services.books.config import load_config
from tallystick.wallet.transport.network_file import NetworkFile

ASSET = "USD"
COMES_S = 60.0
"""How long to wait for events that are still in transit."""


async def in_ledger(network: LocalNetwork, accounts: Iterable[str]) -> dict[str, int]:
    """Return the balances in the state of the regulator's node."""
    found = {}
    async with NodeClient.to(network, OBSERVER, OBSERVER) as reader:
        for account in accounts:
            answer = await reader.get(f"/v1/accounts/{account}")
            for entry in answer["balances"]:
                if entry["asset"] == ASSET and entry["amount_minor"]:
                    found[account] = int(entry["amount_minor"])
    return found


def in_postgres(trio: PatroniCluster) -> dict[str, int]:
    """Return the balances in the PostgreSQL primary, read with SQL."""
    primary = next(each for each in trio.servers() if each.name == trio.primary())
    rows = primary.sql("select account, asset, balance_minor from v1_balances", "books")
    found = (line.split("|") for line in rows.splitlines())
    return {account: int(sum_) for account, asset, sum_ in found if asset == ASSET and int(sum_)}


def in_kafka(back_end: BackEnd, expected: dict[str, int]) -> dict[str, int]:
    """Return the balances obtained by summing all Kafka events. Retry until the latest events have
    arrived.
    """
    found: dict[str, int] = {}

    def complete() -> bool:
        moved: Counter[str] = Counter()
        for entry in asyncio.run(back_end.entries()):
            if entry["asset"] == ASSET:
                moved[entry["account"]] += int(entry["moved_minor"])
        found.clear()
        found.update({account: sum_ for account, sum_ in moved.items() if sum_})
        return found == expected

    wait_until(complete, "the totals in Kafka do not match the ledger", COMES_S)
    return found


def in_redis(network: LocalNetwork, accounts: Iterable[str], height: int) -> dict[str, int]:
    """Return the balances cached in Redis, decrypted with the books service's key.

    Each account is first requested from the books service, which fills the cache. The service skips
    Redis if it was recently slow, so missing accounts are requested again.
    """
    books = network.folder_of(BOOKS) / "books.toml"
    config = load_config(books)
    genesis = NetworkFile.load(config.network).genesis
    read = partial(
        balances_in,
        redis_address(config.cache, books.parent),
        cache_cipher_for(config.tls_key.read_bytes(), genesis),
    )
    lacking = set(accounts)

    async def ask() -> None:
        async with NodeClient.to(network, BOOKS, OBSERVER) as reader:
            for account in lacking:
                await reader.get(f"/v1/accounts/{account}/balances?min_height={height}")

    def complete() -> bool:
        asyncio.run(ask())
        lacking.difference_update(account.hex() for account in read())
        return not lacking

    wait_until(complete, "some accounts are missing from Redis", COMES_S)
    return {
        account.hex(): balance.balance_minor
        for account, (_, balances) in read().items()
        for balance in balances
        if balance.asset.code == ASSET and balance.balance_minor
    }
