"""Repeats a refused freeze under the plain reference, which no reviewer can fill or occupy.

The attester cannot lift such a freeze, so it is only the fallback.
"""

from collections.abc import Awaitable, Callable, Sequence
from secrets import token_bytes
from typing import Final

from msgspec.structs import replace

from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.ids import PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Restrict

_OBSTRUCTED: Final = RejectReason.TOO_MANY_RESTRICTIONS, RejectReason.NOT_PERMITTED


async def submit_freezes(
    submit: Callable[[Sequence[Restrict]], Awaitable[list[RejectReason | None]]],
    drafts: Sequence[Restrict],
    allows_plain_freeze: bool,
) -> list[RejectReason | None]:
    """Send freezes or their lifts, and return the reason for each one that has no effect."""
    reasons = await submit(drafts)
    fallbacks = {
        index: replace(draft, id=PaymentId(token_bytes(32)), reference=ZERO)
        for index, draft in enumerate(drafts)
        if draft.add and reasons[index] in _OBSTRUCTED
    }
    if fallbacks and allows_plain_freeze:
        for index, reason in zip(fallbacks, await submit(list(fallbacks.values())), strict=True):
            reasons[index] = reason
    return reasons
