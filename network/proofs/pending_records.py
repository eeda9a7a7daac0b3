"""State records of pending instructions, of deals, and of the index that expires them.

`tallystick.contracts.pending` and `tallystick.contracts.expiry_index` maintain them.
"""

from collections.abc import Iterable
from enum import IntEnum
from typing import Annotated, Final, Literal, NamedTuple

from msgspec import Meta, Struct
from msgspec.structs import astuple

from tallystick.network.proofs.hold_records import DuePosition, FirstApproval
from tallystick.network.wire import bounds
from tallystick.network.wire.blocks import U64
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.transactions import (
    Amount,
    AssetCode,
    Bytes16,
    Bytes20,
    Bytes32,
    Height,
    Instruction,
    TimeMs,
)

PENDING: Final = b"pending/"
APPROVAL: Final = b"approval/"
APPROVAL_SEEDS: Final = b"approval-seeds/"
PAUSE: Final = b"pause/"
DEAL: Final = b"deal/"
DUE: Final = b"due/"
BANK_DUE: Final = DUE + b"bank/"
DUE_MARK_KEY: Final = b"due"

_DEAL: Final = Tag(b"tallystick/deal")
_TERMS: Final = Tag(b"tallystick/deal-terms")


class PendingState(IntEnum):
    """What an instruction is waiting for."""

    ENDED = 0
    """Nothing. The record only keeps the instruction's id in use."""
    REVIEW = 1
    CAPTURE = 2
    COUNTERPARTY = 3
    QUEUED = 4


class PendingRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """An instruction that is pending or has recently ended.

    An instruction can be pending for longer than its id is normally reserved. No transaction of the
    account can use the id while this record is in force, so a late retry cannot pay again.
    """

    format: Literal[1]
    state: Annotated[int, Meta(ge=0, le=4)]
    """A `PendingState` value."""
    digest: Bytes32
    reserved: Annotated[tuple[tuple[AssetCode, Amount], ...], Meta(max_length=bounds.LEGS_MAX)]
    """The minor units taken from the payer's balance, by asset."""
    instruction: Annotated[bytes, Meta(max_length=bounds.TRANSACTION_BYTES_MAX)]
    """The encoded instruction. Empty once it has ended."""
    until_ms: TimeMs
    """The instruction's deadline or, once it has ended, the last time at which its id is in use."""
    due: DuePosition
    height: Height
    """The block of the instruction's latest outcome."""
    capturer: Bytes20
    reason: Annotated[int, Meta(ge=0, lt=65536)]
    """The reason of the latest outcome, or 0 if the instruction settled."""


class ApprovalRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The first of two approvals of a held instruction.

    It is separate from the `PendingRecord`, which the payer can read.
    """

    format: Literal[1]
    approval: FirstApproval


class PauseRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """Whether a sanctions hit has paused a pending payment. The payer cannot read it."""

    format: Literal[1]
    is_paused: bool
    releases: bool
    """Whether the payment is held only for a possible match. Level 8 reads its terms instead."""
    action_until_ms: TimeMs
    """The deadline of the latest `PauseAction`. One with an earlier deadline is rejected."""


class ApprovalSeeds(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The seeds in the keys of an account's first approvals, oldest first.

    The record exists only if payments were pending when the account's seed was last replaced. New
    approvals use the last seed in the list.
    """

    format: Literal[1]
    seeds: Annotated[tuple[Bytes16, ...], Meta(min_length=2, max_length=bounds.APPROVAL_SEEDS_MAX)]


class DealRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A deal that one side has committed to, or that has recently settled."""

    format: Literal[1]
    terms: Bytes32
    account: Bytes20
    id: Bytes32
    """With `account`, the instruction of the side that committed first."""
    settled_until_ms: TimeMs = 0
    """Once the deal has settled, the last time at which its name is in use. Until then, 0."""
    due: DuePosition = (0, 0)


class BankCursor(NamedTuple):
    """The next position in a bank's slots that the sweep reads."""

    bank: U64
    slot_ms: TimeMs
    number: U64


