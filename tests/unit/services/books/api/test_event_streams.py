"""Event streams deliver past events and then live ones without gaps, even if the client or server
restarts.
"""

import asyncio
import socket
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Concatenate, ParamSpec, TypeVar

import pytest
from sqlalchemy import Connection

from tallystick.network.proofs.json_format import receipt_from_document
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.errors import OperationalError
from tallystick.services.books.api import block_waiters, bounds, event_streams
from tallystick.services.books.database import SqliteDatabase
from tests.books.ledgers import ALDER, BIRCH, Holder, Town
from tests.books.listener import Listener
from tests.books.stage import BooksStage

P = ParamSpec("P")
T = TypeVar("T")


class Street:
    """A test ledger on which Alice (Alder) and Bob (Birch) pay each other while the server runs."""

    def __init__(self, folder: Path, url: str = "", **parts: Any) -> None:
        self.town = Town()
        self.alice, self.bob = self.town.open(ALDER), self.town.open(BIRCH)
        self.town.seal(self.town.issues(self.alice, 1_000_00))
        self.stage = BooksStage(folder, self.town, url, **parts)

    def pay(self, *amounts: int, payer: Holder | None = None) -> int:
        """Pay from Alice to Bob, or the reverse, in one block. Index the block and return its
        height.
        """
        payer = payer or self.alice
        payee = self.bob if payer is self.alice else self.alice
        self.town.seal(*(self.town.pays(payer, payee, amount) for amount in amounts))
        self.stage.take()
        return self.town.ledger.height

    def listen(
        self, holder: Holder | None, token: str, query: str = "", last: str = ""
    ) -> Listener:
        path = "/v1/stream" if holder is None else f"/v1/accounts/{holder.account.hex()}/stream"
        return Listener(self.stage.edge, path + query, token, last)


@pytest.fixture
def street(tmp_path: Path) -> Iterator[Street]:
    made = Street(tmp_path)
    with made.stage:
        yield made


def amounts(listener: Listener, count: int) -> list[str]:
    found = []
    for _ in range(count):
        event = listener.tell()
        assert event is not None
        found.append(event.document["moved_minor"])
    return found


def test_bob_hears_of_each_payment_with_his_balance_after_it(street: Street) -> None:
    with street.listen(street.bob, street.stage.customer(street.bob)) as listener:
        first = listener.next()
        assert first is not None
        assert (first.id, first.kind) == (f"{street.town.ledger.height}-1048575", "position")
        height = street.pay(5_00, 7_00)
        event, second = listener.tell(), listener.tell()
        assert event is not None
        assert second is not None
        assert (event.id, event.document["place"]) == (f"{height}-0", f"{height}-0")
        assert event.document["other"]["bank"] == "Alder Bank"
        assert [each.document["balance_minor"] for each in (event, second)] == ["500", "1200"]
        path = f"/v1/accounts/{street.bob.account.hex()}/history?limit=1"
        (line,) = street.stage.get(path, street.stage.customer(street.bob)).document["lines"]
        assert line == second.document


def test_a_stream_begins_at_any_place_and_goes_on_with_what_is_new(street: Street) -> None:
    height = street.pay(1, 2, 3)
    token = street.stage.bank(street.bob)
    with street.listen(street.bob, token, f"?from={height}-0") as listener:
        assert amounts(listener, 2) == ["2", "3"]
        street.pay(4)
        assert amounts(listener, 1) == ["4"]
    with street.listen(street.bob, token, "?from=0") as listener:
        assert listener.next() is not None
        begin = listener.last_event_id
        assert amounts(listener, 4) == ["1", "2", "3", "4"]
    with street.listen(street.bob, token, last=begin) as listener:
        assert amounts(listener, 4) == ["1", "2", "3", "4"]


def test_whoever_comes_back_goes_on_where_he_was(street: Street) -> None:
    token = street.stage.bank(street.bob)
    with street.listen(street.bob, token) as listener:
        street.pay(1)
        assert amounts(listener, 1) == ["1"]
        last = listener.last_event_id
    street.pay(2)
    with street.listen(street.bob, token, "?from=0", last) as listener:
        assert amounts(listener, 1) == ["2"]


