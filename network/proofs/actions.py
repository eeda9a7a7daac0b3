"""Names what a transaction does to a pending payment, such as a void or a release.

Such a transaction settles like any other, but its receipt proves no payment. The pending payment
gets a receipt of its own.
"""

from collections.abc import Mapping
from typing import Final, Literal, TypeAlias

from tallystick.network.wire.transactions import Decide, Resolve, Ruling
from tallystick.network.wire.transactions.codec import decode, later_kind
from tallystick.network.wire.transactions.instructions import ResolveAction

Action: TypeAlias = Literal["capture", "void", "release", "deny", "cancel"]

ACTION_RESULTS: Final[Mapping[Action, str]] = {
    "capture": "capture recorded",
    "void": "voided",
    "release": "release recorded",
    "deny": "denied",
    "cancel": "cancelled",
}
"""The words that replace "settled" in messages about a successful action."""

_RESOLVE_ACTIONS: Final[Mapping[int, Action]] = {
    ResolveAction.CAPTURE: "capture",
    ResolveAction.VOID: "void",
    ResolveAction.RELEASE: "release",
    ResolveAction.DENY: "deny",
    ResolveAction.CANCEL: "cancel",
}
_RULINGS: Final[Mapping[int, Action]] = {
    Ruling.LET_GO: "release",
    Ruling.DENY: "deny",
    Ruling.CANCEL: "cancel",
}


def decode_action(raw: bytes) -> Action | None:
    """Return what a verified transaction does to a pending payment, or None for any other type."""
    transaction = decode(raw) if raw and later_kind(raw) is None else None
    if isinstance(transaction, Resolve):
        return _RESOLVE_ACTIONS.get(transaction.action)
    return _RULINGS.get(transaction.verdict) if isinstance(transaction, Decide) else None
