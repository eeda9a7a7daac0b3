"""The block hash history as static files that any web server can serve (C2SP tlog-tiles).

A level 0 tile has 256 leaf hashes, and a higher tile has the roots of 256 full tiles below it.
Entry bundles hold the block hashes themselves. Full tiles never change and can be cached
indefinitely. The rightmost tiles are partial, and their names include their width.

Tiles are untrusted: data is accepted only if it hashes to a checkpoint's root. The caller provides
file or HTTP access.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from tallystick.common.errors import invariant
from tallystick.network.proofs.merkle import (
    Log,
    MerkleProver,
    leaf_hash,
    merkle_root,
    verify_consistency,
    verify_inclusion,
)
from tallystick.network.proofs.signed_notes import LogHead
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason

WIDTH: Final = 256
"""The number of hashes in a full tile."""

HASH_BYTES: Final = 32
LINK_BYTES: Final = 32
ENTRY_BYTES: Final = 2 + LINK_BYTES
"""The size of a bundle entry: a 2-byte length followed by a block hash."""

Fetch = Callable[[str], bytes]
"""Returns the file at a path in the log. May raise `Refused` or `OperationalError`."""


@dataclass(frozen=True, slots=True)
class Tile:
    """Identifies one static file (tile) of the Merkle tree over all block hashes.

    A tile holds tree hashes. If `level` is None, it is an entry bundle, which holds the block
    hashes themselves.
    """

    level: int | None
    index: int
    width: int

    @property
    def is_full(self) -> bool:
        return self.width == WIDTH

    @property
    def length_bytes(self) -> int:
        """The size of the tile's content in bytes."""
        return self.width * (ENTRY_BYTES if self.level is None else HASH_BYTES)

    @property
    def path(self) -> str:
        """The tile's path relative to the log's prefix."""
        level = "entries" if self.level is None else str(self.level)
        partial = "" if self.is_full else f".p/{self.width}"
        return f"tile/{level}/{format_index_path(self.index)}{partial}"

    def build_content(self, log: Log, block_hashes: Sequence[bytes]) -> bytes:
        """Return the content of this tile's file, taken from the Merkle log of block hashes.

        The log must cover the tile. `block_hashes` holds all of the log's block hashes.
        """
        start = self.index * WIDTH
        if self.level is not None:
            depth = 8 * self.level  # a tile spans eight levels of the tree
            return log.nodes(depth, start, self.width)
        bundle = block_hashes[start : start + self.width]
        invariant(
            len(bundle) == self.width,
            "block hashes are missing for an entry bundle",
            index=self.index,
        )
        return encode_bundle(bundle)


def encode_bundle(block_hashes: Sequence[bytes]) -> bytes:
    """Return the entries of a bundle."""
    length_prefix = LINK_BYTES.to_bytes(2, "big")
    return b"".join([length_prefix + block_hash for block_hash in block_hashes])


def decode_bundle(bundle: bytes) -> list[bytes]:
    """Return the block hashes in a bundle, without checking their length prefixes."""
    offsets = range(0, len(bundle), ENTRY_BYTES)
    return [bundle[offset + 2 : offset + ENTRY_BYTES] for offset in offsets]


def format_index_path(index: int) -> str:
    """Format a tile index as a path, for example 1234067 as x001/x234/067."""
    parts = [f"{index % 1000:03}"]
    while index := index // 1000:
        parts.append(f"x{index % 1000:03}")
    return "/".join(reversed(parts))


