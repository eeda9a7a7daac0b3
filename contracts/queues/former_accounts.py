"""Keeps a bank's former settlement accounts under the business day, from level 8.

A bank could otherwise vacate the role after the close, pay, and assign it again.
"""

from typing import Annotated, Final, Literal

from msgspec import Meta, Struct

from tallystick.contracts.roles import get_bank_role_holder
from tallystick.contracts.state import WorkingSet, decode_record
from tallystick.network.proofs.governance_records import NOTICE_MS, SETTLEMENT_ACCOUNT
from tallystick.network.wire.bounds import FORMER_SETTLEMENT_ACCOUNTS_MAX
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.transactions import TimeMs

FORMER_SETTLEMENT: Final = b"former-settlement/"
"""+ a bank (u32) → `FormerAccounts`."""


class FormerAccounts(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """Each former settlement account with the end of its notice period, oldest first."""

    format: Literal[1]
    entries: Annotated[
        tuple[tuple[bytes, TimeMs], ...], Meta(max_length=FORMER_SETTLEMENT_ACCOUNTS_MAX)
    ]


FORMER_ACCOUNTS_RECORD: Final = Codec(FormerAccounts, bytes_max=4_096)


def read_former_accounts(working_set: WorkingSet, bank: int) -> dict[bytes, int]:
    """Return the former settlement accounts that are still bound, with the end of their notice."""
    if not working_set.level.guards_pending:
        return {}
    stored = working_set.record(FORMER_SETTLEMENT + bank.to_bytes(4, "big"))
    record = decode_record(FORMER_ACCOUNTS_RECORD, stored)
    entries = () if record is None else record.entries
    return {account: until_ms for account, until_ms in entries if working_set.time_ms < until_ms}


def can_replace_settlement_account(working_set: WorkingSet, bank: int) -> bool:
    """Return whether the record has room for the bank's current settlement account."""
    accounts = read_former_accounts(working_set, bank)
    if len(accounts) < FORMER_SETTLEMENT_ACCOUNTS_MAX:
        return True
    return get_bank_role_holder(working_set, bank, SETTLEMENT_ACCOUNT) in (None, *accounts)


def retire_settlement_account(working_set: WorkingSet, bank: int) -> None:
    """Start the notice period of the bank's settlement account, whose role is about to change."""
    if not working_set.level.guards_pending:
        return
    if (holder := get_bank_role_holder(working_set, bank, SETTLEMENT_ACCOUNT)) is None:
        return
    accounts = read_former_accounts(working_set, bank)
    accounts.pop(holder, None)
    accounts[holder] = working_set.time_ms + NOTICE_MS
    record = FormerAccounts(1, tuple(accounts.items())[-FORMER_SETTLEMENT_ACCOUNTS_MAX:])
    key = FORMER_SETTLEMENT + bank.to_bytes(4, "big")
    working_set.written_records[key] = FORMER_ACCOUNTS_RECORD.encode(record)