class DueMark(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The expiry index's cursor. The record exists only while the index has entries."""

    format: Literal[1]
    slot_ms: TimeMs
    number: U64
    entries: U64
    overdue_banks: tuple[BankCursor, ...] = ()
    """The banks that may have overdue entries, next turn first. Left out of the record if empty."""

    def encode(self) -> bytes:
        """Return the record, in the format of level 4 unless a bank has overdue entries."""
        return DUE_MARK.encode(self if self.overdue_banks else astuple(self)[:-1])


class DueSlot(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The header of one time slot of the expiry index."""

    format: Literal[1]
    next_number: U64
    entries: U64


class BankSlot(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The header of one bank's time slot, from level 7."""

    format: Literal[2]
    next_number: U64
    entries: U64
    shared_number: U64 | None
    """The slot's entry in the shared index, or None once the bank has a cursor for it."""


class CountedRings(NamedTuple):
    """The rings that counted a payment in one asset, as `Counter.ring_bits`."""

    account: U64
    customer: U64 | None
    """None if the account had no customer."""


class LimitUsage(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """Where a pending payment counts towards its payer's limits."""

    time_ms: TimeMs
    rings: Annotated[tuple[CountedRings, ...], Meta(max_length=bounds.LEGS_MAX)]
    """One entry for each asset that the payer pays, sorted by asset code."""


class DueEntry(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """An entry in a bank's time slot."""

    format: Literal[2]
    key: bytes
    """The key of the record that is due."""
    usage: LimitUsage | None


PENDING_RECORD: Final = Codec(PendingRecord, bytes_max=bounds.TRANSACTION_BYTES_MAX + 2_048)
APPROVAL_RECORD: Final = Codec(ApprovalRecord, bytes_max=1_024)
APPROVAL_SEEDS_RECORD: Final = Codec(ApprovalSeeds, bytes_max=256)
PAUSE_RECORD: Final = Codec(PauseRecord, bytes_max=32)
DEAL_RECORD: Final = Codec(DealRecord, bytes_max=160)
DUE_MARK: Final = Codec(DueMark, bytes_max=32 + 24 * bounds.PARTICIPANTS_MAX)
DUE_SLOT: Final = Codec(DueSlot, bytes_max=32)
BANK_SLOT: Final = Codec(BankSlot, bytes_max=32)
DUE_ENTRY: Final = Codec(DueEntry, bytes_max=256)


def pending_key(bank: int, account: bytes, id_: bytes) -> bytes:
    """Return the state key of a pending instruction, given its payer's bank, payer and id."""
    return PENDING + bank.to_bytes(4, "big") + account + id_


def parse_bank_from_key(key: bytes) -> int:
    """Return the bank of a held payment, a pending instruction or a bank's slot, given its key."""
    return int.from_bytes(key.removeprefix(DUE).partition(b"/")[2][:4], "big")


def approval_key(digest: bytes, seed: bytes) -> bytes:
    """Return the state key of an instruction's first approval, given the payer's secret seed.

    The seed keeps a proof of a neighbouring record from revealing that the approval exists.
    """
    return APPROVAL + digest + seed


def pause_key(digest: bytes, seed: bytes) -> bytes:
    """Return the state key of a `PauseRecord`, which the payer's seed hides like an approval."""
    return PAUSE + digest + seed


def approval_seeds_key(account: bytes, seed: bytes) -> bytes:
    """Return the state key of an account's `ApprovalSeeds`, given its id and its current seed."""
    return APPROVAL_SEEDS + account + seed


def deal_key(instruction: Instruction) -> bytes:
    """Return the state key of a deal, which depends only on its name and its two debtors."""
    return named_deal_key(instruction.request, [leg.debtor for leg in instruction.legs])


def named_deal_key(request: bytes, debtors: Iterable[bytes]) -> bytes:
    """Return the state key of a deal, given the hash of its name and its debtors in any order."""
    return DEAL + _DEAL.hash(request + b"".join(sorted(set(debtors))))


def terms_digest(instruction: Instruction) -> bytes:
    """Return the digest of what both sides of a deal must agree on: its legs and its deadline."""
    return _TERMS.hash(DEAL_RECORD.encode((instruction.legs, instruction.settle_by_ms)))


def due_slot_key(slot_ms: int) -> bytes:
    """Return the state key of a time slot's header."""
    return DUE + slot_ms.to_bytes(8, "big")


def due_entry_key(position: DuePosition) -> bytes:
    """Return the state key of an index entry. Its value is the key of the record that is due."""
    return due_slot_key(position[0]) + position[1].to_bytes(8, "big")


def bank_slot_key(bank: int, slot_ms: int) -> bytes:
    """Return the state key of the header of a bank's time slot."""
    return BANK_DUE + bank.to_bytes(4, "big") + slot_ms.to_bytes(8, "big")


def bank_entry_key(bank: int, position: DuePosition) -> bytes:
    """Return the state key of a `DueEntry`."""
    return bank_slot_key(bank, position[0]) + position[1].to_bytes(8, "big")
