"""Recognizes a lost message by the fingerprint that its payment carries on the ledger.

A message's commitment cannot do that, because its salt is lost with it. The fingerprint consists of
two keyed hashes. The first identifies the bank's search secret, and the second covers the content
that a resend keeps. Other banks can learn nothing from either.

A payment without a commitment cannot carry one (`approval_stage`), so a marker accompanies it.
"""

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from tallystick.network.iso20022.messages import Message
from tallystick.network.wire.digest import ZERO, Tag
from tallystick.services.iso.messages.message_ids import deduplication_hash, derive_message_key
from tallystick.services.iso.messages.payment_status import SETTLED
from tallystick.services.iso.payment.duplicate_check import DuplicateCheck, EarlierTransaction
from tallystick.services.personal_data.vault import Vault

_MARKER_ID: Final = Tag(b"tallystick/iso/fingerprint")


def derive_marker_id(payment_id: bytes, valid_until_ms: int) -> bytes:
    """Return the id of the marker with a signed payment's fingerprint. It covers the deadline,
    because another message may be paid under the payment's id if this transaction is lost.
    """
    return _MARKER_ID.hash(payment_id + valid_until_ms.to_bytes(8))


async def load_fingerprints(
    check: DuplicateCheck, used: Mapping[bytes, EarlierTransaction]
) -> dict[bytes, EarlierTransaction]:
    """Add the fingerprints in markers to settled payments. A failed lookup makes one unknown."""
    ids = {
        derive_marker_id(id_, use.valid_until_ms): id_
        for id_, use in used.items()
        if use.verdict.status == SETTLED and use.valid_until_ms
        if use.fingerprint in (ZERO, use.commitment)
    }
    markers = await check.find_earlier_transactions(list(ids)) if ids else {}
    return dict(used) | {
        ids[id_]: marker if marker.is_unknown else replace(used[ids[id_]], fingerprint=marker.note)
        for id_, marker in markers.items()
    }


def compute_fingerprints(vault: Vault, message: Message) -> list[bytes]:
    """Return a payment message's 32-byte fingerprint under each search secret, newest first."""
    key = derive_message_key(message)
    heads = vault.search_tokens(key.hex(), "payment fingerprint")
    tails = vault.search_tokens((key + deduplication_hash(message)).hex(), "payment fingerprint")
    return [head + tail for head, tail in zip(heads, tails, strict=True)]


def match_settled_payment(
    vault: Vault, message: Message, earlier: EarlierTransaction | None
) -> bool | None:
    """Return whether a settled payment was made for this message. Return None if it has not
    settled, or has no fingerprint under a current secret.
    """
    if earlier is not None and earlier.verdict.status == SETTLED:
        for fingerprint in compute_fingerprints(vault, message):
            if fingerprint[:16] == earlier.fingerprint[:16]:
                return fingerprint == earlier.fingerprint
    return None
