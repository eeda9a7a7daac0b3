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
from tallystick.network.ethereum.erc20 import AssetRegistry, Function, pad_address
from tallystick.network.transport.https_client import pinned_tls_context
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.transport.network_file import NetworkFile

BALANCE_READ_METHODS = ("eth_chainId", "eth_call", "eth_chainId")
"""The requests that one `balanceOf(…).call()` sends."""


class JsonRpcConnection(asyncio.Protocol):
    """A connection that sends the next JSON-RPC request as soon as the previous response
    arrives.
    """

    def __init__(self, requests: Sequence[bytes], first_index: int) -> None:
        self._requests = islice(cycle(requests), first_index, None)
        self._buffer = b""
        self._content_length = -1

    def connection_made(self, transport: Any) -> None:
        self._transport = transport

    async def ask(self, seconds: float) -> None:
        """Send requests one at a time for `seconds`."""
        self.times_ms: list[float] = []
        self.failures = 0
        self._deadline_s = time.monotonic() + seconds
        self._done = asyncio.get_running_loop().create_future()
        self._send_next_request()
        await self._done

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        head, separator, body = self._buffer.partition(b"\r\n\r\n")
        if not separator:
            return
        if self._content_length < 0:
            lowercase_head = head.lower()
            self._content_length = int(
                lowercase_head.partition(b"content-length: ")[2].partition(b"\r")[0]
            )
        if len(body) < self._content_length:
            return
        self.times_ms.append(1000 * (time.perf_counter() - self._sent_at_s))
        self.failures += b'"result"' not in body
        self._buffer, self._content_length = b"", -1
        if time.monotonic() < self._deadline_s:
            self._send_next_request()
        else:
            self._done.set_result(None)

    def connection_lost(self, error: Exception | None) -> None:
        if not self._done.done():
            self._done.set_exception(ConnectionError("the web3 server closed the connection"))

    def _send_next_request(self) -> None:
        self._sent_at_s = time.perf_counter()
        self._transport.write(next(self._requests))


def build_balance_requests(network: LocalNetwork, token: str) -> list[bytes]:
    """Return the encoded HTTP requests that read each bank's balance."""
    genesis = NetworkFile.load(network.folder).genesis
    assets = AssetRegistry(genesis)
    contract = "0x" + assets.contract_address("USD").hex()
    requests = []
    for bank in genesis.participants:
        account = Terms.of(genesis).root_account(bank.id)
        call_data = "0x" + (Function.BALANCE_OF.selector + pad_address(account)).hex()
        for method in BALANCE_READ_METHODS:
            params = [{"to": contract, "data": call_data}, "latest"] if method == "eth_call" else []
            body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
            head = f"POST /{token} HTTP/1.1\r\nHost: door\r\nContent-Type: application/json\r\nContent-Length: {len(body)}"
            requests.append(f"{head}\r\n\r\n{body}".encode())
    return requests


async def open_connections(network: LocalNetwork, port: int, count: int) -> list[JsonRpcConnection]:
    """Open `count` connections to the web3 server, without sending requests yet."""
    requests = build_balance_requests(network, network.token("regulator"))
    context = pinned_tls_context(network.node_folder("books") / "keys" / "tls.crt")
    loop = asyncio.get_running_loop()
    clients = []
    for number in range(count):
        client = JsonRpcConnection(requests, len(BALANCE_READ_METHODS) * number)
        await loop.create_connection(lambda client=client: client, "127.0.0.1", port, ssl=context)  # type: ignore[misc]
        clients.append(client)
    return clients


async def measure_requests(
    connections: Sequence[JsonRpcConnection], seconds: float
) -> dict[str, Any]:
    """Send requests on all connections, and return the rate, the latencies in milliseconds and the
    number of failures.
    """
    started_s = time.monotonic()
    await asyncio.gather(*(connection.ask(seconds) for connection in connections))
    latencies_ms = sorted(
        latency_ms for connection in connections for latency_ms in connection.times_ms
    )
    return {
        "per_s": round(len(latencies_ms) / (time.monotonic() - started_s)),
        "p50_ms": percentile(latencies_ms, 50),
        "p99_ms": percentile(latencies_ms, 99),
        "failures": sum(connection.failures for connection in connections),
        "requests": len(latencies_ms),
    }


def main() -> None:
    network = LocalNetwork(Path(sys.argv[1]))
    connections = list[JsonRpcConnection]()
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        for input_line in sys.stdin:
            command = json.loads(input_line)
            if command["do"] == "open":
                connections = runner.run(
                    open_connections(network, command["port"], command["connections"])
                )
                reply: dict[str, Any] = {"open": len(connections)}
            else:
                reply = runner.run(measure_requests(connections, command["seconds"]))
            print(json.dumps(reply), flush=True)


if __name__ == "__main__":
    main()
