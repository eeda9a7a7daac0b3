"""Simulates power failures: unsynced directory entries are lost, and the write in progress is
torn.
"""

import os
import random
import stat
from itertools import count
from pathlib import Path
from struct import Struct

import pytest

from tallystick.node.storage.wal_repair import BLOCK_BYTES, masked_crc

PAGE_BYTES = 4_096
HEAD = Struct("<IHB")
FULL, FIRST, MIDDLE, LAST = 1, 2, 3, 4


class Names:
    """Models which entries of one directory are durable. File contents are assumed to always
    survive.
    """

    def __init__(self, folder: Path, patch: pytest.MonkeyPatch) -> None:
        self._folder = folder
        self._vault = folder.with_name(f"{folder.name}-on-disk")
        self._vault.mkdir()
        self._links = count()
        self._durable: dict[str, Path] = {}
        honest = os.fsync

        def fsync(handle: int) -> None:
            honest(handle)
            synced = os.fstat(handle)
            if stat.S_ISDIR(synced.st_mode) and synced.st_ino == folder.stat().st_ino:
                self._last()

        patch.setattr(os, "fsync", fsync)

    def _last(self) -> None:
        self._durable = {}
        for file in filter(Path.is_file, self._folder.iterdir()):
            kept = self._durable[file.name] = self._vault / str(next(self._links))
            kept.hardlink_to(file)

    def power_fails(self) -> None:
        """Revert the directory to the entries that it had at its last sync."""
        for file in filter(Path.is_file, list(self._folder.iterdir())):
            file.unlink()
        for name, kept in self._durable.items():
            (self._folder / name).hardlink_to(kept)


def tear(log: Path, seed: int) -> None:
    """Append a torn write to a LevelDB log: some of its pages, with zeros in place of the rest."""
    drawn, written = random.Random(seed), log.read_bytes()
    rows = drawn.randbytes(drawn.randrange(5_000, 60_000))
    write, kind = bytearray(), FIRST
    while rows:
        room = BLOCK_BYTES - (len(written) + len(write)) % BLOCK_BYTES - HEAD.size
        if room < 0:
            write += bytes(room + HEAD.size)
            continue
        part, rows = rows[:room], rows[room:]
        if not rows:
            kind = LAST if kind == MIDDLE else FULL
        write += HEAD.pack(masked_crc(bytes([kind]) + part), len(part), kind) + part
        kind = MIDDLE
    edges = range(-len(written) % PAGE_BYTES, len(write), PAGE_BYTES)
    lost = set(drawn.sample(edges, max(1, len(edges) // 2)))
    for edge in lost:
        end = min(edge + PAGE_BYTES, len(write))
        write[edge:end] = bytes(end - edge)
    log.write_bytes(written + write)
