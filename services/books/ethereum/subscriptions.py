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

from tallystick.common.background_tasks import in_background
from tallystick.network.ethereum.errors import NO_METHOD, TOO_MUCH, RpcError, bad_params
from tallystick.network.ethereum.filters import (
    FilterChanges,
    Question,
    filter_from,
    filter_start_height,
    news,
)
from tallystick.network.ethereum.json_rpc import answer_to, is_batch, params_of, request_from
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Principal
from tallystick.services.books.api.event_streams import bound_unsent
from tallystick.services.books.api.viewer_scopes import viewer_of
from tallystick.services.books.ethereum import bounds
from tallystick.services.books.ethereum.ledger_reads import LedgerReads
from tallystick.services.books.ethereum.rpc_handler import RpcHandler

log = structlog.get_logger("tallystick.books")
_encode: Final = msgspec.json.Encoder().encode
AGAIN_S: Final = 1.0
"""Delay before a failed database read is retried."""


class OpenWebSockets:
    """Tracks the open WebSockets of one server."""

    def __init__(self) -> None:
        self.open: set[web.WebSocketResponse] = set()

    async def close(self) -> None:
        """Close all WebSockets because the server is shutting down."""
        closing = [each.close(code=WSCloseCode.GOING_AWAY) for each in self.open]
        await asyncio.gather(*closing, return_exceptions=True)


@dataclass(slots=True)
class _Subscription:
    question: Question
    height: int
    """The last block for which notifications were sent."""


async def listen(
    request: web.Request,
    speaker: Callable[[], Principal],
    answering: RpcHandler,
    listeners: OpenWebSockets,
) -> web.WebSocketResponse:
    """Serve a WebSocket until either side closes it or its token is no longer valid.

    `speaker` authenticates the caller. Raises `Refused` only before the WebSocket is opened.
    """
    speaker()
    if len(listeners.open) >= bounds.LISTENERS_MAX:
        raise Refused(RejectReason.OVERLOADED, "Too many WebSockets are open.")
    socket = web.WebSocketResponse(
        max_msg_size=bounds.BODY_BYTES_MAX, heartbeat=bounds.ALIVE_S, timeout=1.0
    )
    await socket.prepare(request)
    bound_unsent(request.transport)
    listeners.open.add(socket)
    connection = _Connection(socket, speaker, answering)
    telling = in_background(connection.tell(), "a subscriber")
    try:
        await connection.answer()
    finally:
        listeners.open.discard(socket)
        telling.cancel()
        await asyncio.wait([telling])
    return socket


@dataclass(slots=True)
class _Connection:
    socket: web.WebSocketResponse
    speaker: Callable[[], Principal]
    answering: RpcHandler
    subscriptions: dict[str, _Subscription] = field(default_factory=dict)
    begun: asyncio.Event = field(default_factory=asyncio.Event)
    """Set when the first subscription is created."""

    async def answer(self) -> None:
        """Handle the connection's requests one at a time."""
        with suppress(ConnectionError, TimeoutError):
            async for message in self.socket:
                if message.type not in (WSMsgType.TEXT, WSMsgType.BINARY):
                    return
                raw = message.data
                try:
                    await self._send(
                        await self._answer(raw if isinstance(raw, bytes) else raw.encode())
                    )
                except Refused as refused:
                    await self._end(refused)
                    return

    async def _answer(self, body: bytes) -> bytes:
        viewer = viewer_of(self.speaker())
        if not is_batch(body):
            with suppress(RpcError):  # the general handler below reports the error
                request = request_from(body)
                if request.method in ("eth_subscribe", "eth_unsubscribe"):
                    return _encode(
                        answer_to(
                            request.id, await self._subscribe(request.method, params_of(request))
                        )
                    )
        return await self.answering.answer(viewer, body)

    async def _subscribe(self, method: str, params: Any) -> object:
        """Handle `eth_subscribe` or `eth_unsubscribe` and return the result, which may be an
        `RpcError`.
        """
        if method == "eth_unsubscribe":
            return self.subscriptions.pop(str(params[0] if params else ""), None) is not None
        if len(self.subscriptions) >= bounds.SUBSCRIPTIONS_MAX:
            return RpcError(
                TOO_MUCH,
                f"This connection already has the maximum of {bounds.SUBSCRIPTIONS_MAX} "
                "subscriptions.",
            )
        try:
            question = _question(params)
            assets = self.answering.assets
            begin = await self.answering.ask(
                viewer_of(self.speaker()),
                lambda reads: filter_start_height(reads, assets, question),
            )
        except RpcError as error:
            return error
        id_ = "0x" + secrets.token_hex(16)
        self.subscriptions[id_] = _Subscription(question, begin)
        self.begun.set()
        return id_

    async def tell(self) -> None:
        """Send notifications to all subscriptions until the connection closes."""
        await self.begun.wait()
        watch = self.answering.watch
        try:
            with watch.wait(lambda _: True, -1) as waiting:
                while True:
                    await waiting.news.wait()
                    waiting.news.clear()
                    height = watch.height
                    waiting.level = height
                    for id_, each in list(self.subscriptions.items()):
                        while each.height < height and id_ in self.subscriptions:
                            await self._tell(id_, each)
        except Refused as refused:
            await self._end(refused)
        except (ConnectionError, TimeoutError):
            await self.socket.close()
        except Exception:
            log.exception("a subscription failed")
            await self.socket.close(code=WSCloseCode.INTERNAL_ERROR)

    async def _tell(self, id_: str, subscription: _Subscription) -> None:
        assets = self.answering.assets

        def new(reads: LedgerReads) -> FilterChanges:
            return news(reads, assets, subscription.question, subscription.height)

        try:
            found: FilterChanges = await self.answering.ask(viewer_of(self.speaker()), new)
        except RpcError as error:
            log.debug("subscription delayed", why=error.sentence)
            await asyncio.sleep(AGAIN_S)
            return
        for result in found.found:
            params = {"subscription": id_, "result": result}
            await self._send(
                _encode({"jsonrpc": "2.0", "method": "eth_subscription", "params": params})
            )
        subscription.height = found.height

    async def _send(self, message: bytes) -> None:
        async with asyncio.timeout(bounds.STALLED_S):
            await self.socket.send_str(message.decode())

    async def _end(self, refused: Refused) -> None:
        await self.socket.close(
            code=WSCloseCode.POLICY_VIOLATION, message=refused.detail.encode()[:120]
        )


def _question(params: Any) -> Question:
    kind = params[0] if params else None
    if kind == "logs":
        return Question("logs", filter_from(params[1] if len(params) > 1 else None))
    if kind == "newHeads":
        return Question("newHeads")
    if kind in ("newPendingTransactions", "syncing"):
        raise RpcError(
            NO_METHOD,
            "Pending transactions and sync status are not supported, because every block is "
            "final immediately.",
        )
    raise bad_params("Unknown subscription type. Use newHeads or logs.")
