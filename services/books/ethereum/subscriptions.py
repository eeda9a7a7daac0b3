"""Serves JSON-RPC over a WebSocket, including `eth_subscribe` for new blocks and logs.

A log subscription may set `fromBlock` to replay earlier events, so a client that reconnects misses
nothing.
"""

import asyncio
import secrets
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

import msgspec
import structlog
from aiohttp import WSCloseCode, WSMsgType, web

from tallystick.common.background_tasks import cancel_and_wait, start_background_task
from tallystick.network.ethereum.errors import (
    LIMIT_EXCEEDED,
    NO_METHOD,
    RpcError,
    invalid_params_error,
)
from tallystick.network.ethereum.filters import (
    FilterChanges,
    FilterQuery,
    fetch_filter_changes,
    filter_start_height,
    parse_filter_param,
)
from tallystick.network.ethereum.json_rpc import (
    build_response,
    get_positional_params,
    is_batch,
    parse_request,
)
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Principal
from tallystick.services.books.api.dependencies import build_viewer
from tallystick.services.books.api.event_streams import limit_unsent_bytes
from tallystick.services.books.ethereum import bounds
from tallystick.services.books.ethereum.ledger_reads import LedgerReads
from tallystick.services.books.ethereum.rpc_handler import RpcHandler

log = structlog.get_logger("tallystick.books")
_encode: Final = msgspec.json.Encoder().encode
RETRY_S: Final = 1.0
"""Delay before a failed database read is retried."""


class OpenWebSockets:
    """Tracks the open WebSockets of one server."""

    def __init__(self) -> None:
        self.open: set[web.WebSocketResponse] = set()

    async def close(self) -> None:
        """Close all WebSockets because the server is shutting down."""
        closing = [socket.close(code=WSCloseCode.GOING_AWAY) for socket in self.open]
        await asyncio.gather(*closing, return_exceptions=True)


@dataclass(slots=True)
class _Subscription:
    query: FilterQuery
    height: int
    """The last block for which notifications were sent."""


async def serve_websocket(
    request: web.Request,
    authenticate: Callable[[], Principal],
    rpc_handler: RpcHandler,
    websockets: OpenWebSockets,
) -> web.WebSocketResponse:
    """Serve a WebSocket until either side closes it or its token is no longer valid.

    `authenticate` authenticates the caller. Raises `Refused` only before the WebSocket is opened.
    """
    authenticate()
    if len(websockets.open) >= bounds.LISTENERS_MAX:
        raise Refused(RejectReason.OVERLOADED, "Too many WebSockets are open.")
    socket = web.WebSocketResponse(
        max_msg_size=bounds.BODY_BYTES_MAX, heartbeat=bounds.ALIVE_S, timeout=1.0
    )
    await socket.prepare(request)
    limit_unsent_bytes(request.transport)
    websockets.open.add(socket)
    connection = _Connection(socket, authenticate, rpc_handler)
    notifier = start_background_task(connection.send_notifications(), "a subscriber")
    try:
        await connection.handle_messages()
    finally:
        websockets.open.discard(socket)
        await cancel_and_wait(notifier)
    return socket


