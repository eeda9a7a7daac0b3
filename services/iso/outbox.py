"""Notifications in a folder, each exactly once, also if its reader takes files away and the process dies at any moment.

Files are staged (`interbank.atomic_folder`), then the position is kept, then they are moved to where others look. What is staged up to the position was meant
to appear; whatever lies behind it is made again, the same.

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
from tallystick.services.books.cursor import Place, place_from
from tallystick.services.iso.account_reports import ReportFile
from tallystick.services.iso.interbank.atomic_folder import STAGED, Folder

POSITION: Final = ".notifications"
"""The file that holds the place of the last notification, such as `48210-17`."""

_T = TypeVar("_T")


class FolderOutbox:
    """Implements `notifying.Outbox`. One process at a time may use a folder."""

    def __init__(self, path: Path, opened: Callable[[Path], Folder] = Folder) -> None:
        self._path = path
        self._published = path.parent / f".{path.name}-position"
        self._opened = opened
        self._folder: Folder | None = None
        self._place: Place | None = None

    async def position(self) -> Place | None:
        """See `notifying.Outbox`. The first call ends what an earlier process had begun."""
        if self._folder is None:
            self._folder = await self._told(self._begin)
        return self._place

    async def put(self, files: Sequence[ReportFile], until: Place) -> None:
        """See `notifying.Outbox`."""
        await self.position()
        folder, self._folder = self._folder, None  # after a failure, the next call begins anew
        if folder is not None:
            await self._told(lambda: self._put(folder, files, until))
            self._folder = folder

    async def _told(self, work: Callable[[], _T]) -> _T:
        try:
            return await asyncio.to_thread(work)
        except OSError as error:
            raise OperationalError(f"{error.filename or self._path}: {error.strerror}") from None

    def _put(self, folder: Folder, files: Sequence[ReportFile], until: Place) -> None:
        if files:
            folder.stage({file.name: file.content for file in files})
        write_output(self._path / POSITION, f"{until}\n".encode())
        self._place = until
        if files:
            folder.publish([file.name for file in files])
        write_output(self._published, f"{until}\n".encode())

    def _begin(self) -> Folder:
        """Read the position, move what was staged up to there, and delete the rest."""
        self._place = self._resume_position()
        folder = self._opened(self._path)
        if self._place is not None:
            staged = (file.name for file in (self._path / STAGED).glob("054-*.xml"))
            meant = [name for name in staged if _place_of(name) <= self._place]
            if meant:
                folder.publish(sorted(meant, key=_place_of))
            write_output(self._published, f"{self._place}\n".encode())
        folder.discard_all_but(())  # they name people, who may be erased before they are made again
        return folder

    def _resume_position(self) -> Place | None:
        """Return the position up to which every notification is published or still staged."""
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
    """The place in a notification's name."""
    _, height, index, _ = name.split("-")
    return Place(int(height), int(index))


def _place_in(file: Path) -> Place:
    try:
        return place_from(file.read_text("ascii").strip())
    except (Refused, ValueError):
        raise OperationalError(
            f"{file} holds no place such as 48210-17: write there which notification was the last one"
        ) from None
