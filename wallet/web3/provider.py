"""`Provider` for `Web3` and `AsyncProvider` for `AsyncWeb3`: web3.py's own interface of a provider around one `Session`."""

import asyncio
import atexit
import threading
import weakref
from collections.abc import Coroutine, Mapping, Sequence
from pathlib import Path
from typing import Any, Self, TypeVar, cast

from web3.providers import JSONBaseProvider
from web3.providers.async_base import AsyncJSONBaseProvider
from web3.types import RPCEndpoint, RPCResponse

from tallystick.wallet.transport.app_token import AppToken
from tallystick.wallet.transport.network_file import NetworkFile
from tallystick.wallet.web3.contracts import Contracts
from tallystick.wallet.web3.session import Session

T = TypeVar("T")


class Provider(JSONBaseProvider):
    """Lets a `Web3` object read the books and pay, from any thread. The key stays in this process."""

    def __init__(
        self,
        network: NetworkFile | Path | str,
        signer: object = None,
        token: str | AppToken | None = None,
        *,
        account: str | bytes | None = None,
    ) -> None:
        """`network`: network.json or its folder. `signer`: an eth-account account, a private key or a `Signer`; without it, only reads.
        `token`: bearer token. `account`: which of several accounts of this key pays."""
        super().__init__()
        self._session = Session(network, signer, token, account)
        self.assets: Mapping[str, str] = Contracts(self._session.assets, self._learn_assets)
        """Asset code → address of its contract. It asks for assets that were added since genesis."""
        self._loop: asyncio.AbstractEventLoop | None = None
        self._starting = threading.Lock()
        atexit.register(_close, weakref.ref(self))

    def make_request(self, method: RPCEndpoint, params: Any) -> RPCResponse:
        """See web3.py. `ConnectionError` if nobody could be reached: then nothing was sent."""
        body = self.encode_rpc_request(method, params)
        return cast("RPCResponse", self._run(self._session.answer(body)))

    def make_batch_request(self, requests: Sequence[tuple[RPCEndpoint, Any]]) -> list[RPCResponse]:
        """All at the same time."""
        bodies = [self.encode_rpc_request(*each) for each in requests]

        async def answers() -> list[dict[str, Any]]:
            return list(await asyncio.gather(*map(self._session.answer, bodies)))

        return cast("list[RPCResponse]", self._run(answers()))

    def close(self) -> None:
        """Close the connections. It also happens when the program ends."""
        with self._starting:
            loop, self._loop = self._loop, None
        if loop is not None:
            asyncio.run_coroutine_threadsafe(self._session.close(), loop).result()
            loop.call_soon_threadsafe(loop.stop)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _learn_assets(self, needed: bool) -> None:
        self._run(self._session.learn_assets(needed))

    def _run(self, work: Coroutine[Any, Any, T]) -> T:
        """On this provider's own thread, which begins with the first request."""
        with self._starting:
            if self._loop is None:
                self._loop = asyncio.new_event_loop()
                threading.Thread(target=_live, args=(self._loop,), daemon=True).start()
            loop = self._loop
        return asyncio.run_coroutine_threadsafe(work, loop).result()


class AsyncProvider(AsyncJSONBaseProvider):
    """The same for an `AsyncWeb3` object, in one event loop."""

    def __init__(
        self,
        network: NetworkFile | Path | str,
        signer: object = None,
        token: str | AppToken | None = None,
        *,
        account: str | bytes | None = None,
    ) -> None:
        """See `Provider`."""
        super().__init__()
        self._session = Session(network, signer, token, account)
        self.assets: Mapping[str, str] = Contracts(self._session.assets, lambda _: None)
        """Asset code → address of its contract; see `learn_assets`."""

    async def learn_assets(self) -> None:
        """Get to know assets that were added since genesis. `ConnectionError` if nobody can tell."""
        await self._session.learn_assets(needed=True)

    async def make_request(self, method: RPCEndpoint, params: Any) -> RPCResponse:
        """See `Provider.make_request`."""
        body = self.encode_rpc_request(method, params)
        return cast("RPCResponse", await self._session.answer(body))

    async def make_batch_request(
        self, requests: Sequence[tuple[RPCEndpoint, Any]]
    ) -> list[RPCResponse]:
        """All at the same time."""
        found = await asyncio.gather(*(self.make_request(*each) for each in requests))
        return list(found)

    async def disconnect(self) -> None:
        """Close the connections."""
        await self._session.close()


def _live(loop: asyncio.AbstractEventLoop) -> None:
    loop.run_forever()
    loop.close()


def _close(provider: "weakref.ref[Provider]") -> None:
    found = provider()
    if found is not None:
        found.close()
