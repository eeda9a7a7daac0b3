"""Tests that the tile export writes the specified files, and reads and holds only what is new."""

import tracemalloc

import pytest

from localnet.aged_ledger import generate_hashes
from tallystick.common.errors import OperationalError
from tallystick.network.proofs.checkpoints import (
    FORMAT,
    Checkpoint,
    CheckpointDocument,
    Statement,
    StoredCheckpoint,
    checkpoint_to_bytes,
    encode_signer_bitmap,
    to_signed_note,
)
from tallystick.network.proofs.log_tiles import iter_tiles
from tallystick.network.proofs.merkle import Log, leaf_hash
from tallystick.network.proofs.quorum_certificates import CertVote
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire import bls
from tallystick.network.wire.genesis import chain_of, genesis_hash
from tallystick.node.maintenance import tile_export
from tallystick.node.maintenance.tile_export import export_tiles
from vectors.examples import example_genesis, make_checkpoint_key

GENESIS = example_genesis()
MEMBERS = MemberSet.from_genesis(GENESIS)


class FakeNode:
    """Serves the first `size` hashes of one history, and their checkpoint."""

    def __init__(self, size):
        self.block_hashes = generate_hashes(size)
        self.log = Log(map(leaf_hash, self.block_hashes))
        self.hashes_served = 0
        statement = Statement(0, size - 1, self.block_hashes[-1], self.log.root())
        message = statement.message(chain_of(genesis_hash(GENESIS)), GENESIS.lane)
        signature = bls.aggregate([make_checkpoint_key(id_).sign(message) for id_ in range(3)])
        self.checkpoint = Checkpoint(statement, encode_signer_bitmap(MEMBERS, {0, 1, 2}), signature)

    def read(self, path):
        if path.endswith("latest"):
            return checkpoint_to_bytes(CheckpointDocument(FORMAT, 1, self.checkpoint))
        if path.endswith("note"):
            stored = StoredCheckpoint(self.checkpoint, (CertVote(0, bytes(64)),))
            return to_signed_note(stored, GENESIS, MEMBERS).text().encode()
        first = int(path.partition("=")[2])
        page = self.block_hashes[first : first + 1_000]
        self.hashes_served += len(page)
        return b"".join(page)


def read_files(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def assert_complete(folder, node):
    for tile in iter_tiles(node.log.size):
        assert (folder / tile.path).read_bytes() == tile.build_content(node.log, node.block_hashes)
        assert not (folder / f"{tile.path}.p").exists()


def test_update_reads_only_partial_tiles_and_new_hashes(tmp_path, monkeypatch):
    paths, read_file = [], tile_export._read_tile_file

    def record_read(folder, path):
        paths.append(path)
        return read_file(folder, path)

    monkeypatch.setattr(tile_export, "_read_tile_file", record_read)
    previous_size = 0
    for size in (2, 256, 257, 257, 65_535, 65_536, 66_000):
        node = FakeNode(size)
        assert export_tiles(tmp_path, node, GENESIS).size == size
        assert node.hashes_served == size - previous_size
        assert_complete(tmp_path, node)
        previous_size = size
    assert {".p/" in path for path in paths} == {True}
    assert export_tiles(tmp_path, node, GENESIS, verify_all=True).written == 0


def test_first_export_holds_no_more_with_ten_times_the_blocks(tmp_path):
    def measure_held_bytes(size):
        node, samples = FakeNode(size), []

        def take_sample(*_):
            # pathlib interns names, which may resize a table of the whole process.
            filters = [tracemalloc.Filter(False, "*pathlib*")]
            traces = tracemalloc.take_snapshot().filter_traces(filters).traces
            samples.append(sum(trace.size for trace in traces))

        tracemalloc.start()
        try:
            export_tiles(tmp_path / str(size), node, GENESIS, take_sample)
        finally:
            tracemalloc.stop()
        return max(samples)

    assert measure_held_bytes(3_000) + 8 * 27_000 > measure_held_bytes(30_000)


def test_wrong_block_hash_publishes_nothing(tmp_path):
    export_tiles(tmp_path, FakeNode(300), GENESIS)
    files, node = read_files(tmp_path), FakeNode(3_000)
    node.block_hashes[400] = bytes(32)
    with pytest.raises(OperationalError, match="do not match the checkpoint's root"):
        export_tiles(tmp_path, node, GENESIS)
    assert read_files(tmp_path) == files


def test_interrupted_export_is_completed_by_the_next(tmp_path):
    def interrupt(stage, *_):
        if stage == "tiles":
            raise InterruptedError

    export_tiles(tmp_path, FakeNode(300), GENESIS)
    with pytest.raises(InterruptedError):
        export_tiles(tmp_path, FakeNode(3_000), GENESIS, interrupt)
    node = FakeNode(3_100)
    export_tiles(tmp_path, node, GENESIS)
    assert_complete(tmp_path, node)


def test_damage_to_any_tile_is_found(tmp_path):
    node = FakeNode(300)
    export_tiles(tmp_path, node, GENESIS)
    for tile in iter_tiles(300):
        path = tmp_path / tile.path
        content = path.read_bytes()
        path.write_bytes(content[:-1] + bytes([content[-1] ^ 1]))
        with pytest.raises(OperationalError, match="is damaged"):
            export_tiles(tmp_path, node, GENESIS, verify_all=tile.is_full)
        path.write_bytes(content)
