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

from demos.cache_contents import balances_in
from localnet.network import wait_until
from servers import redis_server
from servers.redis_server import Server
from servers.server_folder import ServerDirectory
from tallystick.network.wire.errors import Refused
from tallystick.server.ratelimit.quotas import Quotas
from tallystick.server.ratelimit.redis_address import RedisAddress, redis_address
from tallystick.server.ratelimit.redis_quotas import LEASE_S, QuotaLeases, RedisCounter
from tallystick.services.books.cache.factory import cache_cipher_for
from tallystick.services.books.cache.local_cache import QueryCache
from tallystick.services.books.cache.metrics import CacheMetrics
from tallystick.services.books.cache.redis_cache import RedisCache
from tallystick.services.books.database import open_database
from tallystick.services.books.queries import PaymentQuery, balances, history
from tallystick.services.books.read_snapshot import Books
from tallystick.services.books.visibility import Viewer
from tallystick.testing import free_base_port
from tests.books.ledgers import ALDER, BIRCH, Holder, Town, filled_books

SECRET = b"the key of all servers"
ALL = Viewer("supervisor", everything=True)
HASTY_CLIENT = RedisAddress.client
"""The production client factory, with its short timeouts."""


@pytest.fixture(scope="module")
def server(kept: Callable[[str], ServerDirectory]) -> Server:
    return redis_server.server_in(kept("redis"), free_base_port(2))


@pytest.fixture(autouse=True)
def patience(monkeypatch: pytest.MonkeyPatch) -> None:
    """Raise the Redis timeouts to a minute. With the production values, clients would bypass Redis
    on a busy machine.
    """
    monkeypatch.setattr(RedisAddress, "client", lambda self, *_, **__: HASTY_CLIENT(self, 60, 60))


@cache
def lived() -> tuple[Town, Holder, Holder]:
    town = Town()
    alice, bob = town.open(ALDER), town.open(BIRCH)
    town.seal(town.issues(alice, 100_00), town.issues(bob, 50_00))
    town.seal(*(town.pays(alice, bob, 1_00) for _ in range(5)))
    return town, alice, bob


class Reader:
    """One of several API servers that share a books database."""

    def __init__(self, books: Books, url: str, secret: bytes = SECRET) -> None:
        self._registry = CollectorRegistry()
        meters, seal = CacheMetrics(self._registry), cache_cipher_for(secret, books.genesis)
        shared = RedisCache(redis_address(url, Path("/")), seal, meters)
        self.books = Books(books.database, books.genesis, QueryCache(meters, shared))

    def count(self, name: str, **labels: str) -> float:
        return self._registry.get_sample_value(f"tallystick_books_cache_{name}_total", labels) or 0

    async def pages(self) -> list[object]:
        """Return this server's responses for both accounts."""
        _, alice, bob = lived()
        return [
            await self.books.ask(work, ALL, holder.account, *more)
            for holder in (alice, bob)
            for work, more in ((history, (PaymentQuery(),)), (balances, ()))
        ]


@pytest.fixture
async def books(tmp_path: Path) -> AsyncIterator[Books]:
    database = open_database(f"sqlite:///{tmp_path / 'books.sqlite'}")
    yield await filled_books(database, lived()[0])
    await database.close()


async def filled(server: Server, books: Books) -> list[object]:
    """Empty Redis, fill it through a first reader, and return that reader's responses."""
    server.command("flushall")
    found = await Reader(books, server.url).pages()
    wait_until(lambda: server.command("dbsize") == "4", "Redis has not got all answers", 10.0)
    return found


async def test_what_one_server_has_answered_another_one_reads_under_tls(
    server: Server, books: Books
) -> None:
    found, second = await filled(server, books), Reader(books, server.tls_url)
    assert await second.pages() == found
    assert second.count("answers", source="redis") == 4


async def test_what_redis_holds_adds_up_to_what_the_ledger_issued(
    server: Server, books: Books
) -> None:
    await filled(server, books)
    address = redis_address(server.url, Path("/"))
    held = balances_in(address, cache_cipher_for(SECRET, books.genesis))
    assert len(held) == 2
    sums = [(each.asset.code, each.balance_minor) for _, found in held.values() for each in found]
    assert {code for code, _ in sums} == {"USD"}
    assert sum(balance for _, balance in sums) == 150_00
    assert not balances_in(address, cache_cipher_for(b"the key of somebody else", books.genesis))


