"""A client process that sends requests to the books service or the web3 server over several HTTP
connections, at a fixed rate or as fast as the server responds.

It writes raw bytes over TLS to keep its own CPU use low, because it shares the CPUs with the
server.
"""

import asyncio
import json
import sys
import time
from collections.abc import Sequence
from itertools import cycle
from pathlib import Path
from typing import Any

import uvloop

from benches.measurement import BenchProcess, percentile, read_commands
from localnet.network import BOOKS, LocalNetwork
from tallystick.network.transport.https_client import pinned_tls_context


class HttpLoad(BenchProcess):
    """The process, for a server with the certificate of the books service. A command has the
    arguments of `send_requests`, with the number of `connections`.
    """

    def __init__(self, network: LocalNetwork, port: int) -> None:
        super().__init__("benches.http_load", network.get_endpoint(BOOKS)[1], str(port))


class HttpConnection(asyncio.Protocol):
    """An HTTP connection with one request in flight at a time."""

    def __init__(self) -> None:
        self._buffer = b""
        self._response = asyncio.Future[tuple[int, bytes]]()
        self._response.cancel()

    def connection_made(self, transport: Any) -> None:
        self.transport = transport

    def send(self, request: bytes) -> asyncio.Future[tuple[int, bytes]]:
        """Send a request, and return the future status and body of its response."""
        self._buffer, self._response = b"", asyncio.Future()
        self.transport.write(request)
        return self._response

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        head, separator, body = self._buffer.partition(b"\r\n\r\n")
        if separator and not self._response.done():
            length = head.lower().partition(b"content-length: ")[2].partition(b"\r")[0]
            if len(body) >= int(length) if length else body.endswith(b"0\r\n\r\n"):
                self._response.set_result((int(head.split(b" ", 2)[1]), body))

    def connection_lost(self, error: Exception | None) -> None:
        if not self._response.done():
            self._response.set_exception(ConnectionError("the server closed the connection"))


async def send_requests(
    connections: Sequence[HttpConnection],
    requests: Sequence[str],
    seconds: float,
    per_s: float = 0,
    marker: str = "",
) -> dict[str, Any]:
    """Send `requests` in rotation for `seconds`, or once each if `seconds` is 0, and return the
    statistics. `per_s` is the total rate, and 0 means as fast as possible. A response fails unless
    it contains `marker`.
    """
    encoded, expected = [request.encode() for request in requests], marker.encode()
    request_iter = cycle(encoded) if seconds else iter(encoded)
    latencies_ms, errors, start_s = list[float](), {"refused": 0, "failed": 0}, time.monotonic()

    async def drive_connection(number: int, connection: HttpConnection) -> None:
        due_s = start_s + (number / per_s if per_s else 0)
        for request in request_iter:
            now_s = time.monotonic()
            if seconds and now_s >= start_s + seconds:
                return
            if now_s < due_s:
                await asyncio.sleep(due_s - now_s)
            sent_s = time.perf_counter()
            status, body = await connection.send(request)
            if status == 200 and expected in body:
                latencies_ms.append(1_000 * (time.perf_counter() - sent_s))
            else:
                errors["refused" if status == 429 else "failed"] += 1
            due_s += len(connections) / per_s if per_s else 0

    await asyncio.gather(*map(drive_connection, range(len(connections)), connections))
    rate = len(latencies_ms) / (time.monotonic() - start_s)
    percentiles = {f"p{percent}_ms": percentile(latencies_ms, percent) for percent in (50, 95, 99)}
    return {"answers": len(latencies_ms), "per_s": rate, **percentiles, **errors}


async def serve_commands(certificate: Path, port: int) -> None:
    loop, context = asyncio.get_running_loop(), pinned_tls_context(certificate)
    async for command in read_commands():
        del command["do"]
        connections = [
            (await loop.create_connection(HttpConnection, "127.0.0.1", port, ssl=context))[1]
            for _ in range(command.pop("connections"))
        ]
        print(json.dumps(await send_requests(connections, **command)), flush=True)
        for connection in connections:
            connection.transport.close()


if __name__ == "__main__":
    uvloop.run(serve_commands(Path(sys.argv[1]), int(sys.argv[2])))
