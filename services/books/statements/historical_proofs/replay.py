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

from tallystick.common.errors import InvariantError, OperationalError
from tallystick.network.proofs.block_range import BLOCK_RUN, BlockRange
from tallystick.network.proofs.state_map import derive_blinding_salt
from tallystick.network.proofs.state_proof import StateProof
from tallystick.network.proofs.state_records import FORMAT, ProvenRecord
from tallystick.network.proofs.statement_verifier import RECORD_INTERVAL_MS_MAX
from tallystick.network.proofs.verifier import ACCOUNT_KEY_PREFIX
from tallystick.network.wire.blocks import compute_link
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.ids import NodeId
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.mempool.admission import BodyChecker
from tallystick.node.maintenance.store_factory import create_scratch_store
from tallystick.services.books.index.account_proofs import store_proof
from tallystick.services.books.statements.historical_proofs.jobs import (
    ProofJob,
    fail_proof_jobs,
    list_pending_proof_jobs,
    record_job_progress,
)
from tallystick.services.books.sync.node_history import NodeHistory
from tallystick.services.database.blocks.block_ranges import load_full_range, load_stored_range
from tallystick.services.database.blocks.receipts import ReceiptBuilder
from tallystick.services.database.tables.ledger import define_generation_tables
from tallystick.services.database.tables.permanent import GENERATIONS
from tallystick.services.sql.connections import Database

PROOF_GAP_MS: Final = RECORD_INTERVAL_MS_MAX - 3_600_000
"""Maximum time between two proofs, an hour less than a statement allows."""

PROGRESS_INTERVAL_S: Final = 2.0
"""Interval between progress updates."""

ReplayProgressCallback = Callable[[int, int], None]
"""Progress callback, invoked with (height reached, target height)."""


async def generate_proofs(
    database: Database,
    genesis: Genesis,
    on_progress: ReplayProgressCallback = lambda *_: None,
    nodes: NodeHistory | None = None,
) -> int:
    """Generate the proofs for all pending jobs in one replay, and return the number of proofs.

    A shard has no whole blocks, so it must pass `nodes` to fetch them from.
    """
    jobs = await database.read(list_pending_proof_jobs)
    if not jobs:
        return 0
    accounts_by_height = await database.read(_plan_proof_heights, jobs)
    try:
        return await _replay_and_prove(
            database,
            genesis,
            jobs,
            accounts_by_height,
            on_progress,
            _iter_block_ranges(database, nodes),
        )
    except (OperationalError, InvariantError, Refused) as error:
        await database.write_durably(
            fail_proof_jobs, jobs, f"The blocks could not be replayed: {error}"
        )
        raise


async def _iter_block_ranges(
    database: Database, nodes: NodeHistory | None
) -> AsyncIterator[BlockRange]:
    """Yield the whole block ranges from block 1 on."""
    if nodes is not None:
        first_header = (await database.read(load_stored_range, 1)).run.blocks[0].header
        async for fetched in nodes.iter_ranges(0, first_header.parent_link):
            yield BLOCK_RUN.decode_trusted(fetched.data)
    height = 1
    while nodes is None:
        block_range = await database.read(load_full_range, height)
        height = block_range.blocks[-1].header.height + 1
        yield block_range


async def _replay_and_prove(
    database: Database,
    genesis: Genesis,
    jobs: list[ProofJob],
    accounts_by_height: Mapping[int, set[bytes]],
    on_progress: ReplayProgressCallback,
    block_ranges: AsyncIterator[BlockRange],
) -> int:
    """Replay the blocks on a temporary ledger, store the planned proofs and return their count."""
    last_height = max(accounts_by_height)
    proof_count = 0
    next_height = 1
    last_report_s = 0.0
    with TemporaryDirectory(prefix="tallystick-") as folder:
        replay = await asyncio.to_thread(Replay, genesis, Path(folder))
        try:
            while next_height <= last_height:
                block_range = await anext(block_ranges)
                states = await asyncio.to_thread(
                    replay.execute_range, block_range, accounts_by_height
                )
                next_height = block_range.blocks[-1].header.height + 1
                for state in states:
                    record = await database.read(_build_proven_record, state)
                    await database.write_durably(store_proof, record)
                proof_count += len(states)
                if (
                    time.monotonic() > last_report_s + PROGRESS_INTERVAL_S
                    or next_height > last_height
                ):
                    last_report_s = time.monotonic()
                    await database.write_durably(record_job_progress, jobs, next_height - 1)
                    on_progress(min(next_height - 1, last_height), last_height)
        finally:
            await asyncio.to_thread(replay.close)
    return proof_count


