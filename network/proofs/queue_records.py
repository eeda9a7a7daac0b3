"""State records of the banks' payment queues and of the netting schedule.

`tallystick.contracts.queues` maintains them. Each record exists only while payments are queued.
"""

from typing import Annotated, Final, Literal

from msgspec import Meta, Struct

from tallystick.network.wire import bounds
from tallystick.network.wire.blocks import U64
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.transactions import Amount, AssetCode, Bytes20, Bytes32, Height, TimeMs
from tallystick.network.wire.transactions.queues import BusinessDate

QUEUE: Final = b"queue/"
NETTING: Final = b"netting/"
QUEUED_ASSETS_KEY: Final = b"queues"

NEVER_MS: Final = bounds.TIME_MS_MAX
TURNS_MODULUS: Final = 2**16


class QueueEntry(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """What netting needs to know about a queued payment. Its pending record has the rest."""

    debtor: Bytes20
    id: Bytes32
    creditor: Bytes20
    amount_minor: Amount
    priority: Annotated[int, Meta(ge=0, le=2)]
    """The current `Priority`, which can differ from the one that was signed."""
    from_ms: TimeMs
    """The time at which it was queued, or its earliest time if that is later."""
    settle_by_ms: TimeMs
    keys: Annotated[bytes, Meta(min_length=8, max_length=8)]
    """A fingerprint of the debtor's keys when the payment's signatures were last checked."""


class QueueRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """One bank's queue in one asset, front first: urgent, then high, then normal payments."""

    format: Literal[1]
    entries: Annotated[tuple[QueueEntry, ...], Meta(max_length=bounds.QUEUE_PAYMENTS_MAX)]


class QueuedDebtor(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """A summary of one account's queued payments, so that most blocks read no queue."""

    bank: Annotated[int, Meta(ge=0, lt=2**32)]
    account: Bytes20
    payments: Annotated[int, Meta(ge=1, le=bounds.QUEUE_PAYMENTS_MAX)]
    oldest_ms: TimeMs
    """The lowest `from_ms`."""
    wake_ms: TimeMs
    """The next time at which one of the payments becomes due or overdue."""


class NettingRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The accounts that have queued payments in one asset, and the schedule of its next pass."""

    format: Literal[1]
    debtors: tuple[QueuedDebtor, ...]
    """Sorted by bank and account."""
    closed_ms: TimeMs
    """The latest close of a business day whose last netting is over, or 0."""
    is_due: bool = True
    """Whether another pass may settle something."""
    not_before_ms: TimeMs = 0
    next_bank: U64 = 0
    """The bank with which the next pass starts, if one pass cannot read all queues."""
    round: U64 = 0
    """How often the passes have gone through all banks."""
    quiet_rounds: U64 = 0
    """The rounds since a balance or queue last changed."""


class QueuedDebtor2(QueuedDebtor, frozen=True):
    """From level 7, the summary also has the account's place in the rotation."""

    has_ordered: bool = True
    """Whether it may have urgent or high payments. If not, plain payments need not read them."""
    last_pass: U64 = 0
    """The number of the pass that gave the account its latest turn."""
    turns: Annotated[int, Meta(ge=0, lt=TURNS_MODULUS)] = 0
    window: U64 = 0
    """Which other banks its next turn reads, if one pass cannot read all that it depends on."""
    turns_left: U64 | None = None
    """The turns until the account is known to be stuck, or None if it had none since a change."""


class NettingRecord2(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The form of `NettingRecord` from level 7. The fields that both have mean the same."""

    format: Literal[2]
    debtors: tuple[QueuedDebtor2, ...]
    closed_ms: TimeMs
    not_before_ms: TimeMs
    closing_ms: TimeMs = 0
    """The latest close whose last netting has begun."""
    passes: U64 = 0
    shortened_days: tuple[tuple[BusinessDate, Height], ...] = ()
    """The days that were added or shortened while payments were queued, and at which height."""


class QueuedAssets(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The assets in which payments are queued, in ascending order."""

    format: Literal[1]
    assets: Annotated[tuple[AssetCode, ...], Meta(max_length=bounds.ASSETS_MAX)]


QUEUE_RECORD: Final = Codec(QueueRecord, bytes_max=128 * bounds.QUEUE_PAYMENTS_MAX)
NETTING_RECORD: Final = Codec(NettingRecord, bytes_max=bounds.STATE_ROW_BYTES_MAX // 2)
_NETTING_RECORD_2: Final = Codec(NettingRecord2, NETTING_RECORD.bytes_max)
QUEUED_ASSETS: Final = Codec(QueuedAssets, bytes_max=1_024)


def netting_codec(value: bytes) -> Codec[NettingRecord] | Codec[NettingRecord2]:
    """Return the codec for an encoded netting schedule, in either format."""
    return _NETTING_RECORD_2 if value[1:2] == b"\x02" else NETTING_RECORD


def queue_key(bank: int, asset: str) -> bytes:
    return QUEUE + bank.to_bytes(4, "big") + asset.encode("ascii")


def netting_key(asset: str) -> bytes:
    """Return the state key of an asset's netting schedule."""
    return NETTING + asset.encode("ascii")
