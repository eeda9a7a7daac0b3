"""Helpers that write a test ledger to a real LevelDB database and corrupt its files."""

from pathlib import Path

import plyvel

from tallystick.node.storage.leveldb import LevelStore


def write_database(folder: Path, rows: dict[bytes, bytes], block_bytes: int = 4_096) -> Path:
    """Create a data directory with `rows` stored entirely in table files, none in the log, using
    LevelDB blocks of `block_bytes`.
    """
    store = LevelStore(folder)
    store.write([dict(rows)])
    store.close()
    database = plyvel.DB(
        str(folder / "ledger"), compression=None, bloom_filter_bits=10, block_size=block_bytes
    )
    database.compact_range()
    database.close()
    return folder


def read_rows(folder: Path) -> dict[bytes, bytes]:
    store = LevelStore(folder, create=False)
    try:
        return dict(store.scan(b""))
    finally:
        store.close()


def flip_bits(path: Path, offset: int, by: int = 1) -> None:
    data = bytearray(path.read_bytes())
    data[offset] ^= by
    path.write_bytes(data)


def corrupt_value(folder: Path, value: bytes) -> None:
    """Flip one bit in the table file that contains `value`."""
    for path in sorted((folder / "ledger").glob("*.ldb")):
        offset = path.read_bytes().find(value)
        if offset >= 0:
            flip_bits(path, offset + len(value) // 2)
            return
    raise AssertionError("no table holds these bytes")
