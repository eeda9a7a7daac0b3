"""Validators' statements about how much of a payment the payee's bank has returned (pacs.004).

They are signed and relayed like those of `id_statements`, and name none of the bank's accounts.
"""

from collections import Counter
from collections.abc import Iterable
from typing import Annotated, Final, Literal

from msgspec import Meta, Struct

from tallystick.network.proofs.id_statements import NONCE_BYTES
from tallystick.network.wire.blocks import U64
from tallystick.network.wire.bounds import LEGS_MAX
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.transactions import Bytes20, Bytes32, Leg


class ReturnQuery(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=3):
    """Describes a settled payment, and asks about the returns of `leg`, one of its signed legs."""

    sender: Bytes20
    id: Bytes32
    height: U64
    index: U64
    legs: Annotated[tuple[Leg, ...], Meta(max_length=LEGS_MAX)]
    leg: Leg
    has_receipt: bool
    """If False, the validator must also rule out that a capture moved less than was signed."""
    min_height: U64
    nonce: Annotated[bytes, Meta(max_length=NONCE_BYTES)]
    amounts: Annotated[tuple[U64, ...], Meta(max_length=2)] = ()
    """Possible amounts of a pruned partial return, of whose terms a validator keeps only a hash."""


class ReturnStatement(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """One validator's response to a `ReturnQuery`. The amounts count only if nothing is missing."""

    settled_minor: U64 = 0
    pending_minor: U64 = 0
    missing: Literal["", "blocks", "ids", "payment", "amount"] = ""


RETURN_QUERY: Final = Codec(ReturnQuery, bytes_max=4_096)
RETURN_STATEMENT: Final = Codec(ReturnStatement, bytes_max=64)


def find_agreed_statement(
    statements: Iterable[ReturnStatement], faults: int
) -> ReturnStatement | None:
    """Return the amounts that f+1 validators report, given one statement from each, or None."""
    counts = Counter(statement for statement in statements if not statement.missing)
    return next((statement for statement, count in counts.items() if count > faults), None)
