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

from tallystick.common.errors import OperationalError
from tallystick.network.proofs.json_format import receipt_from_document
from tallystick.network.proofs.verifier import Verifier
from tallystick.services.books.api import block_waiters, bounds, event_streams
from tallystick.services.sql.connections import SqliteDatabase
from tests.books.event_stream_client import EventStreamClient
from tests.books.harness import BooksHarness
from tests.books.ledgers import ALDER, BIRCH, AccountHolder, FakeLedger

P = ParamSpec("P")
T = TypeVar("T")


class StreamFixture:
    """A test ledger on which Alice (Alder) and Bob (Birch) pay each other while the server runs."""

    def __init__(self, folder: Path, url: str = "", **parts: Any) -> None:
        self.fake_ledger = FakeLedger()
        self.alice, self.bob = self.fake_ledger.open(ALDER), self.fake_ledger.open(BIRCH)
        self.fake_ledger.seal(self.fake_ledger.make_issue(self.alice, 1_000_00))
        self.harness = BooksHarness(folder, self.fake_ledger, url, **parts)

    def pay(self, *amounts: int, payer: AccountHolder | None = None) -> int:
        """Pay from Alice to Bob, or the reverse, in one block. Index the block and return its
        height.
        """
        payer = payer or self.alice
        payee = self.bob if payer is self.alice else self.alice
        self.fake_ledger.seal(
            *(self.fake_ledger.make_transfer(payer, payee, amount) for amount in amounts)
        )
        self.harness.index_new_blocks()
        return self.fake_ledger.ledger.height

    def open_stream(
        self, holder: AccountHolder | None, token: str, query: str = "", last: str = ""
    ) -> EventStreamClient:
        path = "/v1/stream" if holder is None else f"/v1/accounts/{holder.account.hex()}/stream"
        return EventStreamClient(self.harness.edge, path + query, token, last)


@pytest.fixture
def streams(tmp_path: Path) -> Iterator[StreamFixture]:
    fixture = StreamFixture(tmp_path)
    with fixture.harness:
        yield fixture


def read_amounts(listener: EventStreamClient, count: int) -> list[str]:
    values = []
    for _ in range(count):
        event = listener.read_data_event()
        assert event is not None
        values.append(event.document["moved_minor"])
    return values


def test_stream_delivers_payments_with_running_balance(streams: StreamFixture) -> None:
    with streams.open_stream(streams.bob, streams.harness.customer(streams.bob)) as listener:
        first = listener.next()
        assert first is not None
        assert (first.id, first.kind) == (
            f"{streams.fake_ledger.ledger.height}-1048575",
            "position",
        )
        height = streams.pay(5_00, 7_00)
        event, second = listener.read_data_event(), listener.read_data_event()
        assert event is not None
        assert second is not None
        assert (event.id, event.document["place"]) == (f"{height}-0", f"{height}-0")
        assert event.document["other"]["bank"] == "Alder Bank"
        assert [item.document["balance_minor"] for item in (event, second)] == ["500", "1200"]
        path = f"/v1/accounts/{streams.bob.account.hex()}/history?limit=1"
        (line,) = streams.harness.get(path, streams.harness.customer(streams.bob)).document["lines"]
        assert line == second.document


def test_stream_starts_at_any_position_and_continues_live(streams: StreamFixture) -> None:
    height = streams.pay(1, 2, 3)
    token = streams.harness.bank(streams.bob)
    with streams.open_stream(streams.bob, token, f"?from={height}-0") as listener:
        assert read_amounts(listener, 2) == ["2", "3"]
        streams.pay(4)
        assert read_amounts(listener, 1) == ["4"]
    with streams.open_stream(streams.bob, token, "?from=0") as listener:
        assert listener.next() is not None
        start_id = listener.last_event_id
        assert read_amounts(listener, 4) == ["1", "2", "3", "4"]
    with streams.open_stream(streams.bob, token, last=start_id) as listener:
        assert read_amounts(listener, 4) == ["1", "2", "3", "4"]


def test_stream_resumes_from_last_event_id(streams: StreamFixture) -> None:
    token = streams.harness.bank(streams.bob)
    with streams.open_stream(streams.bob, token) as listener:
        streams.pay(1)
        assert read_amounts(listener, 1) == ["1"]
        last_event_id = listener.last_event_id
    streams.pay(2)
    with streams.open_stream(streams.bob, token, "?from=0", last_event_id) as listener:
        assert read_amounts(listener, 1) == ["2"]


