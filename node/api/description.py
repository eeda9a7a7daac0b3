"""The title and parameter patterns of the node's OpenAPI document."""

from typing import Final

from tallystick.server.http.openapi import ApiDescription

_PATH_PATTERNS = {
    "account": "^(0x)?[0-9a-fA-F]{40}$",
    "address": "^(0x)?[0-9a-fA-F]{40}$",
    "id": "^(0x)?[0-9a-fA-F]{64}$",
    "key": "^(0x)?[0-9a-fA-F]{66}$",
    "height": "^[0-9]{1,18}$",
    "bank": "^[0-9]{1,10}$",
}
_QUERY_PATTERNS = {
    "name": (
        "^(account/[0-9a-f]{40}|tier/[0-9a-f]{40}|asset/[A-Z][A-Z0-9]{2,11}|role/[a-z-]{1,24}"
        "|signing-limits/[0-9a-f]{40}|key-origin/[0-9a-f]{40}|limit-signers/[0-9a-f]{40}"
        "|banks|(recovery|departure)/[0-9]{1,10}"
        "|assets|rules|members|appointed/[0-9]{1,9}|controls-from|incoming-findings|authority-keys"
        "|limits/[A-Z][A-Z0-9]{2,11}|bank-limits/[0-9]{1,9}/[A-Z][A-Z0-9]{2,11}"
        "|bank-role/[0-9]{1,9}/[a-z-]{1,24}|(customer|waiting)/[0-9]{1,9}/[0-9a-f]{64}"
        "|calendar/[A-Z][A-Z0-9]{2,11}|queue/[0-9]{1,9}/[A-Z][A-Z0-9]{2,11}"
        # Bank ids with ten digits. The alternatives above stay as they were released.
        "|(appointed|bank-limits|bank-role|customer|waiting|queue)/[0-9]{10}(/[0-9A-Za-z-]{1,64})?)$"
    ),
    "digest": _PATH_PATTERNS["id"],
    "request": _PATH_PATTERNS["id"],
    "counterparty": _PATH_PATTERNS["account"],
    "body_id": _PATH_PATTERNS["id"],
    "valid_until_ms": "^[0-9]{1,16}$",
    "read": "^(local|quorum)$",
    "form": "^(document|note)$",
    "receipts": "^yes$",
    "relay": "^yes$",
    "nonce": "^(0x)?[0-9a-fA-F]{32}$",
    "batches": "^(each|once)$",
    "bulk": "^.*$",
    "at": "^[0-9]{1,18}$",
    "from": "^[0-9]{1,18}$",
    "height": "^[0-9]{1,18}$",
    "after": "^[0-9]{1,18}$",
    "to": "^[0-9]{1,18}$",
    "wait_ms": "^[0-9]{1,18}$",
    "bank": _PATH_PATTERNS["bank"],
    "version": "^[0-9]{1,5}$",
    "level": "^[0-9]{1,5}$",
    "opened": "^[0-9]{1,13}-[0-9]{1,7}$",
}


ABOUT: Final = ApiDescription(
    "Tallystick node",
    "Interbank settlement API. Every outcome has a receipt that can be verified offline.",
    _PATH_PATTERNS,
    _QUERY_PATTERNS,
)
