"""Writes each notification to a folder exactly once, despite crashes and consumers that move files.

Files are staged (`interbank.atomic_folder`), the position is saved, and the files are then
published. After a crash, staged files up to that position are published, and later ones are
regenerated with the same content.

A second copy of the position is stored outside the folder after each batch is published, so that a
consumer can empty or remove the folder. If that also deletes a half-published batch, the whole
batch is written again with the same names and content.
"""

import asyncio
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, TypeVar

from tallystick.common.atomic_files import write_output
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.services.books.cursor import Place, parse_place
from tallystick.services.iso.account_reports import ReportFile
from tallystick.services.iso.interbank.atomic_folder import STAGED, AtomicFolder

POSITION: Final = ".notifications"
"""The file that stores the ledger position of the last notification, such as `48210-17`."""

_T = TypeVar("_T")


class FolderOutbox:
    """An `Outbox` that writes to a folder. Only one process may use a folder at a time."""

    def __init__(self, path: Path, opened: Callable[[Path], AtomicFolder] = AtomicFolder) -> None:
        self._path = path
        self._published = path.parent / f".{path.name}-position"
        self._opened = opened
        self._folder: AtomicFolder | None = None
        self._place: Place | None = None

    async def position(self) -> Place | None:
        """Return the position of the last notification. The first call also recovers from a
        crash.
        """
        if self._folder is None:
            self._folder = await self._told(self._begin)
        return self._place

    async def put(self, files: Sequence[ReportFile], until: Place) -> None:
        """Publish notifications exactly once, and advance the saved position to `until`."""
        await self.position()
        folder, self._folder = self._folder, None  # after a failure, the next call runs recovery
        if folder is not None:
            await self._told(lambda: self._put(folder, files, until))
            self._folder = folder

    async def _told(self, work: Callable[[], _T]) -> _T:
        try:
            return await asyncio.to_thread(work)
        except OSError as error:
            raise OperationalError(f"{error.filename or self._path}: {error.strerror}") from None

    def _put(self, folder: AtomicFolder, files: Sequence[ReportFile], until: Place) -> None:
        if files:
            folder.stage({file.name: file.content for file in files})
        write_output(self._path / POSITION, f"{until}\n".encode())
        self._place = until
        if files:
            folder.publish([file.name for file in files])
        write_output(self._published, f"{until}\n".encode())

    def _begin(self) -> AtomicFolder:
        """Recover the output folder at startup: publish the prepared notification files up to the
        saved ledger position, and delete any later ones.
        """
        self._place = self._resume_position()
        folder = self._opened(self._path)
        if self._place is not None:
            staged = (file.name for file in (self._path / STAGED).glob("054-*.xml"))
            meant = [name for name in staged if _place_of(name) <= self._place]
            if meant:
                folder.publish(sorted(meant, key=_place_of))
            write_output(self._published, f"{self._place}\n".encode())
        folder.discard_all_but(())  # they contain personal data that may be erased in the meantime
        return folder

    def _resume_position(self) -> Place | None:
        """Return the ledger position to resume from. Every notification up to it has been published
        or is waiting in the staging folder.
        """
        inner = self._path / POSITION
        staged = _place_in(inner) if inner.exists() else None
        if not self._published.exists() or (staged is not None and (self._path / STAGED).is_dir()):
            return staged
        published = _place_in(self._published)
        if staged is None or staged <= published:
            return staged or published
        write_output(inner, f"{published}\n".encode())  # the staged batch was deleted
        return published


def _place_of(name: str) -> Place:
    """Parse the ledger position from a notification's file name."""
    _, height, index, _ = name.split("-")
    return Place(int(height), int(index))


def _place_in(file: Path) -> Place:
    try:
        return parse_place(file.read_text("ascii").strip())
    except (Refused, ValueError):
        raise OperationalError(
            f"{file} does not contain a position such as 48210-17 (block height and index); "
            "edit the file so that it contains the ledger position of the last payment for "
            "which a notification was written"
        ) from None
