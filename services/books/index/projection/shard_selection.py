"""Decides which transactions of a block a shard stores, and which of their rows.

A shard stores every transaction that involves one of its banks, with all its legs and later
outcomes. It also stores the settled transactions that all banks depend on: those that open
accounts, replace keys, change the network's banks, rules, calendars or protocol level, or change an
asset's terms or supply. Balances, totals and controls are stored only for its own banks, because it
cannot know the others'.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from sqlalchemy import Connection

from tallystick.network.proofs.receipts import INTERIM_STATUSES, Status
from tallystick.network.wire.transactions import (
    Change,
    ChangeAsset,
    ChangeBank,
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
from tallystick.services.books.index.projection.bank_changes import get_root_account
from tallystick.services.books.index.projection.controls import ControlEvent
from tallystick.services.books.index.projection.pending import load_pending_payments
from tallystick.services.books.index.projection.row_batch import RowBatch
from tallystick.services.books.index.projection.writer_cache import WriterCache
from tallystick.services.database.blocks.certified_block import Block
from tallystick.services.database.blocks.decoded_transactions import (
    RawOutcome,
    RawTransfer,
    decode_deferred_outcomes,
    decode_with_outcomes,
)

_SHARED_KINDS: Final = (
    OpenAccount,
    ReplaceKeys,
    Change,
    ChangeBank,
    ChangeAsset,
    SetCalendar,
    ExtendDay,
    Issue,
    Redeem,
    RaiseLevel,
)
_PENDING_ACTION_KINDS: Final = (Decide, Resolve, ManageQueue)


def select_transactions(
    connection: Connection, cache: WriterCache, banks: frozenset[int], blocks: Sequence[Block]
) -> list[Block]:
    """Return the blocks with `kept_indexes` set to the outcomes that a shard of these banks stores.

    The blocks must follow the last indexed one. They may already be limited to a larger shard.
    """
    decoded_blocks = [
        (decode_with_outcomes(block), decode_deferred_outcomes(block)) for block in blocks
    ]
    transactions = [transaction for pairs, _ in decoded_blocks for transaction, _ in pairs]
    mentioned_accounts = {
        account for transaction in transactions for account in _involved_accounts(transaction)
    }
    cache.load_accounts(connection, mentioned_accounts)
    digests = [
        outcome.digest for _, deferred_outcomes in decoded_blocks for outcome in deferred_outcomes
    ]
    digests += [
        transaction.payment
        for transaction in transactions
        if isinstance(transaction, _PENDING_ACTION_KINDS)
    ]
    bank_by_account = {
        account: cache.accounts[account][1]
        for account in mentioned_accounts
        if account in cache.accounts
    }
    pending_digests = set(load_pending_payments(connection, cache.tables, digests))
    selector = _Selector(banks, bank_by_account, pending_digests)
    selected_blocks = []
    for block, (pairs, deferred_outcomes) in zip(blocks, decoded_blocks, strict=True):
        ordered_pairs = zip(block.ordered_indexes, pairs, strict=True)
        kept_indexes = [index for index, pair in ordered_pairs if selector.select(*pair)]
        deferred_pairs = zip(block.deferred_indexes, deferred_outcomes, strict=True)
        kept_indexes += [
            index for index, outcome in deferred_pairs if outcome.digest in selector.pending
        ]
        selected_blocks.append(replace(block, kept_indexes=tuple(kept_indexes)))
    return selected_blocks


class _Selector:
    """Selects transactions in ledger order."""

    def __init__(
        self, banks: frozenset[int], bank_by_account: dict[bytes, int | None], pending: set[bytes]
    ) -> None:
        self._banks, self._bank_by_account = banks, bank_by_account
        self.pending = pending
        """The digests of the stored payments that were ever pending."""

    def select(self, transaction: Any, outcome: RawOutcome) -> bool:
        """Return whether the shard stores a transaction, and note what later ones depend on."""
        if outcome.opened:
            self._bank_by_account[outcome.opened] = self._bank_by_account[transaction.account]
        if isinstance(transaction, ChangeBank) and outcome.status == Status.SETTLED:
            root = get_root_account(transaction.chain, transaction.bank)
            self._bank_by_account[root] = transaction.bank
        is_kept = self._is_needed_by_shard(transaction, outcome)
        if is_kept and outcome.status in INTERIM_STATUSES:
            self.pending.add(outcome.digest)
        return is_kept

    def _is_needed_by_shard(self, transaction: Any, outcome: RawOutcome) -> bool:
        banks = [self._bank_by_account.get(account) for account in _involved_accounts(transaction)]
        if None in banks or not self._banks.isdisjoint(banks):  # any bank may open an account later
            return True
        if outcome.status != Status.SETTLED:
            return False
        if isinstance(transaction, _PENDING_ACTION_KINDS):
            return transaction.payment in self.pending
        if isinstance(transaction, ChangePolicy):
            return not transaction.for_bank
        return isinstance(transaction, _SHARED_KINDS)


def _involved_accounts(transaction: Any) -> tuple[bytes, ...]:
    """Return the accounts whose banks store a transaction."""
    if isinstance(transaction, RawTransfer):
        return transaction.account, transaction.creditor
    if isinstance(transaction, Restrict | ReplaceKeys):
        return transaction.account, transaction.holder
    return all_parties(transaction)


def drop_foreign_rows(rows: RowBatch, cache: WriterCache, banks: frozenset[int]) -> None:
    """Remove the rows that a shard would compute from an incomplete history of another bank."""
    cached_accounts = (
        cache.accounts[account] for account in rows.mentioned_accounts if account in cache.accounts
    )
    stored_numbers = {number for number, bank in cached_accounts if bank is None or bank in banks}
    rows.entries = [row for row in rows.entries if row.account in stored_numbers]
    rows.chunk_ends = [row for row in rows.chunk_ends if row.account in stored_numbers]
    rows.issued = {
        (quarter, bank, asset): amount_minor
        for (quarter, bank, asset), amount_minor in rows.issued.items()
        if bank in banks
    }
    rows.controls = [
        event for event in rows.controls if _applies_to_shard(event, cache.accounts, banks)
    ]


def _applies_to_shard(
    event: ControlEvent, accounts: Mapping[bytes, tuple[int, int | None]], banks: frozenset[int]
) -> bool:
    change = event.transaction
    if isinstance(change, RaiseLevel) or (isinstance(change, ChangePolicy) and not change.for_bank):
        return True
    if isinstance(change, ChangeBank):
        return change.bank in banks
    subject = change.holder if isinstance(change, Restrict | Seize) else change.account
    return accounts[subject][1] in banks
