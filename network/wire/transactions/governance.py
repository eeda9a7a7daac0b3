"""The governance change of protocol level 2, and the values that it sets."""

from typing import Annotated, Any

from msgspec import Meta, Struct

from tallystick.network.wire import bounds
from tallystick.network.wire.transactions.envelope import (
    Amount,
    AssetCode,
    Bytes20,
    Bytes32,
    Envelope,
    Height,
    TimeMs,
    Witnesses,
    is_ascending,
)


class NewLimit(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """A new value for an AML limit, for one asset and tier."""

    rule: Annotated[int, Meta(ge=1, le=30)]
    asset: AssetCode
    tier: Annotated[int, Meta(ge=0, le=3)]
    limit_minor: Annotated[int, Meta(ge=0, le=bounds.AMOUNT_MINOR_MAX)]
    from_height: Height
    """The height from which the limit applies. If that has passed, it applies from the next
    block.
    """
    replaces: Bytes32
    """The digest of the current limit (see `tallystick.network.proofs.governance_records`), or
    zeros if none is set.
    """


class NewTier(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """A new tier for an account, effective from the next transaction."""

    holder: Bytes20
    """The account whose tier changes."""
    tier: Annotated[int, Meta(ge=0, le=3)]
    replaces: Bytes32


class NewAsset(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """An asset to add to the ledger.

    `asset_decimals` derives the asset's number of decimal places from the asset code.
    """

    code: AssetCode
    issuer: Annotated[int, Meta(ge=0, lt=2**32)]
    """The participant whose root account may issue the asset."""
    supply_cap_minor: Amount


class NewRole(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """An assignment of a role to an account, effective from the next transaction."""

    role: Annotated[str, Meta(max_length=24, pattern=r"\A[a-z]+(-[a-z]+)*\Z")]
    holder: Bytes20
    after_ms: TimeMs
    """For the successor role, how long the governor must be inactive before a takeover. Otherwise
    0.
    """
    replaces: Bytes32


class Change(Envelope, frozen=True, tag=8):
    """A transaction that atomically changes AML limits, account tiers, assets and roles.

    The sender must hold the roles that the changes require. A `Change` that changes nothing serves
    as a heartbeat from the network's governor.
    """

    limits: Annotated[tuple[NewLimit, ...], Meta(max_length=bounds.LIMITS_CHANGED_MAX)]
    """The new limits, sorted by rule, asset and tier."""
    tiers: Annotated[tuple[NewTier, ...], Meta(max_length=bounds.TIERS_CHANGED_MAX)]
    """The new tiers, sorted by account."""
    assets: Annotated[tuple[NewAsset, ...], Meta(max_length=bounds.ASSETS_ADDED_MAX)]
    """The new assets, sorted by code. Their limits must be in the same change."""
    roles: Annotated[tuple[NewRole, ...], Meta(max_length=bounds.ROLES_CHANGED_MAX)]
    """The role assignments, sorted by role name."""
    witnesses: Witnesses = ()

    @property
    def is_public(self) -> bool:
        """Whether all banks may see the change. Only the affected banks see a tier-only change."""
        return bool(self.limits or self.assets or self.roles or not self.tiers)

    @property
    def affected_accounts(self) -> tuple[bytes, ...]:
        return tuple(tier.holder for tier in self.tiers)

    def find_field_error(self) -> str | None:
        return find_change_error(self)


def find_change_error(change: Any) -> str | None:
    """Check the lists that a `Change` and a `ChangePolicy` share."""
    sort_keys: tuple[tuple[str, list[tuple[int | str | bytes, ...]]], ...] = (
        ("limits", [(limit.rule, limit.asset, limit.tier) for limit in change.limits]),
        ("tiers", [(tier.holder,) for tier in change.tiers]),
        ("assets", [(asset.code,) for asset in change.assets]),
        ("roles", [(role.role,) for role in change.roles]),
    )
    for name, keys in sort_keys:
        if not is_ascending(keys):
            return f"{name} must be unique and sorted in ascending order"
    for role in change.roles:
        if role.role == "successor" and role.after_ms < bounds.SILENCE_MS_MIN:
            return "a successor's waiting period (after_ms) must be at least one day"
        if role.role != "successor" and role.after_ms:
            return f"after_ms applies only to the successor role, not to {role.role}"
    return None
