"""Reads every account's balance from each back-end system, bypassing the books service where
possible.

Each function returns the non-zero balances in US cents, keyed by hex account id.
"""

import asyncio
from collections import Counter
from collections.abc import Iterable
from functools import partial

from demos.backend import BackEnd
from demos.cache_contents import read_cached_balances
from localnet.bulk_client import NodeClient
from localnet.network import BOOKS, OBSERVER, LocalNetwork
from localnet.waiting import wait_until
from servers.patroni import PatroniCluster
from tallystick.server.ratelimit.redis_address import redis_address
from tallystick.services.database.cache.factory import create_cache_cipher
from tallystick.services.runtime.books_config import load_config
from tallystick.wallet.transport.network_file import NetworkFile

ASSET = "USD"
EVENT_TIMEOUT_S = 60.0
"""How long to wait for events that are still in transit."""


async def read_ledger_balances(network: LocalNetwork, accounts: Iterable[str]) -> dict[str, int]:
    """Return the balances in the state of the regulator's node."""
    balances = {}
    async with NodeClient.for_node(network, OBSERVER, OBSERVER) as reader:
        for account in accounts:
            response = await reader.get(f"/v1/accounts/{account}")
            for entry in response["balances"]:
                if entry["asset"] == ASSET and entry["amount_minor"]:
                    balances[account] = int(entry["amount_minor"])
    return balances


def read_postgres_balances(cluster: PatroniCluster) -> dict[str, int]:
    """Return the balances in the PostgreSQL primary, read with SQL."""
    primary = next(
        server for server in cluster.list_servers() if server.name == cluster.find_primary()
    )
    rows = primary.execute_sql("select account, asset, balance_minor from v1_balances", "books")
    records = (line.split("|") for line in rows.splitlines())
    return {
        account: int(balance_minor)
        for account, asset, balance_minor in records
        if asset == ASSET and int(balance_minor)
    }


def read_kafka_balances(back_end: BackEnd, expected: dict[str, int]) -> dict[str, int]:
    """Return the balances obtained by summing all Kafka events. Retry until the latest events have
    arrived.
    """

    def sum_events() -> dict[str, int]:
        moved: Counter[str] = Counter()
        for entry in asyncio.run(back_end.read_kafka_events()):
            moved[entry["account"]] += int(entry["moved_minor"]) if entry["asset"] == ASSET else 0
        return {account: total_minor for account, total_minor in moved.items() if total_minor}

    wait_until(lambda: sum_events() == expected, "Kafka does not match the ledger", EVENT_TIMEOUT_S)
    return sum_events()


def read_redis_balances(
    network: LocalNetwork, accounts: Iterable[str], height: int
) -> dict[str, int]:
    """Return the balances cached in Redis, decrypted with the books service's key.

    Each account is first requested from the books service, which fills the cache. The service skips
    Redis if it was recently slow, so missing accounts are requested again.
    """
    config_path = network.node_folder(BOOKS) / "books.toml"
    config = load_config(config_path)
    genesis = NetworkFile.load(config.network).genesis
    read_cache = partial(
        read_cached_balances,
        redis_address(config.cache, config_path.parent),
        create_cache_cipher(config.tls_key.read_bytes(), genesis),
    )
    missing = set(accounts)

    async def request_missing_balances() -> None:
        async with NodeClient.for_node(network, BOOKS, OBSERVER) as reader:
            for account in missing:
                await reader.get(f"/v1/accounts/{account}/balances?min_height={height}")

    def is_cache_complete() -> bool:
        asyncio.run(request_missing_balances())
        missing.difference_update(account.hex() for account in read_cache())
        return not missing

    wait_until(is_cache_complete, "some accounts are missing from Redis", EVENT_TIMEOUT_S)
    return {
        account.hex(): balance.balance_minor
        for account, (_, balances) in read_cache().items()
        for balance in balances
        if balance.asset.code == ASSET and balance.balance_minor
    }
