"""The block archive: a folder of `blocks-FIRST-LAST.seg` files that hold rows pruned from the
ledger.

A file is durable before `keep` returns and is never replaced. Files may overlap, because blocks can
be archived without then being deleted, or the ledger can be downloaded again. A second file,
`blocks-FIRST-LAST-2.seg`, is written if the same blocks have certificates with different signers,
or if the first file cannot be decrypted.

`pruner` selects the blocks to archive and `unarchive` restores them.
"""

import re
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import accumulate
from pathlib import Path
from typing import Final

from tallystick.network.wire.blocks import link_of
from tallystick.network.wire.errors import InvariantError, OperationalError, Refused
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.block_record import BlockRecord
from tallystick.node.core.ledger.pruning_boundary import HORIZON, Horizon, moved
from tallystick.node.maintenance.backup_segments import SEGMENT, Row
from tallystick.node.maintenance.data_folder import write_file
from tallystick.node.maintenance.segment_files import FILE_BYTES_MAX, open_segment, seal
from tallystick.node.maintenance.store_factory import Keys
from tallystick.node.maintenance.verify.checked_reads import Damaged, block_record

OPEN_MAX: Final = 4
"""Number of archive files cached in memory, 4 MiB each."""

_NAME: Final = re.compile(r"blocks-([0-9]{16})-([0-9]{16})(?:-[0-9]+)?\.seg")


@dataclass(frozen=True, slots=True)
class ArchiveFile:
    """An archive file and the range of heights in its name."""

    path: Path
    first: int
    last: int


class Archive:
    """The block archive of one node. Nodes must not share an archive folder, or they would read
    each other's files.
    """

    def __init__(self, folder: Path, keys: Keys = ()) -> None:
        """Use the archive in `folder`. Any of `keys` may decrypt a file, and the last one encrypts
        new files. Without keys, files are unencrypted.
        """
        self.folder = folder
        self._keys = keys

    def keep(self, first: int, last: int, rows: Sequence[Row]) -> None:
        """Durably write rows to a new archive file, unless an identical file exists. Raises
        `OperationalError` on failure.
        """
        name = f"blocks-{first:016}-{last:016}"
        path, copies = self.folder / f"{name}.seg", 1
        segment, keys = SEGMENT.encode(list(rows)), self._keys
        while path.exists():
            # Skip a file that is damaged or encrypted with another key.
            with suppress(OperationalError):
                if open_segment(path, _read(path), keys) == segment:
                    return
            copies += 1
            path = self.folder / f"{name}-{copies}.seg"
        try:
            self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        except OSError as error:
            raise OperationalError(f"cannot create the archive folder: {error}") from None
        write_file(path, seal(path.name, segment, keys[-1]) if keys else segment)

    @property
    def has_files(self) -> bool:
        """Whether the folder exists and holds any archive file."""
        return self.folder.is_dir() and bool(self.files())

    def files(self) -> list[ArchiveFile]:
        """Return the archive files in descending order of first height, then of last height."""
        try:
            names = [(path, _NAME.fullmatch(path.name)) for path in self.folder.iterdir()]
        except OSError as error:
            raise OperationalError(
                f"cannot read the archive {self.folder}: {error.strerror}"
            ) from None
        found = [ArchiveFile(path, int(told[1]), int(told[2])) for path, told in names if told]
        return sorted(found, key=lambda file: (file.first, file.last, file.path), reverse=True)

    def rows(self, file: ArchiveFile) -> list[Row]:
        """Return the rows of an archive file. Raises `OperationalError` if the file was modified or
        truncated, or its key is unavailable.
        """
        try:
            return SEGMENT.decode(open_segment(file.path, _read(file.path), self._keys))
        except Refused as refused:
            raise OperationalError(f"cannot decode {file.path}: {refused.detail}") from None


class ArchivedBlocks:
    """Looks up archived blocks by height. Unreadable files are skipped and recorded in `unread`."""

    def __init__(self, archive: Archive) -> None:
        """Index the archive's files. Raises `OperationalError` if the folder cannot be read."""
        self._archive = archive
        self._files = archive.files()[::-1]
        self._firsts = [file.first for file in self._files]
        self._lasts = list(accumulate((file.last for file in self._files), max))
        """For each file, the highest block in that file or any earlier one."""
        self._open: dict[Path, dict[bytes, bytes]] = {}
        """Cache of the most recently read files. Several files may contain the same blocks."""
        self.unread: dict[Path, str] = {}

    def reaches(self, height: int) -> bool:
        """Return whether the file names cover every block from 1 to `height`. File contents are not
        checked.
        """
        return all(
            first <= last + 1
            for first, last in zip((*self._firsts, height + 1), (0, *self._lasts), strict=True)
        )

    def end(self, genesis_link: bytes) -> Horizon | None:
        """Return the point at which a ledger would start if it continued right after the last
        archived block, or None if no archive file is readable.

        The result is a pruning boundary (`Horizon`). It is not verified.
        """
        for file in sorted(self._files, key=lambda file: file.last, reverse=True):
            rows = self._rows(file)
            try:
                below = HORIZON.decode(rows[schema.HORIZON]) if schema.HORIZON in rows else None
                keys = [
                    schema.at_height(schema.BLOCK, at) for at in range(file.first, file.last + 1)
                ]
                if len(rows) != len(keys) + (below is not None):
                    continue
                records = [block_record(rows[key]) for key in keys]
                links = [] if below is not None else [genesis_link]
                links += [link_of(record.header, record.result) for record in records]
                return moved(below, records[-1].header, records[-1].result, links)
            except (Damaged, Refused, InvariantError, KeyError) as fault:
                self.unread[file.path] = f"{file.path}: {fault}"
        return None

    def find(self, height: int) -> Iterator[BlockRecord]:
        """Yield every archived record for `height`, without verifying them."""
        key = schema.at_height(schema.BLOCK, height)
        at = bisect_right(self._firsts, height) - 1
        while at >= 0 and self._lasts[at] >= height:
            file, at = self._files[at], at - 1
            if height <= file.last and (row := self._rows(file).get(key)):
                try:
                    yield block_record(row)
                except Damaged as damaged:
                    self.unread[file.path] = f"{file.path}: block {height} {damaged}"

    def _rows(self, file: ArchiveFile) -> dict[bytes, bytes]:
        found = self._open.pop(file.path, None)
        if found is None:
            try:
                found = dict(self._archive.rows(file))
            except OperationalError as error:
                self.unread[file.path] = str(error)
                found = {}
        self._open[file.path] = found
        if len(self._open) > OPEN_MAX:
            del self._open[next(iter(self._open))]
        return found


def _read(path: Path) -> bytes:
    try:
        with path.open("rb") as file:
            return file.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        raise OperationalError(f"{path}: {error.strerror}") from None
