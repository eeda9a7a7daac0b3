"""Decides which transactions of a block a shard stores, and which of their rows.

A shard stores every transaction that involves one of its banks, with all its legs and later
outcomes. It also stores the settled transactions that all banks depend on: those that open
accounts, replace keys, change the network's rules, calendars or protocol level, or change an
asset's supply. Balances, totals and controls are stored only for its own banks, because it cannot
know the others'.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from sqlalchemy import Connection

from tallystick.network.proofs.receipts import INTERIM, Status
from tallystick.network.wire.transactions import (
    Change,
    ChangePolicy,
    Decide,
    Issue,
    OpenAccount,
    RaiseLevel,
    Redeem,
    ReplaceKeys,
    Resolve,
    Restrict,
    Seize,
    all_parties,
)
from tallystick.network.wire.transactions.queues import ExtendDay, ManageQueue, SetCalendar
from tallystick.services.books.certified_block import Block
from tallystick.services.books.projection.controls import ControlEvent
from tallystick.services.books.projection.decoded_transactions import (
    RawOutcome,
    RawTransfer,
    deferred_outcomes_of,
    pairs_of,
)
from tallystick.services.books.projection.pending import load_pending
from tallystick.services.books.projection.row_batch import RowBatch
from tallystick.services.books.projection.writer_cache import WriterCache

_SHARED: Final = (
    OpenAccount,
    ReplaceKeys,
    Change,
    SetCalendar,
    ExtendDay,
    Issue,
    Redeem,
    RaiseLevel,
)
_ABOUT_PENDING: Final = (Decide, Resolve, ManageQueue)


def select_transactions(
    connection: Connection, cache: WriterCache, banks: frozenset[int], blocks: Sequence[Block]
) -> list[Block]:
    """Return the blocks with `kept` set to the outcomes that a shard of these banks stores.

    The blocks must follow the last indexed one. They may already be limited to a larger shard.
    """
    decoded = [(pairs_of(block), deferred_outcomes_of(block)) for block in blocks]
    transactions = [each for pairs, _ in decoded for each, _ in pairs]
    named = {account for each in transactions for account in _accounts(each)}
    cache.load_accounts(connection, named)
    digests = [each.digest for _, later in decoded for each in later]
    digests += [each.payment for each in transactions if isinstance(each, _ABOUT_PENDING)]
    selector = _Selector(
        banks,
        {name: cache.accounts[name][1] for name in named if name in cache.accounts},
        set(load_pending(connection, cache.tables, digests)),
    )
    selected = []
    for block, (pairs, later) in zip(blocks, decoded, strict=True):
        ordered = zip(block.ordered_indexes, pairs, strict=True)
        kept = [index for index, pair in ordered if selector.take(*pair)]
        ending = zip(block.deferred_indexes, later, strict=True)
        kept += [index for index, ended in ending if ended.digest in selector.pending]
        selected.append(replace(block, kept=tuple(kept)))
    return selected


class _Selector:
    """Selects transactions in ledger order."""

    def __init__(
        self, banks: frozenset[int], bank_of: dict[bytes, int | None], pending: set[bytes]
    ) -> None:
        self._banks, self._bank_of = banks, bank_of
        self.pending = pending
        """The digests of the stored payments that were ever pending."""

    def take(self, transaction: Any, ended: RawOutcome) -> bool:
        """Return whether the shard stores a transaction, and note what later ones depend on."""
        if ended.opened:
            self._bank_of[ended.opened] = self._bank_of[transaction.account]
        is_kept = self._is_needed(transaction, ended)
        if is_kept and ended.status in INTERIM:
            self.pending.add(ended.digest)
        return is_kept

    def _is_needed(self, transaction: Any, ended: RawOutcome) -> bool:
        banks = [self._bank_of.get(account) for account in _accounts(transaction)]
        if None in banks or not self._banks.isdisjoint(banks):  # any bank may open an account later
            return True
        if ended.status != Status.SETTLED:
            return False
        if isinstance(transaction, _ABOUT_PENDING):
            return transaction.payment in self.pending
        if isinstance(transaction, ChangePolicy):
            return not transaction.for_bank
        return isinstance(transaction, _SHARED)


def _accounts(transaction: Any) -> tuple[bytes, ...]:
    """Return the accounts whose banks store a transaction."""
    if isinstance(transaction, RawTransfer):
        return transaction.account, transaction.creditor
    if isinstance(transaction, Restrict | ReplaceKeys):
        return transaction.account, transaction.holder
    return all_parties(transaction)


def drop_foreign_rows(rows: RowBatch, cache: WriterCache, banks: frozenset[int]) -> None:
    """Remove the rows that a shard would compute from an incomplete history of another bank."""
    known = (cache.accounts[account] for account in rows.named if account in cache.accounts)
    stored = {number for number, bank in known if bank is None or bank in banks}
    rows.entries = [row for row in rows.entries if row[0] in stored]
    rows.stretches = [row for row in rows.stretches if row[0] in stored]
    rows.issued = {key: minor for key, minor in rows.issued.items() if key[1] in banks}
    rows.controls = [each for each in rows.controls if _applies(each, cache.accounts, banks)]


def _applies(
    event: ControlEvent, accounts: Mapping[bytes, tuple[int, int | None]], banks: frozenset[int]
) -> bool:
    change = event.transaction
    if isinstance(change, RaiseLevel) or (isinstance(change, ChangePolicy) and not change.for_bank):
        return True
    subject = change.holder if isinstance(change, Restrict | Seize) else change.account
    return accounts[subject][1] in banks
