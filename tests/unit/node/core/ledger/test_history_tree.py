"""Tests that the history tree equals a complete one, at a cost that hardly grows with its size."""

import asyncio
import tracemalloc
from random import Random

import pytest
from msgspec.structs import replace

from localnet.aged_ledger import add_block_hashes, generate_hashes
from localnet.waiting import wait_until_async
from tallystick.common.background_tasks import cancel_and_wait
from tallystick.common.errors import OperationalError
from tallystick.contracts.protocol_levels import LEVEL_KEY, NEWEST, decode_level
from tallystick.network.proofs.merkle import Log, leaf_hash
from tallystick.network.proofs.quorum_certificates import Certificate, CertVote
from tallystick.network.wire.vote_signing import Phase
from tallystick.node.core.ledger import history_tree, schema
from tallystick.node.core.ledger.history_tree import GROUP_LEAVES, HistoryTree
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ledger.pruning_boundary import HORIZON, PruningBoundary
from tallystick.node.core.ledger.write_buffer import WriteBuffer
from tallystick.node.storage import history_index
from tallystick.node.storage.history_index import INDEX_FILE, HistoryIndexFile
from tallystick.node.storage.memory_store import MemoryStore
from tests.sim.first_level import build_network_name
from vectors.examples import example_genesis

GENESIS = replace(example_genesis(), name=build_network_name(0, NEWEST))
RECENT_LEAVES = 300
START_ROWS_MAX = RECENT_LEAVES + 2 * GROUP_LEAVES


@pytest.fixture(autouse=True)
def shrink_limits(monkeypatch):
    monkeypatch.setattr(history_tree, "RECENT_LEAVES_MIN", RECENT_LEAVES)
    monkeypatch.setattr(history_tree, "GROUPS_PER_BATCH", 4)
    monkeypatch.setattr(history_tree, "GROUPS_CACHED_MAX", 2)


class CountingStore(MemoryStore):
    hashes_read = 0

    def get(self, key):
        self.hashes_read += key[:1] == schema.LINK
        return super().get(key)

    def scan(self, prefix):
        for row in super().scan(prefix):
            self.hashes_read += prefix[:1] == schema.LINK
            yield row


def certify(header, link):
    votes = (CertVote(0, bytes(64)),)
    return Certificate(Phase.COMMIT, 0, 0, header.height, link, header.parent_link, votes)


def add_empty_blocks(ledger, count):
    for _ in range(count):
        layer = ledger.execute(ledger.link, ledger.time_ms + 1, ledger.members.ids[0], [])
        ledger.apply(layer.link, certify(layer.header, layer.link))
    ledger.store.write([ledger.rows.drain()])


def build_store(size):
    store = CountingStore()
    ledger = Ledger(GENESIS, store)
    add_empty_blocks(ledger, 1)
    add_block_hashes(ledger, store, size - 2, certify)
    return store


def start_ledger(store, folder, **options):
    store.hashes_read = 0
    return Ledger(GENESIS, store, HistoryIndexFile(folder, **options))


def build_complete_log(store):
    return Log(leaf_hash(row) for _, row in store.scan(schema.LINK))


def assert_same_proofs(tree, log):
    assert tree.size == log.size
    assert tree.root_after_append([bytes(32)]) == log.root_after_append([bytes(32)])
    sizes = range(max(1, tree.begin), tree.size + 1)
    rng = Random(tree.size)
    edges = [size for size in sizes if size % GROUP_LEAVES in (0, 1, 255)]
    for old_size in (sizes[0], sizes[-1], *edges, *rng.choices(sizes, k=5)):
        size = rng.randint(old_size, tree.size)
        assert tree.peaks(old_size) == log.peaks(old_size)
        assert tree.root(old_size) == log.root(old_size)
        assert tree.consistency_proof(old_size, size) == log.consistency_proof(old_size, size)
        if old_size < size:
            assert tree.path(old_size, size) == log.path(old_size, size)


def test_growing_tree_gives_same_proofs_as_complete_log_from_unsaved_rows():
    rows = WriteBuffer(MemoryStore())
    tree, log = HistoryTree(rows), Log()
    begin_by_size = {600: 0, 1_100: 77, 1_400: 512, 1_500: 1_500, 2_200: 1_501, 2_400: 2_047}
    for height, block_hash in enumerate(generate_hashes(2_400)):
        rows.unsaved[schema.height_key(schema.LINK, height)] = block_hash
        tree.append(leaf_hash(block_hash))
        log.append(leaf_hash(block_hash))
        if tree.size in begin_by_size:
            tree.prune(begin_by_size[tree.size])
            assert_same_proofs(tree, log)


