"""State records of protocol level 4: limit rows, customers, restrictions and counters.

An account's record cannot change its format, so its controls are in a second record. That record's
key includes the account's secret seed. A state proof of a neighbouring record therefore reveals
neither whether it exists nor what it contains. Only the account's bank and supervisors may read it.

`tallystick.contracts.aml.controls` applies these records to payments.
"""

from enum import IntEnum
from typing import Annotated, Final, Literal

from msgspec import Meta, Struct

from tallystick.network.proofs.governance_records import Account, Id
from tallystick.network.wire import bounds
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.digest import ZERO, Tag
from tallystick.network.wire.transactions import (
    NO_ACCOUNT,
    AssetCode,
    Bytes20,
    Bytes32,
    Height,
    TimeMs,
)
from tallystick.network.wire.transactions.controls import (
    LimitRows,
    OptionalAsset,
    Quantity,
    RestrictionFlags,
)

CONTROLS: Final = b"controls/"
CUSTOMER: Final = b"customer/"
NETWORK_LIMITS: Final = b"limits/"
BANK_LIMITS: Final = b"bank-limits/"
BANK_ROLE: Final = b"bank-role/"
BLOCKED_TOTALS: Final = b"blocked-totals/"
"""+ an account and its seed → `BlockedTotals`."""
BLOCKED_AMOUNT: Final = b"blocked-amount/"
"""+ an account and the salted hash of a reference → `BlockedAmountRecord`."""
CONTROLS_FROM_KEY: Final = b"controls-from"
"""The key of the record that holds the height of the first block at level 4."""

_BLOCK_KEY: Final = Tag(b"tallystick/blocked-amount")
_SET: Final = Tag(b"tallystick/limit-set")
RECORD_RESTRICTIONS_MAX: Final = (
    bounds.RESTRICTIONS_MAX + bounds.POOLED_RESTRICTIONS_MAX + 1 + bounds.ASSETS_MAX + 1
)
"""The authority's and the bank's shares, the bank's plain restriction, an overflow block or a
total per asset, and a flag that a reviewer has added under the overflow blocks' reference. Released
clients decode no more.
"""


