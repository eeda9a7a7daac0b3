"""Derives the banks' status, their root key recoveries and the assets' terms at a snapshot.

These changes are few, so they are replayed from `bank_changes` with the ledger's own functions.
They are public, and every shard stores all of them.
"""

from bisect import bisect_left
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final, NamedTuple

from sqlalchemy import select

from tallystick.common.errors import fail_invariant, require_present
from tallystick.network.proofs.bank_records import (
    BANKS_KEY,
    BankEntry,
    KeyProposal,
    RecoveryRecord,
    apply_bank_change,
    apply_recovery_change,
    decode_banks,
    decode_recovery,
    recovery_key,
)
from tallystick.network.proofs.base_state import BaseState
from tallystick.network.wire.transactions import ChangeAsset, ChangeBank, ReplaceKeys
from tallystick.network.wire.transactions.codec import decode_canonical
from tallystick.services.database.cursor import INDEX_BITS
from tallystick.services.database.queries.active_limits import load_rule_changes
from tallystick.services.database.queries.gaps import load_governance_bases
from tallystick.services.database.queries.periods import height_expression
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import Party
from tallystick.wallet.core.bank_changes import BankDecline, find_bank_decline, list_bank_entries

_NO_RECOVERY: Final = RecoveryRecord(1)


class AssetTerms(NamedTuple):
    """The terms of an asset that the governor can change."""

    issuer: int
    supply_cap_minor: int


@dataclass(frozen=True, slots=True)
class BankState:
    """A bank's status and the state of its root key recovery."""

    entry: BankEntry
    recovery: RecoveryRecord = _NO_RECOVERY
    since_ms: int = 0
    """The time of its admission or last change of status, or 0 for an unchanged founder."""

    def get_unopposed_proposal(self, time_ms: int) -> KeyProposal | None:
        """Return the proposed root keys if nothing but the delay prevents their installation."""
        proposal = self.recovery.get_open_proposal(time_ms)
        is_blocked = self.recovery.has_objected and not (proposal and proposal.is_endorsed)
        return None if is_blocked else proposal


class BankEvent(NamedTuple):
    """A settled change of a bank, with the bank's state on both sides of it."""

    position: int
    time_ms: int
    transaction: ChangeBank | ReplaceKeys
    before: BankState | None
    """None for an admission."""
    after: BankState


class AssetEvent(NamedTuple):
    """A settled change of an asset's terms."""

    position: int
    time_ms: int
    transaction: ChangeAsset
    before: AssetTerms


@dataclass(slots=True)
class BankHistory:
    """The banks and assets at a snapshot's height, and the changes that led there."""

    banks: dict[int, BankState]
    assets: dict[str, AssetTerms]
    events: list[BankEvent | AssetEvent] = field(default_factory=list)
    """In ledger order."""

    def find_bank_causing_decline(
        self, position: int, payer: Party, payee: Party | None
    ) -> BankDecline | None:
        """Return the bank whose status at a position prevented a payment between two accounts."""
        for party, is_payer in ((payer, True), (payee, False)):
            entry = None if party is None else self._find_entry_before(position, party.participant)
            if entry and (
                decline := find_bank_decline(entry.name, entry.flags, is_payers_bank=is_payer)
            ):
                return decline
        return None

    def _find_entry_before(self, position: int, bank: int | None) -> BankEntry | None:
        count = bisect_left(self.events, position, key=lambda event: event.position)
        earlier = (event for event in reversed(self.events[:count]) if isinstance(event, BankEvent))
        return next((event.after.entry for event in earlier if event.after.entry.id == bank), None)

    def apply_base(self, base: BaseState) -> None:
        """Take over the banks and assets of a base state."""
        self.assets |= {
            item.code: AssetTerms(item.issuer, item.supply_cap_minor) for item in base.assets
        }
        for entry in decode_banks(base.records.get(BANKS_KEY)):
            if entry.id not in self.banks or self.banks[entry.id].entry != entry:
                self.banks[entry.id] = BankState(entry)
        for bank, state in self.banks.items():
            recovery = decode_recovery(base.records.get(recovery_key(bank)))
            self.banks[bank] = BankState(state.entry, recovery, state.since_ms)

    def apply(self, position: int, time_ms: int, bank: int, body: bytes) -> None:
        """Apply a row of `bank_changes`."""
        change = _decode_change(body)
        if isinstance(change, ChangeAsset):
            self.events.append(AssetEvent(position, time_ms, change, self.assets[change.asset]))
            self.assets[change.asset] = AssetTerms(change.issuer, change.supply_cap_minor)
            return
        old_state = self.banks.get(bank)
        if isinstance(change, ReplaceKeys):
            old_state = require_present(old_state, "an unknown bank replaced its root keys")
            recovery = old_state.recovery.with_keys_replaced(time_ms)
            if recovery == old_state.recovery:
                return
            new_state = BankState(old_state.entry, recovery, old_state.since_ms)
        else:
            new_state = _apply_change(old_state, change, position >> INDEX_BITS, time_ms)
        self.banks[bank] = new_state
        self.events.append(BankEvent(position, time_ms, change, old_state, new_state))


