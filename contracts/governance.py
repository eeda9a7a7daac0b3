"""The contract for governance changes: AML limits, account tiers, new assets and role assignments.

A change is a single atomic transaction, signed by the account that holds every role that it
requires. Each new value carries the digest of the value that it replaces, which is compared with
the current state within the block. If two changes were signed against the same value, the second is
rejected as STALE. Digests cover the height, so a change is also stale if the value was modified and
later restored.

A change cannot modify anything else, such as supply, balances, AML totals, serial numbers,
validators or the protocol level. Record formats are in
`tallystick.network.proofs.governance_records`, and role lookup is in `tallystick.contracts.roles`.
"""

from typing import Final

from tallystick.contracts import outcomes
from tallystick.contracts.aml.rules.fraud_score import R28
from tallystick.contracts.aml.rules.per_payment import R01
from tallystick.contracts.aml.rules.rolling_total import R04
from tallystick.contracts.attestations import is_endorsed
from tallystick.contracts.key_history import confirm_authority_keys
from tallystick.contracts.limit_author import before_role_changes, controls_both_approvals
from tallystick.contracts.outcomes import Decision, rejected
from tallystick.contracts.roles import (
    holder_of,
    is_governor,
    limit_author_of,
    record_governor_activity,
)
from tallystick.contracts.state import Account, Asset, WorkingSet, decode_record, participant_key
from tallystick.network.proofs.governance_records import (
    ASSETS,
    ASSETS_KEY,
    COMPLIANCE,
    FREEZE_AUTHORITY,
    GOVERNOR,
    LIFE,
    LIFE_KEY,
    LIMITS,
    LIMITS_MAX,
    ROLE,
    RULES_KEY,
    SCORES_OFF,
    SUCCESSOR,
    TIER,
    AssetsRecord,
    Limit,
    LimitsRecord,
    RoleRecord,
    ScoreRule,
    TierRecord,
    latest,
    limits_after,
    limits_in,
    replaced,
    role_key,
    tier_key,
)
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import present
from tallystick.network.wire.money import decimals_of
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import NO_ACCOUNT, Change, ChangePolicy

RULES: Final = (R01, R04)
"""The rules that must have a limit. Without one, every payment is rejected."""

_FILLED: Final = (COMPLIANCE, GOVERNOR, SUCCESSOR)
"""The roles that cannot be vacated. From level 4, assigning `NO_ACCOUNT` vacates any other."""


def change(working: WorkingSet, wish: Change | ChangePolicy, _: Account) -> Decision:
    """Apply a governance change atomically, or reject it.

    The rejection reason is the first that applies, in this order:

    - authorization: NOT_PERMITTED, GOVERNOR_ACTIVE, ENDORSEMENT_MISSING
    - assets: ASSET_EXISTS, UNKNOWN_PARTICIPANT, MISSING_LIMITS, TOO_MANY_ASSETS
    - tiers: UNKNOWN_HOLDER, STALE
    - roles: UNKNOWN_ROLE, UNKNOWN_HOLDER, STALE
    - limits: UNKNOWN_RULE, UNKNOWN_ASSET, STALE, TOO_MANY_LIMITS
    """
    fault = (
        authority_fault(working, wish)
        or _asset_fault(working, wish)
        or _tier_fault(working, wish)
        or _role_fault(working, wish)
    )
    if fault is not None:
        return rejected(fault)
    limits = _limits_after(working, wish) if wish.limits else ()
    if isinstance(limits, RejectReason):
        return rejected(limits)
    governed = is_governor(working, wish.account)
    before_role_changes(working, wish, None)
    _write(working, wish)
    working.controls.invalidate()
    if limits:
        working.written[RULES_KEY] = LIMITS.encode(LimitsRecord(2, limits))
    if governed or is_governor(working, wish.account):
        record_governor_activity(working)
    return outcomes.SETTLED


def authority_fault(working: WorkingSet, wish: Change | ChangePolicy) -> RejectReason | None:
    """Return the rejection reason if the sender is not authorized for the whole change, else None.

    Role assignments, new assets with their limits, and heartbeats (empty changes) require the
    governor role. Other limits and tiers require the compliance role. While the network has a limit
    author, that account must endorse every change to limits or tiers.
    """
    added = {asset.code for asset in wish.assets}
    needed = set()
    sets = wish.limit_sets if isinstance(wish, ChangePolicy) else ()
    limits = {each.asset for each in wish.limits} | {each.asset for each in sets}
    if wish.tiers or limits - added:
        needed.add(holder_of(working, COMPLIANCE))
    if wish.roles or wish.assets or not needed:
        needed.add(holder_of(working, GOVERNOR))
    if needed == {wish.account}:
        author = limit_author_of(working, None) if limits or wish.tiers else None
        endorsed = author is None or (
            is_endorsed(working, wish, author)
            and not controls_both_approvals(working, wish.account)
        )
        return None if endorsed else RejectReason.ENDORSEMENT_MISSING
    takes_over = (
        [(role.role, role.holder) for role in wish.roles] == [(GOVERNOR, wish.account)]
        and not (limits or wish.tiers or wish.assets)
        and wish.account == holder_of(working, SUCCESSOR)
    )
    if not takes_over:
        return RejectReason.NOT_PERMITTED
    named = present(
        decode_record(ROLE, working.record(role_key(SUCCESSOR))),
        "the successor's role record is missing",
    )
    alive = present(
        decode_record(LIFE, working.record(LIFE_KEY)),
        "a successor is assigned, but the governor's activity record is missing",
    )
    silent_ms = working.time_ms - alive.time_ms
    return RejectReason.GOVERNOR_ACTIVE if silent_ms < named.after_ms else None


