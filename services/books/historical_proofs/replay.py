"""Replays the stored blocks from genesis and stores account proofs at the requested heights.

A node can prove only its latest state. Execution is deterministic, so replaying all blocks up to a
height reproduces the state that was certified there, and any account in it can be proven. The
replay fails if a block does not reproduce its certified hash.
"""

import asyncio
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from hashlib import sha256
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, NamedTuple

from sqlalchemy import Connection, select

from tallystick.network.proofs.block_range import BLOCK_RUN, BlockRun
from tallystick.network.proofs.state_map import blind_of
from tallystick.network.proofs.state_proof import StateProof
from tallystick.network.proofs.state_records import FORMAT, ProvenRecord
from tallystick.network.proofs.statement_verifier import PART_MS_MAX
from tallystick.network.proofs.verifier import ACCOUNT_KEY
from tallystick.network.wire.blocks import link_of
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import InvariantError, OperationalError, Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.ids import NodeId
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.mempool.admission import BodyChecker
from tallystick.node.maintenance.store_factory import scratch_in
from tallystick.services.books.account_proofs import store_proof
from tallystick.services.books.block_store.block_ranges import load_range, load_stored
from tallystick.services.books.block_store.receipts import ReceiptBuilder
from tallystick.services.books.database import Database
from tallystick.services.books.historical_proofs.jobs import (
    ProofJob,
    fail_proof_jobs,
    pending_proof_jobs,
    record_job_progress,
)
from tallystick.services.books.sharding.node_history import NodeHistory
from tallystick.services.books.tables import GENERATIONS, tables_of

PROOF_GAP_MS: Final = PART_MS_MAX - 3_600_000
"""Maximum time between two proofs, an hour less than a statement allows."""

PROGRESS_INTERVAL_S: Final = 2.0
"""Interval between progress updates."""

ReplayProgressCallback = Callable[[int, int], None]
"""Progress callback, invoked with (height reached, target height)."""


async def make_proofs(
    database: Database,
    genesis: Genesis,
    told: ReplayProgressCallback = lambda *_: None,
    nodes: NodeHistory | None = None,
) -> int:
    """Generate the proofs for all pending jobs in one replay, and return the number of proofs.

    A shard has no whole blocks, so it must pass `nodes` to fetch them from.
    """
    wishes = await database.read(pending_proof_jobs)
    if not wishes:
        return 0
    wanted = await database.read(_wanted, wishes)
    try:
        return await _execute(database, genesis, wishes, wanted, told, _runs(database, nodes))
    except (OperationalError, InvariantError, Refused) as error:
        await database.keep(fail_proof_jobs, wishes, f"The blocks could not be replayed: {error}")
        raise


async def _runs(database: Database, nodes: NodeHistory | None) -> AsyncIterator[BlockRun]:
    """Yield the whole block ranges from block 1 on."""
    if nodes is not None:
        first = (await database.read(load_stored, 1)).run.blocks[0].header
        async for found in nodes.ranges(0, first.parent_link):
            yield BLOCK_RUN.decode_own(found.data)
    height = 1
    while nodes is None:
        run = await database.read(load_range, height)
        height = run.blocks[-1].header.height + 1
        yield run


async def _execute(
    database: Database,
    genesis: Genesis,
    wishes: list[ProofJob],
    wanted: Mapping[int, set[bytes]],
    told: ReplayProgressCallback,
    runs: AsyncIterator[BlockRun],
) -> int:
    last, made, height, told_s = max(wanted), 0, 1, 0.0
    with TemporaryDirectory(prefix="tallystick-") as folder:
        replay = await asyncio.to_thread(Replay, genesis, Path(folder))
        try:
            while height <= last:
                run = await anext(runs)
                states = await asyncio.to_thread(replay.take, run, wanted)
                height = run.blocks[-1].header.height + 1
                for state in states:
                    await database.keep(store_proof, await database.read(_proven, state))
                made += len(states)
                if time.monotonic() > told_s + PROGRESS_INTERVAL_S or height > last:
                    told_s = time.monotonic()
                    await database.keep(record_job_progress, wishes, height - 1)
                    told(min(height - 1, last), last)
        finally:
            await asyncio.to_thread(replay.close)
    return made


def _wanted(connection: Connection, wishes: Sequence[ProofJob]) -> dict[int, set[bytes]]:
    """Map each block height to the accounts that need a state proof at that height.

    Each job needs proofs at both ends of its block range and at regular intervals in between.
    """
    current = select(GENERATIONS.c.number).where(GENERATIONS.c.state == "current")
    blocks = tables_of(connection.execute(current).scalar_one()).blocks.c
    found: defaultdict[int, set[bytes]] = defaultdict(set)
    for wish in wishes:
        height = max(1, wish.first - 1)
        while height < wish.last:
            found[height].add(wish.account)
            time_ms = connection.execute(
                select(blocks.time_ms).where(blocks.height == height)
            ).scalar_one()
            reached = connection.execute(
                select(blocks.height)
                .where(blocks.time_ms <= time_ms + PROOF_GAP_MS)
                .order_by(blocks.time_ms.desc(), blocks.height.desc())
                .limit(1)
            ).scalar_one()
            height = min(wish.last, max(height + 1, reached))
        found[wish.last].add(wish.account)
    return found


class ReplayedAccount(NamedTuple):
    """An account's state record and Merkle proof after one block."""

    height: int
    key: bytes
    value: bytes | None
    blind: bytes
    proof: StateProof


def _proven(connection: Connection, state: ReplayedAccount) -> ProvenRecord:
    """Combine an account's state proof with the certified block that contains its state root."""
    block = ReceiptBuilder(connection).block_proof(state.height)
    return ProvenRecord(FORMAT, 1, state.key, state.value, state.blind, state.proof, block)


class Replay:
    """A temporary ledger for replaying blocks. Its files are unreadable once it is closed."""

    def __init__(self, genesis: Genesis, folder: Path) -> None:
        self._store = scratch_in(folder / "ledger")
        self._ledger = Ledger(genesis, self._store)
        self._checker = BodyChecker(genesis)

    def take(self, run: BlockRun, wanted: Mapping[int, set[bytes]]) -> list[ReplayedAccount]:
        """Execute a range of blocks on the temporary ledger, and return the requested account
        states with their Merkle proofs.

        `wanted` maps each block height to the accounts to prove at that height.
        """
        ledger, found = self._ledger, list[ReplayedAccount]()
        for block in run.blocks:
            header, bodies = block.header, [self._checker.check(raw) for raw in block.bodies]
            good = [each for each in bodies if isinstance(each, CheckedBody)]
            layer = ledger.execute(ledger.link, header.time_ms, NodeId(header.proposer), good)
            if layer.link != link_of(header, block.result):
                raise OperationalError(
                    f"replaying block {header.height} with this release does not reproduce the "
                    "certified result"
                )
            ledger.apply(layer.link, run.certificate)
            found += [self._state(header.height, each) for each in wanted.get(header.height, ())]
        rows = ledger.rows.drain()  # the block rows themselves are not needed again
        self._store.write([{key: row for key, row in rows.items() if key[:1] != schema.BLOCK}])
        return found

    def close(self) -> None:
        """Close the temporary ledger's storage."""
        self._store.close()

    def _state(self, height: int, account: bytes) -> ReplayedAccount:
        state, key = self._ledger.state, ACCOUNT_KEY + account
        row = state.accounts.row(account)
        proof = state.map.prove(sha256(key).digest())
        if row is None:
            return ReplayedAccount(height, key, None, ZERO, proof)
        return ReplayedAccount(height, key, row.value, blind_of(row.seed, row.height), proof)
