"""Reads message files from the `in` folder, oldest first, and deletes only what it has read.

A file is read when it is unchanged between two scans and no process has it open for writing.
Hidden names and the suffixes of unfinished uploads are ignored.

After its messages are stored, the file is renamed to `.read.STAMP.NAME`, where the stamp identifies
the content that was read. A renamed file that no longer matches its stamp was appended to or
replaced, and is read again, also after a restart. One that matches is deleted as soon as it cannot
have a writer, because it contains personal data.
"""

import asyncio
import os
import re
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

import structlog

from tallystick.common.atomic_files import sync_folder
from tallystick.network.wire.errors import OperationalError
from tallystick.services.iso.intake import FileRejection, Intake
from tallystick.services.iso.open_files import WriterState, detect_writer
from tallystick.services.iso.responses import GatewayResponses

SCAN_INTERVAL_S: Final = 0.5
"""Interval between two scans of the folder."""
WRITER_WAIT_S: Final = 60.0
"""How long to wait for a writer to close an unchanged file. Some senders never close it."""
TRUNCATED_WAIT_S: Final = 30.0
"""How long malformed XML is treated as a paused upload, if writers cannot be detected."""
RETAIN_S: Final = 3_600.0
"""How long a processed file is watched for more data, if writers cannot be detected."""
CHUNK_BYTES: Final = 256 * 1024
NAME_BYTES_MAX: Final = 180
"""Length of the original name within a renamed file's name, which is limited to 255 bytes."""
PARTIAL_SUFFIXES: Final = (".tmp", ".part", ".partial", ".filepart", ".crdownload", "~")

_RENAMED: Final = re.compile(r"\.read\.(-?\d+)_(\d+)_(\d+)\.(.*)", re.DOTALL)

log = structlog.get_logger("iso")


class FileStamp(NamedTuple):
    """Identifies one version of a file's content. Renaming does not change it."""

    modified_ns: int
    size: int
    inode: int


class _Changed(Exception):
    """The file changed while it was being read."""


class Inbox:
    """Watches the gateway's `in` folder, and has each new message file validated and stored."""

    def __init__(
        self,
        folder: Path,
        intake: Intake,
        responses: GatewayResponses,
        wake_worker: Callable[[], None],
        clock_s: Callable[[], float] = time.monotonic,
    ) -> None:
        """Create the `in` folder if it does not exist.

        `wake_worker` is invoked whenever new messages have been stored.
        """
        self._folder = folder
        self._intake = intake
        self._responses = responses
        self._wake_worker = wake_worker
        self._clock_s = clock_s
        self._stamps: dict[Path, FileStamp] = {}
        self._changed_s: dict[Path, float] = {}
        """When each file was first seen with its current stamp."""
        self._answered: set[Path] = set()
        """Unchanged files that were answered but could not be renamed."""
        self._truncated: set[Path] = set()
        """Unchanged files with malformed XML, whose rejection is postponed."""
        self._failed: set[Path] = set()
        """Unchanged files that caused an internal error. A restart retries them."""
        self.problem = ""
        """Why a file currently cannot be processed, or empty if there is no problem."""
        folder.mkdir(parents=True, exist_ok=True)

    async def run(self) -> None:
        """Poll the folder until cancelled."""
        while True:
            await self.process_ready_files()
            await asyncio.sleep(SCAN_INTERVAL_S)

    async def process_ready_files(self) -> None:
        """Process the files that are ready. A file that fails does not delay the others."""
        problems = []
        try:
            for file in await asyncio.to_thread(self._scan_ready_files):
                try:
                    await self._process_file(file)
                # the full error text has the file name, which may be personal data
                except OSError as error:
                    problems.append(f"cannot process a file in {self._folder}: {error.strerror}")
                except OperationalError:
                    raise
                except Exception:
                    log.exception("failed to process a file")
                    self._failed.add(file)
        except (OSError, OperationalError) as error:
            problems.append(str(error))
        if self._failed:
            problems.append(f"cannot process a file in {self._folder}; see the log for the cause")
        problem = problems[0] if problems else ""
        if problem and problem != self.problem:
            log.warning("cannot process incoming files", why=problem)
        self.problem = problem

    def _scan_ready_files(self) -> list[Path]:
        """Scan the folder, and return the files that need processing and have stopped changing."""
        self._folder.mkdir(parents=True, exist_ok=True)
        stamps = {file: stamp for file in self._folder.iterdir() if (stamp := _stat_file(file))}
        unchanged = {file for file, stamp in stamps.items() if self._stamps.get(file) == stamp}
        now_s = self._clock_s()
        self._changed_s = {
            file: self._changed_s[file] if file in unchanged else now_s for file in stamps
        }
        self._stamps = stamps
        self._answered &= unchanged
        self._truncated &= unchanged
        self._failed &= unchanged
        ready = filter(self._is_due, unchanged - self._failed)
        return sorted(ready, key=lambda file: (stamps[file].modified_ns, file.name))

    def _is_due(self, file: Path) -> bool:
        """Return whether it is time to read, rename or delete an unchanged file."""
        if file in self._answered:
            return True
        if file in self._truncated:
            return self._unchanged_for_s(file) >= TRUNCATED_WAIT_S
        if _parse_stamp_from_name(file) == self._stamps[file]:
            return _can_delete(file, self._unchanged_for_s(file))
        return (
            self._unchanged_for_s(file) >= WRITER_WAIT_S
            or detect_writer(file) is not WriterState.OPEN
        )

    def _unchanged_for_s(self, file: Path) -> float:
        return self._clock_s() - self._changed_s[file]

    async def _process_file(self, file: Path) -> None:
        stamp = self._stamps[file]
        if file not in self._answered and _parse_stamp_from_name(file) != stamp:
            if not await self._store_file(file, stamp):
                return
            self._answered.add(file)
        await asyncio.to_thread(_retire_file, file, stamp, self._unchanged_for_s(file))
        self._answered.discard(file)

    async def _store_file(self, file: Path, stamp: FileStamp) -> bool:
        """Store the file's messages, or reject it. Return False if it must be read again later."""
        try:
            result = await self._intake.ingest_file(_read_unchanged_chunks(file, stamp))
        except _Changed:
            return False
        if result.bad is not None:
            return await self._reject_file(file, stamp, result.bad)
        self._wake_worker()
        await self._responses.republish(result.repeated)
        log.info("file accepted", messages=result.new, repeated=len(result.repeated))
        return True

    async def _reject_file(self, file: Path, stamp: FileStamp, rejection: FileRejection) -> bool:
        """Answer an invalid file with a rejection message (admi.002). Return False instead if the
        file may still be being uploaded.
        """
        if _stat_file(file) != stamp:
            return False
        is_malformed = rejection.message is None and not rejection.reference
        if (
            is_malformed
            and self._unchanged_for_s(file) < TRUNCATED_WAIT_S
            and await asyncio.to_thread(detect_writer, file) is not WriterState.NONE
        ):
            self._truncated.add(file)
            return False
        if _parse_stamp_from_name(file) is not None:
            notice = (
                "The file changed after it was read. Responses to its earlier content remain valid."
            )
            rejection = replace(rejection, sentence=f"{notice} {rejection.sentence}")
        await self._responses.reject_file(rejection, _original_name(file))
        log.warning("file rejected; see the admi.002 in `out` for its name")
        return True