@dataclass(slots=True)
class _Connection:
    socket: web.WebSocketResponse
    authenticate: Callable[[], Principal]
    rpc_handler: RpcHandler
    subscriptions: dict[str, _Subscription] = field(default_factory=dict)
    subscribed: asyncio.Event = field(default_factory=asyncio.Event)
    """Set when the first subscription is created."""

    async def handle_messages(self) -> None:
        """Handle the connection's requests one at a time."""
        with suppress(ConnectionError, TimeoutError):
            async for message in self.socket:
                if message.type not in (WSMsgType.TEXT, WSMsgType.BINARY):
                    return
                data = message.data
                try:
                    body = data if isinstance(data, bytes) else data.encode()
                    response = await self._handle_message(body)
                    await self._send(response)
                except Refused as refusal:
                    await self._close_with_error(refusal)
                    return

    async def _handle_message(self, body: bytes) -> bytes:
        viewer = build_viewer(self.authenticate())
        if not is_batch(body):
            with suppress(RpcError):  # the general handler below reports the error
                request = parse_request(body)
                if request.method in ("eth_subscribe", "eth_unsubscribe"):
                    return _encode(
                        build_response(
                            request.id,
                            await self._handle_subscription_request(
                                request.method, get_positional_params(request)
                            ),
                        )
                    )
        return await self.rpc_handler.handle_message(viewer, body)

    async def _handle_subscription_request(self, method: str, params: Any) -> object:
        """Handle `eth_subscribe` or `eth_unsubscribe`. The result may be an `RpcError`."""
        if method == "eth_unsubscribe":
            requested_id = str(params[0]) if params else ""
            return self.subscriptions.pop(requested_id, None) is not None
        if len(self.subscriptions) >= bounds.SUBSCRIPTIONS_MAX:
            return RpcError(
                LIMIT_EXCEEDED,
                f"This connection already has the maximum of {bounds.SUBSCRIPTIONS_MAX} "
                "subscriptions.",
            )
        try:
            query = _parse_subscription(params)
            assets = self.rpc_handler.assets
            start_height = await self.rpc_handler.run_query(
                build_viewer(self.authenticate()),
                lambda reads: filter_start_height(reads, assets, query),
            )
        except RpcError as error:
            return error
        subscription_id = "0x" + secrets.token_hex(16)
        self.subscriptions[subscription_id] = _Subscription(query, start_height)
        self.subscribed.set()
        return subscription_id

    async def send_notifications(self) -> None:
        """Send notifications to all subscriptions until the connection closes."""
        await self.subscribed.wait()
        watcher = self.rpc_handler.block_watcher
        try:
            with watcher.register_waiter(lambda _: True, seen_height=-1) as waiter:
                while True:
                    await waiter.wakeup.wait()
                    waiter.wakeup.clear()
                    height = watcher.height
                    waiter.seen_height = height
                    for subscription_id, subscription in list(self.subscriptions.items()):
                        while (
                            subscription.height < height and subscription_id in self.subscriptions
                        ):
                            await self._notify_subscription(subscription_id, subscription)
        except Refused as refusal:
            await self._close_with_error(refusal)
        except (ConnectionError, TimeoutError):
            await self.socket.close()
        except Exception:
            log.exception("a subscription failed")
            await self.socket.close(code=WSCloseCode.INTERNAL_ERROR)

    async def _notify_subscription(self, subscription_id: str, subscription: _Subscription) -> None:
        assets = self.rpc_handler.assets

        def read_changes(reads: LedgerReads) -> FilterChanges:
            return fetch_filter_changes(reads, assets, subscription.query, subscription.height)

        try:
            changes: FilterChanges = await self.rpc_handler.run_query(
                build_viewer(self.authenticate()), read_changes
            )
        except RpcError as error:
            log.debug("subscription delayed", why=error.message)
            await asyncio.sleep(RETRY_S)
            return
        for result in changes.found:
            params = {"subscription": subscription_id, "result": result}
            notification = {"jsonrpc": "2.0", "method": "eth_subscription", "params": params}
            await self._send(_encode(notification))
        subscription.height = changes.height

    async def _send(self, message: bytes) -> None:
        async with asyncio.timeout(bounds.STALLED_S):
            await self.socket.send_str(message.decode())

    async def _close_with_error(self, refusal: Refused) -> None:
        await self.socket.close(
            code=WSCloseCode.POLICY_VIOLATION, message=refusal.detail.encode()[:120]
        )


def _parse_subscription(params: Any) -> FilterQuery:
    kind = params[0] if params else None
    if kind == "logs":
        return FilterQuery("logs", parse_filter_param(params[1] if len(params) > 1 else None))
    if kind == "newHeads":
        return FilterQuery("newHeads")
    if kind in ("newPendingTransactions", "syncing"):
        raise RpcError(
            NO_METHOD,
            "Pending transactions and sync status are not supported, because every block is "
            "final immediately.",
        )
    raise invalid_params_error("Unknown subscription type. Use newHeads or logs.")
