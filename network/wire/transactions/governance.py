"""The governance change of protocol level 2, and the values that it sets."""

from typing import Annotated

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
    """An asset to add to the ledger. `asset_decimals` derives its decimal places from its code."""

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

    The sender must hold the required roles. A `Change` that changes nothing serves as a heartbeat
    from the network's governor.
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