def test_idle_stream_reports_advancing_position(tmp_path: Path) -> None:
    fixture = StreamFixture(tmp_path, quiet_s=0.05)
    with (
        fixture.harness,
        fixture.open_stream(fixture.bob, fixture.harness.customer(fixture.bob)) as listener,
    ):
        height = fixture.fake_ledger.ledger.height
        stranger = fixture.fake_ledger.open(ALDER)
        fixture.harness.index_new_blocks()
        fixture.fake_ledger.seal(fixture.fake_ledger.make_transfer(fixture.alice, stranger, 1))
        fixture.harness.index_new_blocks()
        event_ids = set()
        while (event := listener.next()) is not None and f"{height + 2}-1048575" not in event_ids:
            assert (event.kind, event.data) == ("position", [""])
            event_ids.add(event.id)
        assert f"{height}-1048575" in event_ids


def test_bank_sees_own_accounts_and_supervisor_both_sides(streams: StreamFixture) -> None:
    with (
        streams.open_stream(None, streams.harness.bank(streams.alice)) as bank,
        streams.open_stream(None, streams.harness.supervisor) as supervisor,
    ):
        streams.pay(10)
        streams.pay(3, payer=streams.bob)
        assert read_amounts(bank, 2) == ["-10", "3"]
        events = [supervisor.read_data_event() for _ in range(4)]
        assert [event and event.document["moved_minor"] for event in events] == [
            "-10",
            "10",
            "-3",
            "3",
        ]
        # Only the second side carries the id, so a client that disconnects between them receives
        # both again.
        assert [event and event.id is not None for event in events] == [False, True, False, True]


def test_events_include_verifiable_receipts_on_request(streams: StreamFixture) -> None:
    token = streams.harness.bank(streams.bob)
    verifier = Verifier(streams.fake_ledger.genesis)
    with streams.open_stream(streams.bob, token, "?receipts=true") as listener:
        streams.pay(1, 2)
        for _ in range(2):
            event = listener.read_data_event()
            assert event is not None
            receipt = receipt_from_document(event.document["receipt"])
            assert verifier.receipt(receipt).ok
            assert receipt.outcome.id.hex() == event.document["id"]
    with streams.open_stream(
        streams.bob, streams.harness.customer(streams.bob), "?receipts=true"
    ) as listener:
        streams.pay(3)
        event = listener.read_data_event()
        assert event is not None
        receipt = receipt_from_document(event.document["receipt"])
        assert verifier.receipt(receipt).ok
        assert receipt.findings is None  # they reveal the payer's totals


def test_streams_work_on_both_databases(tmp_path: Path, url: str) -> None:
    fixture = StreamFixture(tmp_path, url)
    with (
        fixture.harness,
        fixture.open_stream(fixture.bob, fixture.harness.bank(fixture.bob), "?from=0") as listener,
        fixture.open_stream(None, fixture.harness.supervisor) as supervisor,
    ):
        fixture.pay(1, 2)
        assert read_amounts(listener, 2) == ["1", "2"]
        assert read_amounts(supervisor, 4) == ["-1", "1", "-2", "2"]


