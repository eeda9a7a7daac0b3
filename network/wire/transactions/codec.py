"""Encodes and decodes transactions, and hashes their encoded bytes to produce body ids.

`decode` accepts only the canonical encoding of a transaction whose fields are in range. msgspec
does not validate a struct that is constructed directly, so always sign and send
`decode(encode(draft))` instead of the draft.
"""

import re
from collections.abc import Sequence
from hashlib import sha256
from typing import Final, cast

from tallystick.network.wire import bounds
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.hashing import leaf_hashes
from tallystick.network.wire.ids import BodyId
from tallystick.network.wire.text_checks import ascii_upper
from tallystick.network.wire.transactions import KINDS, Transaction

TRANSACTION: Final[Codec[Transaction]] = Codec(
    cast("type[Transaction]", Transaction), bytes_max=bounds.TRANSACTION_BYTES_MAX
)

encode = TRANSACTION.encode
"""Returns the canonical encoding of a transaction."""

decode = TRANSACTION.decode
"""Decodes a transaction, or raises `Refused` with OVERSIZED, MALFORMED or NON_CANONICAL."""

decode_canonical = TRANSACTION.decode_trusted
"""Like `decode`, for bytes that are known to be canonical and within the size limit."""

NUMBER_BY_KIND: Final = {kind: cast("int", kind.__struct_config__.tag) for kind in KINDS}
"""The type number of each transaction class."""

ALL_KIND_NAMES: Final = {
    number: ascii_upper(re.sub("(?<=[a-z])(?=[A-Z])", "_", kind.__name__))
    for kind, number in NUMBER_BY_KIND.items()
}
"""The name of every transaction type that this release knows, such as OPEN_ACCOUNT, by number."""

KIND_NAMES: Final = {number: ALL_KIND_NAMES[number] for number in range(1, 13)}
"""The types that files write by name. This list is frozen: files represent later types by their
number and raw bytes.
"""

KIND_BY_NUMBER: Final = {number: kind for kind, number in NUMBER_BY_KIND.items()}
"""The transaction class for each type number."""


def unknown_kind_number(raw: bytes) -> int | None:
    """Return an encoded transaction's type number if this release does not know it, else None."""
    kind = unnamed_kind_number(raw)
    return None if kind in KIND_BY_NUMBER else kind


def unnamed_kind_number(raw: bytes) -> int | None:
    """Return an encoded transaction's type number if proof files have no name for it, else None."""
    number = raw[3:4] if raw[:1] == b"\xdc" else raw[1:2]
    kind = int.from_bytes(number, "big")
    return kind if len(KIND_NAMES) < kind < 128 else None


def starts_with_fields(raw: bytes, *fields: int | bytes) -> bool:
    """Return whether `raw` is a MessagePack array whose first elements are `fields`."""
    header_length = 3 if raw[:1] == b"\xdc" else 1
    return raw.startswith(b"".join(map(TRANSACTION.encode, fields)), header_length)


def body_id(raw: bytes) -> BodyId:
    """Return the hash that identifies an encoded transaction, including its signatures.

    This body id is SHA-256(0x00 ‖ raw), which is the transaction's leaf hash in the block's RFC
    6962 tree.
    """
    return BodyId(sha256(b"\x00" + raw).digest())


def body_ids(raws: Sequence[bytes]) -> tuple[BodyId, ...]:
    """Return the hash (body id) of each encoded transaction, including its signatures."""
    return tuple(cast("list[BodyId]", leaf_hashes(raws)))


def kind_number(transaction: Transaction) -> int:
    """Return a transaction's type number, which is the first element of its encoding."""
    return NUMBER_BY_KIND[type(transaction)]