async def test_entries_that_were_changed_moved_or_sealed_by_others_are_misses(
    server: Server, books: Books
) -> None:
    found = await filled(server, books)
    stranger = Reader(books, server.url, b"the key of somebody else")
    assert await stranger.pages() == found
    assert stranger.count("answers", source="database") == 4
    wait_until(lambda: server.command("dbsize") == "8", "the stranger still writes")
    await filled(server, books)
    first, second, *_ = names = sorted(server.command("keys", "*").splitlines())
    server.command("copy", first, second, "replace")
    for name in names[2:]:
        server.command("setrange", name, "40", "poison")
    third = Reader(books, server.url)
    assert await third.pages() == found
    assert third.count("refused") == 3


async def test_books_answer_while_redis_is_full_read_only_silent_or_gone(
    server: Server, books: Books, monkeypatch: pytest.MonkeyPatch
) -> None:
    found = await filled(server, books)
    server.command("flushall")
    server.command("config", "set", "maxmemory-policy", "noeviction")
    server.command("config", "set", "maxmemory", "1")
    full = Reader(books, server.url)
    assert await full.pages() == found
    wait_until(lambda: full.count("errors"), "nobody said that Redis is full", 10.0)
    server.command("config", "set", "maxmemory", "64mb")
    monkeypatch.setattr(RedisAddress, "client", HASTY_CLIENT)
    ((_, process),) = server.kept.processes()
    os.kill(process, signal.SIGSTOP)
    try:
        silent = Reader(books, server.url)
        assert await silent.pages() == found
        assert silent.count("errors") >= 1
    finally:
        os.kill(process, signal.SIGCONT)
    server.kept.stop()
    gone = Reader(books, server.url)
    assert await gone.pages() == found
    assert gone.count("errors") >= 1


def test_it_starts_again_at_the_same_port_and_with_the_same_password(server: Server) -> None:
    redis_server.start(server.kept)
    assert server.command("set", "word", "paid") == "OK"
    server.kept.stop()
    redis_server.start(server.kept)
    assert server.command("get", "word") == ""
    assert server.command("config", "get", "maxmemory-policy").split()[1] == "allkeys-lru"


def test_two_gateways_admit_one_quota_together(server: Server) -> None:
    """The requests must fall within one second of Redis's clock. The test retries if the machine is
    too busy.
    """
    address = redis_address(server.url, Path("/"))
    frozen = time.monotonic()
    counters = [RedisCounter(address, "test") for _ in range(2)]
    for attempt in range(20):
        key = f"alder-{attempt}"
        gateways = [
            Quotas(50, 1, 1, lambda: frozen, leases=QuotaLeases(each, lambda: frozen))
            for each in counters
        ]
        wait_until(
            lambda: all(each.take("ready", 9, 1, 1) is not None for each in counters), "no count"
        )
        began, admitted = time.monotonic(), 0
        for gateway in gateways * 100:
            with suppress(Refused):
                gateway.take_request(key)
                admitted += 1
        if time.monotonic() - began < 1.0:
            assert admitted == 50
            return
    pytest.fail("two hundred requests never fitted into a second")


def test_in_no_second_two_gateways_admit_more_than_the_quota(server: Server) -> None:
    """A leased slice can be spent up to `LEASE_S` after it was counted, so the checked window is
    that much shorter.
    """
    address, quota = redis_address(server.url, Path("/")), 50
    counters = [RedisCounter(address, "bursts") for _ in range(2)]
    wait_until(
        lambda: all(each.take("ready", 9, 1, 1) is not None for each in counters), "no count"
    )
    first, second = (
        Quotas(quota, 1, 1, time.monotonic, leases=QuotaLeases(each, time.monotonic))
        for each in counters
    )
    admitted: list[tuple[float, float]] = []

    def ask(gateway: Quotas, until_s: float) -> None:
        while (asked_s := time.monotonic()) < until_s:
            with suppress(Refused):
                gateway.take_request("alder")
                admitted.append((asked_s, time.monotonic()))

    began = time.monotonic()
    first.take_request("alder")
    wait_until(lambda: time.monotonic() > began + 0.9, "no time")
    ask(first, began + 1.0)
    ask(second, began + 2.5)

    def exceeded() -> bool:
        ask(second, time.monotonic() + 0.01)
        return len(admitted) > quota

    wait_until(exceeded, "the quota is not given anew")
    for start, _ in admitted:
        within = [
            1 for asked_s, done_s in admitted if start <= asked_s and done_s < start + 1 - LEASE_S
        ]
        assert len(within) <= quota
