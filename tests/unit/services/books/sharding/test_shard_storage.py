"""What a shard stores: pruned blocks that still prove and rebuild, and the record of its banks."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from random import Random
from typing import Any

import pytest
from sqlalchemy import Connection, inspect, select

from tallystick.common.errors import OperationalError
from tallystick.network.proofs.merkle import Tree
from tallystick.network.proofs.pruned_tree import PrunedTree, gap_roots
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.hashing import leaf_hashes
from tallystick.services.books.index import rebuild
from tallystick.services.books.index.projection.block_writer import BlockWriter
from tallystick.services.books.people import erasure
from tallystick.services.books.people.personal_records import find_received_payments
from tallystick.services.books.statements.historical_proofs.jobs import add_proof_job
from tallystick.services.books.statements.historical_proofs.replay import generate_proofs
from tallystick.services.books.statements.proofs import build_proven_statement
from tallystick.services.books.sync.block_verifier import BlockRangeVerifier
from tallystick.services.books.sync.node_history import NodeHistory
from tallystick.services.books.sync.node_selection import NodeSelector
from tallystick.services.books.sync.reconciliation import BalanceReconciler
from tallystick.services.books.sync.resharding import rebuild_for_shard
from tallystick.services.database.blocks.block_ranges import load_full_range, store_ranges
from tallystick.services.database.blocks.receipts import ReceiptBuilder
from tallystick.services.database.cursor import decode_position
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.shard import record_or_check_shard
from tallystick.services.database.tables.ledger import define_generation_tables
from tallystick.services.database.visibility import Viewer
from tallystick.services.sql.connections import Database, open_database
from tests.books.block_ranges import build_range_response, iter_encoded_ranges
from tests.books.ledgers import ALDER, BIRCH
from tests.books.migrated_schema import initialize_from_template
from tests.books.shards import shared_mixed_scenario


class _FakeNode:
    name = "node"

    async def blocks(self, first: int, wait_ms: int) -> Any:
        return build_range_response(shared_mixed_scenario().fake_ledger, first)


@asynccontextmanager
async def _open_nodes() -> AsyncIterator[NodeHistory]:
    yield NodeHistory(shared_mixed_scenario().fake_ledger.genesis, NodeSelector([_FakeNode()]))


def _forbid_nodes() -> Any:
    raise AssertionError("this rebuild must not need a node")


async def _fill_books(database: Database, *banks: str) -> Books:
    fake_ledger = shared_mixed_scenario().fake_ledger
    await initialize_from_template(database, fake_ledger.genesis)
    await database.write(record_or_check_shard, fake_ledger.genesis, banks)
    verifier = BlockRangeVerifier(fake_ledger.genesis, 0, fake_ledger.blocks[0].header.parent_link)
    runs = [verifier.verify_next_range(data) for data in iter_encoded_ranges(fake_ledger)]
    written = await database.write(
        BlockWriter().write, [block for run in runs for block in run.blocks]
    )
    await database.write(store_ranges, runs, written)
    return Books(database, fake_ledger.genesis)


def _read_contents(snapshot: ReadSnapshot) -> Any:
    """Return every derived row, and the receipt of every stored outcome."""
    execute, tables = snapshot.connection.execute, snapshot.tables.metadata.sorted_tables
    rows = {
        table.name.rpartition("_")[0]: sorted(map(repr, execute(select(table)))) for table in tables
    }
    positions = sorted(set(execute(select(snapshot.tables.payments.c.position)).scalars()))
    builder = ReceiptBuilder(snapshot.connection)
    return rows, {
        position: builder.build_receipt(decode_position(position)) for position in positions
    }


@pytest.fixture
async def other_database(tmp_path: Any) -> AsyncIterator[Database]:
    database = open_database(f"sqlite:///{tmp_path / 'other.sqlite'}")
    yield database
    await database.close()


def test_pruned_tree_has_same_paths_as_full_tree() -> None:
    rng = Random(1)
    for size, share in (
        (leaf_count, fraction)
        for leaf_count in (*range(1, 20), 64, 100)
        for fraction in (0.1, 0.5, 1)
    ):
        leaves = [b"%d" % index for index in range(size)]
        kept_indexes = [index for index in range(size) if rng.random() < share]
        pruned = PrunedTree(
            size, {index: leaves[index] for index in kept_indexes}, gap_roots(leaves, kept_indexes)
        )
        assert [pruned.path(index, size) for index in kept_indexes] == Tree(
            leaf_hashes(leaves)
        ).paths(kept_indexes)
        assert pruned.gap_roots(kept_indexes[::2]) == gap_roots(leaves, kept_indexes[::2])


async def test_changed_bank_setting_is_refused_and_suggests_rebuild(
    other_database: Database,
) -> None:
    genesis = (await _fill_books(other_database, "alder bank")).genesis
    await other_database.write(record_or_check_shard, genesis, [str(ALDER)])
    with pytest.raises(OperationalError, match=r"holds Alder Bank, .* all banks.*books rebuild"):
        await other_database.write(record_or_check_shard, genesis, [])
    with pytest.raises(OperationalError, match="no bank 'Elm'"):
        await other_database.write(record_or_check_shard, genesis, ["Elm"])
    with pytest.raises(OperationalError, match="no whole blocks"):
        await other_database.read(load_full_range, 1)


@pytest.mark.parametrize(
    ("before", "after", "nodes"),
    [
        pytest.param((ALDER,), (ALDER,), _forbid_nodes, marks=pytest.mark.long),
        pytest.param((ALDER, BIRCH), (BIRCH,), _forbid_nodes, marks=pytest.mark.long),
        pytest.param((), (BIRCH,), _forbid_nodes, marks=pytest.mark.long),
        ((ALDER,), (ALDER, BIRCH), _open_nodes),
        pytest.param((BIRCH,), (), _open_nodes, marks=pytest.mark.long),
    ],
)
async def test_rebuild_matches_fresh_database(
    database: Database,
    other_database: Database,
    before: Any,
    after: Any,
    nodes: Any,
    monkeypatch: Any,
) -> None:
    monkeypatch.setattr(rebuild, "PAUSE_S", 0)
    monkeypatch.setattr(rebuild, "PAYMENTS_PER_BATCH", 40)
    running_books, fresh_books = (
        await _fill_books(database, *map(str, before)),
        await _fill_books(other_database, *map(str, after)),
    )
    await running_books.run_query(lambda _: None)
    run_rebuild = partial(
        rebuild_for_shard,
        database,
        running_books.genesis,
        frozenset(after) or None,
        nodes,
        grace_s=0,
    )

    def crash(height: int, _: int) -> None:
        if height:
            raise InterruptedError

    with pytest.raises(InterruptedError):
        await run_rebuild(crash)
    await run_rebuild(lambda *_: None)
    assert await Books(database, running_books.genesis).run_query(
        _read_contents
    ) == await fresh_books.run_query(_read_contents)
    await database.write(record_or_check_shard, running_books.genesis, [*map(str, after)])
    if before != after:
        with pytest.raises(Refused, match="Restart this service"):
            await running_books.run_query(lambda _: None)


async def test_receipts_and_statement_proofs_match_unsharded_service(
    database: Database, other_database: Database
) -> None:
    scenario, shard, full = (
        shared_mixed_scenario(),
        await _fill_books(database, "Alder Bank"),
        await _fill_books(other_database),
    )
    (_, shard_receipts), (_, all_receipts) = (
        await shard.run_query(_read_contents),
        await full.run_query(_read_contents),
    )
    assert shard_receipts == {position: all_receipts[position] for position in shard_receipts}
    assert len(shard_receipts) < len(all_receipts)
    period = scenario.alice.account, 2, len(scenario.fake_ledger.blocks)
    async with _open_nodes() as nodes:
        for books, source in ((shard, nodes), (full, None)):
            await books.database.write_durably(add_proof_job, *period)
            assert await generate_proofs(books.database, books.genesis, nodes=source)
    viewer = Viewer("staff", participant=ALDER)
    assert await build_proven_statement(shard, viewer, *period) == await build_proven_statement(
        full, viewer, *period
    )


async def test_background_jobs_process_only_banks_of_shard(other_database: Database) -> None:
    scenario, books = shared_mixed_scenario(), await _fill_books(other_database, "Alder Bank")
    selected_accounts = await books.run_query(BalanceReconciler(books, None)._choose_accounts)
    assert {
        scenario.fake_ledger.ledger.account(account_id).participant
        for account_id in selected_accounts
    } == {ALDER}

    def find_payers_to_erase(connection: Connection) -> set[bytes]:
        return {payer for payer, _ in find_received_payments(connection, [scenario.shop.account])}

    assert scenario.alice.account in await other_database.read(find_payers_to_erase)
    assert (
        await books.run_query(erasure.load_subject_account, scenario.shop.account)
    ).last_line is not None


async def test_shard_index_is_not_added_to_shared_table_definitions(database: Database) -> None:
    genesis, entries = (
        shared_mixed_scenario().fake_ledger.genesis,
        define_generation_tables(1).entries,
    )
    await initialize_from_template(database, genesis)
    await database.write(record_or_check_shard, genesis, [str(ALDER)])
    indexes = await database.read(lambda connection: inspect(connection).get_indexes(entries.name))
    assert "entries_other_1" in {index["name"] for index in indexes}
    assert "entries_other_1" not in {index.name for index in entries.indexes}
