"""Hex encoding of quantities (`0x1a`) and byte strings (`0x001a`) for Ethereum JSON (EIP-1474)."""

from typing import Final

from tallystick.network.ethereum.errors import invalid_params_error
from tallystick.network.wire.eip712 import keccak

_DIGITS: Final = frozenset("0123456789abcdefABCDEF")


def encode_data(content: bytes) -> str:
    """Encode bytes as 0x-prefixed hex with two digits per byte."""
    return "0x" + content.hex()


def encode_quantity(number: int) -> str:
    """Encode a number as 0x-prefixed hex without leading zeros."""
    return hex(number)


def parse_data(param: object, name: str, size: int | None = None) -> bytes:
    """Parse a hex parameter into bytes, optionally requiring exactly `size` bytes.

    Raises `RpcError` with the parameter's `name` if it is invalid.
    """
    digits = param.removeprefix("0x") if isinstance(param, str) else None
    if digits is None or len(digits) % 2 or not _DIGITS.issuperset(digits):
        raise invalid_params_error(f"{name} must be hex-encoded bytes, such as 0x1a2b.")
    content = bytes.fromhex(digits)
    if size is not None and len(content) != size:
        raise invalid_params_error(f"{name} has {len(content)} bytes, but must have {size}.")
    return content


def parse_quantity(param: object, name: str) -> int:
    """Parse a numeric parameter, given as hex (`0x1a`) or as a JSON number.

    Raises `RpcError` with the parameter's `name` if it is invalid.
    """
    if isinstance(param, int) and not isinstance(param, bool) and 0 <= param < 2**256:
        return param
    digits = param.removeprefix("0x") if isinstance(param, str) else ""
    if digits == param or not 1 <= len(digits) <= 64 or not _DIGITS.issuperset(digits):
        raise invalid_params_error(f"{name} must be a hex number, such as 0x1a.")
    return int(digits, 16)


def format_address(account: bytes) -> str:
    """Format a 20-byte address with the EIP-55 mixed-case checksum."""
    digits = account.hex()
    checksum = keccak(digits.encode()).hex()
    return "0x" + "".join(
        digit.upper() if int(nibble, 16) >= 8 else digit
        for digit, nibble in zip(digits, checksum, strict=False)
    )
