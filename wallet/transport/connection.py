"""`Wallet.connect(…)` can be awaited or used with `async with`. Both first check that a node answers for the right network."""

from collections.abc import Callable, Generator
from types import TracebackType
from typing import Any, Generic, Protocol, TypeVar


class Greeting(Protocol):
    """Asks nodes who they are (`node_reader.Reader`)."""

    async def greet(self) -> None: ...


class Connectable(Protocol):
    """What a wallet has to be for this."""

    @property
    def reader(self) -> Greeting: ...
    async def close(self) -> None: ...


W = TypeVar("W", bound=Connectable)


class Connecting(Generic[W]):
    """What `Wallet.connect` returns: awaitable, and an asynchronous context manager."""

    def __init__(self, make: Callable[[], W]) -> None:
        self._make = make
        self._wallet: W | None = None

    def __await__(self) -> Generator[Any, None, W]:
        return self._connected().__await__()

    async def __aenter__(self) -> W:
        self._wallet = await self._connected()
        return self._wallet

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._wallet is not None:
            await self._wallet.close()

    async def _connected(self) -> W:
        wallet = self._make()
        try:
            await wallet.reader.greet()
        except BaseException:
            await wallet.close()
            raise
        return wallet
