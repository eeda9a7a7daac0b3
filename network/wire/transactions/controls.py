"""The transaction types of protocol level 4: limit rows, customers, restrictions and seizures.

`tallystick.contracts.aml.measures` defines what each measure observes and which rows are valid.
"""

from enum import IntEnum, IntFlag
from typing import Annotated, Final, NamedTuple

from msgspec import Meta, Struct

from tallystick.network.wire import bounds
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions.envelope import (
    NO_ACCOUNT,
    Amount,
    AssetCode,
    Bytes20,
    Bytes32,
    Envelope,
    Witnesses,
    is_ascending,
)
from tallystick.network.wire.transactions.governance import (
    NewAsset,
    NewLimit,
    NewRole,
    NewTier,
    find_change_error,
)

Quantity = Annotated[int, Meta(ge=0, le=bounds.AMOUNT_MINOR_MAX)]
OptionalAsset = Annotated[
    str, Meta(max_length=bounds.ASSET_CODE_LENGTH_MAX, pattern=r"\A([A-Z][A-Z0-9]{2,})?\Z")
]
RestrictionFlags = Annotated[int, Meta(ge=0, lt=32)]


class Period(IntEnum):
    """The rolling period over which a limit row adds up payments."""

    PAYMENT = 0
    """Only the payment itself."""
    HOUR = 1
    DAY = 2
    WEEK = 3
    MONTH = 4
    """31 days."""


