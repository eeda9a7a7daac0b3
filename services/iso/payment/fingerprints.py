"""Recognizes a lost message by the fingerprint that its payment carries on the ledger.

A message's commitment cannot do that, because its salt is lost with it. The fingerprint consists of
two keyed hashes. The first identifies the bank's search secret, and the second covers the content
that a resend keeps. Other banks can learn nothing from either.
"""

from tallystick.network.iso20022.messages import Message
from tallystick.services.iso.messages.message_ids import deduplication_hash, derive_message_key
from tallystick.services.iso.messages.payment_status import SETTLED
from tallystick.services.iso.payment.duplicate_check import EarlierTransaction
from tallystick.services.personal_data.vault import Vault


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
