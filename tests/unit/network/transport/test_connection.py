"""Tests for a peer connection over a real WebSocket after the remote end has disconnected."""

import asyncio

import aiohttp
import structlog
from aiohttp import web

from tallystick.network.peer_rate_limits import PeerBudget
from tallystick.network.transport.connection import Link
from tallystick.network.wire.ids import NodeId


class Deaf:
    """A sink that ignores all events."""

    def on_peer_up(self, peer: NodeId) -> None: ...

    def on_peer_down(self, peer: NodeId) -> None: ...

    def on_frame(self, peer: NodeId, frame: bytes) -> None: ...


async def test_a_ping_that_nobody_waits_for_any_more_ends_the_link_without_an_alarm() -> None:
    """A node that was paused reads messages that its peer sent before closing the connection."""

    async def ping_and_go(request: web.Request) -> web.WebSocketResponse:
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        await socket.ping()
        assert request.transport is not None
        request.transport.close()
        return socket

    app = web.Application()
    app.router.add_get("/", ping_and_go)
    runner = web.AppRunner(app)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0)
    await site.start()
    url = f"http://127.0.0.1:{runner.addresses[0][1]}/"
    with structlog.testing.capture_logs() as logs:
        async with aiohttp.ClientSession() as session, session.ws_connect(url) as socket:
            while socket.get_extra_info("peername") is not None:
                await asyncio.sleep(0.01)
            link = Link(socket, NodeId(1), Deaf(), PeerBudget(0), lambda: 0)
            why = await link.live()
    await runner.cleanup()
    assert (logs, why[:11]) == ([], "cannot read")
