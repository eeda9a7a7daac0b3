"""Entry point of `tallystick web3 run`, which serves Ethereum JSON-RPC from the books database.

Any number of these processes can run at the same time.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from pathlib import Path

from prometheus_client import CollectorRegistry

from tallystick.common.address import HostPort
from tallystick.common.background_tasks import cancel_and_wait
from tallystick.network.wire.genesis import chain_of, genesis_hash
from tallystick.server.http.https_server import ApiServer
from tallystick.server.http.version import installed_version
from tallystick.server.process.log_setup import LOG, configure_logging
from tallystick.server.process.metrics import ProcessMetrics
from tallystick.server.process.supervisor import (
    Component,
    Supervisor,
    no_op,
    run_process,
)
from tallystick.server.ratelimit.settings import build_rate_limits
from tallystick.services.books.api.block_waiters import BlockWatcher
from tallystick.services.books.api.bounds import CONNECTIONS_MAX
from tallystick.services.books.app.api import (
    build_middleware_dependencies,
)
from tallystick.services.books.app.credentials import load_credentials
from tallystick.services.books.app.processes import open_books
from tallystick.services.books.app.reader import load_network
from tallystick.services.books.app.web3_server import make_app
from tallystick.services.books.config import BooksConfig
from tallystick.services.books.database.read_snapshot import Books
from tallystick.services.books.ethereum import bounds
from tallystick.services.books.ethereum.rpc_handler import RpcHandler
from tallystick.services.db.connections import Database


class Web3Server:
    """The HTTPS and WebSocket server for Ethereum JSON-RPC."""

    def __init__(
        self, config: BooksConfig, source: Path, database: Database, host: str, port: int
    ) -> None:
        """Build the server from the configuration loaded from `source`.

        Raises `OperationalError` naming any file that cannot be used.
        """
        network = load_network(config, source)
        genesis = network.genesis
        registry = CollectorRegistry()
        books = Books(database, genesis, network=network)
        ProcessMetrics(registry)
        chain = chain_of(genesis_hash(genesis))
        self._credentials = load_credentials(config, source, chain, registry)
        tls_context = self._credentials.create_tls_context(config.tls_certificate, config.tls_key)
        limits = build_rate_limits(config, source.parent, chain, registry=registry)
        middleware = build_middleware_dependencies(
            self._credentials, config.metrics_open, bounds.REQUESTS_PER_S_MAX, limits, registry
        )
        self._block_watcher = BlockWatcher(books)
        rpc_handler = RpcHandler(books, self._block_watcher, installed_version())
        app = make_app(middleware, rpc_handler, registry)
        self._server = ApiServer(app, tls_context, CONNECTIONS_MAX)
        self._address = host, port
        self._credentials_task: asyncio.Task[None] | None = None

    async def start(self) -> None:
        self._credentials_task = asyncio.create_task(self._credentials.watch())
        await self._server.start(*self._address)

    async def stop(self) -> None:
        await self._server.stop()
        await self._block_watcher.close()
        await cancel_and_wait(self._credentials_task)


def run_web3_server(
    config: BooksConfig, config_path: Path, host: str, port: int, on_ready: Callable[[str], None]
) -> int:
    """Run the web3 server until SIGTERM and return the exit code."""
    configure_logging("web3", config.log_level)

    async def build_supervisor() -> Supervisor:
        database = open_books(config, config_path)
        server = Web3Server(config, config_path, database, host, port)
        components = [
            Component("database", no_op, database.close),
            Component("server", server.start, server.stop),
        ]
        return Supervisor(components)

    try:
        return run_process(build_supervisor, partial(on_ready, f"https://{HostPort(host, port)}/"))
    finally:
        LOG.drain()
