"""Answers a refused freeze or block with a plain freeze, which no reviewer can obstruct.

The attester cannot lift such a freeze, so it is only the fallback.
"""

from collections.abc import Awaitable, Callable, Container, Sequence
from secrets import token_bytes
from typing import Final, TypeAlias

from msgspec.structs import replace

from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.ids import PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Restrict
from tallystick.network.wire.transactions.controls import RestrictionFlag

SubmitRestrictions: TypeAlias = Callable[[Sequence[Restrict]], Awaitable[list[RejectReason | None]]]

_OBSTRUCTED: Final = RejectReason.TOO_MANY_RESTRICTIONS, RejectReason.NOT_PERMITTED


async def submit_freezes(
    submit: SubmitRestrictions, drafts: Sequence[Restrict]
) -> list[RejectReason | None]:
    """Send freezes or their lifts, and return the reason for each one that has no effect."""
    reasons = await submit(drafts)
    holders = {draft.holder for draft in drafts}
    fallbacks = await _submit_fallbacks(submit, drafts, reasons, holders)
    return [fallbacks.get(index, reason) for index, reason in enumerate(reasons)]


async def submit_blocks(
    submit: SubmitRestrictions, drafts: Sequence[Restrict], freezable: Container[bytes]
) -> list[RejectReason | None]:
    """Send blocks or their lifts. Where one is obstructed, stop a `freezable` account's debits.

    That block still counts as refused, so that officers see it.
    """
    reasons = await submit(drafts)
    fallbacks = await _submit_fallbacks(submit, drafts, reasons, freezable)
    return [fallbacks.get(index) or reason for index, reason in enumerate(reasons)]


async def _submit_fallbacks(
    submit: SubmitRestrictions,
    drafts: Sequence[Restrict],
    reasons: Sequence[RejectReason | None],
    holders: Container[bytes],
) -> dict[int, RejectReason | None]:
    """Freeze those `holders` whose drafts were obstructed, and return the results by index."""
    fallbacks = {
        index: _build_plain_freeze(draft)
        for index, draft in enumerate(drafts)
        if draft.add and reasons[index] in _OBSTRUCTED and draft.holder in holders
    }
    if not fallbacks:
        return {}
    return dict(zip(fallbacks, await submit(list(fallbacks.values())), strict=True))


def _build_plain_freeze(draft: Restrict) -> Restrict:
    if draft.add == RestrictionFlag.BLOCK_AMOUNT:
        draft = replace(draft, add=int(RestrictionFlag.NO_DEBITS), asset="", amount_minor=0)
    return replace(draft, id=PaymentId(token_bytes(32)), reference=ZERO)