def _plan_proof_heights(connection: Connection, jobs: Sequence[ProofJob]) -> dict[int, set[bytes]]:
    """Map each block height to the accounts that need a state proof at that height.

    Each job needs proofs at both ends of its block range and at regular intervals in between.
    """
    generation_query = select(GENERATIONS.c.number).where(GENERATIONS.c.state == "current")
    generation = connection.execute(generation_query).scalar_one()
    blocks = define_generation_tables(generation).blocks.c
    accounts_by_height: defaultdict[int, set[bytes]] = defaultdict(set)
    for job in jobs:
        height = max(1, job.first - 1)
        while height < job.last:
            accounts_by_height[height].add(job.account)
            time_ms = connection.execute(
                select(blocks.time_ms).where(blocks.height == height)
            ).scalar_one()
            furthest_height = connection.execute(
                select(blocks.height)
                .where(blocks.time_ms <= time_ms + PROOF_GAP_MS)
                .order_by(blocks.time_ms.desc(), blocks.height.desc())
                .limit(1)
            ).scalar_one()
            height = min(job.last, max(height + 1, furthest_height))
        accounts_by_height[job.last].add(job.account)
    return accounts_by_height


class ReplayedAccount(NamedTuple):
    """An account's state record and Merkle proof after one block."""

    height: int
    key: bytes
    value: bytes | None
    blind: bytes
    proof: StateProof


def _build_proven_record(connection: Connection, state: ReplayedAccount) -> ProvenRecord:
    """Combine an account's state proof with the certified block that contains its state root."""
    block = ReceiptBuilder(connection).get_block_proof(state.height)
    return ProvenRecord(FORMAT, 1, state.key, state.value, state.blind, state.proof, block)


class Replay:
    """A temporary ledger for replaying blocks. Its files are unreadable once it is closed."""

    def __init__(self, genesis: Genesis, folder: Path) -> None:
        self._store = create_scratch_store(folder / "ledger")
        self._ledger = Ledger(genesis, self._store)
        self._checker = BodyChecker(genesis)

    def execute_range(
        self, block_range: BlockRange, accounts_by_height: Mapping[int, set[bytes]]
    ) -> list[ReplayedAccount]:
        """Execute a range of blocks on the temporary ledger, and return the requested account
        states with their Merkle proofs.

        `accounts_by_height` maps each block height to the accounts to prove at that height.
        """
        ledger = self._ledger
        states: list[ReplayedAccount] = []
        for block in block_range.blocks:
            header = block.header
            if header.height <= ledger.height:  # the ranges that filled a gap may overlap
                continue
            bodies = [self._checker.check(raw) for raw in block.bodies]
            valid_bodies = [body for body in bodies if isinstance(body, CheckedBody)]
            layer = ledger.execute(
                ledger.link, header.time_ms, NodeId(header.proposer), valid_bodies
            )
            if layer.link != compute_link(header, block.result):
                raise OperationalError(
                    f"replaying block {header.height} with this release does not reproduce the "
                    "certified result"
                )
            ledger.apply(layer.link, block_range.certificate)
            states += [
                self._prove_account(header.height, account)
                for account in accounts_by_height.get(header.height, ())
            ]
        rows = ledger.rows.drain()  # the block rows themselves are not needed again
        self._store.write([{key: row for key, row in rows.items() if key[:1] != schema.BLOCK}])
        return states

    def close(self) -> None:
        """Close the temporary ledger's storage."""
        self._store.close()

    def _prove_account(self, height: int, account: bytes) -> ReplayedAccount:
        state, key = self._ledger.state, ACCOUNT_KEY_PREFIX + account
        row = state.accounts.get_row(account)
        proof = state.map.prove(sha256(key).digest())
        if row is None:
            return ReplayedAccount(height, key, None, ZERO, proof)
        return ReplayedAccount(
            height, key, row.value, derive_blinding_salt(row.seed, row.height), proof
        )
