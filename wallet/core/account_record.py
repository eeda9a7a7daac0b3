"""Decodes an account's verified state record. The spending totals that the ledger keeps for AML
limits are left undecoded.

docs/reference/wire-formats.md defines the format. Unknown versions are rejected, so that a balance
is never misread.
"""

from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta, Struct

from tallystick.network.wire import bounds
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import AssetCode, KeyBytes

RECORD_BYTES_MAX = 65_536
"""Maximum size of an account record. 64 assets with full AML windows take about 40,000 bytes."""

Minor = Annotated[int, Meta(ge=0, le=bounds.AMOUNT_MINOR_MAX)]


class AccountRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """An account's state on the ledger. Balances are in minor units, by asset code."""

    format: Literal[1]
    participant: int
    serial: int
    tier: int
    threshold: int
    keys: tuple[KeyBytes, ...]
    balances: tuple[tuple[AssetCode, Minor], ...]
    sent: tuple[tuple[AssetCode, Any], ...]
    began: Minor = 0
    """Number of the account's payments that have ever been held for review."""
    ended: Minor = 0
    """Number of those holds that have ended."""


_decoder = msgspec.msgpack.Decoder(AccountRecord)


def account_key(account: bytes) -> bytes:
    """Return the state map key of an account."""
    return b"account/" + account


def decode_account_record(value: bytes) -> AccountRecord:
    """Decode an account record. Raises `Refused` if it is too large or malformed."""
    if len(value) > RECORD_BYTES_MAX:
        raise Refused(RejectReason.OVERSIZED, bytes=len(value), bytes_max=RECORD_BYTES_MAX)
    try:
        return _decoder.decode(value)
    except (msgspec.DecodeError, RecursionError) as error:
        raise Refused(RejectReason.MALFORMED, f"not an account record: {error}") from None
