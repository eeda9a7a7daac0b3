"""Builds the table rows for a batch of certified blocks, which must already be verified.

This module numbers accounts and assets, and writes settled plain payments. `leg_rows` writes every
other outcome.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from sqlalchemy import Connection

from tallystick.network.proofs.payment_refs import named_by
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import Change, ChangePolicy, ReplaceKeys, Restrict
from tallystick.network.wire.transactions.codec import encode
from tallystick.services.books.certified_block import Block
from tallystick.services.books.cursor import INDEX_BITS
from tallystick.services.books.projection.address_index import first_address, spenders
from tallystick.services.books.projection.bank_flows import QUARTER_MS, has_intraday_deadline
from tallystick.services.books.projection.decoded_transactions import (
    ISSUE,
    PAYMENT,
    TRANSFER,
    Pair,
    RawOutcome,
    deferred_outcomes_of,
    notable_findings,
    pairs_of,
)
from tallystick.services.books.projection.leg_rows import BlockRows, legs_of
from tallystick.services.books.projection.pending import load_pending, load_start_times
from tallystick.services.books.projection.row_batch import LOW, RowBatch
from tallystick.services.books.projection.writer_cache import NO_ASSET, WriterCache
from tallystick.services.books.tables import CHUNK_ENTRIES, id_ends

SETTLED: Final = int(Status.SETTLED)
_PAY: Final = (TRANSFER, ISSUE, PAYMENT)
_PLAIN: Final = (TRANSFER, PAYMENT)


@dataclass(frozen=True, slots=True)
class _DecodedBlock:
    """A decoded block: its transactions and outcomes, and the accounts and assets that they
    mention.
    """

    pairs: list[Pair]
    sides: set[tuple[bytes, str]]
    """(account, asset code) of every payer and payee."""
    others: list[Pair]
    """The transactions that are not transfers, payments or issuances."""
    later: list[RawOutcome]
    """Outcomes of pending payments that ended in this block."""

    @classmethod
    def of(cls, block: Block) -> "_DecodedBlock":
        pairs = pairs_of(block)
        paid: list[Any] = [transaction for transaction, ended in pairs if ended.kind in _PAY]
        sides = {(each.account, each.asset) for each in paid}
        sides.update([(each.creditor, each.asset) for each in paid])
        others = [] if len(paid) == len(pairs) else [p for p in pairs if p[1].kind not in _PAY]
        sides.update(side for each, ended in others for side in _sides(each, ended.status))
        return cls(pairs, sides, others, deferred_outcomes_of(block))


def build_row_batch(
    connection: Connection, carried: WriterCache, blocks: Sequence[Block]
) -> RowBatch:
    """Build the database rows for a batch of blocks, and update the block writer's cache to include
    them.
    """
    sheet = RowBatch()
    read = [_DecodedBlock.of(block) for block in blocks]
    sides = set[tuple[bytes, str]]().union(*(its.sides for its in read))
    ended = [each.digest for its in read for each in its.later]
    sheet.pending.transactions = load_pending(connection, carried.tables, ended)
    sheet.pending.began_ms = load_start_times(connection, carried.tables, ended)
    sides.update(side for each in sheet.pending.transactions.values() for side in _sides(each))
    others = [pair for its in read for pair in its.others]
    named = {account for account, _ in sides} | {each for pair in others for each in _parties(pair)}
    sheet.named = named | {each.holder for each, _ in others if isinstance(each, Restrict)}
    carried.load_accounts(connection, sheet.named)
    carried.load_codes(connection, {code for _, code in sides} | _new_asset_codes(others))
    for block, its in zip(blocks, read, strict=True):
        header = block.header
        sheet.blocks.append((header.height, header.time_ms, block.link, len(block.bodies)))
        if its.others or not _all_numbered(carried, its.sides):
            _assign_numbers(sheet, carried, block, its.pairs)
    carried.load_last_entries(connection, _numbered(sheet, carried, sides))
    for block, its in zip(blocks, read, strict=True):
        rows = BlockRows(sheet, carried, block)
        _write_all(rows, its.pairs)
        if its.later:
            rows.write_later(its.later)
    return sheet


def _positions(block: Block) -> Iterable[int]:
    """Return the ledger position of each transaction that `pairs_of` returns."""
    return map((block.header.height << INDEX_BITS).__add__, block.ordered_indexes)


def _sides(transaction: Any, status: int = SETTLED) -> list[tuple[bytes, str]]:
    """Return the (account, asset code) of each payer and payee that gets a row."""
    legs = legs_of(transaction, status)
    return [(name, leg.asset) for leg in legs for name in (leg.payer, leg.payee) if name]


def _parties(pair: Pair) -> tuple[bytes, ...]:
    """Return a transaction's signer and any account that it debits, pays, opens or rekeys."""
    transaction, ended = pair
    if isinstance(transaction, ReplaceKeys):
        return transaction.account, transaction.holder
    if ended.opened:
        return transaction.account, ended.opened
    return transaction.account, *(name for name, _ in _sides(transaction, ended.status))


