"""The books service can cache responses in the Redis from `./scripts/services redis` without having
to trust it.
"""

import os
import signal
import time
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from functools import cache
from pathlib import Path

import pytest
from prometheus_client import CollectorRegistry

from demos.cache_contents import read_cached_balances
from localnet.waiting import wait_until
from servers import redis_server
from servers.redis_server import RedisServer
from servers.server_folder import ServerDirectory
from tallystick.network.wire.errors import Refused
from tallystick.server.ratelimit.quotas import Quotas
from tallystick.server.ratelimit.redis_address import RedisAddress, redis_address
from tallystick.server.ratelimit.redis_quotas import LEASE_S, QuotaLeases, RedisCounter
from tallystick.services.database.cache.factory import create_cache_cipher
from tallystick.services.database.cache.local_cache import CacheMetrics, QueryCache
from tallystick.services.database.cache.redis_cache import RedisCache
from tallystick.services.database.queries.account_history import history, read_balances
from tallystick.services.database.queries.filters import PaymentQuery
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.visibility import Viewer
from tallystick.services.sql.connections import open_database
from tallystick.testing import free_base_port
from tests.books.ledgers import ALDER, BIRCH, AccountHolder, FakeLedger, load_books

SECRET = b"the key of all servers"
ALL = Viewer("supervisor", everything=True)
PRODUCTION_CLIENT = RedisAddress.create_client
"""The production client factory, with its short timeouts."""


@pytest.fixture(scope="module")
def server(make_server_dir: Callable[[str], ServerDirectory]) -> RedisServer:
    return redis_server.start_server(make_server_dir("redis"), free_base_port(2))


@pytest.fixture(autouse=True)
def long_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Raise the Redis timeouts to a minute. With the production values, clients would bypass Redis
    on a busy machine.
    """
    monkeypatch.setattr(
        RedisAddress, "create_client", lambda self, *_, **__: PRODUCTION_CLIENT(self, 60, 60)
    )


@cache
def build_sample_ledger() -> tuple[FakeLedger, AccountHolder, AccountHolder]:
    ledger = FakeLedger()
    alice, bob = ledger.open(ALDER), ledger.open(BIRCH)
    ledger.seal(ledger.make_issue(alice, 100_00), ledger.make_issue(bob, 50_00))
    ledger.seal(*(ledger.make_transfer(alice, bob, 1_00) for _ in range(5)))
    return ledger, alice, bob


class CachingReader:
    """One of several API servers that share a books database."""

    def __init__(self, books: Books, url: str, secret: bytes = SECRET) -> None:
        self._registry = CollectorRegistry()
        metrics, cipher = CacheMetrics(self._registry), create_cache_cipher(secret, books.genesis)
        shared_cache = RedisCache(redis_address(url, Path("/")), cipher, metrics)
        self.books = Books(books.database, books.genesis, QueryCache(metrics, shared_cache))

    def get_counter(self, name: str, **labels: str) -> float:
        return self._registry.get_sample_value(f"tallystick_books_cache_{name}_total", labels) or 0

    async def fetch_responses(self) -> list[object]:
        """Return this server's responses for both accounts."""
        _, alice, bob = build_sample_ledger()
        return [
            await self.books.run_query(query, ALL, holder.account, *args)
            for holder in (alice, bob)
            for query, args in ((history, (PaymentQuery(),)), (read_balances, ()))
        ]


@pytest.fixture
async def books(tmp_path: Path) -> AsyncIterator[Books]:
    database = open_database(f"sqlite:///{tmp_path / 'books.sqlite'}")
    yield await load_books(database, build_sample_ledger()[0])
    await database.close()


async def fill_cache(server: RedisServer, books: Books) -> list[object]:
    """Empty Redis, fill it through a first reader, and return that reader's responses."""
    server.command("flushall")
    responses = await CachingReader(books, server.url).fetch_responses()
    wait_until(lambda: server.command("dbsize") == "4", "Redis has not got all answers")
    return responses


async def test_second_server_reads_cached_responses_over_tls(
    server: RedisServer, books: Books
) -> None:
    responses, second = await fill_cache(server, books), CachingReader(books, server.tls_url)
    assert await second.fetch_responses() == responses
    assert second.get_counter("answers", source="redis") == 4


async def test_cached_balances_sum_to_issued_supply(server: RedisServer, books: Books) -> None:
    await fill_cache(server, books)
    address = redis_address(server.url, Path("/"))
    cached = read_cached_balances(address, create_cache_cipher(SECRET, books.genesis))
    assert len(cached) == 2
    amounts = [
        (balance_row.asset.code, balance_row.balance_minor)
        for _, rows in cached.values()
        for balance_row in rows
    ]
    assert {code for code, _ in amounts} == {"USD"}
    assert sum(balance for _, balance in amounts) == 150_00
    assert not read_cached_balances(
        address, create_cache_cipher(b"the key of another user", books.genesis)
    )


