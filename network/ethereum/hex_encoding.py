"""Hex encoding of quantities (`0x1a`) and byte strings (`0x001a`) for Ethereum JSON (EIP-1474)."""

from typing import Final

from tallystick.network.ethereum.errors import bad_params
from tallystick.network.wire.eip712 import keccak

_DIGITS: Final = frozenset("0123456789abcdefABCDEF")


def data(content: bytes) -> str:
    """Encode bytes as 0x-prefixed hex with two digits per byte."""
    return "0x" + content.hex()


def quantity(number: int) -> str:
    """Encode a number as 0x-prefixed hex without leading zeros."""
    return hex(number)


def data_from(written: object, name: str, size: int | None = None) -> bytes:
    """Parse a hex parameter into bytes, optionally requiring exactly `size` bytes.

    Raises `RpcError` with the parameter's `name` if it is invalid.
    """
    digits = written.removeprefix("0x") if isinstance(written, str) else None
    if digits is None or len(digits) % 2 or not _DIGITS.issuperset(digits):
        raise bad_params(f"{name} must be hex-encoded bytes, such as 0x1a2b.")
    found = bytes.fromhex(digits)
    if size is not None and len(found) != size:
        raise bad_params(f"{name} has {len(found)} bytes, but must have {size}.")
    return found


def quantity_from(written: object, name: str) -> int:
    """Parse a numeric parameter, given as hex (`0x1a`) or as a JSON number.

    Raises `RpcError` with the parameter's `name` if it is invalid.
    """
    if isinstance(written, int) and not isinstance(written, bool) and 0 <= written < 2**256:
        return written
    digits = written.removeprefix("0x") if isinstance(written, str) else ""
    if digits == written or not 1 <= len(digits) <= 64 or not _DIGITS.issuperset(digits):
        raise bad_params(f"{name} must be a hex number, such as 0x1a.")
    return int(digits, 16)


def address(account: bytes) -> str:
    """Format a 20-byte address with the EIP-55 mixed-case checksum."""
    digits = account.hex()
    marks = keccak(digits.encode()).hex()
    return "0x" + "".join(
        digit.upper() if int(mark, 16) >= 8 else digit
        for digit, mark in zip(digits, marks, strict=False)
    )
