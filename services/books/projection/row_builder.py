"""Builds the table rows for a batch of certified blocks.

This module decides which sides of a payment get an entry, and computes the resulting balances. The
blocks must already be verified.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import count
from typing import Any, Final

import msgspec
from sqlalchemy import Connection

from tallystick.contracts.aml.rules.fraud_score import R28
from tallystick.network.proofs.payment_refs import named_by
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import present
from tallystick.network.wire.transactions import Change, NewAsset, ReplaceKeys
from tallystick.network.wire.transactions.codec import encode
from tallystick.services.books.certified_block import Block
from tallystick.services.books.cursor import INDEX_BITS
from tallystick.services.books.projection.address_index import first_address, spenders
from tallystick.services.books.projection.bank_flows import QUARTER_MS, Move, Net
from tallystick.services.books.projection.decoded_transactions import (
    DECIDE,
    ISSUE,
    PAYMENT,
    TRANSFER,
    Pair,
    RawFinding,
    RawOutcome,
    deferred_outcomes_of,
    pairs_of,
)
from tallystick.services.books.projection.holds import WAITS, HeldPaymentRow, load_held_payments
from tallystick.services.books.projection.writer_cache import NO_ASSET, WriterCache
from tallystick.services.books.tables import CHUNK_ENTRIES, id_ends

Row = tuple[Any, ...]

SETTLED: Final = int(Status.SETTLED)
_PAY: Final = (TRANSFER, ISSUE, PAYMENT)
LOW: Final = 2**63 - 1
"""Mask for the bits of a cumulative outflow stored in `out_minor`. `out_turns` stores the rest."""
_encode = msgspec.msgpack.Encoder().encode


@dataclass(slots=True)
class RowBatch:
    """The rows and updates for one batch of blocks. Values are in table column order."""

    blocks: list[Row] = field(default_factory=list)
    accounts: dict[bytes, Row] = field(default_factory=dict)
    """The row of each new account, without its address."""
    opened: dict[bytes, Row] = field(default_factory=dict)
    """Rows of newly opened accounts that already exist in the table because they were mentioned
    earlier.
    """
    addresses: dict[bytes, bytes] = field(default_factory=dict)
    """The preferred Ethereum address of each new account."""
    spenders: dict[int, tuple[bytes, ...]] = field(default_factory=dict)
    """For each account whose keys changed, the addresses that can spend from it on their own."""
    assets: list[Row] = field(default_factory=list)
    payments: list[Row] = field(default_factory=list)
    entries: list[Row] = field(default_factory=list)
    stretches: list[tuple[int, int, int]] = field(default_factory=list)
    """(account, asset, position) of each entry that completes a chunk."""
    waits: list[Row] = field(default_factory=list)
    begun: dict[bytes, HeldPaymentRow] = field(default_factory=dict)
    """The payments that become held in these blocks, by digest."""
    ends: list[tuple[bytes, int]] = field(default_factory=list)
    """(digest, position of the final outcome) of each hold that ended."""
    decisions: list[tuple[bytes, int]] = field(default_factory=list)
    """(payment digest, position) of each decision on a held payment."""
    moves: list[Move] = field(default_factory=list)
    issued: Net = field(default_factory=dict)
    """The amounts issued to each bank's accounts."""
    changes: list[tuple[int, int, bytes]] = field(default_factory=list)
    """(position, whether only tiers changed, signed bytes) of each settled governance change."""
    tiers: list[tuple[int, bytes, int]] = field(default_factory=list)
    """(position, account, new tier) of each tier change."""
    founded: dict[str, NewAsset] = field(default_factory=dict)
    """The assets added in these blocks, by code."""


@dataclass(frozen=True, slots=True)
class _DecodedBlock:
    """A decoded block: its transactions and outcomes, and the accounts and assets that they
    mention.
    """

    pairs: list[Pair]
    sides: set[tuple[bytes, str]]
    """(account, asset code) of every payer and payee."""
    others: list[Pair]
    """The transactions that are not payments."""
    later: list[RawOutcome]
    """Outcomes of payments from earlier blocks that ended in this block."""

    @classmethod
    def of(cls, block: Block) -> "_DecodedBlock":
        pairs = pairs_of(block)
        paid: list[Any] = [transaction for transaction, ended in pairs if ended.kind in _PAY]
        sides = {(each.account, each.asset) for each in paid}
        sides.update([(each.creditor, each.asset) for each in paid])
        others = [] if len(paid) == len(pairs) else [p for p in pairs if p[1].kind not in _PAY]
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
    others = [pair for its in read for pair in its.others]
    named = {account for account, _ in sides} | {each for pair in others for each in _parties(pair)}
    carried.load_accounts(connection, named)
    carried.load_codes(connection, {code for _, code in sides} | _new_asset_codes(others))
    for block, its in zip(blocks, read, strict=True):
        header = block.header
        sheet.blocks.append((header.height, header.time_ms, block.link, len(its.pairs)))
        if its.others or not _all_numbered(carried, its.sides):
            _assign_numbers(sheet, carried, header.height << INDEX_BITS, its.pairs)
    later = [ended for its in read for ended in its.later]
    waiting = load_held_payments(connection, carried.tables, later) if later else {}
    numbered = _numbered(sheet, carried, sides)
    carried.load_last_entries(
        connection, numbered.union(*(each.sides for each in waiting.values()))
    )
    for block, its in zip(blocks, read, strict=True):
        _write_all(sheet, carried, block, its.pairs)
        if its.later:
            _write_later(sheet, carried, waiting | sheet.begun, block, its)
    return sheet