def test_a_quiet_stream_says_where_it_stands_even_past_what_concerns_others(tmp_path: Path) -> None:
    street = Street(tmp_path, quiet_s=0.05)
    with street.stage, street.listen(street.bob, street.stage.customer(street.bob)) as listener:
        height = street.town.ledger.height
        stranger = street.town.open(ALDER)
        street.stage.take()
        street.town.seal(street.town.pays(street.alice, stranger, 1))
        street.stage.take()
        seen = set()
        while (event := listener.next()) is not None and f"{height + 2}-1048575" not in seen:
            assert (event.kind, event.data) == ("position", [""])
            seen.add(event.id)
        assert f"{height}-1048575" in seen


def test_a_bank_hears_of_all_its_accounts_and_a_supervisor_of_both_sides(street: Street) -> None:
    with (
        street.listen(None, street.stage.bank(street.alice)) as bank,
        street.listen(None, street.stage.supervisor) as supervisor,
    ):
        street.pay(10)
        street.pay(3, payer=street.bob)
        assert amounts(bank, 2) == ["-10", "3"]
        events = [supervisor.tell() for _ in range(4)]
        assert [each and each.document["moved_minor"] for each in events] == [
            "-10",
            "10",
            "-3",
            "3",
        ]
        # Only the second side carries the id, so a client that disconnects between them receives
        # both again.
        assert [each and each.id is not None for each in events] == [False, True, False, True]


def test_each_event_brings_its_receipt_on_request_and_it_verifies(street: Street) -> None:
    token = street.stage.bank(street.bob)
    verifier = Verifier(street.town.genesis)
    with street.listen(street.bob, token, "?receipts=true") as listener:
        street.pay(1, 2)
        for _ in range(2):
            event = listener.tell()
            assert event is not None
            receipt = receipt_from_document(event.document["receipt"])
            assert verifier.receipt(receipt).ok
            assert receipt.outcome.id.hex() == event.document["id"]
    with street.listen(street.bob, street.stage.customer(street.bob), "?receipts=true") as listener:
        street.pay(3)
        event = listener.tell()
        assert event is not None
        assert "receipt" not in event.document  # at level 1 it embeds the payer's totals


def test_it_is_the_same_in_both_databases(tmp_path: Path, url: str) -> None:
    street = Street(tmp_path, url)
    with (
        street.stage,
        street.listen(street.bob, street.stage.bank(street.bob), "?from=0") as listener,
        street.listen(None, street.stage.supervisor) as supervisor,
    ):
        street.pay(1, 2)
        assert amounts(listener, 2) == ["1", "2"]
        assert amounts(supervisor, 4) == ["-1", "1", "-2", "2"]