def _new_asset_codes(pairs: Iterable[Pair]) -> set[str]:
    """Return the codes of the assets that these transactions attempt to add."""
    changes = [each for each, _ in pairs if isinstance(each, Change | ChangePolicy)]
    return {asset.code for change in changes for asset in change.assets}


def _all_numbered(carried: WriterCache, sides: Iterable[tuple[bytes, str]]) -> bool:
    """Return whether all these accounts and asset codes already have internal numbers."""
    accounts, codes = carried.accounts, carried.codes
    return all(account in accounts and code in codes for account, code in sides)


def _assign_numbers(
    sheet: RowBatch, carried: WriterCache, block: Block, pairs: Sequence[Pair]
) -> None:
    """Assign internal numbers to the new accounts and asset codes in a block, and add their
    rows.
    """
    accounts, codes = carried.accounts, carried.codes
    for at, pair in zip(_positions(block), pairs, strict=True):
        transaction, ended = pair
        if ended.kind in _PAY:
            payment: Any = transaction
            parties: Sequence[bytes] = payment.account, payment.creditor
            used: Sequence[str] = (payment.asset,)
        else:
            parties, used = _parties(pair), [code for _, code in _sides(transaction, ended.status)]
        for account in parties:
            if account not in accounts:
                number = carried.assign_account_number(account)
                sheet.accounts[account] = (number, account, None, None, None, None)
        for code in used:
            if code not in codes:
                sheet.assets.append((carried.assign_code_number(code), code, None, None))
        if used:
            continue
        if ended.opened:
            _open(sheet, carried, at, transaction, ended.opened)
        elif isinstance(transaction, Change | ChangePolicy) and ended.status == SETTLED:
            _change(sheet, carried, at, transaction)
        elif isinstance(transaction, ReplaceKeys) and ended.status == SETTLED:
            holder = accounts[transaction.holder][0]
            sheet.spenders[holder] = spenders(transaction.keys, transaction.threshold)


def _change(sheet: RowBatch, carried: WriterCache, at: int, change: Change | ChangePolicy) -> None:
    """Add the rows for a settled change to the network's limits, tiers, assets or roles.

    Limit rows and a bank's roles are confidential, so `controls` stores them separately.
    """
    if isinstance(change, ChangePolicy):
        is_public = change.limits or change.tiers or change.assets or change.roles
        if change.for_bank or (change.limit_sets and not is_public):
            return
    only_tiers = bool(change.tiers) and not (change.limits or change.assets or change.roles)
    sheet.changes.append((at, int(only_tiers), encode(change)))
    sheet.tiers += [(at, each.holder, each.tier) for each in change.tiers]
    for asset in change.assets:
        sheet.founded[asset.code] = asset
        if asset.code not in carried.codes:
            sheet.assets.append((carried.assign_code_number(asset.code), asset.code, None, None))


