"""The contracts of a network's assets by their codes, as a provider shows them: also of those that were added since genesis."""

from collections.abc import Callable, Iterator, Mapping

from tallystick.network.ethereum.erc20 import Assets
from tallystick.network.ethereum.hex_encoding import address


class Contracts(Mapping[str, str]):
    """Asset code → address of its contract."""

    def __init__(self, assets: Assets, learn: Callable[[bool], None]) -> None:
        """`learn(needed)` asks the network which assets it has now. With `needed` it raises `ConnectionError` if nobody can tell."""
        self._assets = assets
        self._learn = learn

    def __getitem__(self, code: str) -> str:
        """`KeyError` for a code that the network does not have."""
        if code not in self._assets.exponents:
            self._learn(True)
        if code not in self._assets.exponents:
            raise KeyError(code)
        return address(self._assets.contract(code))

    def __iter__(self) -> Iterator[str]:
        self._learn(False)
        return iter(tuple(self._assets.exponents))

    def __len__(self) -> int:
        return len(self._assets.exponents)

    def __repr__(self) -> str:
        return repr(dict(self))
