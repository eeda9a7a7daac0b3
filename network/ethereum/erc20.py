"""The ERC-20 (EIP-20) interface of assets: functions, the `Transfer` event and ABI encoding.

A contract address is derived from the genesis hash and the asset code, so every client computes the
same one. The functions are implemented in `tallystick.network.ethereum.contract_calls`.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import Enum
from functools import lru_cache
from typing import Any, Final

from tallystick.network.ethereum.errors import REVERTED, RpcError, bad_params
from tallystick.network.wire.eip712 import keccak
from tallystick.network.wire.genesis import Genesis, chain_of, genesis_hash
from tallystick.network.wire.money import decimals_of

_ASSET: Final = b"tallystick/asset"
_WORD: Final = 32


@lru_cache(maxsize=1_024)
def contract_of(genesis_hash_: bytes, code: str) -> bytes:
    """Return an asset's contract address.

    It is the last 20 bytes of keccak256("tallystick/asset" ‖ genesis hash ‖ code).
    """
    return keccak(_ASSET + genesis_hash_ + code.encode())[-20:]


class Assets:
    """A network's chain id and the mapping between its assets and their contract addresses.

    It is built from the genesis document. Register assets that were added later with `learn`.
    """

    def __init__(self, genesis: Genesis) -> None:
        self._genesis_hash = genesis_hash(genesis)
        self.chain = chain_of(self._genesis_hash)
        self.exponents: Mapping[str, int] = {each.code: each.exponent for each in genesis.assets}
        self.codes: Mapping[bytes, str] = {self.contract(code): code for code in self.exponents}
        """The asset code for each contract address, in genesis order and then in registration
        order.
        """

    def learn(self, codes: Iterable[str]) -> None:
        """Register assets that were added after genesis. Known assets are ignored."""
        added = {code: decimals_of(code) for code in codes if code not in self.exponents}
        if added:
            self.exponents = {**self.exponents, **added}
            self.codes = {self.contract(code): code for code in self.exponents}

    def contract(self, code: str) -> bytes:
        """Return the contract address for an asset code, whether or not the asset exists."""
        return contract_of(self._genesis_hash, code)


class Function(Enum):
    """The ERC-20 functions, each as (name, arguments, result type, whether it is read-only)."""

    NAME = ("name", (), "string", True)
    SYMBOL = ("symbol", (), "string", True)
    DECIMALS = ("decimals", (), "uint8", True)
    TOTAL_SUPPLY = ("totalSupply", (), "uint256", True)
    BALANCE_OF = ("balanceOf", (("account", "address"),), "uint256", True)
    TRANSFER = ("transfer", (("to", "address"), ("value", "uint256")), "bool", False)
    ALLOWANCE = ("allowance", (("owner", "address"), ("spender", "address")), "uint256", True)
    APPROVE = ("approve", (("spender", "address"), ("value", "uint256")), "bool", False)
    TRANSFER_FROM = (
        "transferFrom",
        (("from", "address"), ("to", "address"), ("value", "uint256")),
        "bool",
        False,
    )

    @property
    def arguments(self) -> tuple[tuple[str, str], ...]:
        found: tuple[tuple[str, str], ...] = self.value[1]
        return found

    @property
    def selector(self) -> bytes:
        """The 4-byte function selector."""
        types = ",".join(kind for _, kind in self.arguments)
        return keccak(f"{self.value[0]}({types})".encode())[:4]


_BY_SELECTOR: Final = {function.selector: function for function in Function}
TRANSFER: Final = keccak(b"Transfer(address,address,uint256)")
"""The signature hash of the `Transfer` event, which is the first topic of every log."""
_ERROR: Final = keccak(b"Error(string)")[:4]


def interface() -> list[dict[str, Any]]:
    """Return the ERC-20 ABI without the unsupported allowance functions, for `w3.eth.contract`."""
    offered = [each for each in Function if each not in _ALLOWANCES]
    functions = [
        {
            "type": "function",
            "name": each.value[0],
            "inputs": [{"name": name, "type": kind} for name, kind in each.arguments],
            "outputs": [{"name": "", "type": each.value[2]}],
            "stateMutability": "view" if each.value[3] else "nonpayable",
        }
        for each in offered
    ]
    inputs = [
        {"name": name, "type": kind, "indexed": indexed}
        for name, kind, indexed in (
            ("from", "address", True),
            ("to", "address", True),
            ("value", "uint256", False),
        )
    ]
    return [*functions, {"type": "event", "name": "Transfer", "anonymous": False, "inputs": inputs}]


_ALLOWANCES: Final = (Function.ALLOWANCE, Function.APPROVE, Function.TRANSFER_FROM)


@dataclass(frozen=True, slots=True)
class Call:
    """A decoded ERC-20 call, with its 20-byte address arguments and its integer argument."""

    function: Function
    addresses: tuple[bytes, ...]
    value: int = 0


def call_from(content: bytes) -> Call:
    """Decode ABI call data, or raise `RpcError` if it is not a valid ERC-20 call."""
    function = _BY_SELECTOR.get(content[:4])
    if function is None:
        raise reverted("Unknown function. Asset contracts support only ERC-20 functions.")
    words = [content[at : at + _WORD] for at in range(4, len(content), _WORD)]
    kinds = [kind for _, kind in function.arguments]
    if len(content) < 4 + _WORD * len(kinds):
        raise bad_params(f"{function.value[0]} requires {len(kinds)} arguments of 32 bytes each.")
    addresses, value = [], 0
    for kind, word in zip(kinds, words, strict=False):
        if kind != "address":
            value = int.from_bytes(word)
        elif any(word[:12]):
            raise bad_params(f"An address argument of {function.value[0]} is longer than 20 bytes.")
        else:
            addresses.append(word[12:])
    return Call(function, tuple(addresses), value)


def transfer_call(payee: bytes, amount_minor: int) -> bytes:
    """Return the ABI call data for `transfer(payee, amount)`."""
    return Function.TRANSFER.selector + padded(payee) + number(amount_minor)


def number(value: int) -> bytes:
    """ABI-encode an integer or a boolean."""
    return int(value).to_bytes(_WORD)


def padded(address: bytes) -> bytes:
    """Left-pad an address to 32 bytes, for use as an ABI argument or a log topic."""
    return bytes(_WORD - len(address)) + address


def text(value: str) -> bytes:
    """ABI-encode a string as a function's only return value."""
    encoded = value.encode()
    return number(_WORD) + number(len(encoded)) + encoded + bytes(-len(encoded) % _WORD)


def revert_data(sentence: str) -> str:
    """Encode a revert reason as `Error(string)` in hex, which Ethereum libraries can decode."""
    return "0x" + (_ERROR + text(sentence)).hex()


def reverted(sentence: str) -> RpcError:
    """Return the "execution reverted" error for a call that the ledger would reject."""
    return RpcError(REVERTED, f"execution reverted: {sentence}", revert_data(sentence))
