"""The return value of `Wallet.connect`, which supports both `await` and `async with`. Either way it
first checks that a node of the right network responds.
"""

from collections.abc import Callable, Generator
from types import TracebackType
from typing import Any, Generic, Protocol, TypeVar


class Connectable(Protocol):
    """The part of the wallet interface that `Connecting` requires."""

    async def _check_network(self) -> None: ...
    async def close(self) -> None: ...


W = TypeVar("W", bound=Connectable)


class Connecting(Generic[W]):
    """A pending wallet connection.

    To get the wallet, await this object or use it as an asynchronous context manager.
    """

    def __init__(self, make: Callable[[], W]) -> None:
        self._create_wallet = make
        self._wallet: W | None = None

    def __await__(self) -> Generator[Any, None, W]:
        return self._connect().__await__()

    async def __aenter__(self) -> W:
        self._wallet = await self._connect()
        return self._wallet

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._wallet is not None:
            await self._wallet.close()

    async def _connect(self) -> W:
        wallet = self._create_wallet()
        try:
            await wallet._check_network()
        except BaseException:
            await wallet.close()
            raise
        return wallet