class Database(SqliteDatabase):
    """A database that can be made unavailable."""

    away = False

    async def read(
        self, work: Callable[Concatenate[Connection, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        if self.away:
            raise OperationalError("the database does not answer")
        return await super().read(work, *args, **kwargs)


def test_a_stream_outlives_its_database_and_misses_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(block_waiters, "DATABASE_RETRY_S", 0.01)
    monkeypatch.setattr(event_streams, "DATABASE_RETRY_S", 0.01)
    street = Street(tmp_path)
    database = Database(tmp_path / "books.sqlite")
    street.stage.books.database = database
    with street.stage, street.listen(street.bob, street.stage.bank(street.bob)) as listener:
        assert listener.next() is not None
        database.away = True
        street.pay(1)
        reply = street.stage.get("/v1/payments", street.stage.supervisor)
        assert (reply.status, reply.document["code"]) == (503, "UNAVAILABLE")
        assert street.stage.get("/readyz", None).document["missing"]
        database.away = False
        assert amounts(listener, 1) == ["1"]
    asyncio.run(database.close())


def test_a_foreign_account_is_refused_before_the_stream_begins(street: Street) -> None:
    with street.listen(street.alice, street.stage.bank(street.bob)) as listener:
        assert listener.answer.status == 403
        assert b"FOREIGN_ACCOUNT" in listener.answer.read()


def test_whoever_was_told_more_elsewhere_waits_here_and_hears_the_rest(street: Street) -> None:
    """The client reconnects to a server that lags its previous one. An EventSource would not
    reconnect after a 503.
    """
    ahead = f"{street.town.ledger.height + 1}-1048575"
    with street.listen(street.bob, street.stage.bank(street.bob), "", ahead) as listener:
        assert listener.answer.status == 200
        assert listener.next().id == ahead
        street.pay(1)  # in a block that the client has already seen
        street.pay(2)
        assert amounts(listener, 1) == ["2"]


def test_books_that_do_not_know_the_account_yet_say_so_in_the_stream(street: Street) -> None:
    with street.listen(street.alice, street.stage.bank(street.bob), "?from=48210-17") as listener:
        event = listener.tell()
        assert (listener.answer.status, event.kind) == (200, "end")
        assert event.document["code"] == "FOREIGN_ACCOUNT"


def test_a_token_that_ends_ends_its_stream_and_says_so(tmp_path: Path) -> None:
    street = Street(tmp_path, quiet_s=0.05)
    with street.stage, street.listen(street.bob, street.stage.customer(street.bob)) as listener:
        street.pay(1)
        assert amounts(listener, 1) == ["1"]
        street.stage.clock.ms += 3_600_000
        event = listener.tell()
        assert event is not None
        assert (event.kind, event.document["code"]) == ("end", "UNAUTHENTICATED")
        assert event.document["detail"] == "The token has expired."
        assert listener.next() is None


def test_a_server_that_stops_ends_its_streams_first(tmp_path: Path) -> None:
    street = Street(tmp_path)
    with street.stage:
        listener = street.listen(street.bob, street.stage.customer(street.bob))
        assert listener.next() is not None
    event = listener.tell()
    assert event is not None
    assert (event.kind, event.document["code"]) == ("end", "NOT_READY")
    assert listener.next() is None


def test_streams_are_bounded_for_each_principal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bounds, "STREAMS_PER_PRINCIPAL_MAX", 1)
    street = Street(tmp_path)
    with street.stage, street.listen(street.bob, street.stage.bank(street.bob)) as first:
        assert first.next() is not None
        with street.listen(street.bob, street.stage.bank(street.bob)) as second:
            event = second.tell()
            assert (second.answer.status, event.kind) == (200, "end")
            assert "Close one" in event.document["detail"]
            assert second.next() is None
        # a request that does not accept events gets an HTTP status
        path = f"/v1/accounts/{street.bob.account.hex()}/stream"
        assert street.stage.get(path, street.stage.bank(street.bob)).status == 429


class Line(asyncio.Protocol):
    """A protocol that records when its transport's write buffer is full."""

    is_full = False

    def pause_writing(self) -> None:
        self.is_full = True


async def test_whoever_does_not_read_costs_little_memory_here_and_in_the_kernel() -> None:
    """By default Linux would buffer 4 MB per client, so a thousand clients would exhaust the
    server's memory.
    """
    with socket.create_server(("127.0.0.1", 0)) as nobody_reads:
        transport, line = await asyncio.get_running_loop().create_connection(
            Line, *nobody_reads.getsockname()
        )
        event_streams.bound_unsent(transport)
        taken = 0
        while not line.is_full:
            transport.write(bytes(16 * 1024))
            taken += 16 * 1024
            await asyncio.sleep(0)
        transport.abort()
    assert taken < 1_000_000


def test_a_long_history_comes_page_by_page_and_whole(street: Street) -> None:
    for _ in range(5):
        street.pay(*range(1, 101))
    with street.listen(street.bob, street.stage.bank(street.bob), "?from=0") as listener:
        assert amounts(listener, 500) == [str(amount) for amount in range(1, 101)] * 5
