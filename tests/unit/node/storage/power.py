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


class DirectoryModel:
    """Models which entries of one directory are durable. File contents are assumed to always
    survive.
    """

    def __init__(self, folder: Path, patch: pytest.MonkeyPatch) -> None:
        self._folder = folder
        self._backup_dir = folder.with_name(f"{folder.name}-on-disk")
        self._backup_dir.mkdir()
        self._links = count()
        self._durable: dict[str, Path] = {}
        original_fsync = os.fsync

        def fsync(fd: int) -> None:
            original_fsync(fd)
            file_stat = os.fstat(fd)
            if stat.S_ISDIR(file_stat.st_mode) and file_stat.st_ino == folder.stat().st_ino:
                self._snapshot_entries()

        patch.setattr(os, "fsync", fsync)

    def _snapshot_entries(self) -> None:
        self._durable = {}
        for file in filter(Path.is_file, self._folder.iterdir()):
            backup = self._durable[file.name] = self._backup_dir / str(next(self._links))
            backup.hardlink_to(file)

    def simulate_power_failure(self) -> None:
        """Revert the directory to the entries that it had at its last sync."""
        for file in filter(Path.is_file, list(self._folder.iterdir())):
            file.unlink()
        for name, backup in self._durable.items():
            (self._folder / name).hardlink_to(backup)


def append_torn_write(log: Path, seed: int) -> None:
    """Append a torn write to a LevelDB log: some of its pages, with zeros in place of the rest."""
    rng, existing = random.Random(seed), log.read_bytes()
    payload = rng.randbytes(rng.randrange(5_000, 60_000))
    torn, kind = bytearray(), FIRST
    while payload:
        space = BLOCK_BYTES - (len(existing) + len(torn)) % BLOCK_BYTES - HEAD.size
        if space < 0:
            torn += bytes(space + HEAD.size)
            continue
        part, payload = payload[:space], payload[space:]
        if not payload:
            kind = LAST if kind == MIDDLE else FULL
        torn += HEAD.pack(masked_crc(bytes([kind]) + part), len(part), kind) + part
        kind = MIDDLE
    page_offsets = range(-len(existing) % PAGE_BYTES, len(torn), PAGE_BYTES)
    lost_offsets = set(rng.sample(page_offsets, max(1, len(page_offsets) // 2)))
    for offset in lost_offsets:
        end = min(offset + PAGE_BYTES, len(torn))
        torn[offset:end] = bytes(end - offset)
    log.write_bytes(existing + torn)
