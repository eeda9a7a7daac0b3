"""Tests that a client cannot tell a `PlainResponse` from the response that aiohttp would write."""

import asyncio
import time
from collections.abc import AsyncIterator
from email.utils import parsedate_to_datetime

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from prometheus_client import CollectorRegistry

from tallystick.server.http.access_control import AccessControl
from tallystick.server.http.metrics import RequestMetrics
from tallystick.server.http.middleware import MiddlewareDependencies, make_application
from tallystick.server.http.plain_response import PlainResponse
from tallystick.server.http.route import Route
from tallystick.server.ratelimit.quotas import Quotas

Received = tuple[bytes, list[bytes], bytes]


async def echo(request: web.Request) -> web.Response:
    body, content_type = await request.read(), request.headers["Content-Type"]
    response = (
        PlainResponse(body, content_type)
        if "plain" in request.query
        else web.Response(body=body, headers={"Content-Type": content_type})
    )
    if "X-Extra" in request.headers:
        response.headers["X-Extra"] = "1"
    return response


@pytest.fixture
async def port() -> AsyncIterator[int]:
    quotas, meters = Quotas(1, 1, 1, time.monotonic), RequestMetrics(CollectorRegistry())
    routes = [Route("POST", path, echo, "echo", None, "") for path in ("/v1/echo", "/echo")]
    parts = MiddlewareDependencies(AccessControl(None, {}), quotas, meters)
    async with TestServer(make_application(parts, routes)) as server:
        yield server.port


async def exchange(port: int, start: str, headers: str, body: bytes) -> list[Received]:
    """Pipeline a request twice on one connection, and return the responses without their dates."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    for request_id, content_type in (
        ("first", "application/msgpack"),
        ("second", "a/b; charset=utf-8"),
    ):
        head = f"POST {start}\r\nHost: x\r\n{headers}X-Request-Id: {request_id}\r\n"
        head += f"Content-Type: {content_type}\r\nContent-Length: {len(body)}\r\n\r\n"
        writer.write(head.encode() + body)
        if "close" in headers or ("1.0" in start and not headers):
            break
    responses: list[Received] = []
    while len(responses) < 2 and (status := await reader.readline()):
        if status.endswith(b" 100 Continue\r\n"):
            await reader.readline()
            continue
        lines = sorted((await reader.readuntil(b"\r\n\r\n")).splitlines())
        (date,) = [line for line in lines if line.startswith(b"Date: ")]
        assert parsedate_to_datetime(date[6:].decode()).timestamp() <= time.time()
        lines.remove(date)
        responses.append((status, lines, await reader.readexactly(len(body))))
    writer.close()
    return responses


@pytest.mark.parametrize("path", ["/v1/echo", "/echo"])
@pytest.mark.parametrize(
    ("version", "headers", "size", "count"),
    [
        ("1.1", "", 100, 2),
        ("1.1", "", 0, 2),
        ("1.1", "", 300_000, 2),
        ("1.1", "X-Extra: 1\r\n", 100, 2),
        ("1.1", "Expect: 100-continue\r\n", 100, 2),
        ("1.1", "Connection: close\r\n", 100, 1),
        ("1.0", "", 100, 1),
        ("1.0", "Connection: keep-alive\r\n", 100, 2),
    ],
)
async def test_plain_response_matches_aiohttp_response(
    port: int, path: str, version: str, headers: str, size: int, count: int
) -> None:
    body = b"%b\r\n" * (size // 4)
    expected = await exchange(port, f"{path} HTTP/{version}", headers, body)
    assert len(expected) == count
    assert await exchange(port, f"{path}?plain HTTP/{version}", headers, body) == expected