def _open(sheet: RowBatch, carried: WriterCache, at: int, transaction: Any, account: bytes) -> None:
    """Add the rows for a newly opened account."""
    number, _ = carried.accounts[account]
    bank = carried.accounts[transaction.account][1]
    carried.accounts[account] = number, bank
    row = (number, account, bank, carried.next_serial(bank), transaction.tier, at)
    (sheet.accounts if account in sheet.accounts else sheet.opened)[account] = row
    sheet.addresses[account] = first_address(account, transaction.keys)
    sheet.spenders[number] = spenders(transaction.keys, transaction.threshold)


def _numbered(
    sheet: RowBatch, carried: WriterCache, sides: Iterable[tuple[bytes, str]]
) -> set[tuple[int, int]]:
    """Return every (account, asset) pair whose balance these blocks may affect, as internal
    database numbers.
    """
    accounts, existing = carried.accounts, carried.existing
    numbered = {(accounts[account][0], existing.get(code, NO_ASSET)) for account, code in sides}
    if sheet.founded:  # an asset is added within this batch, so either number may be needed
        fresh = [carried.codes[code] for code in sheet.founded]
        numbered |= {(account, asset) for account, _ in numbered for asset in fresh}
    return numbered


def _write_all(rows: BlockRows, pairs: Sequence[Pair]) -> None:
    """Add the payment and entry rows for a block's transactions.

    Nearly all are settled plain payments. They are handled inline, because a function call per
    entry would be 50% slower.
    """
    sheet, carried, block = rows.sheet, rows.carried, rows.block
    accounts, existing, last = carried.accounts, carried.existing, carried.last
    pay, enter, move = sheet.payments.append, sheet.entries.append, sheet.moves.append
    quarter = block.header.time_ms // QUARTER_MS
    ids = id_ends([ended.id for _, ended in pairs])
    digests = id_ends([ended.digest for _, ended in pairs])
    places = _positions(block)
    transfer: Any
    for at, (transfer, ended), id_end, digest_end in zip(places, pairs, ids, digests, strict=False):
        kind = ended.kind
        if kind not in _PLAIN or ended.status != SETTLED:
            rows.write(at, transfer, ended)
            continue
        payer, payer_bank = accounts[ended.account]
        payee, payee_bank = accounts[transfer.creditor]
        asset, minor = existing[transfer.asset], transfer.amount_minor

        number, balance_minor, out_minor = last[payer, asset]
        number += 1
        balance_minor -= minor
        out_minor += minor
        last[payer, asset] = number, balance_minor, out_minor
        out = out_minor & LOW, out_minor >> 63
        enter((payer, asset, at, 0, payee, -minor, balance_minor, number, *out))
        if not number % CHUNK_ENTRIES:
            sheet.stretches.append((payer, asset, at, number))

        number, balance_minor, out_minor = last[payee, asset]
        number += 1
        balance_minor += minor
        last[payee, asset] = number, balance_minor, out_minor
        out = out_minor & LOW, out_minor >> 63
        enter((payee, asset, at, 1, payer, minor, balance_minor, number, *out))
        if not number % CHUNK_ENTRIES:
            sheet.stretches.append((payee, asset, at, number))

        if kind == TRANSFER:
            timed, root = transfer.settle_by_ms != 0, transfer.payload_root
            if timed:
                is_intraday = has_intraday_deadline(transfer.settle_by_ms, block.header.time_ms)
                timed = is_intraday and payer_bank != payee_bank
        else:
            timed, root = False, named_by(transfer) or ZERO
        move((quarter, payer_bank, payee_bank, asset, minor, 0, timed))
        pay((at, 0, kind, payer, payee, asset, minor, SETTLED, 0, ended.cause, ended.id, id_end, digest_end, notable_findings(ended.findings), None if root == ZERO else root, None))  # fmt: skip
