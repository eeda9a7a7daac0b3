"""Tests that gateways which share a Redis counter together admit as much as a single gateway, with
few Redis requests.
"""

import socketserver
from dataclasses import dataclass
from itertools import cycle
from pathlib import Path
from threading import Semaphore, Thread

import pytest

from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.server.ratelimit import redis_quotas
from tallystick.server.ratelimit.quotas import Quotas
from tallystick.server.ratelimit.redis_address import redis_address
from tallystick.server.ratelimit.redis_quotas import (
    LEASE_S,
    SHUT_S,
    Counter,
    QuotaLeases,
    RedisCounter,
)
from tallystick.server.ratelimit.settings import limits_of, parse_route_limits


class Seconds:
    def __init__(self) -> None:
        self.now = 1_000.0

    def __call__(self) -> float:
        return self.now


class Together(Counter):
    """An in-memory replacement for the Redis counter, with windows that never expire."""

    def __init__(self) -> None:
        self.counts: dict[str, int] = {}
        self.asked = 0
        self.away = False

    def take(self, key: str, limit: int, window_s: int, amount: int) -> bool | None:
        self.asked += 1
        if self.away:
            return None
        if self.counts.get(key, 0) + amount > limit:
            return False
        self.counts[key] = self.counts.get(key, 0) + amount
        return True


def admitted(gateways: list[Quotas], attempts: int, principal: str = "alder") -> int:
    """Send `attempts` requests to the gateways in round-robin order and return how many are
    admitted.
    """
    count = 0
    for quotas, _ in zip(cycle(gateways), range(attempts), strict=False):
        try:
            quotas.take_request(principal)
            count += 1
        except Refused:
            pass
    return count


def gateways(counter: Counter, clock: Seconds, count: int = 3) -> list[Quotas]:
    return [Quotas(200, 1, 1, clock, leases=QuotaLeases(counter, clock)) for _ in range(count)]


def test_three_gateways_admit_one_quota_and_ask_for_a_slice_at_a_time() -> None:
    counter, clock = Together(), Seconds()
    three = gateways(counter, clock)
    assert admitted(three, 2_000) == 200
    assert counter.asked < 100
    assert admitted(three, 100, "birch") == 100


def test_while_nobody_counts_for_all_each_gateway_counts_by_itself() -> None:
    counter, clock = Together(), Seconds()
    counter.away = True
    assert admitted(gateways(counter, clock), 2_000) == 600


def test_a_slice_that_nobody_spends_is_void_and_a_spent_quota_is_asked_for_again() -> None:
    counter, clock = Together(), Seconds()
    leases = QuotaLeases(counter, clock)
    assert all(
        leases.take("a", 100, 1, 1) for _ in range(4)
    )  # leases of 1, 2 and 4, with 3 units left
    clock.now += LEASE_S
    assert leases.take("a", 100, 1, 1)
    assert counter.counts["a"] == 7 + 2
    counter.counts["a"] = 100
    assert leases.take("a", 100, 1, 1)  # the last unit of its lease
    assert not leases.take("a", 100, 1, 1)
    counter.counts["a"], asked = 0, counter.asked
    assert not leases.take("a", 100, 1, 1)
    assert counter.asked == asked
    clock.now += SHUT_S
    assert leases.take("a", 100, 1, 1)


def test_gateways_that_are_remembered_are_bounded() -> None:
    counter, clock = Together(), Seconds()
    leases = QuotaLeases(counter, clock, keys_max=2)
    for key in "aabcaa":
        leases.take(key, 100, 1, 1)
    assert counter.counts["a"] == 3 + 3  # its lease was evicted with it


class Refusing(socketserver.StreamRequestHandler):
    """A fake Redis that is out of memory. It answers PING and refuses all writes."""

    def handle(self) -> None:
        while head := self.rfile.readline():
            words = []
            for _ in range(int(head[1:])):
                length = int(self.rfile.readline()[1:])
                words.append(self.rfile.read(length + 2)[:-2].upper())
            kind = words[0]
            if kind.startswith(b"EVAL"):
                self.server.tried.release()  # type: ignore[attr-defined]
            known = {b"PING": b"+PONG", b"CLIENT": b"+OK", b"SELECT": b"+OK"}
            self.wfile.write(known.get(kind, b"-OOM command not allowed") + b"\r\n")


def test_a_redis_that_answers_and_refuses_writes_counts_for_nobody(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(redis_quotas, "AGAIN_S", 0.0)
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Refusing) as server:
        server.daemon_threads = True
        server.tried = Semaphore(0)  # type: ignore[attr-defined]
        Thread(target=server.serve_forever, daemon=True).start()
        port = server.server_address[1]
        counter = RedisCounter(redis_address(f"redis://127.0.0.1:{port}/0", Path()), "1")
        for _ in range(3):  # the third attempt starts only after the first has been evaluated
            assert server.tried.acquire(timeout=60)  # type: ignore[attr-defined]
            assert not counter.is_available
            assert counter.take("alder", 100, 1, 1) is None
        counter._away.clear()  # stop its thread from retrying a port that a later test may use
        server.shutdown()


@pytest.mark.parametrize(
    ("url", "sentence"),
    [
        ("http://redis:6379", "redis://HOST:PORT/DB"),
        ("redis://redis:many/0", "redis://HOST:PORT/DB"),
        ("redis://redis/first", "redis://HOST:PORT/DB"),
        ("redis://redis/0?pasword_file=x", "password_file, ca_file"),
        ("redis://redis/0?ca_file=ca.pem", "rediss://"),
    ],
)
def test_a_wrong_address_is_named_without_its_password(url: str, sentence: str) -> None:
    with pytest.raises(OperationalError, match=sentence):
        redis_address(url, Path())


def test_an_address_names_its_secrets_by_files_beside_the_configuration(tmp_path: Path) -> None:
    (tmp_path / "word").write_text("pass word\n")
    address = redis_address("rediss://books@cache:6380/2?password_file=word", tmp_path)
    assert (address.host, address.port, address.database, address.tls) == ("cache", 6380, 2, True)
    options = address.client().connection_pool.connection_kwargs
    assert (options["username"], options["password"]) == ("books", "pass word")
    with pytest.raises(OperationalError, match="No such file"):
        redis_address("redis://cache?password_file=none", tmp_path).client()
    assert "secret" not in repr(redis_address("redis://:secret@cache", tmp_path))


def test_limits_of_routes_are_read_as_people_write_them() -> None:
    assert parse_route_limits(" statement = 5,history=100, ") == {"statement": 5, "history": 100}
    assert parse_route_limits("") == {}
    for wrong in ("statement", "statement=0", "=5", "statement=five"):
        with pytest.raises(OperationalError, match="such as statement=5"):
            parse_route_limits(wrong)


@dataclass(frozen=True)
class Written:
    """The rate limit settings as they appear in a configuration file."""

    route_requests_per_s: str
    bank_requests_per_s: int = 0
    limits_store: str = ""


def test_a_mistyped_route_is_named_and_not_left_without_a_limit(tmp_path: Path) -> None:
    known = {"statement", "history"}
    limits = limits_of(Written("statement=5"), tmp_path, 1, known)
    assert limits.rules.route_per_s == {"statement": 5}
    with pytest.raises(
        OperationalError, match="unknown route 'statment'; the routes are history, statement"
    ):
        limits_of(Written("history=9, statment=5"), tmp_path, 1, known)
