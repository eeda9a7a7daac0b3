"""Ethereum JSON-RPC client for the books service. The first instance that responds is used."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Any, Final

import msgspec

from tallystick.network.ethereum.errors import UNAVAILABLE, RpcError
from tallystick.wallet.errors import BadFile, Unreachable, Untrusted, WalletError
from tallystick.wallet.history.books_http import NO_BOOKS, NO_BOOKS_HINT, REQUEST_TIMEOUT_S
from tallystick.wallet.transport.endpoints import Endpoints, HttpAnswer, Silent
from tallystick.wallet.transport.responses import error_from_http_response, read_json
from tallystick.wallet.verification.response_checks import Checker

PATH: Final = "/v1/ethereum"


class EthereumBooks:
    """Sends one wallet's Ethereum JSON-RPC requests to the books service."""

    def __init__(
        self, endpoints: Endpoints, checker: Checker, fetch_height: Callable[[], Awaitable[int]]
    ) -> None:
        """Create a JSON-RPC client for the books service.

        `fetch_height` fetches the ledger's height from the nodes. It is called once, so that reads
        include everything that was final before the first request.
        """
        self._endpoints = endpoints
        self._checker = checker
        self._fetch_height = fetch_height
        self._start_height = -1

    async def call_method(self, method: str, params: Any, *, newest: bool = False) -> Any:
        """Call a JSON-RPC method and return its result.

        With `newest`, wait until the service has indexed every block that the wallet has seen.
        Raises `RpcError`, or a `WalletError` if no instance responds.
        """
        if not self._endpoints.all:
            raise BadFile(NO_BOOKS, hint=NO_BOOKS_HINT)
        request = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        body = msgspec.json.encode(request)
        min_height = await self._fetch_min_height() if newest else 0
        path = f"{PATH}?min_height={min_height}"
        deadline_s = time.monotonic() + self._endpoints.patience.unreachable_s
        while True:
            try:
                return await self._post_with_failover(path, body)
            except RpcError as error:
                if error.code != UNAVAILABLE or time.monotonic() > deadline_s:
                    raise
            await asyncio.sleep(self._endpoints.patience.pause_s)

    async def _fetch_min_height(self) -> int:
        if self._start_height < 0:
            self._start_height = await self._fetch_height()
        return max(self._start_height, self._checker.height)

    async def _post_with_failover(self, path: str, body: bytes) -> Any:
        """Send a request to each instance in turn and return the first result."""
        failure: Exception | None = None
        for endpoint in self._endpoints.ordered():
            try:
                response = await self._endpoints.call(
                    endpoint, "POST", path, body=body, timeout_s=REQUEST_TIMEOUT_S
                )
                result = _parse_rpc_result(response)
            except Silent as no_response:
                self._endpoints.silent(endpoint, no_response)
                failure = failure or Unreachable(
                    f"The books service did not respond: {no_response}"
                )
            except RpcError as error:
                self._endpoints.well(endpoint)
                if error.code != UNAVAILABLE:
                    raise
                failure = error
            except WalletError as error:
                self._endpoints.failed(endpoint, error.message)
                failure = failure or error
            else:
                self._endpoints.well(endpoint)
                return result
        raise failure or Unreachable("The books service did not respond.")

    async def get(self, path: str) -> HttpAnswer:
        """Send a GET request to each instance in turn and return the first response."""
        for endpoint in self._endpoints.ordered():
            try:
                return await self._endpoints.call(endpoint, "GET", path)
            except Silent as no_response:
                self._endpoints.silent(endpoint, no_response)
        raise Unreachable("The books service did not respond.")


def _parse_rpc_result(response: HttpAnswer) -> Any:
    if response.status != 200:
        raise error_from_http_response(response)
    document = read_json(response, dict[str, Any])
    error = document.get("error")
    if error is None:
        return document.get("result")
    if not isinstance(error, dict) or not isinstance(error.get("code"), int):
        raise Untrusted(f"{response.node} returned a JSON-RPC error without a code")
    raise RpcError(error["code"], str(error.get("message", "")), error.get("data"))
