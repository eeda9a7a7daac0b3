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


class Reader(asyncio.Protocol):
    """An HTTP connection with one request in flight at a time."""

    def __init__(self) -> None:
        self._buffer = b""
        self._answered: asyncio.Future[int] | None = None

    def connection_made(self, transport: Any) -> None:
        self._transport = transport

    async def ask(self, request: bytes) -> int:
        """Send a request, wait for the complete response, and return its status code."""
        self._buffer, self._answered = b"", asyncio.get_running_loop().create_future()
        self._transport.write(request)
        return await self._answered

    def close(self) -> None:
        self._transport.close()

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        head, found, body = self._buffer.partition(b"\r\n\r\n")
        if not found or self._answered is None or self._answered.done():
            return
        length = head.lower().partition(b"content-length: ")[2].partition(b"\r")[0]
        if body.endswith(b"0\r\n\r\n") if not length else len(body) >= int(length):
            self._answered.set_result(int(head.split(b" ", 2)[1]))

    def connection_lost(self, error: Exception | None) -> None:
        if self._answered is not None and not self._answered.done():
            self._answered.set_exception(ConnectionError("the books service closed the connection"))


async def opened(network: LocalNetwork, port: int, connections: int) -> list[Reader]:
    context = pinned_tls_context(network.folder_of(BOOKS) / "keys" / "tls.crt")
    loop = asyncio.get_running_loop()
    made = [
        await loop.create_connection(Reader, "127.0.0.1", port, ssl=context)
        for _ in range(connections)
    ]
    return [reader for _, reader in made]


async def ask(
    readers: Sequence[Reader], requests: Sequence[bytes], seconds: float, per_s: float
) -> dict[str, Any]:
    """Send `requests` in rotation for `seconds`, or once each if `seconds` is 0, and return the
    statistics.

    `per_s` is the total rate over all connections; 0 means as fast as possible.
    """
    questions, times, refused, failed = (
        cycle(requests) if seconds else iter(requests),
        list[float](),
        0,
        0,
    )
    began = time.monotonic()

    async def one(number: int, reader: Reader) -> None:
        nonlocal refused, failed
        due = began + (number / per_s if per_s else 0)
        for question in questions:
            now = time.monotonic()
            if seconds and now >= began + seconds:
                return
            if now < due:
                await asyncio.sleep(due - now)
            asked = time.perf_counter()
            status = await reader.ask(question)
            if status == 200:
                times.append(1_000 * (time.perf_counter() - asked))
            refused += status == 429
            failed += status not in (200, 429)
            due += len(readers) / per_s if per_s else 0

    await asyncio.gather(*(one(number, reader) for number, reader in enumerate(readers)))
    return {
        "answers": len(times),
        "per_s": len(times) / (time.monotonic() - began),
        "p50_ms": percentile(times, 50),
        "p95_ms": percentile(times, 95),
        "refused": refused,
        "failed": failed,
    }


def main() -> None:
    network, port = LocalNetwork(Path(sys.argv[1])), int(sys.argv[2])
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        for written in sys.stdin:
            asked = json.loads(written)
            token = network.token(asked["principal"])
            head = f" HTTP/1.1\r\nHost: books\r\nAuthorization: Bearer {token}\r\n\r\n"
            requests = [f"GET {path}{head}".encode() for path in asked["paths"]]
            readers = runner.run(opened(network, port, asked["connections"]))
            answer = runner.run(ask(readers, requests, asked["seconds"], asked["per_s"]))
            for reader in readers:
                reader.close()
            print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    main()
