"""Handshakes and uploads take turns. A client beyond its share waits, and loses no data."""

import asyncio
import gzip
import ssl
from contextlib import asynccontextmanager
from random import Random

import aiohttp
import pytest
import trustme
import uvloop
from aiohttp import web

from localnet.waiting import wait_until_async
from tallystick.common.cpu_contention import ContentionMeter
from tallystick.common.turn_queue import Caller
from tallystick.network.transport import tls_acceptor
from tallystick.server import bounds
from tallystick.server.http.middleware import MIDDLEWARE, MiddlewareDependencies
from tallystick.server.http.rationed_server import BYTE_COST_S, RationedApiServer

OTHER_CLIENT = Caller("other", "")
SLOWDOWN = 2


@asynccontextmanager
async def start_echo_server():
    """Yield the server, its port, and a function that returns the response to a body."""

    async def echo_body(request):
        return web.Response(body=await request.read())

    async def post_body(body, headers=None):
        url = f"https://127.0.0.1:{port}/"
        async with client.post(url, data=body, headers=headers, ssl=False) as response:
            return await response.read()

    app = web.Application()
    app[MIDDLEWARE] = MiddlewareDependencies(None, None, None)
    app.router.add_post("/", echo_body)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    trustme.CA().issue_cert("127.0.0.1").configure_cert(context)
    server = RationedApiServer(app, context)
    port = await server.start("127.0.0.1", 0)
    async with aiohttp.ClientSession() as client:
        yield server, port, post_body
    await server.stop()


@pytest.fixture(autouse=True)
def _ignore_machine_load(monkeypatch):
    monkeypatch.setattr(ContentionMeter, "estimate_duration_s", lambda _, cpu_s: SLOWDOWN * cpu_s)
    monkeypatch.setattr(bounds, "TLS_HANDSHAKE_S", 600)


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def test_uploads_wait_for_turns_and_small_requests_do_not(run):
    async def upload_bodies():
        async with start_echo_server() as (server, _, post_body):
            turns, bodies = server._upload_turns, [Random(n).randbytes(900_000) for n in range(3)]
            await turns.begin_turn(OTHER_CLIENT)
            uploads = asyncio.gather(*map(post_body, bodies))
            await wait_until_async(lambda: turns.waiting_count == len(bodies))
            assert await post_body(b"payment") == b"payment"
            assert not uploads.done()
            turns.end_turn(OTHER_CLIENT, 0)
            assert await uploads == bodies
            assert turns.used_s == pytest.approx(2_700_000 * SLOWDOWN * BYTE_COST_S, rel=0.05)

    run(upload_bodies())


async def test_server_leaves_decompression_to_the_handler():
    body = gzip.compress(bytes(100_000))
    async with start_echo_server() as (_, _, post_body):
        assert await post_body(body, {"Content-Encoding": "gzip"}) == body


async def test_one_address_gets_half_of_the_places_for_waiting_handshakes(monkeypatch):
    async with start_echo_server() as (server, _, post_body):
        monkeypatch.setattr(tls_acceptor, "WAITING_MAX", 4)
        turns = server._acceptor._turns
        await turns.begin_turn(OTHER_CLIENT)
        requests = asyncio.gather(post_body(b"a"), post_body(b"b"))
        await wait_until_async(lambda: turns.waiting_count == 2)
        with pytest.raises(aiohttp.ClientConnectionError):
            await post_body(b"c")
        turns.end_turn(OTHER_CLIENT, 0)
        assert await requests == [b"a", b"b"]
        assert turns.used_s == 2 * SLOWDOWN * tls_acceptor.HANDSHAKE_COST_S


async def test_silent_client_is_disconnected_without_taking_a_turn(monkeypatch):
    monkeypatch.setattr(bounds, "TLS_HANDSHAKE_S", 0.01)
    async with start_echo_server() as (server, port, _):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        assert await reader.read() == b""
        assert server._acceptor._turns.used_s == 0
        writer.close()
