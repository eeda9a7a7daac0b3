"""Fills in the transactions of blocks that were stored without them. The transactions come from a
damaged ledger, an archive or the validators.

Such a block is called an outline. Its certified header contains the transaction root, so matching
transactions can be accepted from any source. This module sets the order of the sources and records
the height from which the ledger has full blocks. Outlines come from `snapshot_download` and
`unarchive`.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Final, Protocol

import msgspec
from msgspec.structs import replace

from tallystick.network.proofs.merkle import root_of
from tallystick.network.proofs.receipts import EPOCH_STEP, EpochStep
from tallystick.network.wire import bounds
from tallystick.network.wire.blocks import NO_CHANGE
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.ids import Height, NodeId
from tallystick.network.wire.transactions.codec import body_id
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import (
    BlockRecord,
    are_ended_by,
    ended_in,
    incoming_in,
    with_ended,
    with_incoming,
)
from tallystick.node.core.ledger.pruning_boundary import Horizon, first_of, whole_from
from tallystick.node.core.messages import Blocks, BlocksRequest, CatchUpMessage, Outlines
from tallystick.node.core.ports import Pairs, Store
from tallystick.node.core.sync.block_outlines import is_whole, outline_of
from tallystick.node.maintenance.backup_segments import SEGMENT_BYTES
from tallystick.node.maintenance.ports import WritableStore
from tallystick.node.maintenance.prune.archive import ArchivedBlocks
from tallystick.node.maintenance.verify.checked_reads import Damaged, read_block, read_horizon
from tallystick.node.maintenance.verify.findings import Progress, silent

STEP_BLOCKS: Final = 64
"""Blocks per request, working downwards. The range shrinks if no validator has all of it."""

ATTEMPTS_PER_VALIDATOR: Final = 2
"""Attempts per validator. One that was rate limiting should have capacity again by the second
attempt.
"""

_encode = msgspec.msgpack.Encoder().encode

Find = Callable[[int], Iterable[BlockRecord]]
"""Callback that returns a source's records for a height, unverified and possibly without
transactions.
"""


class LocalBlocks:
    """The blocks that remain in a node's local ledger and archive, possibly damaged. Callers must
    verify them against certificates.
    """

    def __init__(self, source: Store | None, archived: ArchivedBlocks | None) -> None:
        self._source = source
        self._archived = archived

    @property
    def reaches_genesis(self) -> bool:
        """Whether the archive has every block from 1 to the start of the ledger, so that the chain
        can be re-executed from genesis.
        """
        try:
            horizon = None if self._source is None else read_horizon(self._source)
        except Damaged:
            return False
        archived = self._archived
        return (
            horizon is not None and archived is not None and archived.reaches(horizon.header.height)
        )

    def find(self, height: int) -> Iterator[BlockRecord]:
        """Yield every local copy of the block at `height`, first from the ledger and then from the
        archive.

        Implements `Find`.
        """
        if self._source is not None:
            with suppress(Damaged):
                yield read_block(self._source, height)
        if self._archived is not None:
            yield from self._archived.find(height)

    def beginning(self, genesis_link: bytes) -> tuple[Horizon | None] | None:
        """Return where the local ledger's block history starts, or None if that cannot be
        determined.

        The result is a 1-tuple with the pruning boundary, or `(None,)` if the ledger was never
        pruned. If the ledger is unreadable, the end of the archive is used instead.
        """
        if self._source is not None:
            with suppress(Damaged):
                return (read_horizon(self._source),)
        horizon = None if self._archived is None else self._archived.end(genesis_link)
        return None if horizon is None else (horizon,)

    def steps(self, epoch: int) -> list[EpochStep] | None:
        """Return the validator set changes from genesis to `epoch`, or None if one is
        unreadable.
        """
        try:
            return [self._step(at + 1) for at in range(epoch)]
        except Damaged:
            return None

    def _step(self, epoch: int) -> EpochStep:
        try:
            stored = (
                None
                if self._source is None
                else self._source.get(schema.at_height(schema.EPOCH, epoch))
            )
            if stored is None:
                raise Damaged(f"the validator set of epoch {epoch} is missing")
            return EPOCH_STEP.decode(stored)
        except (OperationalError, Refused) as error:
            raise Damaged(str(error)) from None

    def outlines(self, height: int) -> Outlines | None:
        """Read a range of local blocks, without their transactions, in the format in which a
        validator would send them. Return None if a block is missing.

        The range runs from `height` to the next block that has its own quorum certificate.
        """
        run: list[BlockRecord] = []
        while len(run) < 2 * bounds.CATCH_UP_BLOCKS_MAX:
            record = next(iter(self.find(height + len(run))), None)
            if record is None:
                return None
            run.append(record)
            header, certificate = record.header, record.certificate
            if certificate.height == header.height:
                try:
                    closes = record.result.next_epoch != NO_CHANGE
                    opens = self._step(header.epoch + 1).members if closes else None
                    blocks = tuple([outline_of(each) for each in run])
                except (Damaged, Refused, ValueError):
                    return None
                return Outlines(height, header.height, blocks, certificate, opens)
        return None


def fill(store: WritableStore, find: Find, progress: Progress = silent) -> list[int]:
    """Fill in the transactions of blocks that were stored without them. Return the heights of the
    blocks that are still incomplete, highest first.

    `find` supplies candidate copies of each block. The ledger records that it has full blocks above
    the highest incomplete one.
    """
    first, above = first_of(store), whole_from(store)
    lacking: list[int] = []
    pairs: Pairs = {}
    size = 0
    for height in reversed(range(first, above)):
        record = read_block(store, height)
        filled = _filled(record, find)
        if not is_whole(filled):
            lacking.append(height)
        if filled is record:
            continue
        value = pairs[schema.at_height(schema.BLOCK, height)] = _encode(filled)
        size += len(value)
        if size >= SEGMENT_BYTES:
            store.write([pairs])
            pairs, size = {}, 0
            progress("whole blocks", above - height, above - first)
    if store.get(schema.WHOLE_FROM) is not None:
        pairs[schema.WHOLE_FROM] = (lacking[0] + 1).to_bytes(8, "big") if lacking else None
    if pairs:
        store.write([pairs])
    return lacking


def _filled(record: BlockRecord, find: Find) -> BlockRecord:
    """Add to a block the transactions, and the payments that it ended, that a source has."""
    if _is_complete(record):
        return record
    for copy in find(record.header.height):
        if not is_whole(record) and _match_tx_root(copy.bodies, record):
            record = replace(record, bodies=copy.bodies)
        if (ended := ended_in(copy)) and not ended_in(record) and are_ended_by(ended, record):
            record = with_ended(record, ended)
        # Readers verify these findings against their hash-linked log.
        record = record if incoming_in(record) else with_incoming(record, incoming_in(copy))
        if _is_complete(record):
            break
    return record


def _is_complete(record: BlockRecord) -> bool:
    return is_whole(record) and len(record.bodies + ended_in(record)) == len(record.outcomes)


def _match_tx_root(bodies: Sequence[bytes], outline: BlockRecord) -> bool:
    """Return whether `bodies` are exactly the transactions of the certified block."""
    if len(bodies) != len(outline.bodies) or not all(bodies):
        return False
    return root_of([body_id(raw) for raw in bodies]) == outline.header.tx_root


def _whole_row(outline: BlockRecord, bodies: tuple[bytes, ...]) -> tuple[bytes, bytes]:
    key = schema.at_height(schema.BLOCK, outline.header.height)
    return key, _encode(replace(outline, bodies=bodies))


class BlockSources(Protocol):
    """The subset of `snapshot_download.SnapshotSources` that this module uses."""

    async def members(self) -> list[NodeId]: ...

    async def ask(self, peer: NodeId, question: CatchUpMessage) -> CatchUpMessage | None: ...


async def fill_from_members(
    store: WritableStore, sources: BlockSources, progress: Progress = silent
) -> list[int]:
    """Download the missing transactions of stored blocks from the validators, newest block first.
    Return the heights of the blocks that were completed.

    Stops at the first block that no validator has, because validators prune their oldest blocks
    first.
    """
    first, above = first_of(store), whole_from(store)
    came: list[int] = []
    top, step = above - 1, STEP_BLOCKS
    while top >= first:
        if is_whole(read_block(store, top)):
            top -= 1
            continue
        begin = max(first, top - step + 1)
        if not (taken := await _fill_from_one(store, sources, begin, top)):
            if begin == top:
                break
            step = max(1, (top - begin + 1) // 2)
            continue
        came += taken
        if taken[-1] < top and not await _fill_up_to(store, sources, taken[-1] + 1, top, came):
            break
        top = begin - 1
        progress("whole blocks", above - top, above - first)
    fill(store, lambda _: ())
    return sorted(came)


async def _fill_up_to(
    store: WritableStore, sources: BlockSources, begin: int, top: int, came: list[int]
) -> bool:
    """Download the missing transactions for a range of blocks, using as many requests as needed.
    Return False if no validator has the remaining blocks.

    The range is from `begin` to `top`, inclusive.
    """
    while begin <= top:
        taken = await _fill_from_one(store, sources, begin, top)
        if not taken:
            return False
        came += taken
        begin = taken[-1] + 1
    return True


async def _fill_from_one(
    store: WritableStore, sources: BlockSources, begin: int, top: int
) -> list[int]:
    """Download the missing transactions for consecutive blocks from the first validator that
    supplies them. Return the heights of these blocks, or an empty list if no validator has them.

    The blocks start at `begin` and end no later than `top`.
    """
    members = await sources.members()
    # Rotate through the validators, because each limits its bytes per second and ignores excess
    # requests.
    turn = begin % len(members) if members else 0
    for peer in (members[turn:] + members[:turn]) * ATTEMPTS_PER_VALIDATOR:
        answer = await sources.ask(peer, BlocksRequest(Height(begin)))
        if not isinstance(answer, Blocks):
            continue
        pairs: Pairs = {}
        heights: list[int] = []
        for height, block in enumerate(answer.blocks[: top - begin + 1], begin):
            outline = read_block(store, height)
            if not is_whole(outline):
                if not _match_tx_root(block.bodies, outline):
                    break
                key, value = _whole_row(outline, block.bodies)
                pairs[key] = value
            heights.append(height)
        if heights:
            if pairs:
                store.write([pairs])
            return heights
    return []
