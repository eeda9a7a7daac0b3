"""Finds sanctions hits by abbreviated ids, records an officer's decision and reads it back."""

from collections.abc import Callable
from typing import Final

from tallystick.wallet.client import Wallet
from tallystick.wallet.core.approvals import Signer
from tallystick.wallet.core.screening_statements import compute_change_id
from tallystick.wallet.errors import BadFile, DecisionUnknown, NotFound, WalletError
from tallystick.wallet.history.screening_hits import (
    HitState,
    ScreeningChange,
    ScreeningHit,
    StoppedPayment,
)

ID_PREFIX_MIN: Final = 6
"""Shortest accepted prefix of an id, so that a typing error does not select another hit."""

KeyLoader = Callable[[], Signer]
"""Unlocks the reviewer's key. It is called only if the decision needs a signature."""


async def decide_hit(
    wallet: Wallet,
    case: int,
    hit_id: str,
    state: HitState,
    reason: str,
    load_key: KeyLoader,
    no_freeze_reason: str | None,
    *,
    reverse: bool,
) -> ScreeningHit:
    """Clear or confirm a hit, and return it. Its state stays if a second officer must agree."""
    target = await find_hit(wallet, case, hit_id)
    hits = wallet.books.hits
    if target.state not in ("open", state) and not reverse:
        raise BadFile(
            f"the hit is already {target.state}",
            hint="Nothing was changed. Pass --reverse to reverse that decision.",
        )
    if state == "cleared":
        wallet.signer = load_key() if target.statements else None
        await hits.clear(target, reason)
    else:
        await hits.confirm(target, reason, no_freeze_reason=no_freeze_reason)
    try:
        return await find_hit(wallet, target.case, target.id)
    except WalletError as error:
        raise DecisionUnknown(
            f"the decision was recorded, but its result could not be read: {error}"
        ) from None


async def decide_payment(
    wallet: Wallet,
    case: int,
    hit_id: str,
    reference: str,
    reason: str,
    load_key: KeyLoader,
    *,
    is_return: bool,
) -> StoppedPayment:
    """Send back one of a hit's payments or waive its outstanding step, and return its new state."""
    hit = await find_hit(wallet, case, hit_id)
    payment = _find_payment(hit, reference)
    wallet.signer = load_key() if hit.statements else None
    hits = wallet.books.hits
    if is_return:
        await hits.return_payment(hit, payment, reason)
    else:
        await hits.waive_step(hit, payment, reason)
    try:
        return _find_payment(await find_hit(wallet, case, hit.id), payment.reference)
    except WalletError as error:
        raise DecisionUnknown(
            f"the decision was recorded, but its result could not be read: {error}"
        ) from None


async def find_change(wallet: Wallet, text: str) -> ScreeningChange:
    """Return the waiting change of screening whose id is `text`, or raise `NotFound`."""
    for change in await wallet.books.hits.list_changes():
        if compute_change_id(change.statement) == text.strip().lower():
            return change
    raise NotFound(f"no change {text!r} is waiting", hint="Run `tallystick hits changes`.")


async def find_hit(wallet: Wallet, case: int, text: str) -> ScreeningHit:
    """Return the case's only hit whose id starts with `text`."""
    prefix = text.strip().lower().removeprefix("0x")
    hint = "Copy the case's number and the hit's id from `tallystick hits list --all`."
    if len(prefix) < ID_PREFIX_MIN:
        raise BadFile(f"a hit's id must have at least {ID_PREFIX_MIN} hex digits", hint=hint)
    matches = [hit for hit in await wallet.books.hits.in_case(case) if hit.id.startswith(prefix)]
    if not matches:
        raise NotFound(f"case {case} has no hit {text!r}", hint=hint)
    if len(matches) > 1:
        ids = ", ".join(hit.id for hit in matches)
        raise BadFile(f"{text!r} matches several hits: {ids}", hint="Give the whole id.")
    return matches[0]


def _find_payment(hit: ScreeningHit, reference: str) -> StoppedPayment:
    """Return the hit's only payment whose reference starts with this text."""
    prefix = reference.strip().lower().removeprefix("0x")
    hint = "Pass a payment's reference from `tallystick hits show` as --payment."
    if 0 < len(prefix) < ID_PREFIX_MIN:
        raise BadFile(f"a reference must have at least {ID_PREFIX_MIN} hex digits", hint=hint)
    matches = [payment for payment in hit.payments if payment.reference.startswith(prefix)]
    if not matches:
        raise NotFound("the hit has no such payment that is held back or outstanding", hint=hint)
    if len(matches) > 1:
        raise BadFile(f"the hit has {len(matches)} payments", hint=hint)
    return matches[0]
