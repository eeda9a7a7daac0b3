"""Maps asset codes to their ERC-20 contract addresses, including assets added since genesis."""

from collections.abc import Callable, Iterator, Mapping

from tallystick.network.ethereum.erc20 import Assets
from tallystick.network.ethereum.hex_encoding import address


class Contracts(Mapping[str, str]):
    """A read-only mapping from asset code to contract address."""

    def __init__(self, assets: Assets, learn: Callable[[bool], None]) -> None:
        """`learn(needed)` refreshes the asset list from the network. If `needed` is True, it raises
        `ConnectionError` on failure.
        """
        self._assets = assets
        self._learn = learn

    def __getitem__(self, code: str) -> str:
        """Return an asset's contract address. Raise `KeyError` if the network has no such asset."""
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
