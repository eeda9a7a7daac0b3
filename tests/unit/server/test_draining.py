"""A stopping server fails `/readyz` first, ends long polls and finishes the other requests."""

import asyncio
import ssl

import aiohttp
import pytest
import trustme
from aiohttp import web

from localnet.waiting import wait_until_async
from tallystick.common.background_tasks import cancel_and_wait
from tallystick.common.errors import OperationalError
from tallystick.server.http import readiness
from tallystick.server.http.error_responses import NODE_ERROR_STYLE
from tallystick.server.http.https_server import ApiServer
from tallystick.server.http.middleware import MIDDLEWARE, MiddlewareDependencies
from tests.pauses import ignore_process_pauses


async def start_server(handle, *on_shutdown):
    """Return a server that sends every request to `handle`, and a client for it."""
    app = web.Application()
    app[MIDDLEWARE] = MiddlewareDependencies(None, None, None, error_style=NODE_ERROR_STYLE)
    app.router.add_route("*", "/{name}", handle)
    app.on_shutdown.extend(on_shutdown)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    trustme.CA().issue_cert("127.0.0.1").configure_cert(context)
    server = ApiServer(app, context)
    url = f"https://127.0.0.1:{await server.start('127.0.0.1', 0)}"
    return server, aiohttp.ClientSession(url, connector=aiohttp.TCPConnector(ssl=False))


async def test_stop_drains_requests(monkeypatch):
    monkeypatch.setenv(readiness.DRAIN_DELAY_VARIABLE, "2")
    arrivals, is_ending = asyncio.Queue(), asyncio.Event()

    async def handle(request):
        request.protocol.mark_busy()
        if request.path == "/readyz":
            return readiness.build_readiness_response(request, [], ["the ledger has stalled"])
        arrivals.put_nowait(request.path)
        if request.path == "/poll":
            await is_ending.wait()
        return web.Response(body=await request.read())

    async def end_polls(app):
        is_ending.set()

    async def send_slowly():
        yield b"first "
        await is_ending.wait()
        await asyncio.sleep(1.2)  # longer than aiohttp's own shutdown would wait
        yield b"second"

    server, client = await start_server(handle, end_polls)
    async with client:
        assert (await client.get("/readyz")).status == 503
        assert (await client.get("/readyz?scope=instance")).status == 200
        poll = asyncio.create_task(client.get("/poll"))
        upload = asyncio.create_task(client.post("/upload", data=send_slowly()))
        assert {await arrivals.get(), await arrivals.get()} == {"/poll", "/upload"}
        with ignore_process_pauses():  # the request must arrive within the drain delay
            stopping = asyncio.create_task(server.stop(60))
            response = await client.get("/readyz?scope=instance")
        assert (await response.json())["missing"] == [readiness.SHUTTING_DOWN]
        assert (response.status, response.headers["Connection"]) == (503, "close")
        assert (await poll).status == 200
        assert await (await upload).read() == b"first second"
        await stopping


@pytest.mark.parametrize("has_client_left", [False, True])
async def test_no_request_outlives_the_server(has_client_left):
    """It would otherwise use the databases, which are closed next."""
    arrivals, has_ended = asyncio.Queue(), asyncio.Event()

    async def wait_forever(request):
        request.protocol.mark_busy()
        arrivals.put_nowait(request)
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.01)
            has_ended.set()

    server, client = await start_server(wait_forever)
    async with client:
        call = asyncio.create_task(client.get("/wait"))
        request = await arrivals.get()
        if has_client_left:
            call.cancel()
            await wait_until_async(lambda: request.transport is None)
        await server.stop(0)
        assert has_ended.is_set()
        await cancel_and_wait(call)


async def test_failed_or_hanging_check_gives_a_fixed_cause(monkeypatch):
    async def fail():
        raise OperationalError("host db-1 rejected the password")

    assert await readiness.run_check(asyncio.sleep(0)) == []
    assert await readiness.run_check(fail()) == [readiness.DATABASE_UNAVAILABLE]
    monkeypatch.setattr(readiness, "CHECK_TIMEOUT_S", 0.01)
    assert await readiness.run_check(asyncio.Event().wait(), "no answer") == ["no answer"]


@pytest.mark.parametrize("value", ["-1", "6", "2s"])
def test_invalid_drain_delay_is_refused(monkeypatch, value):
    monkeypatch.setenv(readiness.DRAIN_DELAY_VARIABLE, value)
    with pytest.raises(OperationalError, match="from 0 to 5"):
        readiness.read_drain_delay_s()
