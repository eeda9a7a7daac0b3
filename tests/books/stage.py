"""Runs a complete books server over TLS on loopback, with a test ledger in a real database.

with BooksStage(folder, everyday().town) as stage:
    stage.get("/v1/payments", stage.supervisor).document
    town.seal(town.pays(alice, bob, 1_00))
    stage.take()  # index the new block, as if a node had served it
"""

import asyncio
import threading
import time
from collections.abc import Coroutine, Mapping
from pathlib import Path
from typing import Any, Self, TypeVar
from zoneinfo import ZoneInfo

from prometheus_client import CollectorRegistry
from sqlalchemy import Connection

from tallystick.network.wire.genesis import chain_of, genesis_hash
from tallystick.server.http.credential_store import CredentialStore
from tallystick.server.http.https_server import ApiServer
from tallystick.server.http.metrics import RequestMeters
from tallystick.server.http.middleware import MiddlewareParts
from tallystick.server.ratelimit.quotas import Quotas
from tallystick.services.books.api.app import AGAIN, VOICE, make_books_app
from tallystick.services.books.api.block_waiters import BlockWatcher
from tallystick.services.books.api.dependencies import BooksDependencies
from tallystick.services.books.block_store.block_ranges import store_ranges
from tallystick.services.books.database import open_database
from tallystick.services.books.projection.block_writer import BlockWriter
from tallystick.services.books.projection.table_generations import initialize_books
from tallystick.services.books.read_snapshot import Books
from tallystick.services.books.shard import adopt_shard
from tallystick.services.books.store.migration_runner import migrate
from tallystick.services.books.sync.block_verifier import BlockRangeVerifier
from tallystick.services.personal_data.tables import bind
from tests.books.keys import new_vault
from tests.books.ledgers import Holder, Town
from tests.books.runs import runs_of
from tests.security.edge import Edge, Reply
from tests.security.stage import Clock, Issuer, certificate_files

T = TypeVar("T")


class BooksStage:
    """A context manager that runs the books server in a separate thread."""

    def __init__(
        self,
        folder: Path,
        town: Town,
        url: str = "",
        zone: str = "UTC",
        requests_per_s: int = 10_000,
        connections_max: int = 2_048,
        issuers: Path | None = None,
        banks: tuple[str, ...] = (),
        **parts: Any,
    ) -> None:
        self.town, self.banks = town, banks
        self.clock = Clock()
        self.clock.ms = town.now_ms
        self.issuer = Issuer()
        self.database = open_database(url or f"sqlite:///{folder / 'books.sqlite'}")
        self.vault = new_vault(folder)
        self.books = Books(self.database, town.genesis, vault=self.vault)
        self.chain = str(chain_of(genesis_hash(town.genesis)))
        self.supervisor = self.token("read:all")
        self._writer = BlockWriter()
        first = town.blocks[0].header.parent_link if town.blocks else town.ledger.link
        self._checker = BlockRangeVerifier(town.genesis, 0, first)
        crt, key = certificate_files(folder, "books")
        self.jwks = folder / "jwks.json"
        self.jwks.write_bytes(self.issuer.jwks())
        registry = CollectorRegistry()
        self.credentials = CredentialStore(
            self.jwks, None, self.chain, self.clock.now_ms, registry, issuers
        )
        self.front = MiddlewareParts(
            self.credentials.gate(),
            Quotas(requests_per_s, 1, 1, time.monotonic, AGAIN),
            RequestMeters(registry),
            self.credentials,
            VOICE,
        )
        self.parts = BooksDependencies(
            self.books,
            BlockWatcher(self.books, look_s=0.005),
            zone=ZoneInfo(zone),
            registry=registry,
            now_ms=self.clock.now_ms,
            **parts,
        )
        context = self.context = self.credentials.context(crt, key)
        self.certificate = crt.read_text()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever)
        self.app = make_books_app(self.parts, self.front)
        """The web application. Routes can be added until the server starts."""
        self.server = ApiServer(self.app, context, connections_max)

    def token(self, scope: str, participant: int | None = None, **claims: object) -> str:
        """Return a valid access token for the test network."""
        return self.issuer.token(
            scope, participant, **{"aud": self.chain, "exp": self.clock.ms // 1000 + 3_600} | claims
        )

    def bank(self, holder: Holder) -> str:
        """Return an access token for the holder's bank."""
        return self.token("read:own", holder.bank)

    def customer(self, *holders: Holder) -> str:
        """Return an access token restricted to these accounts."""
        return self.token("read:accounts", accounts=[each.account.hex() for each in holders])

    def get(self, path: str, token: str | None, headers: Mapping[str, str] | None = None) -> Reply:
        return self.edge.call("GET", path, token=token, headers=headers)

    def take(self) -> None:
        """Index the blocks added since the last call, verifying them like a node's response."""
        runs = [self._checker.take(data) for data in runs_of(self.town, self._checker.height + 1)]

        def work(connection: Connection) -> None:
            blocks = [block for run in runs for block in run.blocks]
            store_ranges(connection, runs, self._writer.write(connection, blocks))

        self.run(self.database.write(work))

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on the server's event loop and return its result."""
        return asyncio.run_coroutine_threadsafe(work, self._loop).result()

    def __enter__(self) -> Self:
        self._thread.start()
        self.run(self.database.write(initialize_books, self.town.genesis))
        self.run(self.database.write(adopt_shard, self.town.genesis, self.banks))
        self.run(self.database.write(migrate))
        self.run(self.database.write(bind, self.vault))
        if self.town.blocks:
            self.take()
        self.edge = Edge("127.0.0.1", self.run(self.server.start("127.0.0.1", 0)), self.certificate)
        return self

    def __exit__(self, *_: object) -> None:
        self.run(self.server.stop())
        self.run(self.database.close())
        self.vault.close()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()
