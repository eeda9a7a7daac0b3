"""Exchanges signed responses with the other validators, over their peer ports.

The messages bypass the consensus connection. A release without the id history refuses them, and
does not count them as misbehaviour.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from tallystick.network.proofs.cosignatures import Cosignature
from tallystick.network.proofs.id_statements import (
    SIGNED_RESPONSE,
    SignedResponse,
    build_response_statement,
)
from tallystick.network.transport.peer_connections import PeerConnections
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import NodeId
from tallystick.node.core.ledger.ledger import Ledger

HEDGE_DIVISOR: Final = 4
"""All validators are asked once this fraction of the timeout has passed without a response."""


class PeerQueries:
    """Sends queries to the other validators, and signs the responses to theirs."""

    def __init__(
        self, ledger: Ledger, connections: PeerConnections, sign: Callable[[bytes], Cosignature]
    ) -> None:
        self._ledger = ledger
        self._connections = connections
        self._sign = sign
        self._setbacks: dict[NodeId, int] = {}
        """How often each validator has left a query unanswered. The lowest are asked first."""

    def sign_response(self, query: bytes, payload: bytes) -> SignedResponse:
        """Sign a response. Raises `Refused(NOT_READY)` unless this node is a working validator."""
        chain, lane = self._ledger.chain, self._ledger.genesis.lane
        statement = build_response_statement(chain, lane, query, payload)
        return SignedResponse(payload, self._sign(statement))

    def serve_queries(self, name: str, respond: Callable[[bytes], Awaitable[bytes]]) -> None:
        """Answer the messages called `name` from current validators, and from no other sender."""

        async def handle_query(query: bytes, sender: NodeId | None) -> bytes:
            peer = None if sender is None else self._connections.find_peer(sender)
            voters = self._ledger.voters
            if peer and any(peer.tls_key_hash == voter.tls_key_hash for voter in voters):
                with suppress(Refused):
                    return SIGNED_RESPONSE.encode(self.sign_response(query, await respond(query)))
            return b""

        self._connections.message_handlers[name] = handle_query

    async def collect_responses(
        self,
        name: str,
        query: bytes,
        accept: Callable[[SignedResponse], bool],
        count: int,
        timeout_s: float,
    ) -> None:
        """Pass verified responses to `accept` until it returns True or the time is up.

        Only `count` validators are asked, unless they are slow or their responses do not suffice.
        """
        nodes = [node for node in self._connections.connected_peers if node in self._ledger.members]
        nodes.sort(key=lambda node: self._setbacks.get(node, 0))
        tasks: set[asyncio.Task[SignedResponse | None]] = set()
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    while nodes or tasks:
                        for node in nodes[:count]:
                            tasks.add(asyncio.create_task(self._query_peer(node, name, query)))
                        del nodes[:count]
                        done, tasks = await asyncio.wait(
                            tasks,
                            timeout=timeout_s / HEDGE_DIVISOR,
                            return_when=asyncio.FIRST_COMPLETED,
                        )
                        for task in done:
                            with suppress(Refused):
                                if (response := task.result()) and accept(response):
                                    return
                        count = 0 if done and tasks else len(nodes)
        finally:
            for task in tasks:
                task.cancel()

    async def _query_peer(self, node: NodeId, name: str, query: bytes) -> SignedResponse | None:
        ledger = self._ledger
        self._setbacks[node] = self._setbacks.get(node, 0) + 1
        peer = self._connections.find_peer(node)
        if peer is None or not peer.host:
            return None
        try:
            response = SIGNED_RESPONSE.decode(
                await self._connections.query(peer, name, query) or b""
            )
            response.verify(query, ledger.chain, ledger.genesis.lane, ledger.members)
        except Refused:
            return None
        self._setbacks[node] -= 1
        return response
