"""The state records of member banks and of root key recovery, from protocol level 7.

The functions that apply a settled `ChangeBank` are here, so that the ledger and its readers derive
the same records. `tallystick.contracts.banks` and `key_recovery` decide whether a change settles.
"""

from collections.abc import Mapping
from enum import IntFlag
from functools import lru_cache
from typing import Annotated, Final, Literal

from msgspec import Meta, Struct, msgpack
from msgspec.structs import replace

from tallystick.network.wire import bounds
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.digest import ZERO, Tag
from tallystick.network.wire.membership import Name
from tallystick.network.wire.transactions import (
    NO_ACCOUNT,
    Bytes20,
    ChangeBank,
    Height,
    KeyBytes,
    TimeMs,
)
from tallystick.network.wire.transactions.banks import STATUS_ACTIONS, BankAction, BankId

BANKS_KEY: Final = b"banks"
RECOVERY_PREFIX: Final = b"recovery/"
DEPARTURE_PREFIX: Final = b"departure/"

RECOVERY_DELAY_MS: Final = 7 * 86_400_000
"""How long a bank has to object to proposed root keys, and how long a change of its endorser takes.
It is long enough to be noticed over a holiday.
"""
RECOVERY_WINDOW_MS: Final = 7 * 86_400_000
"""How long after the delay a recovery can be completed, so that no forgotten proposal is usable."""

_BANK_ENTRY: Final = Tag(b"tallystick/bank-entry")
_ASSET_TERMS: Final = Tag(b"tallystick/asset-terms")


class BankFlag(IntFlag):
    """The restrictions on a bank and all of its accounts. An active bank has none."""

    SUSPENDED = 1
    """No account can pay, except by the capture of an earlier authorization."""
    LEAVING = 2
    """No account can receive funds."""
    LEFT = 4
    """No account can pay, receive or change anything, permanently. It replaces the other flags."""


