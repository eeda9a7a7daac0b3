"""Recognizes a lost message by the fingerprint that its payment carries on the ledger.

A message's commitment cannot do that, because its salt is lost with it. The fingerprint consists of
two keyed hashes. The first identifies the bank's search secret, and the second covers the content
that a resend keeps. Other banks can learn nothing from either.

A payment without a commitment cannot carry one (`approval_stage`), so a marker accompanies it.
"""

from collections.abc import Sequence
from dataclasses import replace

from tallystick.network.iso20022.messages import Message
from tallystick.network.wire.digest import ZERO
from tallystick.services.iso.messages.header_totals import list_equivalent_messages
from tallystick.services.iso.messages.message_ids import deduplication_hash, derive_message_key
from tallystick.services.iso.payment.duplicate_check import DuplicateCheck
from tallystick.services.iso.status.comparison import SECRET_ID_BYTES, Evidence
from tallystick.services.iso.status.lookups import (
    Lookup,
    MarkerUse,
    PaymentUse,
    Unavailable,
    get_receipt,
)
from tallystick.services.iso.status.markers import Fingerprint
from tallystick.services.personal_data.vault import Vault


def compute_fingerprints(vault: Vault, message: Message) -> list[bytes]:
    """Return a payment message's 32-byte fingerprint under each search secret, newest first."""
    key = derive_message_key(message)
    purpose = "payment fingerprint"
    heads = vault.search_tokens(key.hex(), purpose)
    tails = vault.search_tokens((key + deduplication_hash(message)).hex(), purpose)
    if heads != vault.search_tokens(key.hex(), purpose):  # a purge has just changed the secrets
        return compute_fingerprints(vault, message)
    return [head + tail for head, tail in zip(heads, tails, strict=True)]


def list_equivalent_fingerprints(vault: Vault, message: Message) -> tuple[bytes, ...]:
    """Return every fingerprint that a payment of this message can have under a current secret."""
    forms = list_equivalent_messages(message)
    return tuple(value for form in forms for value in compute_fingerprints(vault, form))


async def add_paid_fingerprints(
    check: DuplicateCheck, payments: Sequence[tuple[bytes, Evidence]]
) -> list[Evidence]:
    """Complete the evidence about settled payment ids with the fingerprints on the ledger."""
    marker_ids = [_derive_marker_id(id_, evidence.lookup) for id_, evidence in payments]
    markers = await check.look_up(list(set(filter(None, marker_ids))))
    results = []
    for (id_, evidence), marker_id in zip(payments, marker_ids, strict=True):
        lookup = evidence.lookup
        fingerprint: bytes | None = None
        if (receipt := get_receipt(lookup)) is None:  # the marker's id is lost with the receipt
            prefixes = {own[:SECRET_ID_BYTES] for own in evidence.fingerprints}
            fingerprint = await check.find_indexed_note(id_, prefixes)
        elif marker_id is None:
            fingerprint = receipt.payload_root
        elif isinstance(marker := markers[marker_id], MarkerUse):
            fingerprint = marker.note
        elif isinstance(marker, Unavailable):
            lookup = marker
        results.append(replace(evidence, lookup=lookup, paid_fingerprint=fingerprint))
    return results


def _derive_marker_id(payment_id: bytes, lookup: Lookup) -> bytes | None:
    """Return the id of a payment's marker, if its receipt shows that it carries no fingerprint."""
    if not isinstance(lookup, PaymentUse) or lookup.receipt is None:
        return None
    if lookup.receipt.payload_root not in (ZERO, lookup.commitment):
        return None
    return Fingerprint.derive_id(payment_id, lookup.receipt.valid_until_ms)
