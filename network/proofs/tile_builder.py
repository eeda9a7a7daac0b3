"""Builds the tiles of a growing log (`log_tiles`), holding only the partial tile of each level."""

from collections import defaultdict
from collections.abc import Sequence
from typing import Self

from tallystick.network.proofs.log_tiles import (
    Fetch,
    Tile,
    TileLog,
    decode_bundle,
    encode_bundle,
    iter_tiles,
)
from tallystick.network.proofs.merkle import Peaks
from tallystick.network.proofs.signed_notes import LogHead
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.hashing import leaf_hashes, level_above
from tallystick.network.wire.reason_codes import RejectReason


class TileBuilder:
    """The right edge of a tiled log, which determines its root and all later tiles."""

    def __init__(self) -> None:
        self.size = 0
        self._partial_contents: defaultdict[int | None, bytes] = defaultdict(bytes)

    @classmethod
    def resume(cls, fetch: Fetch, head: LogHead) -> Self:
        """Continue a published log. Raises `Refused` unless its partial tiles match `head`."""
        builder, log = cls(), TileLog(fetch, head.size)
        builder.size = head.size
        contents = builder._partial_contents
        for tile in iter_tiles(head.size, since=head.size):
            contents[tile.level] = log.read_tile(tile)
        block_hashes = decode_bundle(contents[None])
        if (
            log.root() != head.root
            or contents[None] != encode_bundle(block_hashes)
            or contents[0] != b"".join(leaf_hashes(block_hashes))
        ):
            raise Refused(RejectReason.BAD_PROOF, "the newest tiles do not match the checkpoint")
        return builder

    def extend(self, block_hashes: Sequence[bytes]) -> dict[Tile, bytes]:
        """Append block hashes, and return the tiles that they complete."""
        contents = self._partial_contents
        contents[None] += encode_bundle(block_hashes)
        contents[0] += b"".join(leaf_hashes(block_hashes))
        full_tiles: dict[Tile, bytes] = {}
        for tile in iter_tiles(self.size + len(block_hashes), since=self.size):  # lowest first
            if tile.is_full:
                full_tiles[tile] = contents[tile.level][: tile.length_bytes]
                contents[tile.level] = contents[tile.level][tile.length_bytes :]
                if tile.level is not None:
                    contents[tile.level + 1] += _compute_tile_root(full_tiles[tile])
        self.size += len(block_hashes)
        return full_tiles

    @property
    def partial_tiles(self) -> dict[Tile, bytes]:
        tiles = iter_tiles(self.size, since=self.size)
        return {tile: self._partial_contents[tile.level] for tile in tiles}

    def compute_peaks(self) -> Peaks:
        """Return the log so far as a separate tree, which the caller may extend."""
        files = {tile.path: content for tile, content in self.partial_tiles.items()}
        return Peaks(self.size, TileLog(files.__getitem__, self.size).peaks(self.size))


def _compute_tile_root(hashes: bytes) -> bytes:
    while len(hashes) > 32:
        hashes = level_above(hashes)
    return hashes
