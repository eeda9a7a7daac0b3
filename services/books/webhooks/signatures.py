"""Signatures on webhooks, as Standard Webhooks 1.0 has them: whoever gets one checks it with any library of that standard.

HMAC-SHA256 over `id.timestamp.body`. While a secret changes, both sign, so the receiver may change over when he likes.
"""

import secrets
from base64 import b64decode, b64encode
from collections.abc import Iterable
from hashlib import sha256
from hmac import digest
from typing import Final

PREFIX: Final = "whsec_"


def new_secret() -> str:
    """32 random bytes in the form that receivers' libraries take."""
    return PREFIX + b64encode(secrets.token_bytes(32)).decode()


def headers(event_id: str, now_s: int, body: bytes, keys: Iterable[str]) -> dict[str, str]:
    """The three headers of one attempt; `keys` are secrets as `new_secret` makes them."""
    signed = f"{event_id}.{now_s}.".encode() + body
    signatures = [
        "v1," + b64encode(digest(b64decode(key.removeprefix(PREFIX)), signed, sha256)).decode()
        for key in keys
    ]
    return {
        "webhook-id": event_id,
        "webhook-timestamp": str(now_s),
        "webhook-signature": " ".join(signatures),
    }