@pytest.mark.parametrize("first", [2, 256, 777, 1_535, 1_536, 1_999])
def test_proofs_survive_pruning_restart_and_unarchiving(tmp_path, first):
    store = build_store(2_000)
    all_rows, log = store.snapshot(), build_complete_log(store)
    ledger = Ledger(GENESIS, store)
    block = ledger.block(1)
    boundary = PruningBoundary(
        replace(block.header, height=first - 1), block.result, log.peaks(first)
    )
    deletions = {schema.height_key(schema.LINK, height): None for height in range(1, first)}
    ledger.prune_rows(deletions | {schema.HORIZON: HORIZON.encode(boundary)}, ledger.height)
    store.write([ledger.rows.drain()])
    assert_same_proofs(ledger.blocks.history, log)
    for restarted_store in (store, store, CountingStore(all_rows)):
        assert_same_proofs(start_ledger(restarted_store, tmp_path).blocks.history, log)


def test_start_and_proofs_cost_no_more_with_ten_times_the_blocks(tmp_path_factory):
    sizes, memory_bytes = (2_048, 20_480), []
    for size in sizes:
        store, folder = build_store(size), tmp_path_factory.mktemp("data")
        start_ledger(store, folder)
        ledger = start_ledger(store, folder)
        assert store.hashes_read <= START_ROWS_MAX
        assert decode_level(ledger.state.record(LEVEL_KEY)).number == NEWEST
        store.hashes_read = 0
        add_empty_blocks(ledger, GROUP_LEAVES)
        assert store.hashes_read == 0
        ledger.blocks.history.consistency_proof(101, 1_001)
        assert store.hashes_read == 2 * GROUP_LEAVES
        tracemalloc.start()
        try:
            tree = HistoryTree(WriteBuffer(store))
            tree.load(size)
            for _ in range(size):
                tree.append(bytes(32))
            only_tree = tracemalloc.Filter(True, "*/merkle.py")
            traces = tracemalloc.take_snapshot().filter_traces([only_tree]).traces
        finally:
            tracemalloc.stop()
        memory_bytes.append(sum(trace.size for trace in traces))
    assert 0 < memory_bytes[1] < memory_bytes[0] + 2 * (sizes[1] - sizes[0])  # a byte per block


@pytest.mark.parametrize(
    ("damage", "groups_read"),
    [
        pytest.param(lambda roots: roots[:-40], 2, id="torn"),
        pytest.param(lambda roots: bytes(32) + roots[32:], 1, id="hole"),
        pytest.param(lambda roots: roots + b"x" * 64, 0, id="ahead of the ledger"),
        pytest.param(lambda roots: roots[::-1], 9, id="wrong"),
    ],
)
def test_damaged_index_is_rebuilt_but_only_by_the_node(tmp_path, damage, groups_read):
    store, path = build_store(2_000), tmp_path / INDEX_FILE
    root = start_ledger(store, tmp_path).blocks.history.root()
    roots = path.read_bytes()
    path.write_bytes(damage(roots))
    assert start_ledger(store, tmp_path, read_only=True).blocks.history.root() == root
    assert path.read_bytes() == damage(roots)
    assert start_ledger(store, tmp_path).blocks.history.root() == root
    assert store.hashes_read <= START_ROWS_MAX + groups_read * GROUP_LEAVES
    assert path.read_bytes().startswith(roots)


def test_ledger_starts_although_index_cannot_be_written(tmp_path):
    (tmp_path / INDEX_FILE).mkdir()
    assert start_ledger(build_store(1_000), tmp_path).height == 999


@pytest.mark.parametrize("row", [None, bytes(32)], ids=["missing", "changed"])
def test_damaged_block_hash_never_reaches_a_proof_or_a_header(tmp_path, row):
    store = build_store(1_000)
    start_ledger(store, tmp_path)
    for height in (900, 999):
        damaged_store = CountingStore(store.snapshot())
        damaged_store.write([{schema.height_key(schema.LINK, height): row}])
        with pytest.raises(OperationalError, match="ledger is damaged"):
            start_ledger(damaged_store, tmp_path)
    store.write([{schema.height_key(schema.LINK, 7): row}])
    tree = start_ledger(store, tmp_path).blocks.history
    with pytest.raises(OperationalError, match="block hash"):
        tree.path(100, 999)
    with pytest.raises(OperationalError, match="ledger is damaged"):
        Ledger(GENESIS, store)


async def test_running_node_saves_new_groups(tmp_path, monkeypatch):
    monkeypatch.setattr(history_index, "SAVE_INTERVAL_S", 0.001)
    store, index = build_store(1_000), HistoryIndexFile(tmp_path)
    ledger = Ledger(GENESIS, store, index)
    tree = ledger.blocks.history
    task = asyncio.create_task(index.save_periodically(tree, tree.group_roots.size))
    add_empty_blocks(ledger, 2 * GROUP_LEAVES)
    await wait_until_async(lambda: (tmp_path / INDEX_FILE).stat().st_size == 32 * 4)
    await cancel_and_wait(task)
    assert start_ledger(store, tmp_path).blocks.history.root() == tree.root()
    assert store.hashes_read <= START_ROWS_MAX
