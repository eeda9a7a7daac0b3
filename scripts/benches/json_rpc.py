"""A client process that sends the JSON-RPC requests of a web3.py read to the web3 server, on many
connections and as fast as it responds.

It writes raw bytes over TLS to keep its own CPU use low, because it shares the CPUs with the
server.
"""

import asyncio
import json
import sys
import time
from collections.abc import Sequence
from itertools import cycle, islice
from pathlib import Path
from typing import Any

import uvloop

from benches.load import percentile
from localnet.network import LocalNetwork
from tallystick.network.ethereum.erc20 import Assets, Function, padded
from tallystick.network.transport.https_client import pinned_tls_context
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.transport.network_file import NetworkFile

READ = ("eth_chainId", "eth_call", "eth_chainId")
"""The requests that one `balanceOf(…).call()` sends."""


class JsonRpcConnection(asyncio.Protocol):
    """A connection that sends the next JSON-RPC request as soon as the previous response
    arrives.
    """

    def __init__(self, requests: Sequence[bytes], first: int) -> None:
        self._requests = islice(cycle(requests), first, None)
        self._buffer = b""
        self._missing = -1

    def connection_made(self, transport: Any) -> None:
        self._transport = transport

    async def ask(self, seconds: float) -> None:
        """Send requests one at a time for `seconds`."""
        self.times_ms: list[float] = []
        self.failures = 0
        self._until_s = time.monotonic() + seconds
        self._ended = asyncio.get_running_loop().create_future()
        self._ask()
        await self._ended

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        head, found, body = self._buffer.partition(b"\r\n\r\n")
        if not found:
            return
        if self._missing < 0:
            lower = head.lower()
            self._missing = int(lower.partition(b"content-length: ")[2].partition(b"\r")[0])
        if len(body) < self._missing:
            return
        self.times_ms.append(1000 * (time.perf_counter() - self._asked_s))
        self.failures += b'"result"' not in body
        self._buffer, self._missing = b"", -1
        if time.monotonic() < self._until_s:
            self._ask()
        else:
            self._ended.set_result(None)

    def connection_lost(self, error: Exception | None) -> None:
        if not self._ended.done():
            self._ended.set_exception(ConnectionError("the web3 server closed the connection"))

    def _ask(self) -> None:
        self._asked_s = time.perf_counter()
        self._transport.write(next(self._requests))


def requests_of(network: LocalNetwork, token: str) -> list[bytes]:
    """Return the encoded HTTP requests that read each bank's balance."""
    genesis = NetworkFile.load(network.folder).genesis
    assets = Assets(genesis)
    to = "0x" + assets.contract("USD").hex()
    found = []
    for bank in genesis.participants:
        account = Terms.of(genesis).root_account(bank.id)
        content = "0x" + (Function.BALANCE_OF.selector + padded(account)).hex()
        for method in READ:
            params = [{"to": to, "data": content}, "latest"] if method == "eth_call" else []
            body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
            head = f"POST /{token} HTTP/1.1\r\nHost: door\r\nContent-Type: application/json\r\nContent-Length: {len(body)}"
            found.append(f"{head}\r\n\r\n{body}".encode())
    return found


async def open_lines(network: LocalNetwork, port: int, connections: int) -> list[JsonRpcConnection]:
    """Open `connections` connections to the web3 server, without sending requests yet."""
    requests = requests_of(network, network.token("regulator"))
    context = pinned_tls_context(network.folder_of("books") / "keys" / "tls.crt")
    loop, lines = asyncio.get_running_loop(), []
    for number in range(connections):
        line = JsonRpcConnection(requests, len(READ) * number)
        await loop.create_connection(lambda line=line: line, "127.0.0.1", port, ssl=context)  # type: ignore[misc]
        lines.append(line)
    return lines


async def ask(lines: Sequence[JsonRpcConnection], seconds: float) -> dict[str, Any]:
    """Send requests on all connections, and return the rate, the latencies in milliseconds and the
    number of failures.
    """
    began = time.monotonic()
    await asyncio.gather(*(line.ask(seconds) for line in lines))
    times = sorted(each for line in lines for each in line.times_ms)
    return {
        "per_s": round(len(times) / (time.monotonic() - began)),
        "p50_ms": percentile(times, 50),
        "p99_ms": percentile(times, 99),
        "failures": sum(line.failures for line in lines),
        "requests": len(times),
    }


def main() -> None:
    network, lines = LocalNetwork(Path(sys.argv[1])), list[JsonRpcConnection]()
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        for written in sys.stdin:
            asked = json.loads(written)
            if asked["do"] == "open":
                lines = runner.run(open_lines(network, asked["port"], asked["connections"]))
                answer: dict[str, Any] = {"open": len(lines)}
            else:
                answer = runner.run(ask(lines, asked["seconds"]))
            print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    main()