class StoredLimitSet(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The AML rules for one asset and one tier or account, and the change that set them.

    The ledger retains a limit set even after all its rules are removed, so that outdated changes
    are still rejected as stale.
    """

    rows: LimitRows
    height: Height
    time_ms: TimeMs
    account: Account
    id: Id


class PolicyRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The limit sets of the network or of one bank for one asset, indexed by tier."""

    format: Literal[1]
    tiers: Annotated[tuple[StoredLimitSet | None, ...], Meta(min_length=4, max_length=4)]


NO_POLICY: Final = PolicyRecord(1, (None,) * 4)


class Restriction(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """One restriction on an account or customer; see `Restrict`."""

    by_authority: bool
    reference: Bytes32
    flags: RestrictionFlags
    asset: OptionalAsset
    amount_minor: Quantity
    height: Height
    account: Account
    """The account that last changed the restriction. Empty if a screening hit created it."""
    creditor: Account = b""
    """For a screening hit, the payee of the rejected payment."""

    @property
    def is_total(self) -> bool:
        """Whether this adds up an asset's separately stored blocks. It cannot be lifted itself."""
        return self.account == NO_ACCOUNT


class BlockedAmountRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """From level 10, the blocks under one reference that are not in the controls record."""

    format: Literal[1]
    restrictions: Annotated[
        tuple[Restriction, ...], Meta(min_length=1, max_length=bounds.ASSETS_MAX)
    ]


class BlockedTotals(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The number and the sums of an account's separately stored blocks, while it has any."""

    format: Literal[1]
    salt: Bytes32
    """Hides their keys, or a payer could detect that its payment is blocked."""
    count: Quantity
    amounts: Annotated[tuple[tuple[AssetCode, int], ...], Meta(max_length=bounds.ASSETS_MAX)]
    """Sorted by asset. With an overflow block, a sum can be twice the largest `Quantity`."""


class Flow(IntEnum):
    """The payments that a counter adds up."""

    SENT = 0
    """Outgoing payments that passed their limits, whether settled, reserved or queued."""
    RECEIVED = 1
    HELD = 2
    """Outgoing payments that were held for review, whatever became of them."""
    DEFERRED = 3
    """The reserved or queued part of SENT, which the account's own 24-hour total leaves out."""


_Column = Annotated[tuple[Quantity, ...], Meta(max_length=32)]


class Ring(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """Totals in buckets of equal length. The lists have one entry per used bucket, oldest first."""

    since_ms: TimeMs
    """When the ring started. It does not include earlier payments."""
    indexes: _Column
    """Each bucket's block time, divided by the bucket length."""
    amounts_minor: _Column
    payments: _Column


class Counter(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """The recent totals of one flow of one asset."""

    slot: TimeMs
    """The block time of the last update, divided by five minutes."""
    amount_minor: Quantity
    payments: Quantity
    """With `amount_minor`, the payments in `slot` that are not in the rings yet."""
    earlier: Annotated[tuple[Quantity, ...], Meta(min_length=8, max_length=8)]
    """The rings' minor units and payments in the hour, day, week and month that end with `slot`."""
    ring_bits: Annotated[int, Meta(ge=1, le=7)]
    """Bit n is set if ring n has started."""
    rings: tuple[Ring | None, Ring | None, Ring | None]
    """The rings with buckets of five minutes, one hour and one day."""


_Counters = Annotated[tuple[Counter | None, ...], Meta(min_length=4, max_length=4)]
_Amounts = Annotated[tuple[tuple[AssetCode, Quantity], ...], Meta(max_length=bounds.ASSETS_MAX)]


class IncomingFinding(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A record that an AML rule reported or rejected an incoming payment.

    The finding is stored with the payee's account, because findings in a receipt are visible to the
    payer's bank.
    """

    height: Height
    payment: Bytes32
    asset: AssetCode
    rule: Annotated[int, Meta(ge=1, le=999)]
    outcome: Annotated[int, Meta(ge=1, le=3)]
    window_s: Annotated[int, Meta(ge=0, lt=2**32)]
    observed: Quantity
    threshold: Quantity


class ControlsRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The compliance controls on an account or customer.

    The ledger does not store an empty `ControlsRecord`.
    """

    format: Literal[1] = 1
    customer: Annotated[bytes, Meta(max_length=32)] = b""
    """For an account, the pseudonym of its customer, if it has one."""
    members: Annotated[tuple[Bytes20, ...], Meta(max_length=bounds.CUSTOMER_ACCOUNTS_MAX)] = ()
    """For a customer, its accounts in the order of linking."""
    restrictions: Annotated[tuple[Restriction, ...], Meta(max_length=RECORD_RESTRICTIONS_MAX)] = ()
    limits: Annotated[
        tuple[tuple[AssetCode, StoredLimitSet], ...], Meta(max_length=bounds.ASSETS_MAX)
    ] = ()
    """The account's own limit sets, sorted by asset."""
    counters: Annotated[
        tuple[tuple[AssetCode, _Counters], ...], Meta(max_length=bounds.ASSETS_MAX)
    ] = ()
    """Each asset's counters, indexed by `Flow`. Sorted by asset."""
    reserved: _Amounts = ()
    """The funds of the account's pending payments, sorted by asset. Payments that were held before
    the network had limit rows are not included.
    """
    incoming: Annotated[
        tuple[IncomingFinding, ...], Meta(max_length=bounds.INCOMING_FINDINGS_MAX)
    ] = ()
    """The latest findings on incoming payments, oldest first."""
    incoming_total: Quantity = 0
    """The total number of findings on incoming payments, including any that are no longer listed.
    """
    holdings: _Amounts = ()
    """For a customer, the balances and `reserved` funds of all its accounts, sorted by asset."""


class ControlsFrom(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The `controls-from` record."""

    format: Literal[1]
    height: Height


POLICY_RECORD: Final = Codec(PolicyRecord, bytes_max=2_048)
CONTROLS_RECORD: Final = Codec(ControlsRecord, bytes_max=bounds.STATE_ROW_BYTES_MAX // 4)
BLOCKED_AMOUNT_RECORD: Final = Codec(BlockedAmountRecord, bytes_max=16_384)
BLOCKED_TOTALS_RECORD: Final = Codec(BlockedTotals, bytes_max=2_048)
CONTROLS_FROM: Final = Codec(ControlsFrom, bytes_max=16)


def controls_key(account: bytes, seed: bytes) -> bytes:
    """Return the state key of an account's controls, given the account's id and seed."""
    return CONTROLS + account + seed


def blocked_amount_key(account: bytes, salt: bytes, reference: bytes) -> bytes:
    return BLOCKED_AMOUNT + account + _BLOCK_KEY.hash(salt + reference)


def parse_blocked_account(key: bytes) -> bytes:
    """Return the account in the key of a `BlockedAmountRecord`."""
    return key.removeprefix(BLOCKED_AMOUNT)[:20]


def customer_key(bank: int, customer: bytes) -> bytes:
    return CUSTOMER + bank.to_bytes(4, "big") + customer


def policy_key(bank: int | None, asset: str) -> bytes:
    """Return the state key of a bank's limit sets for an asset, or the network's for None."""
    owner = NETWORK_LIMITS if bank is None else BANK_LIMITS + bank.to_bytes(4, "big")
    return owner + asset.encode("ascii")


def bank_role_key(bank: int, role: str) -> bytes:
    """Return the state key of a bank's role. Its value is a `RoleRecord`."""
    return BANK_ROLE + bank.to_bytes(4, "big") + role.encode("ascii")


def decode_limit_sets(key: bytes, value: bytes) -> tuple[StoredLimitSet, ...]:
    """Return the limit sets in a policy record or in an account's controls record."""
    if key.startswith(CONTROLS):
        return tuple(stored for _, stored in CONTROLS_RECORD.decode_trusted(value).limits)
    return tuple(
        limit_set
        for limit_set in POLICY_RECORD.decode_trusted(value).tiers
        if limit_set is not None
    )


def limit_set_digest(stored: StoredLimitSet | None) -> bytes:
    """Return the value that `LimitSet.replaces` must have to replace `stored`."""
    return ZERO if stored is None else _SET.hash(POLICY_RECORD.encode(stored))
