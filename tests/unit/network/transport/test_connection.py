"""Tests for a peer connection over a real WebSocket after the remote end has disconnected."""

import aiohttp
import structlog
from aiohttp import web

from localnet.waiting import wait_until_async
from tallystick.network.peer_rate_limits import PeerBudget
from tallystick.network.transport.connection import PeerConnection
from tallystick.network.wire.ids import NodeId


class NullSink:
    """A sink that ignores all events."""

    def on_peer_up(self, peer: NodeId) -> None: ...

    def on_peer_down(self, peer: NodeId) -> None: ...

    def on_frame(self, peer: NodeId, frame: bytes) -> bool:
        return False


async def test_ping_from_closed_peer_ends_link_without_logging() -> None:
    """A node that was paused reads messages that its peer sent before closing the connection."""

    async def ping_and_close(request: web.Request) -> web.WebSocketResponse:
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        await socket.ping()
        assert request.transport is not None
        request.transport.close()
        return socket

    app = web.Application()
    app.router.add_get("/", ping_and_close)
    runner = web.AppRunner(app)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0)
    await site.start()
    url = f"http://127.0.0.1:{runner.addresses[0][1]}/"
    with structlog.testing.capture_logs() as logs:
        async with aiohttp.ClientSession() as session, session.ws_connect(url) as socket:
            await wait_until_async(lambda: socket.get_extra_info("peername") is None)
            link = PeerConnection(socket, NodeId(1), NullSink(), PeerBudget(0), lambda: 0)
            reason = await link.run()
    await runner.cleanup()
    assert (logs, reason[:11]) == ([], "cannot read")
