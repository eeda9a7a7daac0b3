"""What the reserve service and its bank's screening know about each other's steps.

Changing how a key or an id is derived would repeat past steps.
"""

from typing import Final

import msgspec

from tallystick.network.wire.digest import Tag
from tallystick.network.wire.ids import PaymentId

ATTEMPTS_MAX: Final = 2**16
"""Almost two years of rejections."""
STEP_VALID_FOR_MS: Final = 600_000
"""The longest validity of a step. The seizure of a withdrawal waits this long after its block."""

_KEY: Final = Tag(b"tallystick/reserve/key")
_ATTEMPT: Final = Tag(b"tallystick/reserve/attempt")


def derive_step_key(account_hex: str, asset: str, *parts: str) -> bytes:
    return _KEY.hash(msgspec.msgpack.encode((account_hex, asset, *parts)))


def derive_redemption_key(account_hex: str, asset: str, position: str) -> bytes:
    return derive_step_key(account_hex, asset, "redeem", position)


def derive_attempt_id(key: bytes, attempt: int) -> PaymentId:
    return PaymentId(_ATTEMPT.hash(key + attempt.to_bytes(4)))
