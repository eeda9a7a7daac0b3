"""Tests for log tiles: the specification's examples, building every proof from tile files, and
rejecting tiles that do not match the root.
"""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tallystick.network.proofs.log_tiles import (
    ENTRY_BYTES,
    Tile,
    TileLog,
    fetch_verified_block_hash,
    format_index_path,
    iter_tiles,
    verify_log_consistency,
)
from tallystick.network.proofs.merkle import Log, leaf_hash, verify_consistency
from tallystick.network.proofs.signed_notes import LogHead
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason

SIZE_MAX = 70_000
LINKS = [height.to_bytes(32, "big") for height in range(SIZE_MAX)]
FULL = Log(map(leaf_hash, LINKS))
SIZES = st.one_of(st.integers(1, 1_100), st.integers(65_000, SIZE_MAX))


def build_tile_files(size: int) -> dict[str, bytes]:
    return {tile.path: tile.build_content(FULL, LINKS) for tile in iter_tiles(size)}


def make_log_head(size: int) -> LogHead:
    return LogHead("log", size, FULL.root(size))


def test_tiles_match_spec_example_of_70_000_leaves() -> None:
    tiles = list(iter_tiles(70_000))
    by_level = {level: [tile for tile in tiles if tile.level == level] for level in (0, 1, 2, None)}
    assert [len(by_level[level]) for level in (0, 1, 2, None)] == [274, 2, 1, 274]
    assert by_level[0][-1] == Tile(0, 273, 112)
    assert by_level[1] == [Tile(1, 0, 256), Tile(1, 1, 17)]
    assert by_level[2] == [Tile(2, 0, 1)]
    assert by_level[0][-1].path == "tile/0/273.p/112"
    assert [tile.path for tile in iter_tiles(256)] == [
        "tile/0/000",
        "tile/entries/000",
        "tile/1/000.p/1",
    ]
    assert list(iter_tiles(0)) == []


def test_index_paths_match_spec() -> None:
    assert format_index_path(1_234_067) == "x001/x234/067"
    assert [format_index_path(index) for index in (0, 999, 1_000)] == ["000", "999", "x001/000"]


def test_entry_hashes_to_its_leaf() -> None:
    bundle = Tile(None, 1, 256).build_content(FULL, LINKS)
    hashes = Tile(0, 1, 256).build_content(FULL, LINKS)
    assert (len(bundle), len(hashes)) == (256 * ENTRY_BYTES, 8_192)
    for index in (0, 255):
        entry = bundle[index * ENTRY_BYTES :][:ENTRY_BYTES]
        assert entry[:2] == b"\x00\x20"
        assert leaf_hash(entry[2:]) == hashes[32 * index : 32 * index + 32]


@settings(max_examples=30, deadline=None)
@given(SIZES, st.data())
def test_roots_and_proofs_are_computed_from_tile_files(size: int, data: st.DataObject) -> None:
    files = build_tile_files(size)
    log = TileLog(files.__getitem__, size)
    height = data.draw(st.integers(0, size - 1))
    older_size = data.draw(st.integers(1, size))
    assert log.root() == FULL.root(size)
    assert log.path(height, size) == FULL.path(height, size)
    proof = log.consistency_proof(older_size, size)
    assert proof == FULL.consistency_proof(older_size, size)
    assert verify_consistency(older_size, size, FULL.root(older_size), FULL.root(size), proof)
    assert (
        fetch_verified_block_hash(files.__getitem__, make_log_head(size), height) == LINKS[height]
    )
    verify_log_consistency(files.__getitem__, make_log_head(older_size), make_log_head(size))


@settings(max_examples=40, deadline=None)
@given(st.integers(1, 700), st.integers(0, 700))
def test_incremental_export_contains_all_new_tiles(size: int, before: int) -> None:
    """An earlier export plus the files of the next export contain every tile needed for the new
    size.
    """
    before = min(before, size)
    exported_tiles = {tile for tile in iter_tiles(before) if tile.is_full}
    assert set(iter_tiles(size)) <= exported_tiles | set(iter_tiles(size, before))
    for tile in exported_tiles & set(iter_tiles(size)):
        assert tile.build_content(FULL, LINKS) == tile.build_content(
            Log(map(leaf_hash, LINKS[:before])), LINKS
        )


