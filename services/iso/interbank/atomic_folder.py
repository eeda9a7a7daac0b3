"""A folder in which each file appears once and whole, whatever dies in between, although another program takes files away at once.

A file is staged first, in `.staged` beside the others. When somebody has noted that it is, it is moved. After a crash, a staged file that is
gone was moved before: it is not made again.
"""

import os
from collections.abc import Collection, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from secrets import token_hex
from typing import Final

from tallystick.common.atomic_files import sync_folder

STAGED: Final = ".staged"
SYNCS: Final = 16
"""Files that are brought to the disk at once: a journaling file system writes them together, twenty times as fast as one after the other."""
OPEN_MAX: Final = 100
"""Files that one call has open at once: many systems give a process 1,024."""


class Folder:
    """One folder; `stage`, note it, then `publish`."""

    def __init__(self, path: Path) -> None:
        """The folder is made if it is not there."""
        self._path = path
        self._staged = path / STAGED
        self._create()
        self._syncing = ThreadPoolExecutor(SYNCS, "files")

    def _create(self) -> None:
        """Create the directories if they are missing: a consumer may remove empty ones."""
        if not self._staged.is_dir():
            self._staged.mkdir(parents=True, exist_ok=True)
            sync_folder(self._path)

    def stage(self, files: Mapping[str, bytes]) -> None:
        """Write files where nobody looks; they are on the disk when this returns. The same names again replace them."""
        self._create()
        all_ = list(files.items())
        for at in range(0, len(all_), OPEN_MAX):
            self._write(all_[at : at + OPEN_MAX])
        sync_folder(self._staged)

    def _write(self, files: Iterable[tuple[str, bytes]]) -> None:
        handles = []
        try:
            for name, content in files:
                handle = os.open(
                    self._staged / name, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o640
                )
                handles.append(handle)
                left = memoryview(content)
                while left:
                    left = left[os.write(handle, left) :]
            shares = [
                self._syncing.submit(_sync, handles[at::SYNCS])
                for at in range(min(SYNCS, len(handles)))
            ]
            wait(shares)  # for all, also if one fails: the files are closed next
            for share in shares:
                share.result()
        finally:
            for handle in handles:
                os.close(handle)

    def put(self, files: Mapping[str, bytes]) -> None:
        """Let files appear whole that may appear twice. Whatever is staged under the same names stays as it is."""
        own = token_hex(8)
        try:
            self.stage({f"{name}.{own}": content for name, content in files.items()})
            for name in files:
                (self._staged / f"{name}.{own}").rename(self._path / name)
        except OSError:
            self.discard([f"{name}.{own}" for name in files])
            raise
        sync_folder(self._path)

    def discard(self, names: Iterable[str]) -> None:
        """Delete staged files that will never be moved."""
        for name in names:
            (self._staged / name).unlink(missing_ok=True)

    def discard_all_but(self, names: Collection[str]) -> None:
        """Delete what an earlier process had staged and never noted."""
        self._create()
        self.discard([each.name for each in self._staged.iterdir() if each.name not in names])

    def publish(self, names: Sequence[str]) -> None:
        """Move staged files to where others look. Those that were moved before stay where they are now."""
        for name in names:
            try:
                (self._staged / name).rename(self._path / name)
            except FileNotFoundError:
                continue
        self._create()
        sync_folder(self._path)
        sync_folder(self._staged)


def _sync(handles: Iterable[int]) -> None:
    for handle in handles:
        os.fsync(handle)
