"""Stores base states and the blocks that fill their gaps, outside the table generations."""

import zlib
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

import msgspec
from sqlalchemy import Connection, delete, func, insert, select, update

from tallystick.common.errors import require_present
from tallystick.network.proofs.outcome_checks import UNAUTHORISED
from tallystick.network.proofs.payment_refs import get_payment_reference
from tallystick.network.proofs.receipts import EPOCH_STEP, EpochStep, Status
from tallystick.network.wire.blocks import compute_link
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import ChangeBank
from tallystick.network.wire.transactions.banks import BankAction
from tallystick.services.books.index.projection.bank_changes import get_root_account
from tallystick.services.books.index.projection.base_state import CertifiedBase, write_base
from tallystick.services.database.blocks.block_ranges import store_ranges
from tallystick.services.database.blocks.certified_block import Block, VerifiedRange
from tallystick.services.database.blocks.decoded_transactions import (
    decode_deferred_outcomes,
    decode_with_outcomes,
)
from tallystick.services.database.cursor import LedgerPosition, last_block_position
from tallystick.services.database.generations.table_generations import (
    GenerationState,
    read_generation_state,
)
from tallystick.services.database.store.fraud_dispositions import has_fraud_tables
from tallystick.services.database.tables.fraud import SCORED_RANGES, lock_scores
from tallystick.services.database.tables.gaps import (
    BASE_STATES,
    GAP_IDS,
    OPENING_ID,
    REQUESTS_ACCOUNT,
    Gap,
    load_gaps,
)
from tallystick.services.database.tables.ledger import define_generation_tables
from tallystick.services.database.tables.permanent import EPOCHS, RECORDS
from tallystick.services.sql.bulk_insert import insert_rows

_ID_UNUSED_REASONS = frozenset(reason.number for reason in (*UNAUTHORISED, RejectReason.ID_TAKEN))


def store_base(connection: Connection, base: CertifiedBase, steps: Sequence[EpochStep]) -> bool:
    """Store a base state and the validator set changes up to it, and move the current tables there.

    Return False if the tables have reached its height in the meantime.
    """
    generation, height = _lock_current_generation(connection), base.header.height
    if height <= generation.height:
        return False
    link, data = compute_link(base.header, base.result), zlib.compress(msgspec.msgpack.encode(base))
    connection.execute(insert(BASE_STATES).values((height, height + 1, link, None, data)))
    new_steps = [step for step in steps if generation.height < step.header.height <= height]
    epochs = [(step.members.epoch, EPOCH_STEP.encode(step)) for step in new_steps]
    insert_rows(connection, EPOCHS, epochs)
    write_base(connection, generation, base)
    return True


def apply_next_base(connection: Connection, generation: GenerationState) -> bool:
    """Move a generation to the next stored base state if its next block is not stored."""
    ranges, bases = RECORDS.c, BASE_STATES.c
    next_range = select(ranges.first).where(ranges.last > generation.height).order_by(ranges.last)
    first_height = connection.scalar(next_range.limit(1))
    if first_height is not None and first_height <= generation.height + 1:
        return False
    next_base = select(bases.data).where(bases.height > generation.height).order_by(bases.height)
    if (data := connection.scalar(next_base.limit(1))) is None:
        return False
    base = msgspec.msgpack.decode(zlib.decompress(data), type=CertifiedBase)
    write_base(connection, generation, base)
    return True


def store_gap_ranges(connection: Connection, gap: Gap, ranges: Sequence[VerifiedRange]) -> bool:
    """Store consecutive ranges that lead up to a gap's stored blocks, and index their ids.

    Return False, and store nothing, unless their hashes link them to those blocks. A certificate
    alone does not suffice, because the keys of a former validator set may have leaked.
    """
    _lock_current_generation(connection)
    blocks = [
        block
        for block_range in ranges
        for block in block_range.blocks
        if gap.first <= block.header.height < gap.stored_from
    ]
    first_header, bases = blocks[0].header, BASE_STATES.c
    extend = update(BASE_STATES).where(
        bases.height == gap.last, bases.parent_link == blocks[-1].link
    )
    values = {"stored_from": first_header.height, "parent_link": first_header.parent_link}
    if not connection.execute(extend.values(values)).rowcount:
        return False
    stored = RECORDS.c
    for block_range in ranges:
        # Ranges may overlap, but a lookup by height relies on none containing another.
        first, last = block_range.blocks[0].header.height, block_range.blocks[-1].header.height
        next_range = select(stored.first).where(stored.last >= last).order_by(stored.last)
        next_first = connection.scalar(next_range.limit(1))
        if next_first is None or next_first > first:
            contained = stored.last.between(first, last), stored.first >= first
            connection.execute(delete(RECORDS).where(*contained))
            store_ranges(connection, [replace(block_range, epoch_step=None)])
    insert_rows(connection, GAP_IDS, [row for block in blocks for row in _iter_id_rows(block)])
    return True


def delete_unused_bases(connection: Connection) -> None:
    """Delete the base states and ids of the gaps that the current tables no longer have, and have
    the fraud service evaluate the payments from there on again.
    """
    if not read_last_base_height(connection):
        return
    tables = define_generation_tables(_lock_current_generation(connection).number)
    gaps = load_gaps(connection, tables)
    is_unused = BASE_STATES.c.height.not_in([gap.last for gap in gaps])
    deletion = delete(BASE_STATES).where(is_unused).returning(BASE_STATES.c.stored_from)
    if first_heights := connection.scalars(deletion).all():
        spans = [
            (last_block_position(gap.first - 1), last_block_position(gap.last)) for gap in gaps
        ]
        outside_gaps = [~GAP_IDS.c.position.between(*span) for span in spans]
        connection.execute(delete(GAP_IDS).where(*outside_gaps))
        if has_fraud_tables(connection):
            lock_scores(connection)
            is_later = SCORED_RANGES.c.until > last_block_position(min(first_heights) - 1)
            connection.execute(delete(SCORED_RANGES).where(is_later))


def read_last_base_height(connection: Connection) -> int:
    """Return the last block of the newest gap, or 0."""
    return connection.scalar(select(func.max(BASE_STATES.c.height))) or 0


def _lock_current_generation(connection: Connection) -> GenerationState:
    return require_present(read_generation_state(connection), "the database has no tables")


def _iter_id_rows(block: Block) -> Iterator[tuple[bytes, bytes, int]]:
    ended = [(None, outcome) for outcome in decode_deferred_outcomes(block)]
    transaction: Any
    for transaction, outcome in (*decode_with_outcomes(block), *ended):
        position = LedgerPosition(outcome.height, outcome.index).position
        if outcome.reason not in _ID_UNUSED_REASONS:
            yield outcome.account, outcome.id, position
        request = b"" if transaction is None else get_payment_reference(transaction)
        if request and outcome.status != Status.REJECTED:
            yield REQUESTS_ACCOUNT, request, position
        if outcome.opened:
            yield outcome.opened, OPENING_ID, position
        elif (
            isinstance(transaction, ChangeBank)
            and transaction.action == BankAction.ADMIT
            and outcome.status == Status.SETTLED
        ):
            yield get_root_account(transaction.chain, transaction.bank), OPENING_ID, position