class BankEntry(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A member bank's name and status."""

    id: BankId
    name: Name
    flags: Annotated[int, Meta(ge=0, le=4)] = 0
    """A combination of `BankFlag` values."""
    height: Height = 0
    """The block that last changed the entry, or 0 for a founder whose status never changed."""
    admitted_height: Height = 0
    """The block that admitted the bank, or 0 for a founder."""
    seed: Annotated[bytes, Meta(max_length=16)] = b""
    """An admitted bank's first root seed, which is public. It shows whether it was replaced."""

    @property
    def status(self) -> Literal["active", "suspended", "leaving", "left"]:
        """The status in one word. A bank that is both suspended and leaving is "suspended"."""
        if self.flags & BankFlag.LEFT:
            return "left"
        if self.flags & BankFlag.SUSPENDED:
            return "suspended"
        return "leaving" if self.flags else "active"


class BanksRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The `banks` record: the admitted banks and the founders whose status ever changed, by id."""

    format: Literal[1]
    entries: Annotated[tuple[BankEntry, ...], Meta(max_length=bounds.PARTICIPANTS_MAX)]


class KeyProposal(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The root keys that the network's governor has proposed for a bank."""

    keys: Annotated[tuple[KeyBytes, ...], Meta(min_length=1, max_length=bounds.SIGNATURES_MAX)]
    threshold: Annotated[int, Meta(ge=1, le=bounds.SIGNATURES_MAX)]
    not_before_ms: TimeMs
    is_endorsed: bool = False

    @property
    def expires_ms(self) -> int:
        """The block time from which the recovery can no longer be completed."""
        return self.not_before_ms + RECOVERY_WINDOW_MS


class Endorser(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A bank's appointment of the account that can override its objection."""

    account: Bytes20
    """`NO_ACCOUNT` if the appointment removes the endorser."""
    appointed_ms: TimeMs

    @property
    def replaces_from_ms(self) -> int:
        """The block time from which this appointment replaces an earlier endorser."""
        return self.appointed_ms + RECOVERY_DELAY_MS


class RecoveryRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The state of a bank's root key recovery. Its key is `recovery/` ‖ bank id (u32)."""

    format: Literal[1]
    proposal: KeyProposal | None = None
    """The latest proposal, which may have expired."""
    has_objected: bool = False
    endorser: Endorser | None = None
    next_endorser: Endorser | None = None
    """Replaces `endorser` once `RECOVERY_DELAY_MS` has passed since its appointment."""
    recovered_ms: TimeMs = 0
    """When the last recovery was completed, or 0."""
    governed_ms: TimeMs = 0
    """When an account of this bank last gave up or lost the governor role, or 0."""

    def get_open_proposal(self, time_ms: int) -> KeyProposal | None:
        """Return the proposal, unless it has expired at this block time."""
        proposal = self.proposal
        return proposal if proposal is not None and time_ms < proposal.expires_ms else None

    def get_endorser(self, time_ms: int) -> Endorser | None:
        """Return the appointment in force at a block time, or None if the bank has no endorser."""
        endorser, successor = self.endorser, self.next_endorser
        if successor is not None and time_ms >= successor.replaces_from_ms:
            endorser = successor
        return None if endorser is None or endorser.account == NO_ACCOUNT else endorser

    def get_pending_endorser(self, time_ms: int) -> Endorser | None:
        """Return the appointment that will change or remove the endorser after a block time."""
        current, pending = self.endorser, self.next_endorser
        if current is None or pending is None or time_ms >= pending.replaces_from_ms:
            return None
        return None if pending.account == current.account else pending

    def with_keys_replaced(self, time_ms: int) -> "RecoveryRecord":
        """Return the record after the root account has replaced its own keys.

        That shows that the keys are not lost, so it counts as an objection to an open proposal.
        """
        return replace(self, has_objected=True) if self.get_open_proposal(time_ms) else self


class DepartureRecord(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """How many of a leaving bank's accounts are empty. Its key is `departure/` ‖ bank id (u32)."""

    format: Literal[1]
    next_serial: Height
    """The serial number of the first account that has not been seen without funds."""


BANKS: Final = Codec(BanksRecord, bytes_max=bounds.STATE_ROW_BYTES_MAX)
RECOVERY: Final = Codec(RecoveryRecord, bytes_max=1_024)
DEPARTURE: Final = Codec(DepartureRecord, bytes_max=16)


def recovery_key(bank: int) -> bytes:
    return RECOVERY_PREFIX + bank.to_bytes(4, "big")


def departure_key(bank: int) -> bytes:
    return DEPARTURE_PREFIX + bank.to_bytes(4, "big")


@lru_cache(maxsize=4)
def decode_banks(value: bytes | None) -> tuple[BankEntry, ...]:
    """Return the entries of the `banks` record, or none if it is missing. May raise `Refused`."""
    return () if value is None else BANKS.decode(value).entries


@lru_cache(maxsize=4)
def decode_bank_flags(value: bytes | None) -> Mapping[int, int]:
    """Return the flags of each bank that is not active, in order of id, from the `banks` record."""
    return {entry.id: entry.flags for entry in decode_banks(value) if entry.flags}


def decode_recovery(value: bytes | None) -> RecoveryRecord:
    """Decode a recovery record. A missing one gives an empty record. May raise `Refused`."""
    return RecoveryRecord(1) if value is None else RECOVERY.decode(value)


def bank_digest(entry: BankEntry | None) -> bytes:
    """Return the `replaces` of a change of status: zeros for a founder that never had one."""
    return _BANK_ENTRY.hash(msgpack.encode(entry)) if entry and entry.height else ZERO


def asset_terms_digest(code: str, issuer: int, supply_cap_minor: int) -> bytes:
    """Return the `replaces` of a `ChangeAsset`, given the asset's current issuer and supply cap."""
    return _ASSET_TERMS.hash(msgpack.encode((code, issuer, supply_cap_minor)))


def apply_bank_change(
    entry: BankEntry | None, founder_name: str, change: ChangeBank, height: int
) -> BankEntry | None:
    """Return a bank's entry after a settled change. `founder_name` applies if it has no entry."""
    if change.action == BankAction.ADMIT:
        return BankEntry(change.bank, change.name, 0, height, height, change.seed)
    if change.action not in STATUS_ACTIONS:
        return entry
    entry = entry or BankEntry(change.bank, founder_name)
    flags_by_action = {
        BankAction.SUSPEND: entry.flags | BankFlag.SUSPENDED,
        BankAction.REINSTATE: entry.flags & BankFlag.LEAVING,
        BankAction.START_LEAVING: entry.flags | BankFlag.LEAVING,
        BankAction.CANCEL_LEAVING: entry.flags & BankFlag.SUSPENDED,
        BankAction.COMPLETE_LEAVING: BankFlag.LEFT,
    }
    flags = flags_by_action[BankAction(change.action)]
    return replace(entry, flags=int(flags), height=height)


def apply_recovery_change(
    record: RecoveryRecord, change: ChangeBank, time_ms: int
) -> RecoveryRecord:
    """Return a bank's recovery record after any settled change of that bank."""
    endorser = record.get_endorser(time_ms)
    proposal = record.proposal
    match change.action:
        case BankAction.PROPOSE_KEYS:
            proposal = KeyProposal(change.keys, change.threshold, time_ms + RECOVERY_DELAY_MS)
            return replace(record, proposal=proposal)
        case BankAction.WITHDRAW_PROPOSAL | BankAction.COMPLETE_LEAVING:
            return replace(record, proposal=None)
        case BankAction.OBJECT | BankAction.WITHDRAW_OBJECTION:
            return replace(record, has_objected=change.action == BankAction.OBJECT)
        case BankAction.ENDORSE_KEYS | BankAction.REINSTATE if proposal is not None:
            is_endorsed = change.action == BankAction.ENDORSE_KEYS
            return replace(record, proposal=replace(proposal, is_endorsed=is_endorsed))
        case BankAction.APPOINT_ENDORSER:
            appointment = Endorser(change.endorser, time_ms)
            if endorser is None:
                return replace(record, endorser=appointment, next_endorser=None)
            return replace(record, endorser=endorser, next_endorser=appointment)
        case BankAction.SUSPEND:  # a thief may have appointed the next endorser
            return replace(record, endorser=endorser, next_endorser=None)
        case BankAction.COMPLETE_RECOVERY:
            return RecoveryRecord(
                format=1,
                proposal=None,
                has_objected=False,
                endorser=endorser,
                next_endorser=None,
                recovered_ms=time_ms,
                governed_ms=record.governed_ms,
            )
    return record