def _parties(pair: Pair) -> tuple[bytes, ...]:
    """Return a transaction's signer and any account that it pays, opens or rekeys."""
    transaction, ended = pair
    if ended.kind in _PAY:
        return transaction.account, transaction.creditor  # type: ignore[union-attr]
    if isinstance(transaction, ReplaceKeys):
        return transaction.account, transaction.holder
    return (transaction.account, ended.opened) if ended.opened else (transaction.account,)


def _new_asset_codes(pairs: Iterable[Pair]) -> set[str]:
    """Return the codes of the assets that these transactions attempt to add."""
    changes = [transaction for transaction, _ in pairs if isinstance(transaction, Change)]
    return {asset.code for change in changes for asset in change.assets}


def _all_numbered(carried: WriterCache, sides: Iterable[tuple[bytes, str]]) -> bool:
    """Return whether all these accounts and asset codes already have internal numbers."""
    accounts, codes = carried.accounts, carried.codes
    return all(account in accounts and code in codes for account, code in sides)


def _assign_numbers(
    sheet: RowBatch, carried: WriterCache, first: int, pairs: Sequence[Pair]
) -> None:
    """Assign internal numbers to the new accounts and asset codes in a block, and add their
    rows.
    """
    accounts, codes = carried.accounts, carried.codes
    for at, pair in enumerate(pairs, first):
        transaction, ended = pair
        for account in _parties(pair):
            if account not in accounts:
                number = carried.assign_account_number(account)
                sheet.accounts[account] = (number, account, None, None, None, None)
        if ended.kind in _PAY:
            code = transaction.asset  # type: ignore[union-attr]
            if code not in codes:
                sheet.assets.append((carried.assign_code_number(code), code, None, None))
        elif ended.opened:
            _open(sheet, carried, at, transaction, ended.opened)
        elif isinstance(transaction, Change) and ended.status == SETTLED:
            _change(sheet, carried, at, transaction)
        elif isinstance(transaction, ReplaceKeys) and ended.status == SETTLED:
            holder = accounts[transaction.holder][0]
            sheet.spenders[holder] = spenders(transaction.keys, transaction.threshold)


def _change(sheet: RowBatch, carried: WriterCache, at: int, change: Change) -> None:
    """Add the rows for a settled change to limits, tiers, assets or roles."""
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


def _write_all(sheet: RowBatch, carried: WriterCache, block: Block, pairs: Sequence[Pair]) -> None:
    """Add the payment and entry rows for a block's transactions.

    Nearly all are settled transfers. They are handled inline, because a function call per entry
    would be 50% slower.
    """
    accounts, existing, last = carried.accounts, carried.existing, carried.last
    pay, enter, move = sheet.payments.append, sheet.entries.append, sheet.moves.append
    quarter = block.header.time_ms // QUARTER_MS
    ids = id_ends([ended.id for _, ended in pairs])
    digests = id_ends([ended.digest for _, ended in pairs])
    places = count(block.header.height << INDEX_BITS)
    transfer: Any
    for at, (transfer, ended), id_end, digest_end in zip(places, pairs, ids, digests, strict=False):
        if ended.kind != TRANSFER or ended.status != SETTLED:
            _write_other(sheet, carried, at, quarter, (transfer, ended), (id_end, digest_end))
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
            sheet.stretches.append((payer, asset, at))

        number, balance_minor, out_minor = last[payee, asset]
        number += 1
        balance_minor += minor
        last[payee, asset] = number, balance_minor, out_minor
        out = out_minor & LOW, out_minor >> 63
        enter((payee, asset, at, 1, payer, minor, balance_minor, number, *out))
        if not number % CHUNK_ENTRIES:
            sheet.stretches.append((payee, asset, at))

        move((quarter, payer_bank, payee_bank, asset, minor, 0, transfer.settle_by_ms != 0))
        pay((at, TRANSFER, payer, payee, asset, minor, SETTLED, 0, ended.cause, ended.id, id_end, digest_end, _notable_findings(ended.findings), None if transfer.payload_root == ZERO else transfer.payload_root))  # fmt: skip


