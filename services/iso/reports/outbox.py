"""Writes each notification to a folder exactly once, despite crashes and consumers that move files.

Files are staged (`delivery.atomic_folder`), the position is saved, and the files are then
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
from tallystick.services.books.database.cursor import LedgerPosition, parse_position
from tallystick.services.iso.delivery.atomic_folder import STAGING_DIR, AtomicFolder
from tallystick.services.iso.reports.account_reports import ReportFile

POSITION_FILE: Final = ".notifications"
"""The file that stores the ledger position of the last notification, such as `48210-17`."""

_T = TypeVar("_T")


class FolderOutbox:
    """An `Outbox` that writes to a folder. Only one process may use a folder at a time."""

    def __init__(
        self, path: Path, open_folder: Callable[[Path], AtomicFolder] = AtomicFolder
    ) -> None:
        self._path = path
        self._published_position_file = path.parent / f".{path.name}-position"
        self._open_folder = open_folder
        self._folder: AtomicFolder | None = None
        self._position: LedgerPosition | None = None

    async def position(self) -> LedgerPosition | None:
        """Return the position of the last notification. The first call also recovers from a
        crash.
        """
        if self._folder is None:
            self._folder = await self._run_file_operation(self._recover_folder)
        return self._position

    async def publish(self, files: Sequence[ReportFile], until: LedgerPosition) -> None:
        """Publish notifications exactly once, and advance the saved position to `until`."""
        await self.position()
        folder, self._folder = self._folder, None  # after a failure, the next call runs recovery
        if folder is not None:
            await self._run_file_operation(lambda: self._stage_and_publish(folder, files, until))
            self._folder = folder

    async def _run_file_operation(self, operation: Callable[[], _T]) -> _T:
        try:
            return await asyncio.to_thread(operation)
        except OSError as error:
            raise OperationalError(f"{error.filename or self._path}: {error.strerror}") from None

    def _stage_and_publish(
        self, folder: AtomicFolder, files: Sequence[ReportFile], until: LedgerPosition
    ) -> None:
        if files:
            folder.stage({file.name: file.content for file in files})
        write_output(self._path / POSITION_FILE, f"{until}\n".encode())
        self._position = until
        if files:
            folder.publish([file.name for file in files])
        write_output(self._published_position_file, f"{until}\n".encode())

    def _recover_folder(self) -> AtomicFolder:
        """Recover the output folder at startup: publish the prepared notification files up to the
        saved ledger position, and delete any later ones.
        """
        self._position = self._find_resume_position()
        folder = self._open_folder(self._path)
        if self._position is not None:
            staged = (file.name for file in (self._path / STAGING_DIR).glob("054-*.xml"))
            to_publish = [
                name for name in staged if _parse_position_from_name(name) <= self._position
            ]
            if to_publish:
                folder.publish(sorted(to_publish, key=_parse_position_from_name))
            write_output(self._published_position_file, f"{self._position}\n".encode())
        folder.discard_all_but(())  # they contain personal data that may be erased in the meantime
        return folder

    def _find_resume_position(self) -> LedgerPosition | None:
        """Return the ledger position to resume from. Every notification up to it has been published
        or is waiting in the staging folder.
        """
        position_file = self._path / POSITION_FILE
        staged = _read_position_file(position_file) if position_file.exists() else None
        if not self._published_position_file.exists() or (
            staged is not None and (self._path / STAGING_DIR).is_dir()
        ):
            return staged
        published = _read_position_file(self._published_position_file)
        if staged is None or staged <= published:
            return staged or published
        write_output(position_file, f"{published}\n".encode())  # the staged batch was deleted
        return published


def _parse_position_from_name(name: str) -> LedgerPosition:
    """Parse the ledger position from a notification's file name."""
    _, height, index, _ = name.split("-")
    return LedgerPosition(int(height), int(index))


def _read_position_file(file: Path) -> LedgerPosition:
    try:
        return parse_position(file.read_text("ascii").strip())
    except (Refused, ValueError):
        raise OperationalError(
            f"{file} does not contain a position such as 48210-17 (block height and index); "
            "edit the file so that it contains the ledger position of the last payment for "
            "which a notification was written"
        ) from None