def load_bank_history(snapshot: ReadSnapshot) -> BankHistory:
    """Replay the changes of banks and assets up to the snapshot's height."""
    added_assets = (
        asset
        for settled_change in reversed(load_rule_changes(snapshot))  # the first terms must win
        if settled_change.height <= snapshot.as_of.height
        for asset in settled_change.change.assets
    )
    assets = {
        asset.code: AssetTerms(asset.issuer, asset.supply_cap_minor)
        for asset in snapshot.genesis.assets
    }
    assets |= {
        asset.code: AssetTerms(asset.issuer, asset.supply_cap_minor) for asset in added_assets
    }
    founders = {entry.id: BankState(entry) for entry in list_bank_entries(snapshot.genesis, None)}
    history = BankHistory(founders, assets)
    bases = [
        item for item in load_governance_bases(snapshot) if item[0].last <= snapshot.as_of.height
    ]
    for row in _iter_change_rows(snapshot):
        while bases and bases[0][0].last < row[0] >> INDEX_BITS:
            history.apply_base(bases.pop(0)[1])
        history.apply(*row)
    for _, base in bases:
        history.apply_base(base)
    return history


def _iter_change_rows(snapshot: ReadSnapshot) -> Iterator[tuple[int, int, int, bytes]]:
    changes, blocks = snapshot.tables.bank_changes.c, snapshot.tables.blocks.c
    time_ms = select(blocks.time_ms).where(blocks.height == height_expression(changes.position))
    rows = snapshot.connection.execute(
        select(changes.position, time_ms.scalar_subquery(), changes.bank, changes.body)
        .where(changes.position <= snapshot.last_position)
        .order_by(changes.position)
    )
    return ((row[0], row[1], row[2], row[3]) for row in rows.all())


def _apply_change(
    state: BankState | None, change: ChangeBank, height: int, time_ms: int
) -> BankState:
    if state is None:
        admitted = apply_bank_change(None, "", change, height)
        return BankState(require_present(admitted, "an unknown bank changed"), since_ms=time_ms)
    entry = apply_bank_change(state.entry, "", change, height) or state.entry
    return BankState(
        entry,
        apply_recovery_change(state.recovery, change, time_ms),
        state.since_ms if entry == state.entry else time_ms,
    )


@lru_cache(maxsize=4_096)
def _decode_change(body: bytes) -> ChangeBank | ChangeAsset | ReplaceKeys:
    change = decode_canonical(body)
    if not isinstance(change, ChangeBank | ChangeAsset | ReplaceKeys):
        fail_invariant("the table bank_changes contains another type of transaction")
    return change