def _write_other(
    sheet: RowBatch, carried: WriterCache, at: int, quarter: int, pair: Pair, ends: tuple[int, int]
) -> None:
    """Add the rows for any transaction other than a settled transfer."""
    transaction: Any
    transaction, ended = pair
    kind, reason = ended.kind, ended.reason
    payer, payer_bank = carried.accounts[ended.account]
    payee = payee_bank = asset = amount_minor = None
    held, named = NO_ASSET, None
    if kind in _PAY:
        named = named_by(transaction) or None
        payee, payee_bank = carried.accounts[transaction.creditor]
        amount_minor, code = transaction.amount_minor, transaction.asset
        asset, held = carried.codes[code], carried.existing.get(code, NO_ASSET)
        settled, waits = ended.status == SETTLED, ended.status in WAITS
        if kind == ISSUE and settled:
            _enter(sheet, carried, (payee, held, at, 1), None, amount_minor)
            key = (
                quarter,
                present(payee_bank, "a settled issuance credits an account that has no bank"),
                held,
            )
            sheet.issued[key] = sheet.issued.get(key, 0) + amount_minor
        else:
            leaves_minor = amount_minor if settled or waits else 0
            _enter(sheet, carried, (payer, held, at, 0), payee, -leaves_minor)
            if settled:
                _enter(sheet, carried, (payee, held, at, 1), payer, amount_minor)
                move = quarter, payer_bank, payee_bank, held, amount_minor, 0, False
                sheet.moves.append(move)
        if waits:
            begun = HeldPaymentRow(payer, payer_bank, payee, payee_bank, held, amount_minor, named)
            sheet.begun[ended.digest] = begun
            until_ms = transaction.valid_until_ms
            sheet.waits.append(
                (
                    ended.digest,
                    at,
                    payer,
                    payee,
                    held,
                    amount_minor,
                    until_ms,
                    None,
                    named,
                    None,
                    None,
                )
            )
    elif len(parties := _parties(pair)) > 1:
        payee = carried.accounts[parties[1]][0]
    if kind == DECIDE and ended.status == SETTLED:
        sheet.decisions.append((transaction.payment, at))
    if isinstance(transaction, Change) and ended.status == SETTLED:
        for founded in transaction.assets:
            carried.existing[founded.code] = carried.codes[founded.code]
    if reason and ended.status not in WAITS:
        sheet.moves.append(
            (quarter, payer_bank, payee_bank, held, amount_minor or 0, reason, False)
        )
    sheet.payments.append(
        (at, kind, payer, payee, asset, amount_minor, ended.status, reason, ended.cause, ended.id, *ends, _notable_findings(ended.findings), named)
    )  # fmt: skip


def _write_later(
    sheet: RowBatch,
    carried: WriterCache,
    waiting: dict[bytes, HeldPaymentRow],
    block: Block,
    its: _DecodedBlock,
) -> None:
    """Add the rows for held payments that ended in this block, crediting the payee or refunding the
    payer.
    """
    quarter = block.header.time_ms // QUARTER_MS
    first = (block.header.height << INDEX_BITS) + len(its.pairs)
    for at, ended in enumerate(its.later, first):
        payer, payer_bank, payee, payee_bank, asset, minor, named = waiting[ended.digest]
        settled = ended.status == SETTLED
        _enter(sheet, carried, (payer, asset, at, 0), payee, 0 if settled else minor)
        if settled:
            _enter(sheet, carried, (payee, asset, at, 1), payer, minor)
        sheet.ends.append((ended.digest, at))
        sheet.moves.append((quarter, payer_bank, payee_bank, asset, minor, ended.reason, False))
        ends = id_ends([ended.id, ended.digest])
        sheet.payments.append(
            (at, ended.kind, payer, payee, asset, minor, ended.status, ended.reason, ended.cause, ended.id, *ends, None, named)
        )  # fmt: skip


def _notable_findings(findings: tuple[RawFinding, ...]) -> bytes | None:
    """Encode a payment's AML findings for storage if any of them is notable, and otherwise return
    None.

    A finding is notable if the rule's result was not ALLOW, or if at least 80% of a limit was used.
    The 80% test does not apply to fraud scores.
    """
    for each in findings:
        is_near = 5 * each.observed_minor >= 4 * each.threshold_minor > 0 and each.rule != R28
        if each.outcome or is_near:
            return _encode(findings)
    return None


def _enter(
    sheet: RowBatch,
    carried: WriterCache,
    place: tuple[int, int, int, int],
    other: int | None,
    received_minor: int,
) -> None:
    """Append a credit or debit entry to an account's history, and update the account's running
    totals.

    A negative `received_minor` is a debit. `place` is the entry's (account, asset, position, side).
    """
    number, balance_minor, out_minor = carried.last[place[:2]]
    number += 1
    balance_minor += received_minor
    if received_minor < 0:
        out_minor -= received_minor
    carried.last[place[:2]] = number, balance_minor, out_minor
    out = out_minor & LOW, out_minor >> 63
    sheet.entries.append((*place, other, received_minor, balance_minor, number, *out))
    if not number % CHUNK_ENTRIES:
        sheet.stretches.append(place[:3])