class FlakyDatabase(SqliteDatabase):
    """A database that can be made unavailable."""

    away = False

    async def read(
        self, work: Callable[Concatenate[Connection, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        if self.away:
            raise OperationalError("the database does not answer")
        return await super().read(work, *args, **kwargs)


def test_stream_survives_database_outage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(block_waiters, "DATABASE_RETRY_S", 0.01)
    monkeypatch.setattr(event_streams, "DATABASE_RETRY_S", 0.01)
    fixture = StreamFixture(tmp_path)
    database = FlakyDatabase(tmp_path / "books.sqlite")
    fixture.harness.books.database = database
    with (
        fixture.harness,
        fixture.open_stream(fixture.bob, fixture.harness.bank(fixture.bob)) as listener,
    ):
        assert listener.next() is not None
        database.away = True
        fixture.pay(1)
        reply = fixture.harness.get("/v1/payments", fixture.harness.supervisor)
        assert (reply.status, reply.document["code"]) == (503, "UNAVAILABLE")
        assert fixture.harness.get("/readyz", None).document["missing"]
        database.away = False
        assert read_amounts(listener, 1) == ["1"]
    asyncio.run(database.close())


def test_unauthorized_account_is_refused_before_stream_starts(streams: StreamFixture) -> None:
    with streams.open_stream(streams.alice, streams.harness.bank(streams.bob)) as listener:
        assert listener.answer.status == 403
        assert b"FOREIGN_ACCOUNT" in listener.answer.read()


def test_client_ahead_of_server_waits_for_new_events(streams: StreamFixture) -> None:
    """The client reconnects to a server that lags its previous one. An EventSource would not
    reconnect after a 503.
    """
    future_id = f"{streams.fake_ledger.ledger.height + 1}-1048575"
    with streams.open_stream(
        streams.bob, streams.harness.bank(streams.bob), "", future_id
    ) as listener:
        assert listener.answer.status == 200
        assert listener.next().id == future_id
        streams.pay(1)  # in a block that the client has already seen
        streams.pay(2)
        assert read_amounts(listener, 1) == ["2"]


def test_stream_for_unauthorized_account_at_future_position_is_closed(
    streams: StreamFixture,
) -> None:
    with streams.open_stream(
        streams.alice, streams.harness.bank(streams.bob), "?from=48210-17"
    ) as listener:
        event = listener.read_data_event()
        assert (listener.answer.status, event.kind) == (200, "end")
        assert event.document["code"] == "FOREIGN_ACCOUNT"


def test_expired_token_ends_stream_with_reason(tmp_path: Path) -> None:
    fixture = StreamFixture(tmp_path, quiet_s=0.05)
    with (
        fixture.harness,
        fixture.open_stream(fixture.bob, fixture.harness.customer(fixture.bob)) as listener,
    ):
        fixture.pay(1)
        assert read_amounts(listener, 1) == ["1"]
        fixture.harness.clock.ms += 3_600_000
        event = listener.read_data_event()
        assert event is not None
        assert (event.kind, event.document["code"]) == ("end", "UNAUTHENTICATED")
        assert event.document["detail"] == "The token has expired."
        assert listener.next() is None


def test_server_shutdown_ends_streams_with_reason(tmp_path: Path) -> None:
    fixture = StreamFixture(tmp_path)
    with fixture.harness:
        listener = fixture.open_stream(fixture.bob, fixture.harness.customer(fixture.bob))
        assert listener.next() is not None
    event = listener.read_data_event()
    assert event is not None
    assert (event.kind, event.document["code"]) == ("end", "NOT_READY")
    assert listener.next() is None


def test_streams_are_limited_per_principal(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bounds, "STREAMS_PER_PRINCIPAL_MAX", 1)
    fixture = StreamFixture(tmp_path)
    with (
        fixture.harness,
        fixture.open_stream(fixture.bob, fixture.harness.bank(fixture.bob)) as first,
    ):
        assert first.next() is not None
        with fixture.open_stream(fixture.bob, fixture.harness.bank(fixture.bob)) as second:
            event = second.read_data_event()
            assert (second.answer.status, event.kind) == (200, "end")
            assert "Close one" in event.document["detail"]
            assert second.next() is None
        # a request that does not accept events gets an HTTP status
        path = f"/v1/accounts/{fixture.bob.account.hex()}/stream"
        assert fixture.harness.get(path, fixture.harness.bank(fixture.bob)).status == 429


class BackpressureProtocol(asyncio.Protocol):
    """A protocol that records when its transport's write buffer is full."""

    is_full = False

    def pause_writing(self) -> None:
        self.is_full = True


async def test_slow_reader_buffers_little_memory() -> None:
    """By default Linux would buffer 4 MB per client, so a thousand clients would exhaust the
    server's memory.
    """
    with socket.create_server(("127.0.0.1", 0)) as idle_server:
        transport, protocol = await asyncio.get_running_loop().create_connection(
            BackpressureProtocol, *idle_server.getsockname()
        )
        event_streams.limit_unsent_bytes(transport)
        buffered_bytes = 0
        while not protocol.is_full:
            transport.write(bytes(16 * 1024))
            buffered_bytes += 16 * 1024
            await asyncio.sleep(0)
        transport.abort()
    assert buffered_bytes < 1_000_000


def test_long_history_is_streamed_completely(streams: StreamFixture) -> None:
    for _ in range(5):
        streams.pay(*range(1, 101))
    with streams.open_stream(streams.bob, streams.harness.bank(streams.bob), "?from=0") as listener:
        assert read_amounts(listener, 500) == [str(amount) for amount in range(1, 101)] * 5
