"""Reads an account's history without the ISO 20022 gateway's marker transactions."""

from collections.abc import Awaitable, Callable

from tallystick.wallet.core.marker_transactions import parse_rejection_code
from tallystick.wallet.history.entries import Entry

PAGE_ENTRIES = 200
"""Number of entries requested at a time to replace the markers that were left out."""


async def read_payment_entries(
    read_page: Callable[..., Awaitable[list[Entry]]], limit: int, keeps_rejections: bool
) -> list[Entry]:
    """Return the newest `limit` entries that are not markers.

    With `keeps_rejections`, include the markers that record a payment's rejection by the gateway.
    """
    page = await read_page(limit=limit)
    entries = []
    is_page_full = len(page) >= limit
    while True:
        entries += [
            entry
            for entry in page
            if not entry.is_marker or (keeps_rejections and get_gateway_reason(entry))
        ]
        if len(entries) >= limit or not is_page_full:
            break
        page = await read_page(limit=PAGE_ENTRIES, before=page[-1].place)
        is_page_full = len(page) >= PAGE_ENTRIES
    last_position = entries[limit - 1].place if len(entries) > limit else None
    remaining_legs = [entry for entry in entries[limit:] if entry.place == last_position]
    return entries[:limit] + remaining_legs


def get_gateway_reason(entry: Entry) -> str | None:
    """Return the ISO 20022 reason code if the entry records a rejection by the gateway."""
    has_id = entry.is_marker and entry.reason == "SAME_ACCOUNT"
    return parse_rejection_code(entry.id, entry.request) if has_id else None
