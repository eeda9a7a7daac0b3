"""Ledger state records for AML limits, customer verification tiers, roles and payment reviewers.

Each record stores who signed the change and at which height. A change must include the digest of
every value that it replaces (`replaced`). The digest covers the height and the transaction that set
the value, so a value that is modified and then restored gets a new digest, and older changes become
stale.

Permissions are enforced in `tallystick.contracts.governance`, and limits are applied in
`tallystick.contracts.aml`.
"""

from collections.abc import Iterable, Iterator
from typing import Annotated, Any, Final, Literal

from msgspec import Meta, Struct

from tallystick.network.proofs.state_records import APPOINTED_KEY, TIER_KEY
from tallystick.network.wire import bounds
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.digest import ZERO, Tag
from tallystick.network.wire.transactions import (
    NO_ACCOUNT,
    AssetCode,
    Bytes20,
    Change,
    ChangePolicy,
    Height,
    KeyBytes,
    Subject,
    TimeMs,
    TwoAbove,
)

RULES_KEY: Final = b"rules"
ASSETS_KEY: Final = b"assets"
GOVERNOR_ACTIVITY_KEY: Final = b"life"
AUTHORITY_KEYS_KEY: Final = b"authority-keys"
FORMER_KEYS: Final = b"former-keys/"
FORMER_THRESHOLDS: Final = b"former-thresholds/"

LIMITS_MAX: Final = 1_000
"""The maximum entries in the `rules` record, as in genesis. 64 assets × 4 tiers × 3 rules is
768.
"""

SCORE_MAX: Final = 10_000
"""The highest fraud score, in basis points."""
SCORES_OFF: Final = SCORE_MAX + 1
"""The limit value that disables the fraud score rule (R28)."""
SCORE_WITHIN_MS_MAX: Final = 50
"""The longest time that rule R28 can make nodes wait for a fraud score."""

GOVERNOR: Final = "governor"
"""The role that assigns all roles, adds assets, changes validators and upgrades the protocol."""
COMPLIANCE: Final = "compliance"
"""The role that sets AML limits and account tiers."""
SUCCESSOR: Final = "successor"
"""The role that can take over as governor after a period of governor inactivity."""
SERVICES: Final = {
    Subject.SCREENING: "screening",
    Subject.SCORE: "score",
    Subject.TRAVEL_RULE: "travel-rule",
    Subject.DUE_DILIGENCE: "due-diligence",
}
"""The role that authorizes attestations for each subject."""

FREEZE_AUTHORITY: Final = "freeze-authority"
"""From level 4: the role that restricts any account and seizes its money under a legal order."""
LIMIT_AUTHOR: Final = "limit-author"
"""From level 4: while the network or a bank assigns this role, its holder must endorse each of
their changes to limits.
"""
OUTGOING_AUTHOR: Final = "outgoing-limit-author"
"""The name of a role record that only the ledger writes, when the limit author is replaced without
its consent. Until the block time in `after_ms`, its holder must endorse changes of limits. If the
holder is `NO_ACCOUNT`, no limit can change until then.
"""
AUTHOR_NOTICE_MS: Final = 7 * 86_400_000
"""The notice period before a limit author is replaced without its consent. It is long enough for
the author or a supervisor to notice, even over a holiday.
"""
NOTICE_MS: Final = AUTHOR_NOTICE_MS
"""From level 8, how long it takes one person to weaken any other control."""
ATTESTER: Final = "attester"
"""From level 4: the bank role that attests to scores, screening and monitoring results."""
ACCOUNT_OPENER: Final = "account-opener"
"""From level 7: the bank role that opens accounts."""
ISSUER: Final = "issuer"
"""From level 7: the bank role that issues and redeems the bank's assets."""
CREDENTIAL_SIGNER: Final = "credential-signer"
"""From level 7: the bank role whose keys sign payee credentials. It has no rights on the ledger."""
SETTLEMENT_ACCOUNT: Final = "settlement-account"
"""From level 4: the bank role of an account that, like the root account, is the bank's own and may
pay on behalf of many customers.
"""

ROLES: Final = (COMPLIANCE, GOVERNOR, SUCCESSOR, *SERVICES.values())