def _stat_file(file: Path) -> FileStamp | None:
    """Return the file's modification time, size and inode, or None if the file is missing or must
    be ignored.
    """
    is_ignored = file.name.startswith(".") or file.name.lower().endswith(PARTIAL_SUFFIXES)
    if is_ignored and _parse_stamp_from_name(file) is None:
        return None
    try:
        file_stat = file.stat()
    except FileNotFoundError:
        return None
    return (
        FileStamp(file_stat.st_mtime_ns, file_stat.st_size, file_stat.st_ino)
        if file.is_file()
        else None
    )


def _parse_stamp_from_name(file: Path) -> FileStamp | None:
    """Return the modification time, size and inode that a file had when the gateway read it.

    These are encoded in the name that the gateway gives a file after reading it. For any other
    file, the result is None.
    """
    match = _RENAMED.fullmatch(file.name)
    return None if match is None else FileStamp(int(match[1]), int(match[2]), int(match[3]))


def _original_name(file: Path) -> str:
    match = _RENAMED.fullmatch(file.name)
    return file.name if match is None else match[4]


def _can_delete(file: Path, unchanged_s: float) -> bool:
    writer = detect_writer(file)
    return writer is WriterState.NONE or (writer is WriterState.UNKNOWN and unchanged_s >= RETAIN_S)


def _retire_file(file: Path, read_stamp: FileStamp, unchanged_s: float) -> None:
    """Rename a file that has been processed, then delete it if it is unchanged and no process can
    still write to it.

    Renaming comes first, because a sender may replace the file under its old name at any moment.
    """
    name = os.fsdecode(os.fsencode(_original_name(file))[:NAME_BYTES_MAX])
    renamed = file.with_name(
        f".read.{read_stamp.modified_ns}_{read_stamp.size}_{read_stamp.inode}.{name}"
    )
    try:
        file.rename(renamed)
    except FileNotFoundError:
        return
    if _can_delete(renamed, unchanged_s) and _stat_file(renamed) == read_stamp:
        renamed.unlink(missing_ok=True)
    sync_folder(file.parent)


def _read_unchanged_chunks(file: Path, stamp: FileStamp) -> Iterator[bytes]:
    """Yield the file's content in chunks, then raise `_Changed` if the file was modified
    meanwhile.
    """
    yield from _read_chunks(file)
    if _stat_file(file) != stamp:
        raise _Changed


def _read_chunks(file: Path) -> Iterator[bytes]:
    with file.open("rb") as stream:
        while chunk := stream.read(CHUNK_BYTES):
            yield chunk
