"""The ERC-20 (EIP-20) interface of assets: functions, the `Transfer` event and ABI encoding.

A contract address is derived from the genesis hash and the asset code, so every client computes the
same one. The functions are implemented in `tallystick.network.ethereum.contract_calls`.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import Enum
from functools import lru_cache
from typing import Any, Final

from tallystick.network.ethereum.errors import REVERTED, RpcError, invalid_params_error
from tallystick.network.wire.eip712 import keccak
from tallystick.network.wire.genesis import Genesis, chain_of, genesis_hash
from tallystick.network.wire.money import asset_decimals

_ASSET_TAG: Final = b"tallystick/asset"
_WORD_BYTES: Final = 32


@lru_cache(maxsize=1_024)
def derive_contract_address(genesis_hash_: bytes, code: str) -> bytes:
    """Return an asset's contract address.

    It is the last 20 bytes of keccak256("tallystick/asset" ‖ genesis hash ‖ code).
    """
    return keccak(_ASSET_TAG + genesis_hash_ + code.encode())[-20:]


class AssetRegistry:
    """A network's chain id and the mapping between its assets and their contract addresses.

    It is built from the genesis document. Register assets that were added later with `register`.
    """

    def __init__(self, genesis: Genesis) -> None:
        self._genesis_hash = genesis_hash(genesis)
        self.chain = chain_of(self._genesis_hash)
        self.exponents: Mapping[str, int] = {asset.code: asset.exponent for asset in genesis.assets}
        self.codes: Mapping[bytes, str] = {
            self.contract_address(code): code for code in self.exponents
        }
        """The asset code for each contract address, in the order of registration."""

    def register(self, codes: Iterable[str]) -> None:
        """Register assets that were added after genesis. Known assets are ignored."""
        added = {code: asset_decimals(code) for code in codes if code not in self.exponents}
        if added:
            self.exponents = {**self.exponents, **added}
            self.codes = {self.contract_address(code): code for code in self.exponents}

    def contract_address(self, code: str) -> bytes:
        """Return the contract address for an asset code, whether or not the asset exists."""
        return derive_contract_address(self._genesis_hash, code)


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
    def abi_name(self) -> str:
        """The function's name in the ABI, such as `balanceOf`."""
        name: str = self.value[0]
        return name

    @property
    def arguments(self) -> tuple[tuple[str, str], ...]:
        arguments: tuple[tuple[str, str], ...] = self.value[1]
        return arguments

    @property
    def selector(self) -> bytes:
        """The 4-byte function selector."""
        types = ",".join(kind for _, kind in self.arguments)
        return keccak(f"{self.abi_name}({types})".encode())[:4]


_BY_SELECTOR: Final = {function.selector: function for function in Function}
TRANSFER_TOPIC: Final = keccak(b"Transfer(address,address,uint256)")
"""The signature hash of the `Transfer` event, which is the first topic of every log."""
_ERROR_SELECTOR: Final = keccak(b"Error(string)")[:4]


def _build_function_abi(function: Function) -> dict[str, Any]:
    _, _, return_type, is_read_only = function.value
    return {
        "type": "function",
        "name": function.abi_name,
        "inputs": [{"name": name, "type": kind} for name, kind in function.arguments],
        "outputs": [{"name": "", "type": return_type}],
        "stateMutability": "view" if is_read_only else "nonpayable",
    }


def build_abi() -> list[dict[str, Any]]:
    """Return the ERC-20 ABI without the unsupported allowance functions, for `w3.eth.contract`."""
    functions = [
        _build_function_abi(function)
        for function in Function
        if function not in _ALLOWANCE_FUNCTIONS
    ]
    transfer_event = {
        "type": "event",
        "name": "Transfer",
        "anonymous": False,
        "inputs": [
            {"name": "from", "type": "address", "indexed": True},
            {"name": "to", "type": "address", "indexed": True},
            {"name": "value", "type": "uint256", "indexed": False},
        ],
    }
    return [*functions, transfer_event]


_ALLOWANCE_FUNCTIONS: Final = (Function.ALLOWANCE, Function.APPROVE, Function.TRANSFER_FROM)


@dataclass(frozen=True, slots=True)
class Call:
    """A decoded ERC-20 call, with its 20-byte address arguments and its integer argument."""

    function: Function
    addresses: tuple[bytes, ...]
    value: int = 0


def decode_call(call_data: bytes) -> Call:
    """Decode ABI call data, or raise `RpcError` if it is not a valid ERC-20 call."""
    function = _BY_SELECTOR.get(call_data[:4])
    if function is None:
        raise revert_error("Unknown function. Asset contracts support only ERC-20 functions.")
    words = [
        call_data[offset : offset + _WORD_BYTES] for offset in range(4, len(call_data), _WORD_BYTES)
    ]
    argument_types = [abi_type for _, abi_type in function.arguments]
    if len(call_data) < 4 + _WORD_BYTES * len(argument_types):
        raise invalid_params_error(
            f"{function.abi_name} requires {len(argument_types)} arguments of 32 bytes each."
        )
    addresses = []
    value = 0
    for abi_type, word in zip(argument_types, words, strict=False):
        if abi_type != "address":
            value = int.from_bytes(word)
        elif any(word[:12]):  # an address is left-padded with 12 zero bytes
            raise invalid_params_error(
                f"An address argument of {function.abi_name} is longer than 20 bytes."
            )
        else:
            addresses.append(word[12:])
    return Call(function, tuple(addresses), value)


def encode_transfer_call(payee: bytes, amount_minor: int) -> bytes:
    """Return the ABI call data for `transfer(payee, amount)`."""
    return Function.TRANSFER.selector + pad_address(payee) + encode_uint(amount_minor)


def encode_uint(value: int) -> bytes:
    """ABI-encode an integer or a boolean."""
    return int(value).to_bytes(_WORD_BYTES)


def pad_address(address: bytes) -> bytes:
    """Left-pad an address to 32 bytes, for use as an ABI argument or a log topic."""
    return bytes(_WORD_BYTES - len(address)) + address


def encode_string(value: str) -> bytes:
    """ABI-encode a string as a function's only return value."""
    encoded = value.encode()
    return (
        encode_uint(_WORD_BYTES)
        + encode_uint(len(encoded))
        + encoded
        + bytes(-len(encoded) % _WORD_BYTES)
    )


def encode_revert_data(message: str) -> str:
    """Encode a revert reason as `Error(string)` in hex, which Ethereum libraries can decode."""
    return "0x" + (_ERROR_SELECTOR + encode_string(message)).hex()


def revert_error(message: str) -> RpcError:
    """Return the "execution reverted" error for a call that the ledger would reject."""
    return RpcError(REVERTED, f"execution reverted: {message}", encode_revert_data(message))
