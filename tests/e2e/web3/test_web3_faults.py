"""If nodes accept a payment and then hang or return 503, web3.py gets one hash and the payee is
paid once.
"""

import asyncio
import threading
from pathlib import Path
from typing import Any, Literal

import aiohttp
import pytest
from aiohttp import web
from msgspec.structs import replace
from web3 import Web3

import tallystick.web3
from localnet.waiting import TIMEOUT_S
from tallystick.network.transport.tls import create_tls_identity
from tallystick.server.auth.tls import create_server_context
from tallystick.testing import RunningNetwork
from tallystick.wallet.transport.network_file import EndpointEntry, NetworkFile
from tallystick.wallet.transport.tls import Credentials, create_pinned_tls_context
from tests.e2e.web3.customers import create_customer

Fault = Literal["silence", "503"]


class FaultyProxy:
    """A proxy between a client and all nodes that injects faults after the node has processed a
    request.
    """

    def __init__(self, network: NetworkFile, folder: Path) -> None:
        self._nodes = {endpoint.name: endpoint for endpoint in network.endpoints}
        certificate, key = folder / "line.crt", folder / "line.key"
        self._pin = create_tls_identity("line", key, certificate, ("127.0.0.1",)).hex()
        self._context = create_server_context(certificate, key, ())
        self.pending_faults: list[Fault] = []
        """The faults to inject, one per upcoming submission."""
        self.injected_count = 0
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()
        self._port = self._run_on_loop(self._start())

    def network(self, network: NetworkFile) -> NetworkFile:
        """Return a copy of the network file that routes through this proxy."""
        entries = tuple(
            EndpointEntry(
                endpoint.name, f"https://127.0.0.1:{self._port}/{endpoint.name}", self._pin
            )
            for endpoint in network.endpoints
        )
        return replace(network, endpoints=entries)

    def close(self) -> None:
        self._run_on_loop(self._runner.cleanup())
        self._run_on_loop(self._session.close())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()

    async def _start(self) -> int:
        self._session = aiohttp.ClientSession()
        app = web.Application()
        app.router.add_route("*", "/{node}/{path:.*}", self._forward)
        self._runner = web.AppRunner(app, shutdown_timeout=0.1)
        await self._runner.setup()
        site = web.TCPSite(self._runner, "127.0.0.1", 0, ssl_context=self._context)
        await site.start()
        port: int = self._runner.addresses[0][1]
        return port

    async def _forward(self, request: web.Request) -> web.Response:
        node = self._nodes[request.match_info["node"]]
        async with self._session.request(
            request.method,
            f"{node.url}/{request.match_info['path']}?{request.query_string}",
            data=await request.read(),
            headers={
                name: request.headers[name]
                for name in ("Authorization", "Content-Type")
                if name in request.headers
            },
            ssl=create_pinned_tls_context(node.pin, Credentials(None, None, None)),
        ) as response:
            body = await response.read()
        if request.method == "POST" and self.pending_faults:
            self.injected_count += 1
            if self.pending_faults.pop(0) == "silence":
                await asyncio.Event().wait()
            return web.Response(status=503)
        return web.Response(body=body, status=response.status, content_type=response.content_type)

    def _run_on_loop(self, coroutine: Any) -> Any:
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(TIMEOUT_S)


@pytest.mark.real_timeouts
@pytest.mark.usefixtures("books")
def test_payment_with_lost_responses_settles_once(network: RunningNetwork, tmp_path: Path) -> None:
    proxy = FaultyProxy(network.file, tmp_path)
    key, token = network.signer("bank-a"), network.token("bank-a")
    payee = create_customer(network)
    with tallystick.web3.Provider(proxy.network(network.file), key, token) as provider:
        w3 = Web3(provider)
        usd = w3.eth.contract(provider.assets["USD"], abi=tallystick.web3.ERC20)
        faults: list[list[Fault]] = [["silence"], ["503"], ["503", "silence", "503"], ["503"] * 6]
        for amount, fault_sequence in enumerate(faults, start=1):
            proxy.pending_faults = list(fault_sequence)
            tx_hash = usd.functions.transfer(payee, amount).transact()
            assert w3.eth.wait_for_transaction_receipt(tx_hash)["status"] == 1
        assert proxy.injected_count == sum(map(len, faults))
        logs = usd.events.Transfer().get_logs(from_block=0, argument_filters={"to": payee})
        assert [log["args"]["value"] for log in logs] == [1, 2, 3, 4]
    proxy.close()