_REPLACES: Final = Tag(b"tallystick/replaces")
_ROLE_KEYS: Final = Tag(b"tallystick/role-keys")

Account = Annotated[bytes, Meta(max_length=20)]
"""The account that signed a change. Empty for values from genesis."""
Id = Annotated[bytes, Meta(max_length=32)]
"""The id of a change. Together with the account, it identifies the receipt with the signatures."""


class GenesisLimit(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """An AML limit as it is stored at genesis, without a record of who set it."""

    rule: Annotated[int, Meta(ge=1, le=30)]
    version: Annotated[int, Meta(ge=1, lt=2**32)]
    from_height: Height
    asset: AssetCode
    tier: Annotated[int, Meta(ge=0, le=3)]
    limit_minor: Annotated[int, Meta(ge=0, le=bounds.AMOUNT_MINOR_MAX)]


class Limit(GenesisLimit, frozen=True):
    """One version of an AML limit, with the account and transaction id that set it."""

    account: Account = b""
    id: Id = b""


class GenesisLimits(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The state record of all AML limits, in the format used from genesis until a limit first
    changes.

    Its key is `rules`.
    """

    format: Literal[1]
    entries: Annotated[tuple[GenesisLimit, ...], Meta(max_length=LIMITS_MAX)]


class LimitsRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The state record of all AML limits, in the format used once any limit has changed.

    Its key is `rules`. Entries are sorted by rule, asset, tier and version.
    """

    format: Literal[2]
    entries: Annotated[tuple[Limit, ...], Meta(max_length=LIMITS_MAX)]


class ScoreRule(Struct, frozen=True, gc=False):
    """The settings of the rule that holds or reports payments with a high fraud score.

    The rule's code is R28. The settings are packed into its limit's decimal digits as `MMNHSSSSS`,
    so that they are signed and changed together.
    """

    high_points: int
    """`SSSSS`: the threshold in basis points at which a score counts as high."""
    high_waits: bool = True
    """`H`: whether a payment with a high score is held for review, or only reported."""
    none_waits: bool = False
    """`N`: whether a payment without a score is held for review, or allowed."""
    within_ms: int = SCORE_WITHIN_MS_MAX
    """`MM`: how long a node waits for a score. This does not affect block validity."""

    @property
    def limit(self) -> int:
        """The fraud score settings packed into one integer, which is signed and stored like an AML
        limit.
        """
        flags = self.within_ms * 100 + self.none_waits * 10 + self.high_waits
        return flags * 100_000 + self.high_points

    @classmethod
    def from_limit(cls, limit: int) -> "ScoreRule | None":
        """Unpack the fraud score settings from the integer in which the ledger stores them.

        Returns None if scoring is turned off (`SCORES_OFF`) or the value is invalid.
        """
        upper_digits, points = divmod(limit, 100_000)
        within_ms, flag_digits = divmod(upper_digits, 100)
        hold_unscored, hold_high = divmod(flag_digits, 10)
        has_invalid_flag = hold_unscored > 1 or hold_high > 1
        if points > SCORE_MAX or has_invalid_flag or within_ms > SCORE_WITHIN_MS_MAX:
            return None
        return cls(points, bool(hold_high), bool(hold_unscored), within_ms)


class TierRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The state record of who last changed an account's customer verification level (tier).

    Its key is `tier/` ‖ account. It exists only after a tier change. The effective tier is in the
    account's own record.
    """

    format: Literal[1]
    tier: Annotated[int, Meta(ge=0, le=3)]
    height: Height
    account: Account
    id: Id


class RoleRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """Records which account holds a governance role. Its state key is `role/` ‖ role name."""

    format: Literal[1]
    holder: Bytes20
    after_ms: TimeMs
    """For the successor role, how long the governor must be inactive before a takeover. For an
    attester's role that a key recovery vacated, the time of the recovery. Otherwise 0.
    """
    height: Height
    account: Account
    id: Id


def required_limits_endorser(
    role: RoleRecord | None, outgoing: RoleRecord | None, time_ms: int
) -> bytes | None:
    """Return the account that must endorse a change of limits at a block time, or None.

    `role` and `outgoing` are the records of `LIMIT_AUTHOR` and `OUTGOING_AUTHOR`. The result is
    `NO_ACCOUNT` while limits cannot change.
    """
    if outgoing is not None and time_ms < outgoing.after_ms:
        return outgoing.holder
    return None if role is None or role.holder == NO_ACCOUNT else role.holder


class AppointmentRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The state record of the reviewers that a bank has appointed to release or deny held payments.

    Its key is `appointed/` ‖ bank id (u32).
    """

    format: Literal[1]
    deciders: Annotated[tuple[Bytes20, ...], Meta(max_length=bounds.DECIDERS_MAX)]
    two_above: Annotated[tuple[TwoAbove, ...], Meta(max_length=bounds.ASSETS_MAX)]
    height: Height
    account: Account
    id: Id

    def requires_dual_approval(self, asset: str, amount_minor: int) -> bool:
        """Return whether releasing a payment of this asset and amount requires dual approval."""
        thresholds = {threshold.asset: threshold.amount_minor for threshold in self.two_above}
        return bool(thresholds) and amount_minor > thresholds.get(asset, 0)


class KeysRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A state record of public keys, from level 7. See `tallystick.contracts.key_history`.

    `authority-keys` has the freeze authority's keys at its assignment. `former-keys/` ‖ account has
    the keys that an account had from its bank before it replaced them itself.
    """

    format: Literal[1]
    keys: Annotated[tuple[KeyBytes, ...], Meta(max_length=bounds.SIGNATURES_MAX)]


class KeyOrigin(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """Who vouches for an account's keys, from level 8. Its key is `key-origin/` ‖ account."""

    format: Literal[1] = 1
    replaced_by_bank_ms: TimeMs = 0
    """When the bank's root account last replaced them, or 0."""
    one_person_until_ms: TimeMs = 0
    """Until this block time, several of the keys count as one person."""
    same_as_root_until_ms: TimeMs = 0
    """Until this block time, the account approves as the same person as its bank's root account."""


class FormerThresholds(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The dual approval thresholds that one person has weakened, which apply until `until_ms`.

    Its key is `former-thresholds/` ‖ bank id (u32). An unlisted asset always needs two reviewers.
    """

    format: Literal[1]
    two_above: Annotated[tuple[TwoAbove, ...], Meta(max_length=bounds.ASSETS_MAX)]
    until_ms: TimeMs


class AssetsRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The `assets` record, which lists the codes of the assets added since genesis, sorted."""

    format: Literal[1]
    codes: Annotated[tuple[AssetCode, ...], Meta(max_length=bounds.ASSETS_MAX)]


class GovernorActivityRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The state record of when the governor (the network's administrator account) was last active.

    Its key is `life`, and the time is a block time.
    """

    format: Literal[1]
    time_ms: TimeMs


GENESIS_LIMITS: Final = Codec(GenesisLimits, bytes_max=65_536)
LIMITS: Final = Codec(LimitsRecord, bytes_max=131_072)
"""The codec for the `rules` record. An entry has at most 110 bytes."""
TIER: Final = Codec(TierRecord, bytes_max=128)
ROLE: Final = Codec(RoleRecord, bytes_max=128)
APPOINTMENT: Final = Codec(AppointmentRecord, bytes_max=4_096)
KEYS: Final = Codec(KeysRecord, bytes_max=1_024)
KEY_ORIGIN_RECORD: Final = Codec(KeyOrigin, bytes_max=32)
FORMER_THRESHOLDS_RECORD: Final = Codec(FormerThresholds, bytes_max=2_048)
ASSETS: Final = Codec(AssetsRecord, bytes_max=1_024)
GOVERNOR_ACTIVITY: Final = Codec(GovernorActivityRecord, bytes_max=16)


def tier_key(account: bytes) -> bytes:
    return TIER_KEY + account


def former_keys_key(account: bytes) -> bytes:
    return FORMER_KEYS + account


def role_key(role: str) -> bytes:
    return b"role/" + role.encode("ascii")


def appointment_key(participant: int) -> bytes:
    """Return the state key of a bank's reviewer appointment."""
    return APPOINTED_KEY + participant.to_bytes(4, "big")


def decode_limits(record: bytes | None) -> tuple[Limit, ...]:
    """Decode the state record that lists all AML limits, in either of its two formats.

    A missing record (None) gives no limits. Invalid bytes raise `Refused`.
    """
    if record is None:
        return ()
    if record[1:2] == b"\x02":
        return LIMITS.decode(record).entries
    return tuple(Limit(*_limit_fields(entry)) for entry in GENESIS_LIMITS.decode(record).entries)


def _limit_fields(entry: GenesisLimit) -> tuple[int, int, int, str, int, int]:
    return entry.rule, entry.version, entry.from_height, entry.asset, entry.tier, entry.limit_minor


def latest_limits(limits: Iterable[Limit]) -> dict[tuple[int, str, int], Limit]:
    """Return the newest version of each AML limit, even if it is not yet in force.

    The result is keyed by (rule, asset, tier).
    """
    return {
        (limit.rule, limit.asset, limit.tier): limit
        for limit in sorted(limits, key=lambda limit: limit.version)
    }


def limits_in_force(limits: Iterable[Limit], height: int) -> tuple[Limit, ...]:
    """Return the limits in force at `height`: the newest activated version of each."""
    return tuple(latest_limits(limit for limit in limits if limit.from_height <= height).values())


def apply_limit_changes(
    limits: Iterable[Limit], change: Change | ChangePolicy, height: int
) -> tuple[Limit, ...]:
    """Return the AML limits that result from applying a governance transaction at block `height`.

    They are sorted as in the state record. Versions that can never be in force again are dropped.
    """
    limits = tuple(limits)
    current_limits = latest_limits(limits)
    new_limits = []
    for update in change.limits:
        previous_limit = current_limits.get((update.rule, update.asset, update.tier))
        version = 1 if previous_limit is None else previous_limit.version + 1
        from_height = max(update.from_height, height + 1)
        new_limits.append(
            Limit(
                rule=update.rule,
                version=version,
                from_height=from_height,
                asset=update.asset,
                tier=update.tier,
                limit_minor=update.limit_minor,
                account=change.account,
                id=change.id,
            )
        )
    newest_first = sorted((*limits, *new_limits), key=_limit_sort_key, reverse=True)
    retained_limits = list(_drop_superseded_limits(newest_first, height + 1))
    return tuple(reversed(retained_limits))


def _limit_sort_key(limit: Limit) -> tuple[int, str, int, int]:
    return limit.rule, limit.asset, limit.tier, limit.version


def _drop_superseded_limits(limits: Iterable[Limit], next_height: int) -> Iterator[Limit]:
    """Yield the AML limit versions that apply to the next block or a later one, dropping the rest.

    The input must list the newest version of each limit first.
    """
    current_key, earliest_height = None, 0
    for limit in limits:
        start_height = max(limit.from_height, next_height)
        if (limit.rule, limit.asset, limit.tier) != current_key or start_height < earliest_height:
            yield limit
            current_key, earliest_height = (limit.rule, limit.asset, limit.tier), start_height


def setting_digest(value: Limit | TierRecord | RoleRecord | AppointmentRecord | None) -> bytes:
    """Return the 32-byte digest of a setting's current value, or zeros if the setting has none.

    A transaction must include this digest to replace the value, as in a compare-and-swap.
    """
    if value is None:
        return ZERO
    return _REPLACES.hash(_CODECS[type(value)].encode(value))


def role_keys_digest(replaces: bytes, keys: Iterable[bytes], threshold: int) -> bytes:
    """Return the `NewRole.replaces` that also names the new holder's keys, from level 8.

    `replaces` is the `setting_digest` of the role's current record.
    """
    return _ROLE_KEYS.hash(replaces + bytes([threshold]) + b"".join(sorted(keys)))


_CODECS: Final[dict[type, Codec[Any]]] = {
    Limit: Codec(Limit, bytes_max=128),
    TierRecord: TIER,
    RoleRecord: ROLE,
    AppointmentRecord: APPOINTMENT,
}
