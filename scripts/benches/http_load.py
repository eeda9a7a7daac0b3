"""A client process that queries the books service over several HTTP connections, at a fixed rate or
as fast as it responds.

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

from benches.load import percentile
from localnet.network import BOOKS, LocalNetwork
from tallystick.network.transport.https_client import pinned_tls_context


class HttpConnection(asyncio.Protocol):
    """An HTTP connection with one request in flight at a time."""

    def __init__(self) -> None:
        self._buffer = b""
        self._response_status: asyncio.Future[int] | None = None

    def connection_made(self, transport: Any) -> None:
        self._transport = transport

    async def ask(self, request: bytes) -> int:
        """Send a request, wait for the complete response, and return its status code."""
        self._buffer, self._response_status = b"", asyncio.get_running_loop().create_future()
        self._transport.write(request)
        return await self._response_status

    def close(self) -> None:
        self._transport.close()

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        head, separator, body = self._buffer.partition(b"\r\n\r\n")
        if not separator or self._response_status is None or self._response_status.done():
            return
        length = head.lower().partition(b"content-length: ")[2].partition(b"\r")[0]
        if body.endswith(b"0\r\n\r\n") if not length else len(body) >= int(length):
            self._response_status.set_result(int(head.split(b" ", 2)[1]))

    def connection_lost(self, error: Exception | None) -> None:
        if self._response_status is not None and not self._response_status.done():
            self._response_status.set_exception(
                ConnectionError("the books service closed the connection")
            )


async def open_connections(network: LocalNetwork, port: int, count: int) -> list[HttpConnection]:
    context = pinned_tls_context(network.node_folder(BOOKS) / "keys" / "tls.crt")
    loop = asyncio.get_running_loop()
    pairs = [
        await loop.create_connection(HttpConnection, "127.0.0.1", port, ssl=context)
        for _ in range(count)
    ]
    return [connection for _, connection in pairs]


async def run_load(
    connections: Sequence[HttpConnection], requests: Sequence[bytes], seconds: float, per_s: float
) -> dict[str, Any]:
    """Send `requests` in rotation for `seconds`, or once each if `seconds` is 0, and return the
    statistics.

    `per_s` is the total rate over all connections; 0 means as fast as possible.
    """
    request_iter = cycle(requests) if seconds else iter(requests)
    latencies_ms = list[float]()
    refused = 0
    failed = 0
    start_s = time.monotonic()

    async def drive_connection(number: int, connection: HttpConnection) -> None:
        nonlocal refused, failed
        due_s = start_s + (number / per_s if per_s else 0)
        for request in request_iter:
            now = time.monotonic()
            if seconds and now >= start_s + seconds:
                return
            if now < due_s:
                await asyncio.sleep(due_s - now)
            sent_s = time.perf_counter()
            status = await connection.ask(request)
            if status == 200:
                latencies_ms.append(1_000 * (time.perf_counter() - sent_s))
            refused += status == 429
            failed += status not in (200, 429)
            due_s += len(connections) / per_s if per_s else 0

    await asyncio.gather(
        *(drive_connection(number, connection) for number, connection in enumerate(connections))
    )
    return {
        "answers": len(latencies_ms),
        "per_s": len(latencies_ms) / (time.monotonic() - start_s),
        "p50_ms": percentile(latencies_ms, 50),
        "p95_ms": percentile(latencies_ms, 95),
        "refused": refused,
        "failed": failed,
    }


def main() -> None:
    network = LocalNetwork(Path(sys.argv[1]))
    port = int(sys.argv[2])
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        for line in sys.stdin:
            job = json.loads(line)
            token = network.token(job["principal"])
            head = f" HTTP/1.1\r\nHost: books\r\nAuthorization: Bearer {token}\r\n\r\n"
            requests = [f"GET {path}{head}".encode() for path in job["paths"]]
            connections = runner.run(open_connections(network, port, job["connections"]))
            stats = runner.run(run_load(connections, requests, job["seconds"], job["per_s"]))
            for connection in connections:
                connection.close()
            print(json.dumps(stats), flush=True)


if __name__ == "__main__":
    main()
