"""web3.py providers: `Provider` for `Web3` and `AsyncProvider` for `AsyncWeb3`. Each wraps one
`Session`.
"""

import asyncio
import atexit
import threading
import weakref
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Self, TypeVar, cast

from web3.providers import JSONBaseProvider
from web3.providers.async_base import AsyncJSONBaseProvider
from web3.types import RPCEndpoint, RPCResponse

from tallystick.network.ethereum.erc20 import AssetRegistry
from tallystick.network.ethereum.hex_encoding import format_address
from tallystick.wallet.transport.app_token import AppToken
from tallystick.wallet.transport.network_file import NetworkFile
from tallystick.wallet.web3.session import Session


class Contracts(Mapping[str, str]):
    """A read-only mapping from asset code to ERC-20 contract address, including assets added since
    genesis.
    """

    def __init__(self, assets: AssetRegistry, learn: Callable[[bool], None]) -> None:
        """Create the mapping from asset codes to contract addresses.

        The callback `learn(needed)` refreshes the asset list from the network. If `needed` is True,
        it raises `ConnectionError` on failure.
        """
        self._assets = assets
        self._learn = learn

    def __getitem__(self, code: str) -> str:
        """Return an asset's contract address. Raise `KeyError` if the network has no such asset."""
        if code not in self._assets.exponents:
            self._learn(True)
        if code not in self._assets.exponents:
            raise KeyError(code)
        return format_address(self._assets.contract_address(code))

    def __iter__(self) -> Iterator[str]:
        self._learn(False)
        return iter(tuple(self._assets.exponents))

    def __len__(self) -> int:
        return len(self._assets.exponents)

    def __repr__(self) -> str:
        return repr(dict(self))


T = TypeVar("T")


class Provider(JSONBaseProvider):
    """A thread-safe web3.py provider that reads the ledger and sends payments. Transactions are
    signed locally.
    """

    def __init__(
        self,
        network: NetworkFile | Path | str,
        signer: object = None,
        token: str | AppToken | None = None,
        *,
        account: str | bytes | None = None,
    ) -> None:
        """Create a provider without opening a connection.

        Args:
            network: The path of `network.json` or of its directory, or a loaded `NetworkFile`.
            signer: An eth-account account, a private key or a `Signer`. Without a signer the
                provider is read-only.
            token: A bearer token, or an `AppToken`.
            account: The paying account, if the signer's key controls several accounts.

        Raises:
            BadFile: The network file, genesis file or token is invalid.
            BadKeystore: `signer` is not a supported key or account.
            NotSent: `account` is malformed.
        """
        super().__init__()
        self._session = Session(network, signer, token, account)
        self.assets: Mapping[str, str] = Contracts(
            self._session.assets, self._refresh_assets_blocking
        )
        """Maps asset codes to contract addresses. Assets added since genesis are fetched on
        demand.
        """
        self._loop: asyncio.AbstractEventLoop | None = None
        self._start_lock = threading.Lock()
        atexit.register(_close_at_exit, weakref.ref(self))

    def make_request(self, method: RPCEndpoint, params: Any) -> RPCResponse:
        """Handle one JSON-RPC request. web3.py calls this method.

        Args:
            method: The JSON-RPC method.
            params: Its parameters.

        Returns:
            The JSON-RPC response, with a result or an error.

        Raises:
            ConnectionError: No server could be reached. Nothing was sent.
        """
        body = self.encode_rpc_request(method, params)
        return cast("RPCResponse", self._run_blocking(self._session.handle_request(body)))

    def make_batch_request(self, requests: Sequence[tuple[RPCEndpoint, Any]]) -> list[RPCResponse]:
        """Handle several JSON-RPC requests concurrently.

        Args:
            requests: The (method, params) pairs.

        Returns:
            The responses, in request order.

        Raises:
            ConnectionError: No server could be reached for one of the requests.
        """
        bodies = [self.encode_rpc_request(*request) for request in requests]

        async def handle_all() -> list[dict[str, Any]]:
            return list(await asyncio.gather(*map(self._session.handle_request, bodies)))

        return cast("list[RPCResponse]", self._run_blocking(handle_all()))

    def close(self) -> None:
        """Close all connections. The connections are also closed automatically when the program
        exits."""
        with self._start_lock:
            loop, self._loop = self._loop, None
        if loop is not None:
            asyncio.run_coroutine_threadsafe(self._session.close(), loop).result()
            loop.call_soon_threadsafe(loop.stop)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _refresh_assets_blocking(self, is_required: bool) -> None:
        self._run_blocking(self._session.refresh_assets(is_required))

    def _run_blocking(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on the provider's background thread, which starts with the first
        request.
        """
        with self._start_lock:
            if self._loop is None:
                self._loop = asyncio.new_event_loop()
                threading.Thread(target=_run_loop, args=(self._loop,), daemon=True).start()
            loop = self._loop
        return asyncio.run_coroutine_threadsafe(coroutine, loop).result()


class AsyncProvider(AsyncJSONBaseProvider):
    """A web3.py provider for `AsyncWeb3` that reads the ledger and sends payments.

    Use each provider in only one event loop.
    """

    def __init__(
        self,
        network: NetworkFile | Path | str,
        signer: object = None,
        token: str | AppToken | None = None,
        *,
        account: str | bytes | None = None,
    ) -> None:
        """Create a provider without opening a connection.

        Args:
            network: The path of `network.json` or of its directory, or a loaded `NetworkFile`.
            signer: An eth-account account, a private key or a `Signer`. Without a signer the
                provider is read-only.
            token: A bearer token, or an `AppToken`.
            account: The paying account, if the signer's key controls several accounts.

        Raises:
            BadFile: The network file, genesis file or token is invalid.
            BadKeystore: `signer` is not a supported key or account.
            NotSent: `account` is malformed.
        """
        super().__init__()
        self._session = Session(network, signer, token, account)
        self.assets: Mapping[str, str] = Contracts(self._session.assets, lambda _: None)
        """Maps asset codes to contract addresses. Call `learn_assets` to include assets added since
        genesis.
        """

    async def learn_assets(self) -> None:
        """Fetch the assets that were added since genesis, and add them to `assets`.

        Raises:
            ConnectionError: Neither the nodes nor the books service returned the list of assets.
        """
        await self._session.refresh_assets(required=True)

    async def make_request(self, method: RPCEndpoint, params: Any) -> RPCResponse:
        """Handle one JSON-RPC request. web3.py calls this method.

        Args:
            method: The JSON-RPC method.
            params: Its parameters.

        Returns:
            The JSON-RPC response, with a result or an error.

        Raises:
            ConnectionError: No server could be reached. Nothing was sent.
        """
        body = self.encode_rpc_request(method, params)
        return cast("RPCResponse", await self._session.handle_request(body))

    async def make_batch_request(
        self, requests: Sequence[tuple[RPCEndpoint, Any]]
    ) -> list[RPCResponse]:
        """Handle several JSON-RPC requests concurrently.

        Args:
            requests: The (method, params) pairs.

        Returns:
            The responses, in request order.

        Raises:
            ConnectionError: No server could be reached for one of the requests.
        """
        responses = await asyncio.gather(*(self.make_request(*request) for request in requests))
        return list(responses)

    async def disconnect(self) -> None:
        """Close all connections."""
        await self._session.close()


def _run_loop(loop: asyncio.AbstractEventLoop) -> None:
    loop.run_forever()
    loop.close()


def _close_at_exit(provider_ref: "weakref.ref[Provider]") -> None:
    instance = provider_ref()
    if instance is not None:
        instance.close()
