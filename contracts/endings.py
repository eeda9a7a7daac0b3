"""The one exit of every pending payment, whether it settles, is rejected or expires.

Held payments, authorizations, sides of deals and queued payments all end here. Whatever a control
attached to a payment is applied and removed in this place, so a new way to end one cannot miss it.
"""

from collections.abc import Mapping

from tallystick.common.errors import invariant
from tallystick.contracts.aml.control_state import HELD, SENT
from tallystick.contracts.blocked_amounts import allow_queued_payment_block, charge_for_restrictions
from tallystick.contracts.hold_terms import UNCOUNTED, HoldTerms, pop_hold_terms
from tallystick.contracts.limit_release import release_usage
from tallystick.contracts.pauses import delete_pause, is_paused
from tallystick.contracts.state import WorkingSet
from tallystick.network.proofs.pending_records import LimitUsage, PendingState


def close_pending_payment(
    working_set: WorkingSet,
    payer_id: bytes,
    digest: bytes,
    state: int,
    usage: LimitUsage | None,
    unpaid: Mapping[str, int],
    *,
    settles: bool,
) -> bool:
    """Remove a payment's pause and terms, and take what it leaves `unpaid` out of the limits.

    Returns whether its reserved funds must be blocked as they return. From level 8 they must if a
    sanctions hit has paused it, so that no deadline, denial or void frees them.
    """
    was_held = state == PendingState.REVIEW
    terms = UNCOUNTED
    is_blocked = False
    if working_set.level.guards_pending:
        if is_paused(working_set, payer_id, digest):
            invariant(not settles, "a paused payment was about to settle", digest=digest)
            is_blocked = state != PendingState.QUEUED  # a queued payment reserves nothing
            charge_for_restrictions(working_set, payer_id, len(unpaid))
            if not is_blocked:
                ((asset, amount_minor),) = unpaid.items()
                allow_queued_payment_block(working_set, payer_id, asset, amount_minor, digest)
        if was_held:
            terms = pop_hold_terms(working_set, payer_id, digest)
    delete_pause(working_set, payer_id, digest)
    if usage is not None:
        flow, deferred_assets = get_hold_counters(terms) if was_held else (SENT, tuple(unpaid))
        release_usage(working_set, payer_id, usage, unpaid.items(), flow, deferred_assets)
    return is_blocked


def get_hold_counters(terms: HoldTerms) -> tuple[int, tuple[str, ...]]:
    """Return the flow that counted a hold, and the assets in which rule R04 did."""
    return HELD if terms.needs_reviewer else SENT, terms.counted_assets
