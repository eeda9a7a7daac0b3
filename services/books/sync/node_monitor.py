"""Polls the status of every node in network.json every few seconds.

Quorum certificates do not show health: they contain only the first votes to arrive, so a healthy
validator may appear in none.
"""

import asyncio
from collections.abc import Callable, Mapping
from typing import Final, Protocol

import structlog

from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.services.books.sync.node_client import select_nodes
from tallystick.services.database.node_status import NodeState, store_node_states
from tallystick.services.runtime.books_config import BooksConfig
from tallystick.services.runtime.node_token import read_token
from tallystick.services.sql.connections import Database
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.reads.node_reader import NodeStatus, Reader
from tallystick.wallet.transport.app_token import AppToken
from tallystick.wallet.transport.endpoints import Endpoints, Timeouts
from tallystick.wallet.transport.network_file import NetworkFile
from tallystick.wallet.transport.tls import Credentials
from tallystick.wallet.verification.network_follower import NetworkFollower
from tallystick.wallet.verification.response_checks import Checker

POLL_INTERVAL_S: Final = 5.0
_TIMEOUTS: Final = Timeouts(connect_s=2.0, answer_s=3.0)

log = structlog.get_logger("tallystick.books")


class NodeStatusSource(Protocol):
    @property
    def node_ids(self) -> Mapping[str, int | None]:
        """Each node's id by name, or None where network.json does not give one."""
        ...

    async def fetch_statuses(self) -> list[NodeStatus]:
        """Return each node's status, or the error that prevented a response."""
        ...


class HttpStatusSource:
    """Fetches node statuses over HTTPS, reloading the access token when its file changes."""

    def __init__(self, config: BooksConfig, network: NetworkFile) -> None:
        self._token_path, self._network = config.token, network
        self._follower = NetworkFollower(network)
        self.node_ids = {entry.name: entry.node for entry in select_nodes(network, ())}
        self._token: str | AppToken = ""
        self._endpoints: Endpoints | None = None

    async def fetch_statuses(self) -> list[NodeStatus]:
        """Return the status of every node. Raises `OperationalError` if the token cannot be
        read.
        """
        token = read_token(self._token_path)
        if self._endpoints is None or token != self._token:
            await self.close()
            entries = select_nodes(self._network, ())
            self._endpoints = Endpoints(entries, Credentials(token=token), _TIMEOUTS)
            self._endpoints.on_unreachable = self._follower
            self._token = token
        genesis = self._network.genesis
        reader = Reader(self._endpoints, Checker(genesis), Terms.of(genesis))
        return await reader.status()

    async def close(self) -> None:
        if self._endpoints is not None:
            await self._endpoints.close()


class NodeMonitor:
    """Polls the nodes and stores their statuses."""

    def __init__(
        self,
        database: Database,
        statuses: NodeStatusSource,
        now_ms: Callable[[], int] = unix_ms,
    ) -> None:
        self._database = database
        self._statuses = statuses
        self._now_ms = now_ms

    async def run(self) -> None:
        """Poll until cancelled, logging and retrying after failures."""
        while True:
            try:
                await self.poll_once()
            except OperationalError as error:
                log.warning("could not update node statuses", why=str(error))
            await asyncio.sleep(POLL_INTERVAL_S)

    async def poll_once(self) -> None:
        """Poll every node once and store the results."""
        reports = await self._statuses.fetch_statuses()
        node_ids = self._statuses.node_ids
        now_ms = self._now_ms()
        states = [
            _build_node_state(report, node_ids.get(report.name), now_ms) for report in reports
        ]
        await self._database.write(store_node_states, states)


def _build_node_state(report: NodeStatus, node_id: int | None, now_ms: int) -> NodeState:
    status = report.status
    if status is None:
        reason = "" if report.error is None else report.error.message
        return NodeState(report.name, node_id, answers=False, sentence=reason)
    return NodeState(
        name=report.name,
        node=status.node,
        answers=True,
        height=status.height,
        block_time_ms=status.block_time_ms,
        answered_ms=now_ms,
        sentence=status.halted or "",
    )
