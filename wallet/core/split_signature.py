"""The EIP-712 message that a payee signs to request a split.

Browser and hardware wallets sign only typed data, and they display its shares. The domain has no
salt, because a request names its network only by the chain id.
"""

from collections.abc import Iterable
from typing import Any, Final

from tallystick.network.wire.eip712 import encode_type, keccak

_TYPES: Final = {
    "EIP712Domain": (("string", "name"), ("string", "version"), ("uint256", "chainId")),
    "SplitRequest": (("string", "asset"), ("Share[]", "shares"), ("bytes32", "commitment")),
    "Share": (("address", "account"), ("uint256", "amountMinor")),
}
_NAME, _VERSION = "Tallystick", "1"


def split_typed_data(
    chain: int, asset: str, shares: Iterable[tuple[bytes, int]], commitment: bytes
) -> dict[str, Any]:
    """Return the `eth_signTypedData_v4` document of a split. Byte strings remain `bytes`."""
    return {
        "types": {
            name: [{"name": field, "type": field_type} for field_type, field in fields]
            for name, fields in _TYPES.items()
        },
        "primaryType": "SplitRequest",
        "domain": {"name": _NAME, "version": _VERSION, "chainId": chain},
        "message": {
            "asset": asset,
            "shares": [
                {"account": account, "amountMinor": amount_minor}
                for account, amount_minor in shares
            ],
            "commitment": commitment,
        },
    }


def split_digest(
    chain: int, asset: str, shares: Iterable[tuple[bytes, int]], commitment: bytes
) -> bytes:
    """Return the 32-byte EIP-712 digest of the document that `split_typed_data` returns."""
    domain_fields = keccak(_NAME.encode()), keccak(_VERSION.encode())
    domain = _hash_struct("EIP712Domain", *domain_fields, chain.to_bytes(32))
    hashes = (
        _hash_struct("Share", bytes(12), account, amount_minor.to_bytes(32))
        for account, amount_minor in shares
    )
    fields = keccak(asset.encode()), keccak(b"".join(hashes)), commitment
    return keccak(b"\x19\x01" + domain + _hash_struct("SplitRequest", *fields))


def _hash_struct(name: str, *words: bytes) -> bytes:
    return keccak(keccak(encode_type(name, _TYPES).encode()) + b"".join(words))