@settings(max_examples=60, deadline=None)
@given(st.integers(2, 600), st.data())
def test_tampered_tile_never_proves_wrong_block_hash(size: int, data: st.DataObject) -> None:
    files = build_tile_files(size)
    height = data.draw(st.integers(0, size - 1))
    fetched_paths: set[str] = set()

    def fetch(path: str) -> bytes:
        fetched_paths.add(path)
        return files[path]

    fetch_verified_block_hash(fetch, make_log_head(size), height)
    path = data.draw(st.sampled_from(sorted(fetched_paths)))
    offset = data.draw(st.integers(0, len(files[path]) - 1))
    content = bytearray(files[path])
    content[offset] ^= data.draw(st.integers(1, 255))
    files[path] = bytes(content)
    try:
        assert (
            fetch_verified_block_hash(files.__getitem__, make_log_head(size), height)
            == LINKS[height]
        )
    except Refused:
        return


@pytest.mark.parametrize(
    "change", [lambda data: data[:-1], lambda data: data + b"\0", lambda data: b""]
)
def test_tile_file_of_wrong_length_is_refused(change: object) -> None:
    files = build_tile_files(300)
    for path in ("tile/0/000", "tile/0/001.p/44", "tile/entries/001.p/44"):
        corrupted = files | {path: change(files[path])}  # type: ignore[operator]
        height = 1 if path == "tile/0/000" else 299
        fetch = corrupted.__getitem__
        with pytest.raises(Refused, match="wrong length"):
            fetch_verified_block_hash(fetch, make_log_head(300), height)


@settings(max_examples=30, deadline=None)
@given(st.integers(1, 600), st.integers(1, 600), st.data())
def test_older_checkpoint_verifies_after_partial_tiles_are_deleted(
    size: int, more: int, data: st.DataObject
) -> None:
    """An export deletes partial tiles once the full ones exist. A client with the older checkpoint
    then reads the full tiles.
    """
    older_files = build_tile_files(size)
    files = build_tile_files(size + more)
    full_paths = {path for path in files if ".p/" not in path}
    retained_paths = {path for path in older_files if path.partition(".p/")[0] not in full_paths}
    files |= {path: older_files[path] for path in retained_paths}

    def fetch(path: str) -> bytes:
        if path not in files:
            raise Refused(RejectReason.BAD_PROOF, f"{path}: not found")
        return files[path]

    height = data.draw(st.integers(0, size - 1))
    assert fetch_verified_block_hash(fetch, make_log_head(size), height) == LINKS[height]
    verify_log_consistency(fetch, make_log_head(size), make_log_head(size + more))
    deleted_paths = sorted(
        path for path in older_files if ".p/" in path and path not in retained_paths
    )
    if deleted_paths:
        files.pop(deleted_paths[-1].partition(".p/")[0])
        with pytest.raises(Refused, match=r"\.p/[0-9]+: not found"):
            fetch_verified_block_hash(fetch, make_log_head(size), size - 1)


def test_rewritten_history_fails_consistency_proof() -> None:
    links = [*LINKS[:100], b"\xff" * 32, *LINKS[101:300]]
    forged = Log(map(leaf_hash, links))
    files = {tile.path: tile.build_content(forged, links) for tile in iter_tiles(300)}
    newer_head = LogHead("log", 300, forged.root())
    verify_log_consistency(files.__getitem__, LogHead("log", 100, FULL.root(100)), newer_head)
    with pytest.raises(Refused, match="does not extend"):
        verify_log_consistency(files.__getitem__, make_log_head(101), newer_head)
    with pytest.raises(Refused, match="different logs"):
        verify_log_consistency(files.__getitem__, LogHead("other", 100, FULL.root(100)), newer_head)
    with pytest.raises(Refused, match="older checkpoint is empty or larger"):
        verify_log_consistency(files.__getitem__, make_log_head(301), newer_head)
    with pytest.raises(Refused, match="ends at height 299"):
        fetch_verified_block_hash(files.__getitem__, newer_head, 300)
