"""Extracts from a block the entries that the id history stores and that validators exchange."""

from collections.abc import Iterator
from enum import IntEnum
from struct import Struct as Packing
from typing import Final, NamedTuple

from msgspec import Struct

from tallystick.common.errors import OperationalError
from tallystick.contracts.replay_protection import ID_NOT_CONSUMED_REASONS
from tallystick.network.proofs.id_statements import NO_TERMS, hash_terms
from tallystick.network.proofs.merkle import merkle_root
from tallystick.network.proofs.receipts import OUTCOME, Cause
from tallystick.network.wire.blocks import U64
from tallystick.network.wire.hashing import leaf_hashes
from tallystick.network.wire.transactions.codec import TRANSACTION, body_id
from tallystick.node.core.ledger.block_record import BlockRecord

ENTRY: Final = Packing(">52s8sHBBH16s")
"""The fields of `Entry`. At 82 bytes each, the entries of the largest block fit in one message."""


class EntryKind(IntEnum):
    USE = 0
    OPENING = 1
    """A use that opened an account. The entry's `terms` are the start of that account's id."""
    UPDATE = 2
    """A later outcome of a pending payment."""


class Entry(NamedTuple):
    """One outcome of a transaction that used its id."""

    key: bytes
    """The account, followed by the id."""
    digest_prefix: bytes
    outcome_index: int
    kind: int
    status: int
    reason: int
    terms: bytes


class BlockEntries(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The packed entries of one block."""

    height: U64
    time_ms: U64
    entries: bytes


class EntryRange(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """All entries from height `first` to `last`, in ascending order, without the empty blocks."""

    first: U64
    last: U64
    blocks: tuple[BlockEntries, ...]


def iter_entries(packed: bytes) -> Iterator[Entry]:
    return map(Entry._make, ENTRY.iter_unpack(packed))


def lacks_terms(block: BlockEntries) -> bool:
    """Return whether the block has a use of an id whose terms are unknown."""
    return NO_TERMS in block.entries and any(
        entry.kind == EntryKind.USE and entry.terms == NO_TERMS
        for entry in iter_entries(block.entries)
    )


def fill_terms(block: BlockEntries, source: BlockEntries) -> BlockEntries:
    """Return the block with its missing terms taken from otherwise equal entries of `source`."""
    complete = {entry._replace(terms=NO_TERMS): entry for entry in iter_entries(source.entries)}
    entries = [ENTRY.pack(*complete.get(entry, entry)) for entry in iter_entries(block.entries)]
    return BlockEntries(block.height, block.time_ms, b"".join(entries))


def extract_range(records: list[BlockRecord]) -> EntryRange:
    """Return the entries of consecutive blocks. Raises `OperationalError` if one is damaged."""
    blocks = tuple(block for block in map(_extract_block, records) if block.entries)
    return EntryRange(records[0].header.height, records[-1].header.height, blocks)


def has_certified_outcomes(record: BlockRecord) -> bool:
    return merkle_root(leaf_hashes(record.outcomes)) == record.result.receipts_root


def _extract_block(record: BlockRecord) -> BlockEntries:
    header = record.header
    if not has_certified_outcomes(record):
        raise OperationalError(f"the outcomes of block {header.height} are damaged")
    entries = []
    for index, outcome in enumerate(map(OUTCOME.decode_trusted, record.outcomes)):
        raw = record.bodies[index] if index < len(record.bodies) else b""
        kind, terms = EntryKind.USE, NO_TERMS
        if outcome.cause != Cause.TRANSACTION:
            kind = EntryKind.UPDATE
        elif outcome.reason in ID_NOT_CONSUMED_REASONS:
            continue
        elif outcome.opened:
            kind, terms = EntryKind.OPENING, outcome.opened
        elif body_id(raw) == outcome.body_id:  # an outline lacks the transaction
            terms = hash_terms(TRANSACTION.decode_trusted(raw))
        key = outcome.account + outcome.id
        entries.append(
            ENTRY.pack(key, outcome.digest, index, kind, outcome.status, outcome.reason, terms)
        )
    return BlockEntries(header.height, header.time_ms, b"".join(entries))