async def test_tampered_or_foreign_entries_are_cache_misses(
    server: RedisServer, books: Books
) -> None:
    responses = await fill_cache(server, books)
    foreign_reader = CachingReader(books, server.url, b"the key of another user")
    assert await foreign_reader.fetch_responses() == responses
    assert foreign_reader.get_counter("answers", source="database") == 4
    wait_until(lambda: server.command("dbsize") == "8", "the stranger still writes")
    await fill_cache(server, books)
    first_key, second_key, *_ = names = sorted(server.command("keys", "*").splitlines())
    server.command("copy", first_key, second_key, "replace")
    for name in names[2:]:
        server.command("setrange", name, "40", "poison")
    third_reader = CachingReader(books, server.url)
    assert await third_reader.fetch_responses() == responses
    assert third_reader.get_counter("refused") == 3


async def test_books_service_responds_when_redis_is_full_frozen_or_down(
    server: RedisServer, books: Books, monkeypatch: pytest.MonkeyPatch
) -> None:
    responses = await fill_cache(server, books)
    server.command("flushall")
    server.command("config", "set", "maxmemory-policy", "noeviction")
    server.command("config", "set", "maxmemory", "1")
    full_reader = CachingReader(books, server.url)
    assert await full_reader.fetch_responses() == responses
    wait_until(lambda: full_reader.get_counter("errors"), "nobody said that Redis is full")
    server.command("config", "set", "maxmemory", "64mb")
    monkeypatch.setattr(RedisAddress, "create_client", PRODUCTION_CLIENT)
    ((_, pid),) = server.kept.iter_processes()
    os.kill(pid, signal.SIGSTOP)
    try:
        frozen_reader = CachingReader(books, server.url)
        assert await frozen_reader.fetch_responses() == responses
        assert frozen_reader.get_counter("errors") >= 1
    finally:
        os.kill(pid, signal.SIGCONT)
    server.kept.stop()
    down_reader = CachingReader(books, server.url)
    assert await down_reader.fetch_responses() == responses
    assert down_reader.get_counter("errors") >= 1


def test_restart_keeps_port_and_password(server: RedisServer) -> None:
    redis_server.start(server.kept)
    assert server.command("set", "word", "paid") == "OK"
    server.kept.stop()
    redis_server.start(server.kept)
    assert server.command("get", "word") == ""
    assert server.command("config", "get", "maxmemory-policy").split()[1] == "allkeys-lru"


def test_two_gateways_share_one_quota(server: RedisServer) -> None:
    """The requests must fall within one second of Redis's clock. The test retries if the machine is
    too busy.
    """
    address = redis_address(server.url, Path("/"))
    frozen_time = time.monotonic()
    counters = [RedisCounter(address, "test") for _ in range(2)]
    for attempt in range(20):
        key = f"alder-{attempt}"
        gateways = [
            Quotas(50, 1, 1, lambda: frozen_time, leases=QuotaLeases(counter, lambda: frozen_time))
            for counter in counters
        ]
        wait_until(
            lambda: all(counter.take("ready", 9, 1, 1) is not None for counter in counters),
            "no count",
        )
        started_s, admitted = time.monotonic(), 0
        for gateway in gateways * 100:
            with suppress(Refused):
                gateway.consume_request(key)
                admitted += 1
        if time.monotonic() - started_s < 1.0:
            assert admitted == 50
            return
    pytest.fail("two hundred requests never fitted into a second")


def test_two_gateways_never_exceed_quota_per_second(server: RedisServer) -> None:
    """A leased slice can be spent up to `LEASE_S` after it was counted, so the checked window is
    that much shorter.
    """
    address, quota = redis_address(server.url, Path("/")), 50
    counters = [RedisCounter(address, "bursts") for _ in range(2)]
    wait_until(
        lambda: all(counter.take("ready", 9, 1, 1) is not None for counter in counters), "no count"
    )
    first, second = (
        Quotas(quota, 1, 1, time.monotonic, leases=QuotaLeases(counter, time.monotonic))
        for counter in counters
    )
    admitted: list[tuple[float, float]] = []

    def request_until(gateway: Quotas, until_s: float) -> None:
        while (requested_s := time.monotonic()) < until_s:
            with suppress(Refused):
                gateway.consume_request("alder")
                admitted.append((requested_s, time.monotonic()))

    started_s = time.monotonic()
    first.consume_request("alder")
    wait_until(lambda: time.monotonic() > started_s + 0.9, "no time")
    request_until(first, started_s + 1.0)
    request_until(second, started_s + 2.5)

    def has_quota_renewed() -> bool:
        request_until(second, time.monotonic() + 0.01)
        return len(admitted) > quota

    wait_until(has_quota_renewed, "the quota was not renewed")
    for start, _ in admitted:
        in_window = [
            1
            for requested_s, done_s in admitted
            if start <= requested_s and done_s < start + 1 - LEASE_S
        ]
        assert len(in_window) <= quota