class LimitRow(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """One AML rule: the quantity to measure, its threshold, and the action when it is exceeded."""

    measure: Annotated[int, Meta(ge=1, lt=50)]
    period: Annotated[int, Meta(ge=0, le=4)]
    """A `Period` value."""
    per_customer: bool
    """Whether all accounts of the customer count together."""
    threshold: Quantity
    """The limit, in the unit of the measure."""
    action: Annotated[int, Meta(ge=1, le=3)]
    """The action to take: 1 to report, 2 to hold or 3 to reject the payment."""
    if_missing: Annotated[int, Meta(ge=0, le=3)] = 0
    """The action if the measure needs an attestation and there is none. 0 allows the payment."""
    wait_ms: Annotated[int, Meta(ge=0, le=bounds.ASSESSMENT_WAIT_MS_MAX)] = 0
    """How long a node waits for that attestation. This does not affect execution."""
    visible: bool = False
    """Whether this limit may be shown to the customer."""


LimitRows = Annotated[tuple[LimitRow, ...], Meta(max_length=bounds.LIMIT_ROWS_MAX)]


class LimitSet(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """A full replacement for the sender's AML rules for one asset and one tier or account."""

    asset: AssetCode
    tier: Annotated[int, Meta(ge=0, le=3)]
    """0 if the set is for an account."""
    holder: Bytes20
    """The account, or `NO_ACCOUNT` if the set is for a tier. Only a bank can set rows for an
    account.
    """
    rows: LimitRows
    replaces: Bytes32
    """The digest of the current set (`control_records.limit_set_digest`), or zeros if there is
    none.
    """


class ChangePolicy(Envelope, frozen=True, tag=14):
    """A transaction that atomically changes AML rules and anything that a `Change` can modify.

    The new AML rules (limit rows) take effect with the next transaction.
    """

    for_bank: bool
    """If true, the rows and roles apply to the sender's bank instead of the whole network."""
    limits: Annotated[tuple[NewLimit, ...], Meta(max_length=bounds.LIMITS_CHANGED_MAX)]
    tiers: Annotated[tuple[NewTier, ...], Meta(max_length=bounds.TIERS_CHANGED_MAX)]
    assets: Annotated[tuple[NewAsset, ...], Meta(max_length=bounds.ASSETS_ADDED_MAX)]
    roles: Annotated[tuple[NewRole, ...], Meta(max_length=bounds.ROLES_CHANGED_MAX)]
    limit_sets: Annotated[tuple[LimitSet, ...], Meta(max_length=bounds.LIMIT_SETS_CHANGED_MAX)]
    """The new limit sets, sorted by asset, tier and account."""
    witnesses: Witnesses = ()

    @property
    def is_public(self) -> bool:
        """Whether all banks may see the change. Bank policies and tier-only changes are private."""
        is_network_change = self.limits or self.assets or self.roles or self.limit_sets
        return not self.for_bank and bool(is_network_change or not self.tiers)

    @property
    def affected_accounts(self) -> tuple[bytes, ...]:
        return tuple(tier.holder for tier in self.tiers)

    def find_field_error(self) -> str | None:
        if error := find_change_error(self):
            return error
        keys = [
            (limit_set.asset, limit_set.tier, limit_set.holder) for limit_set in self.limit_sets
        ]
        if not is_ascending(keys):
            return "limit_sets must be unique and sorted by asset, tier and account"
        if self.for_bank and (self.limits or self.tiers or self.assets):
            return "a bank can change only its own limit rows and roles"
        if self.for_bank and not (self.limit_sets or self.roles):
            return "the bank's change has no limit rows and no roles"
        for limit_set in self.limit_sets:
            if limit_set.holder != NO_ACCOUNT and (limit_set.tier or not self.for_bank):
                return "only a bank can set limit rows for an account, and their tier must be 0"
        return None


class LinkCustomer(Envelope, frozen=True, tag=15):
    """A transaction in which a bank assigns some of its accounts to one customer."""

    customer: Bytes32
    """The customer's pseudonym, such as a keyed hash of the bank's customer number."""
    holders: Annotated[
        tuple[Bytes20, ...], Meta(min_length=1, max_length=bounds.CUSTOMER_ACCOUNTS_MAX)
    ]
    """The accounts, in ascending order."""
    witnesses: Witnesses = ()

    def find_field_error(self) -> str | None:
        if self.customer == ZERO:
            return "the customer's pseudonym must not be all zeros"
        if not is_ascending(self.holders):
            return "holders must be unique and sorted in ascending order"
        return None


class UnlinkCustomer(Envelope, frozen=True, tag=30):
    """A transaction with which two people remove an account from its customer, from level 9."""

    holder: Bytes20
    witnesses: Witnesses = ()


class RestrictionFlag(IntFlag):
    """What a restriction does to an account or customer."""

    REVIEW = 1
    """Every outgoing payment needs manual review."""
    NO_DEBITS = 2
    NO_CREDITS = 4
    CLOSED = 8
    """The account can neither send nor receive payments."""
    BLOCK_AMOUNT = 16
    """A given amount cannot be spent."""


class Restrict(Envelope, frozen=True, tag=16):
    """A transaction that adds or lifts a restriction, effective from the next transaction.

    A restriction is identified by `by_authority` and `reference`, so a bank cannot lift an order,
    and lifting one order leaves the others in force.
    """

    holder: Bytes20
    whole_customer: bool
    """Whether the restriction is on the customer that `holder` belongs to."""
    by_authority: bool
    """Whether the sender acts as the freeze authority, and not as the holder's bank."""
    reference: Bytes32
    """The hash of the legal order, the digest of a payment with a screening hit, or any value that
    the bank chooses, usually zeros.
    """
    add: RestrictionFlags
    lift: RestrictionFlags
    asset: OptionalAsset = ""
    amount_minor: Quantity = 0
    """With `asset`, the amount to block if `add` includes BLOCK_AMOUNT."""
    witnesses: Witnesses = ()

    @property
    def affected_accounts(self) -> tuple[bytes, ...]:
        return (self.holder,)

    def find_field_error(self) -> str | None:
        if error := _find_order_error(self):
            return error
        if self.add & self.lift or not self.add | self.lift:
            return (
                "a restriction must add or lift at least one flag, and cannot do both to one flag"
            )
        blocks_amount = bool(self.add & RestrictionFlag.BLOCK_AMOUNT)
        if (bool(self.asset), bool(self.amount_minor)) != (blocks_amount, blocks_amount):
            return "give an asset and an amount if, and only if, the restriction blocks an amount"
        if blocks_amount and self.whole_customer:
            return "an amount can be blocked on an account, but not on a customer"
        return None


class Seize(Envelope, frozen=True, tag=17):
    """A transaction that moves restricted money out of an account without its owner's consent.

    A seizure needs either two keys of the sending account or an endorsement by `cosigner`. Only the
    network's governor, the freeze authority and a root account acting at its own bank can seize
    funds without a cosigner. To act without a cosigner, the freeze authority must use keys that the
    governor has confirmed.
    """

    holder: Bytes20
    """The account that is debited."""
    creditor: Bytes20
    asset: AssetCode
    amount_minor: Amount
    by_authority: bool
    reference: Bytes32
    """Together with `by_authority`, identifies the restriction under which the money is seized."""
    cosigner: Bytes20 = NO_ACCOUNT
    witnesses: Witnesses = ()

    def find_field_error(self) -> str | None:
        return _find_order_error(self)


class PauseAction(IntEnum):
    """What an attestation with the subject PAUSE does to a pending payment."""

    PAUSE = 1
    RESUME = 2
    """Let it settle again. A payment that was held only for a possible match is released."""
    END = 3
    """Reject it as a reviewer's denial does."""


class Assessment(NamedTuple):
    """The results of a bank's off-ledger checks of one payment. None means not checked."""

    score: int | None = None
    """The fraud score in basis points."""
    screening_hit: bool | None = None
    monitoring_hold: bool | None = None
    """Whether one of the bank's monitoring rules asks for manual review."""

    @property
    def value(self) -> int:
        """The `Attest.value`: one 16-bit field per result, lowest first, which holds the result
        plus 1, or 0 for None.
        """
        return sum(
            (result + 1) << 16 * index for index, result in enumerate(self) if result is not None
        )

    @classmethod
    def from_value(cls, value: int) -> "Assessment":
        """Decode an `Attest.value`. Every value is valid."""
        score, hit, hold = value & 0xFFFF, value >> 16 & 0xFFFF, value >> 32 & 0xFFFF
        return cls(
            score - 1 if score else None, hit > 1 if hit else None, hold > 1 if hold else None
        )


NOT_ASSESSED: Final = Assessment()
POSSIBLE_MATCH: Final = 1 << 48
"""A flag in an assessment's value: no reviewer has confirmed its screening hit. From level 7, a
payment that can wait is then held instead of rejected. Earlier levels ignore the flag.
"""


def _find_order_error(transaction: Restrict | Seize) -> str | None:
    if transaction.by_authority and transaction.reference == ZERO:
        return "the freeze authority must give the hash of its order as the reference"
    return None
