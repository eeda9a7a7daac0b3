"""What a shard stores: pruned blocks that still prove and rebuild, and the record of its banks."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from random import Random
from typing import Any

import pytest
from sqlalchemy import Connection, select

from tallystick.network.proofs.merkle import Tree
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.hashing import leaf_hashes
from tallystick.services.books import erasure, rebuild
from tallystick.services.books.block_store.block_ranges import load_range, store_ranges
from tallystick.services.books.block_store.pruned_tree import PrunedTree, gap_roots
from tallystick.services.books.block_store.receipts import ReceiptBuilder
from tallystick.services.books.cursor import place_at
from tallystick.services.books.database import Database, open_database
from tallystick.services.books.historical_proofs.jobs import add_proof_job
from tallystick.services.books.historical_proofs.replay import make_proofs
from tallystick.services.books.personal_records import paid_to
from tallystick.services.books.projection.block_writer import BlockWriter
from tallystick.services.books.projection.table_generations import initialize_books
from tallystick.services.books.read_snapshot import Books, ReadSnapshot
from tallystick.services.books.shard import adopt_shard
from tallystick.services.books.sharding.node_history import NodeHistory
from tallystick.services.books.sharding.resharding import rebuild_as
from tallystick.services.books.statement_proofs import prove
from tallystick.services.books.store.migration_runner import migrate
from tallystick.services.books.sync.block_verifier import BlockRangeVerifier
from tallystick.services.books.sync.node_selection import NodeSelector
from tallystick.services.books.sync.reconciliation import BalanceReconciler
from tallystick.services.books.visibility import Viewer
from tests.books.ledgers import ALDER, BIRCH
from tests.books.runs import given, runs_of
from tests.books.shards import mixed_town


class _Node:
    name = "node"

    async def blocks(self, first: int, wait_ms: int) -> Any:
        return given(mixed_town().town, first)


@asynccontextmanager
async def _nodes() -> AsyncIterator[NodeHistory]:
    yield NodeHistory(mixed_town().town.genesis, NodeSelector([_Node()]))


def _no_nodes() -> Any:
    raise AssertionError("this rebuild must not need a node")


async def _filled(database: Database, *banks: str) -> Books:
    town = mixed_town().town
    await database.write(migrate)
    await database.write(initialize_books, town.genesis)
    await database.write(adopt_shard, town.genesis, banks)
    verifier = BlockRangeVerifier(town.genesis, 0, town.blocks[0].header.parent_link)
    runs = [verifier.take(data) for data in runs_of(town)]
    written = await database.write(BlockWriter().write, [b for run in runs for b in run.blocks])
    await database.write(store_ranges, runs, written)
    return Books(database, town.genesis)


def _contents(look: ReadSnapshot) -> Any:
    """Return every derived row, and the receipt of every stored outcome."""
    read, tables = look.connection.execute, look.tables.metadata.sorted_tables
    rows = {t.name.rpartition("_")[0]: sorted(map(repr, read(select(t)))) for t in tables}
    positions = sorted(set(read(select(look.tables.payments.c.position)).scalars()))
    builder = ReceiptBuilder(look.connection)
    return rows, {each: builder.at(place_at(each)) for each in positions}


@pytest.fixture
async def other(tmp_path: Any) -> AsyncIterator[Database]:
    opened = open_database(f"sqlite:///{tmp_path / 'other.sqlite'}")
    yield opened
    await opened.close()


def test_a_pruned_tree_has_the_paths_of_the_whole_tree() -> None:
    draw = Random(1)
    for size, share in ((n, s) for n in (*range(1, 20), 64, 100) for s in (0.1, 0.5, 1)):
        leaves = [b"%d" % index for index in range(size)]
        kept = [index for index in range(size) if draw.random() < share]
        pruned = PrunedTree(size, {index: leaves[index] for index in kept}, gap_roots(leaves, kept))
        assert [pruned.path(index, size) for index in kept] == Tree(leaf_hashes(leaves)).paths(kept)
        assert pruned.gap_roots(kept[::2]) == gap_roots(leaves, kept[::2])


async def test_a_changed_setting_is_refused_and_names_the_rebuild(other: Database) -> None:
    genesis = (await _filled(other, "alder bank")).genesis
    await other.write(adopt_shard, genesis, [str(ALDER)])
    with pytest.raises(OperationalError, match=r"holds Alder Bank, .* all banks.*books rebuild"):
        await other.write(adopt_shard, genesis, [])
    with pytest.raises(OperationalError, match="no bank 'Elm'"):
        await other.write(adopt_shard, genesis, ["Elm"])
    with pytest.raises(OperationalError, match="no whole blocks"):
        await other.read(load_range, 1)


@pytest.mark.parametrize(
    ("before", "after", "nodes"),
    [
        pytest.param((ALDER,), (ALDER,), _no_nodes, marks=pytest.mark.slow),
        pytest.param((ALDER, BIRCH), (BIRCH,), _no_nodes, marks=pytest.mark.slow),
        pytest.param((), (BIRCH,), _no_nodes, marks=pytest.mark.slow),
        ((ALDER,), (ALDER, BIRCH), _nodes),
        pytest.param((BIRCH,), (), _nodes, marks=pytest.mark.slow),
    ],
)
async def test_a_rebuild_gives_what_a_new_database_has(
    database: Database, other: Database, before: Any, after: Any, nodes: Any, monkeypatch: Any
) -> None:
    monkeypatch.setattr(rebuild, "PAUSE_S", 0)
    monkeypatch.setattr(rebuild, "PAYMENTS", 40)
    running, fresh = (
        await _filled(database, *map(str, before)),
        await _filled(other, *map(str, after)),
    )
    await running.ask(lambda _: None)
    run = partial(rebuild_as, database, running.genesis, frozenset(after) or None, nodes, left_s=0)

    def crash(height: int, _: int) -> None:
        if height:
            raise InterruptedError

    with pytest.raises(InterruptedError):
        await run(crash)
    await run(lambda *_: None)
    assert await Books(database, running.genesis).ask(_contents) == await fresh.ask(_contents)
    await database.write(adopt_shard, running.genesis, [*map(str, after)])
    if before != after:
        with pytest.raises(Refused, match="Restart this service"):
            await running.ask(lambda _: None)


@pytest.mark.slow
async def test_receipts_and_proven_statements_equal_those_of_full_books(
    database: Database, other: Database
) -> None:
    made, shard, full = mixed_town(), await _filled(database, "Alder Bank"), await _filled(other)
    (_, some), (_, every) = await shard.ask(_contents), await full.ask(_contents)
    assert some == {position: every[position] for position in some}
    assert len(some) < len(every)
    period = made.alice.account, 2, len(made.town.blocks)
    async with _nodes() as nodes:
        for books, source in ((shard, nodes), (full, None)):
            await books.database.keep(add_proof_job, *period)
            assert await make_proofs(books.database, books.genesis, nodes=source)
    viewer = Viewer("staff", participant=ALDER)
    assert await prove(shard, viewer, *period) == await prove(full, viewer, *period)


async def test_background_work_respects_the_shard(other: Database) -> None:
    made, books = mixed_town(), await _filled(other, "Alder Bank")
    chosen = await books.ask(BalanceReconciler(books, None)._next)
    assert {made.town.ledger.account(each).participant for each in chosen} == {ALDER}

    def references_to_erase(connection: Connection) -> set[bytes]:
        return {payer for payer, _ in paid_to(connection, [made.shop.account])}

    assert made.alice.account in await other.read(references_to_erase)
    assert (await books.ask(erasure._account, made.shop.account)).last is not None
