"""web3.py providers for reading the ledger and sending payments through an ERC-20 interface.

    w3 = Web3(tallystick.web3.Provider("network.json", Account.from_key(key), token=token))
    dollars = w3.eth.contract(w3.provider.assets["USD"], abi=tallystick.web3.ERC20)

This module imports web3.py, which is installed by the `web3` extra.
"""

from typing import Any, Final

from tallystick.common.install_hint import pip_install_command
from tallystick.network.ethereum.erc20 import build_abi

try:
    from tallystick.wallet.web3.provider import AsyncProvider, Provider
except ModuleNotFoundError as error:
    if error.name != "web3":
        raise
    raise ModuleNotFoundError(
        f"tallystick.web3 requires web3.py: {pip_install_command('web3')}", name=error.name
    ) from None

__all__ = ["ERC20", "AsyncProvider", "Provider"]

ERC20: Final[list[dict[str, Any]]] = build_abi()
"""The ABI of every asset's contract, for `w3.eth.contract(abi=…)`. Any standard ERC-20 ABI also
works.
"""
