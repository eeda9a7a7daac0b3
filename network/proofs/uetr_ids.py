"""Derives the ledger ids of ISO 20022 payments from their UETRs, and parses such ids.

| Bytes | Content |
|---|---|
| 0 to 7 | `pacs.009` or `pacs.004` in ASCII, or zeros for a customer payment |
| 8 to 15 | the number of earlier attempts, big-endian |
| 16 to 31 | the UETR |

A customer payment, its cover and its return share a UETR, so the id includes the message type. A
payment that misses a cut-off has used up its id, so each further attempt has its own. The first
attempt of a customer payment has the id that `payment_details.id_from_uetr` returns.
"""

from typing import Final, NamedTuple

import msgspec

from tallystick.common.errors import invariant
from tallystick.network.proofs.payment_details import id_from_uetr, uetr_from_id
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.ids import PaymentId

ATTEMPTS_MAX: Final = 10
"""Maximum number of attempts per UETR and message type. A search by UETR covers all of them."""

_CLAIM: Final = Tag(b"tallystick/repayment-claim")
_PREFIXES: Final = {"pacs.008": bytes(8), "pacs.009": b"pacs.009", "pacs.004": b"pacs.004"}
_TYPES_BY_PREFIX: Final = {prefix: name for name, prefix in _PREFIXES.items()}

MESSAGE_TYPES: Final = tuple(_PREFIXES)
"""The message types that have separate ids for one UETR."""


class UetrId(NamedTuple):
    """The parts of a ledger id that was derived from a UETR."""

    message_type: str
    """`pacs.008` (also for a pain.001 order or a manual payment), `pacs.009` or `pacs.004`."""
    uetr: str
    attempt: int
    """The attempt's number, starting at 1."""


def derive_payment_id(message_name: str, uetr: str, attempt: int = 1) -> PaymentId:
    """Return the ledger id of an attempt to pay the message with this name and UETR.

    Raises:
        Refused: `uetr` is not a version 4 UUID.
    """
    message_type = "pacs.008" if message_name.startswith("pain.001") else message_name[:8]
    prefix = _PREFIXES.get(message_type, message_type.encode()[:8].ljust(8, b"\0"))
    return derive_attempt_id(prefix + id_from_uetr(uetr)[8:], attempt)


def derive_attempt_id(id_: bytes, attempt: int) -> PaymentId:
    """Return the id of the given attempt of a payment. `id_` is the id of any of its attempts."""
    invariant(1 <= attempt <= ATTEMPTS_MAX, "the attempt number is out of range", attempt=attempt)
    return PaymentId(id_[:8] + (attempt - 1).to_bytes(8, "big") + id_[16:])


def next_attempt_id(id_: bytes) -> PaymentId | None:
    """Return the id of the attempt that follows this one, or None if there can be none."""
    parsed = parse_uetr_id(id_)
    if parsed is None or parsed.attempt == ATTEMPTS_MAX:
        return None
    return derive_attempt_id(id_, parsed.attempt + 1)


def list_attempt_ids(id_: bytes) -> list[PaymentId]:
    """Return the ids of all possible attempts of a payment, in order.

    An id that was not derived from a UETR has only one attempt.
    """
    if parse_uetr_id(id_) is None:
        return [PaymentId(id_)]
    head, tail = id_[:8], id_[16:]
    return [PaymentId(head + earlier.to_bytes(8, "big") + tail) for earlier in range(ATTEMPTS_MAX)]


def ids_for_uetr(uetr: str) -> list[PaymentId]:
    """Return every ledger id that a UETR can have, for all message types and attempts.

    Raises:
        Refused: `uetr` is not a version 4 UUID.
    """
    return [
        id_
        for message_type in _PREFIXES
        for id_ in list_attempt_ids(derive_payment_id(message_type, uetr))
    ]


def derive_return_ids(id_: bytes) -> list[PaymentId]:
    """Return the ids of all attempts to return a payment with a pacs.004, in order.

    The list is empty for a payment without a UETR, and for a return.
    """
    parsed = parse_uetr_id(id_)
    if parsed is None or parsed.message_type == "pacs.004":
        return []
    return list_attempt_ids(derive_payment_id("pacs.004", parsed.uetr))


def derive_claim_id(height: int, index: int, repayment_id: bytes) -> PaymentId:
    """Return the id of the marker that announces a refund or a return of the payment at the given
    block height and index. `repayment_id` is the id of that refund or return.
    """
    return PaymentId(_CLAIM.hash(msgspec.msgpack.encode((height, index, repayment_id))))


def parse_uetr_id(id_: bytes) -> UetrId | None:
    """Return the message type, UETR and attempt that an id encodes, or None if it encodes none."""
    message_type = _TYPES_BY_PREFIX.get(bytes(id_[:8]))
    attempt = int.from_bytes(id_[8:16], "big") + 1
    if message_type is None or attempt > ATTEMPTS_MAX:
        return None
    uetr = uetr_from_id(bytes(16) + id_[16:])
    return None if uetr is None else UetrId(message_type, uetr, attempt)