def iter_tiles(size: int, since: int = 0) -> Iterator[Tile]:
    """Yield the static files (tiles) needed to publish a Merkle log with `size` leaves.

    Tiles that were already complete when the log had `since` leaves are skipped.
    """
    level = 0
    node_count = size
    published_count = since
    while node_count:
        full_tiles, partial_width = divmod(node_count, WIDTH)
        # Level None is the entry bundle that accompanies each tile of level 0.
        levels: tuple[int | None, ...] = (0, None) if level == 0 else (level,)
        for tile_level in levels:
            for index in range(published_count // WIDTH, full_tiles):
                yield Tile(tile_level, index, WIDTH)
            if partial_width:
                yield Tile(tile_level, full_tiles, partial_width)
        level += 1
        node_count = full_tiles
        published_count //= WIDTH


class TileLog(MerkleProver):
    """A Merkle log read from untrusted tiles. Verify its proofs against a checkpoint's root."""

    __slots__ = ("_fetch", "_tiles")

    def __init__(self, fetch: Fetch, size: int) -> None:
        self.size = size
        self._fetch = fetch
        self._tiles: dict[Tile, bytes] = {}

    def _subtree_root(self, depth: int, position: int) -> bytes:
        level, depth_in_tile = divmod(depth, 8)
        first_position = position << depth_in_tile
        tile = self._locate_tile(level, first_position // WIDTH)
        offset, count = first_position % WIDTH, 1 << depth_in_tile
        hashes = self.read_tile(tile)
        return merkle_root(
            [hashes[32 * index : 32 * index + 32] for index in range(offset, offset + count)]
        )

    def read_block_hash(self, height: int) -> bytes:
        """Read the unverified hash of the block at `height` from the log's static files."""
        invariant(0 <= height < self.size, "the height is beyond the end of the log", height=height)
        index, offset = divmod(height, WIDTH)
        tile = Tile(level=None, index=index, width=min(WIDTH, self.size - index * WIDTH))
        bundle = self.read_tile(tile)
        entry = bundle[offset * ENTRY_BYTES : (offset + 1) * ENTRY_BYTES]
        length_prefix, block_hash = entry[:2], entry[2:]
        if length_prefix != LINK_BYTES.to_bytes(2, "big"):
            raise Refused(
                RejectReason.BAD_PROOF, f"{tile.path} contains an entry that is not a block hash"
            )
        return block_hash

    def _locate_tile(self, level: int, index: int) -> Tile:
        count = self.size >> 8 * level
        return Tile(level, index, min(WIDTH, count - index * WIDTH))

    def read_tile(self, tile: Tile) -> bytes:
        """Return a tile's unverified content, which stays cached."""
        content = self._tiles.get(tile)
        if content is None:
            content = self._tiles[tile] = self._fetch_tile(tile)
        return content

    def _fetch_tile(self, tile: Tile) -> bytes:
        """Fetch a tile, falling back to the full tile that may have replaced a partial one.

        See "Partial Tiles" in the tlog-tiles specification.
        """
        try:
            content = self._fetch(tile.path)
        except Refused:
            if tile.is_full:
                raise
            content = self._fetch_from_full_tile(tile)
            if not content:
                raise
        if len(content) != tile.length_bytes:
            raise Refused(RejectReason.BAD_PROOF, f"{tile.path} has the wrong length for this tile")
        return content

    def _fetch_from_full_tile(self, tile: Tile) -> bytes:
        """Fetch a partial tile from its completed version, or return b"" if that is unavailable."""
        full_tile = replace(tile, width=WIDTH)
        try:
            content = self._fetch(full_tile.path)
        except Refused:
            return b""
        return content[: tile.length_bytes] if len(content) == full_tile.length_bytes else b""


def fetch_verified_block_hash(fetch: Fetch, head: LogHead, height: int) -> bytes:
    """Fetch the hash of the block at `height` and verify it against a checkpoint's Merkle root.

    Returns the block hash, or raises `Refused(BAD_PROOF)`.
    """
    if not 0 <= height < head.size:
        raise Refused(
            RejectReason.BAD_PROOF,
            "the requested block is not covered by the checkpoint: the log ends at height "
            f"{head.size - 1}",
        )
    log = TileLog(fetch, head.size)
    block_hash = log.read_block_hash(height)
    path = log.path(height, head.size)
    if not verify_inclusion(leaf_hash(block_hash), height, head.size, path, head.root):
        raise Refused(
            RejectReason.BAD_PROOF,
            f"the Merkle tree files (tiles) for height {height} do not match the checkpoint's root",
        )
    return block_hash


def verify_log_consistency(fetch: Fetch, older: LogHead, newer: LogHead) -> None:
    """Verify that the block history of a newer checkpoint extends that of an older one.

    The consistency proof is built from the log's tiles. Raises `Refused(BAD_PROOF)` if it fails.
    """
    if older.origin != newer.origin:
        raise Refused(RejectReason.BAD_PROOF, "the checkpoints belong to different logs")
    if not 1 <= older.size <= newer.size:
        raise Refused(
            RejectReason.BAD_PROOF, "the older checkpoint is empty or larger than the newer one"
        )
    proof = TileLog(fetch, newer.size).consistency_proof(older.size, newer.size)
    if not verify_consistency(older.size, newer.size, older.root, newer.root, proof):
        raise Refused(
            RejectReason.BAD_PROOF,
            "the checkpoints are inconsistent: the newer log does not extend the older one",
        )