def _asset_fault(working: WorkingSet, wish: Change | ChangePolicy) -> RejectReason | None:
    for asset in wish.assets:
        if working.assets[asset.code] is not None:
            return RejectReason.ASSET_EXISTS
        if working.state.record(participant_key(asset.issuer)) is None:
            return RejectReason.UNKNOWN_PARTICIPANT
        ruled = {(limit.tier, limit.rule) for limit in wish.limits if limit.asset == asset.code}
        if not any(all((tier, rule) in ruled for rule in RULES) for tier in range(4)):
            return RejectReason.MISSING_LIMITS
    if wish.assets:
        there = working.founding_assets + len(_added(working)) + len(wish.assets)
        if there > bounds.ASSETS_MAX:
            return RejectReason.TOO_MANY_ASSETS
    return None


def _tier_fault(working: WorkingSet, wish: Change | ChangePolicy) -> RejectReason | None:
    for tier in wish.tiers:
        if working.accounts[tier.holder] is None:
            return RejectReason.UNKNOWN_HOLDER
        if tier.replaces != replaced(decode_record(TIER, working.record(tier_key(tier.holder)))):
            return RejectReason.STALE
    return None


def _role_fault(working: WorkingSet, wish: Change | ChangePolicy) -> RejectReason | None:
    for role in wish.roles:
        if role.role not in working.level.roles:
            return RejectReason.UNKNOWN_ROLE
        vacates = working.level.controls and role.holder == NO_ACCOUNT and role.role not in _FILLED
        if working.accounts[role.holder] is None and not vacates:
            return RejectReason.UNKNOWN_HOLDER
        if role.replaces != replaced(decode_record(ROLE, working.record(role_key(role.role)))):
            return RejectReason.STALE
    return None


def _limits_after(
    working: WorkingSet, wish: Change | ChangePolicy
) -> tuple[Limit, ...] | RejectReason:
    """Return the AML limits that result from a governance change, or the reason to reject the
    change.
    """
    added = {asset.code for asset in wish.assets}
    limits = limits_in(working.record(RULES_KEY))
    now = latest(limits)
    for each in wish.limits:
        if each.rule not in working.level.limits:
            return RejectReason.UNKNOWN_RULE
        if each.rule == R28 and not _is_score_rule(each.limit_minor):
            return RejectReason.UNKNOWN_RULE
        if each.asset not in added and working.assets[each.asset] is None:
            return RejectReason.UNKNOWN_ASSET
        if each.replaces != replaced(now.get((each.rule, each.asset, each.tier))):
            return RejectReason.STALE
    after = limits_after(limits, wish, working.height)
    return RejectReason.TOO_MANY_LIMITS if len(after) > LIMITS_MAX else after


def _is_score_rule(limit: int) -> bool:
    """Return whether `limit` is a valid encoding of the fraud score rule (R28).

    Other values are never stored, so that a later protocol level can assign them a meaning.
    """
    return limit == SCORES_OFF or ScoreRule.of(limit) is not None


def _added(working: WorkingSet) -> tuple[str, ...]:
    """Return the codes of the assets added since genesis."""
    record = decode_record(ASSETS, working.record(ASSETS_KEY))
    return () if record is None else record.codes


def _write(working: WorkingSet, wish: Change | ChangePolicy) -> None:
    """Apply a validated governance change to the block's pending state: account tiers, role
    assignments and new assets.
    """
    signed = working.height, wish.account, wish.id
    for tier in wish.tiers:
        holder = present(
            working.accounts[tier.holder],
            "the account in a tier change disappeared after validation",
        )
        holder.tier = tier.tier
        working.changed[tier.holder] = holder
        working.written[tier_key(tier.holder)] = TIER.encode(TierRecord(1, tier.tier, *signed))
    for role in wish.roles:
        given = RoleRecord(1, role.holder, role.after_ms, *signed)
        working.written[role_key(role.role)] = ROLE.encode(given)
        if role.role == FREEZE_AUTHORITY and working.level.independent_approvals:
            confirm_authority_keys(working, role.holder)
    for each in wish.assets:
        decimals = decimals_of(each.code)
        working.assets[each.code] = Asset(1, decimals, each.issuer, each.supply_cap_minor, 0)
        working.issued.setdefault(each.code, 0)
    if wish.assets:
        codes = sorted((*_added(working), *(each.code for each in wish.assets)))
        working.written[ASSETS_KEY] = ASSETS.encode(AssetsRecord(1, tuple(codes)))
