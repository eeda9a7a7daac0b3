"""Reads and writes an account's restrictions, wherever they are stored.

They are in the controls record, which every payment of the account decodes. From level 10, a bank's
own account keeps most blocked amounts in separate records, and the controls record has one total
per asset for them. Funds checks and netting therefore never read a separate record.

Where a restriction is stored never changes what a screening hit blocks, because the books service
derives blocks without knowing it.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from msgspec import msgpack

from tallystick.common.errors import require_present
from tallystick.contracts.aml.control_state import ControlState
from tallystick.contracts.aml.restriction_changes import (
    OVERFLOW_REFERENCE,
    RestrictionChange,
    needs_separate_record,
)
from tallystick.contracts.state import WorkingSet
from tallystick.network.proofs.control_records import (
    BLOCKED_AMOUNT_RECORD,
    BLOCKED_TOTALS,
    BLOCKED_TOTALS_RECORD,
    RECORD_RESTRICTIONS_MAX,
    BlockedAmountRecord,
    BlockedTotals,
    Restriction,
    blocked_amount_key,
)
from tallystick.network.wire.bounds import AMOUNT_MINOR_MAX
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.transactions import NO_ACCOUNT
from tallystick.network.wire.transactions.controls import RestrictionFlag

_BLOCK: Final = int(RestrictionFlag.BLOCK_AMOUNT)
_SALT: Final = Tag(b"tallystick/blocked-salt")
_TOTAL: Final = Tag(b"tallystick/blocked-total")


class RestrictionStore:
    """The restrictions of an account or its customer, opened for one change under `references`."""

    def __init__(
        self, working_set: WorkingSet, account_id: bytes, state: ControlState, *references: bytes
    ) -> None:
        self._working_set, self._account_id, self._state = working_set, account_id, state
        self._totals: BlockedTotals | None = None
        self._separate: tuple[Restriction, ...] = ()
        self._total_reference = b""
        self._keys: dict[bytes, bytes] = {}
        """The key of each separate record that has been read, by reference."""
        self.view = state
        """What to plan the change on. It has the separate blocks that matter, and no totals."""
        self.count: int | None = None
        """From level 10, the number of the bank's restrictions, including all separate blocks."""
        if working_set.level.separates_blocks:
            self._load(references)

    def _load(self, references: Iterable[bytes]) -> None:
        entries = []
        self.count = 0
        for entry in self._state.restrictions:
            if entry.account == NO_ACCOUNT:
                self._total_reference = entry.reference
            else:
                entries.append(entry)
                self.count += not entry.by_authority
        if not self._total_reference:
            return
        stored = self._working_set.record(BLOCKED_TOTALS + self._account_id + self._get_seed())
        totals = self._totals = BLOCKED_TOTALS_RECORD.decode_trusted(
            require_present(stored, "a total of blocked amounts has no record")
        )
        self.count += totals.count
        for reference in references:
            self._open_record(totals.salt, reference)
        self.view = ControlState(restrictions=(*entries, *self._separate))

    def _open_record(self, salt: bytes, reference: bytes) -> bytes:
        """Read a reference's separate blocks unless that is done, and return their key."""
        if reference not in self._keys:
            key = self._keys[reference] = blocked_amount_key(self._account_id, salt, reference)
            if stored := self._working_set.record(key):
                self._separate += BLOCKED_AMOUNT_RECORD.decode_trusted(stored).restrictions
        return self._keys[reference]

    def is_total_reference(self, reference: bytes) -> bool:
        return reference == self._total_reference

    def has_separate_block(self, reference: bytes) -> bool:
        return any(entry.reference == reference for entry in self._separate)

    def is_separate(self, entry: Restriction | None) -> bool:
        return entry in self._separate

    def can_add_to_record(self, by_authority: bool, is_pooled: bool) -> bool:
        """Return whether one more restriction fits into the controls record itself."""
        return self._state.can_add_restriction(by_authority, is_pooled)

    def apply_ledger_block(self, change: RestrictionChange, is_pooled: bool) -> None:
        """Store a block that a screening hit or a pause has caused."""
        self.apply([change], adds_separate=needs_separate_record(self.count, is_pooled))

    def apply(self, changes: Iterable[RestrictionChange], adds_separate: bool = False) -> None:
        """Store changes that were planned on `view`. An existing restriction stays where it is."""
        separate_changes = []
        for change in changes:
            if self.is_separate(change.before) or (adds_separate and change.before is None):
                separate_changes.append(change)
            else:
                self._state.replace_restriction(*change)
        if separate_changes:
            self._write_separate(separate_changes)
        if self._totals is not None and len(self._state.restrictions) > RECORD_RESTRICTIONS_MAX:
            self._move_overflow_blocks()
        self._working_set.controls.invalidate()

    def _move_overflow_blocks(self) -> None:
        """Give the totals the places that a controls record reserves for its overflow blocks."""
        state = self._state
        entries = state.find_restrictions(by_authority=False, reference=OVERFLOW_REFERENCE)
        blocks = [entry for entry in entries if entry.flags == _BLOCK]
        moved = set(blocks)
        state.restrictions = tuple(entry for entry in state.restrictions if entry not in moved)
        self._write_separate([RestrictionChange(None, entry) for entry in blocks])

    def _write_separate(self, changes: Sequence[RestrictionChange]) -> None:
        """Apply changes under one reference to its record, and to the totals."""
        totals = self._totals or BlockedTotals(1, self._derive_salt(), 0, ())
        reference = changes[0].after.reference
        key = self._open_record(totals.salt, reference)
        amounts = dict(totals.amounts)
        entries = list(self._separate)
        for before, after in changes:
            if before is not None:
                entries.remove(before)
                amounts[before.asset] -= before.amount_minor
            if after.flags:
                entries.append(after)
                amounts[after.asset] = amounts.get(after.asset, 0) + after.amount_minor
        count = totals.count + len(entries) - len(self._separate)
        self._separate = tuple(entries)

        if blocks := tuple(entry for entry in entries if entry.reference == reference):
            record = BlockedAmountRecord(1, blocks)
            self._working_set.written_records[key] = BLOCKED_AMOUNT_RECORD.encode(record)
        else:
            self._working_set.delete(key)
        remaining = tuple(sorted(item for item in amounts.items() if item[1]))
        self._write_totals(BlockedTotals(1, totals.salt, count, remaining))

    def _write_totals(self, totals: BlockedTotals) -> None:
        self._totals = totals
        key = BLOCKED_TOTALS + self._account_id + self._get_seed()
        if totals.count:
            self._working_set.written_records[key] = BLOCKED_TOTALS_RECORD.encode(totals)
        else:
            self._working_set.delete(key)
        reference, height = (
            self._total_reference or _TOTAL.hash(totals.salt),
            self._working_set.height,
        )
        entries = [entry for entry in self._state.restrictions if entry.account != NO_ACCOUNT]
        for asset, total_minor in totals.amounts:
            amount_minor = min(total_minor, AMOUNT_MINOR_MAX)
            entries.append(
                Restriction(False, reference, _BLOCK, asset, amount_minor, height, NO_ACCOUNT)
            )
        self._state.restrictions = tuple(entries)

    def _derive_salt(self) -> bytes:
        """Hash the existing restrictions too, so that none can have the totals' reference."""
        return _SALT.hash(self._get_seed() + msgpack.encode(self._state.restrictions))

    def _get_seed(self) -> bytes:
        account = self._working_set.accounts[self._account_id]
        return require_present(account, "a restricted account is missing").seed


def move_blocked_totals(
    working_set: WorkingSet, account_id: bytes, old_seed: bytes, new_seed: bytes
) -> None:
    """Move an account's totals to its next seed. The salt stays, and so do the separate records."""
    old_key = BLOCKED_TOTALS + account_id + old_seed
    if working_set.level.separates_blocks and (stored := working_set.record(old_key)):
        working_set.delete(old_key)
        working_set.written_records[BLOCKED_TOTALS + account_id + new_seed] = stored
