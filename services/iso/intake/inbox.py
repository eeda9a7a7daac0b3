"""Reads message files from the `in` folder, oldest first, and deletes only what it has read.

A file is read when it is unchanged between two scans and no process has it open for writing. If
writers cannot be detected, it must be unchanged for `SETTLE_S`. Small files are stored together.
Hidden names and the suffixes of unfinished uploads are ignored. A recall waits for the files that
appeared before it, because one of them may contain its payment.

After its messages are stored, the file is renamed to `.read.STAMP.NAME`, where the stamp identifies
the content that was read. A renamed file that no longer matches its stamp was appended to or
replaced, and is read again, also after a restart. One that matches is deleted as soon as it cannot
have a writer, because it contains personal data.
"""

import asyncio
import math
import os
import re
import stat
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, aclosing, suppress
from dataclasses import replace
from functools import lru_cache
from itertools import groupby
from pathlib import Path
from typing import Final, NamedTuple

import structlog

from tallystick.common.atomic_files import sync_folder
from tallystick.common.errors import OperationalError
from tallystick.common.file_events import watch_path
from tallystick.services.iso.delivery.responses import GatewayResponses
from tallystick.services.iso.intake.file_intake import (
    SMALL_FILE_BYTES_MAX,
    SMALL_FILES_MAX,
    Intake,
    IntakeResult,
    Upload,
)
from tallystick.services.iso.intake.open_files import WriterState, detect_writer
from tallystick.services.iso.messages.file_rejection import FileRejection
from tallystick.services.iso.messages.instant_terms import URGENT_FILE_BYTES_MAX, is_time_critical
from tallystick.services.iso.messages.payment_log import FILE_START_BYTES
from tallystick.services.runtime.retries import sleep_unless_stopped

SCAN_INTERVAL_S: Final = 0.02
"""Shortest pause between two scans of the folder."""
SCAN_PAUSE_FACTOR: Final = 10
"""The pause is at least this multiple of the time that listing the unchanged files takes."""
SETTLE_S: Final = 0.5
"""How long a file must be unchanged before it is rejected, or read although it may have a writer.
It is also the longest pause between two scans.
"""
WRITER_WAIT_S: Final = 60.0
"""How long to wait for a writer to close an unchanged file. Some senders never close it."""
RECALL_WAIT_S: Final = 2 * WRITER_WAIT_S
"""The longest time for which a recall waits for an earlier upload."""
TRUNCATED_WAIT_S: Final = 30.0
"""How long malformed XML is treated as a paused upload, if writers cannot be detected."""
RETAIN_S: Final = 3_600.0
"""How long a processed file is watched for more data, if writers cannot be detected."""
CHUNK_BYTES: Final = 256 * 1024
NAME_BYTES_MAX: Final = 180
"""Length of the original name within a renamed file's name, which is limited to 255 bytes."""
PARTIAL_SUFFIXES: Final = (".tmp", ".part", ".partial", ".filepart", ".crdownload", "~")

_RECALL_TAG: Final = b"FIToFIPmtCxlReq"
_RENAMED: Final = re.compile(r"\.read\.(-?\d+)_(\d+)_(\d+)\.(.*)", re.DOTALL)

log = structlog.get_logger("iso")


class FileStamp(NamedTuple):
    """Identifies one version of a file's content. Renaming does not change it."""

    modified_ns: int
    size: int
    inode: int


class _FileChanged(Exception):
    """The file changed while it was being read."""


class Inbox:
    """Watches the gateway's `in` folder, and has each new message file validated and stored."""

    def __init__(
        self,
        folder: Path,
        intake: Intake,
        responses: GatewayResponses,
        on_stored: Callable[[IntakeResult], None],
        clock_s: Callable[[], float] = time.monotonic,
        is_instant_lane: bool | None = None,
    ) -> None:
        """Create the `in` folder if it does not exist.

        `on_stored` is called with the result of each accepted file. If `is_instant_lane` is given,
        two inboxes share the folder, and the instant one takes the time-critical files.
        """
        self._folder = folder
        self._intake = intake
        self._responses = responses
        self._on_stored = on_stored
        self._clock_s = clock_s
        self._is_instant_lane = is_instant_lane
        self._is_critical: dict[Path, bool] = {}
        self._stamps: dict[Path, FileStamp] = {}
        self._changed_s: dict[Path, float] = {}
        """When each file was first seen with its current stamp."""
        self._appeared_s: dict[Path, float] = {}
        self._waiting_recalls: set[Path] = set()
        self._answered: set[Path] = set()
        """Unchanged files that were answered but could not be renamed."""
        self._postponed: dict[Path, float] = {}
        """Invalid files that may be incomplete, and how long each must stay unchanged."""
        self._pause_s = SCAN_INTERVAL_S
        self._failed: set[Path] = set()
        """Unchanged files that caused an internal error. A restart retries them."""
        self.problem = ""
        """Why a file currently cannot be processed, or empty if there is no problem."""
        folder.mkdir(parents=True, exist_ok=True)

    async def run(self) -> None:
        """Process the folder's files until cancelled."""
        has_new_entry = asyncio.Event()
        with ExitStack() as stack:
            with suppress(OSError):  # the scans find every file, only later
                stack.enter_context(watch_path(self._folder, has_new_entry.set))
            while True:
                has_new_entry.clear()
                await self.process_ready_files(SETTLE_S)
                await asyncio.sleep(SETTLE_S if self.problem else self._pause_s)
                if not self._stamps:
                    await sleep_unless_stopped(SETTLE_S, has_new_entry)

    async def process_ready_files(self, settle_s: float = 0.0) -> None:
        """Process the files that are ready. A file that fails does not delay the others.

        `settle_s` is as `SETTLE_S`. With 0, being unchanged since the last call is enough.
        """
        problems = []
        try:
            ready = await asyncio.to_thread(self._scan_ready_files, settle_s)
            for files in self._group_files(ready):
                errors = await self._process_files(files, settle_s)
                problems += [self._record_failure(file, error) for file, error in errors.items()]
        except OSError as error:
            problems.append(f"cannot process the files in {self._folder}: {error.strerror}")
        except OperationalError as error:
            problems.append(str(error))
        if self._failed:
            problems.append(f"cannot process a file in {self._folder}; see the log for the cause")
        problem = next(filter(None, problems), "")
        if problem and problem != self.problem:
            log.warning("cannot process incoming files", why=problem)
        self.problem = problem

    def _record_failure(self, file: Path, error: Exception) -> str:
        """Describe a file system error. Log any other, and skip its file from now on."""
        if isinstance(
            error, OSError
        ):  # its full text has the file name, which may be personal data
            return f"cannot process a file in {self._folder}: {error.strerror}"
        log.error("failed to process a file", exc_info=error)
        self._failed.add(file)
        return ""

    def _scan_ready_files(self, settle_s: float) -> list[Path]:
        """Scan the folder, and return the files that need processing and have stopped changing."""
        started_s = time.thread_time()
        self._folder.mkdir(parents=True, exist_ok=True)
        stamps = {file: stamp for file in self._folder.iterdir() if (stamp := _stat_file(file))}
        previous_stamps, self._stamps = self._stamps, stamps
        unchanged_files = {
            file for file, stamp in stamps.items() if previous_stamps.get(file) == stamp
        }
        now_s = self._clock_s()
        self._changed_s = {
            file: self._changed_s[file] if file in unchanged_files else now_s for file in stamps
        }
        self._answered &= unchanged_files
        self._postponed = {
            file: self._postponed[file] for file in self._postponed.keys() & unchanged_files
        }
        self._failed &= unchanged_files
        for file in self._is_critical.keys() - unchanged_files:
            del self._is_critical[file]
        ready_files = []
        is_earlier_unsettled = False
        for file in sorted(stamps, key=lambda file: (stamps[file].modified_ns, file.name)):
            if not self._is_in_lane(file):
                continue
            if file not in previous_stamps:
                is_earlier_unsettled |= self._is_unread(file)
            elif is_earlier_unsettled and self._unchanged_for_s(file) < settle_s:
                continue  # a recall must not overtake its payment
            elif file in unchanged_files and file not in self._failed:
                is_due = self._is_due(file, settle_s)
                is_earlier_unsettled |= is_due is None
                if is_due:
                    ready_files.append(file)
        idle_share = (len(unchanged_files) - len(ready_files)) / max(1, len(stamps))
        pause_s = SCAN_PAUSE_FACTOR * idle_share * (time.thread_time() - started_s)
        self._pause_s = min(SETTLE_S, max(SCAN_INTERVAL_S, pause_s))
        self._appeared_s = {file: self._appeared_s.get(file, now_s) for file in stamps}
        return self._hold_back_recalls(ready_files)

    def _is_in_lane(self, file: Path) -> bool:
        if self._is_instant_lane is None:
            return True
        size = self._stamps[file].size
        is_unknown = file not in self._is_critical and size <= URGENT_FILE_BYTES_MAX
        if is_unknown and (content := _read_start(file, size)):
            self._is_critical[file] = is_time_critical(content)
        return self._is_critical.get(file, False) == self._is_instant_lane

    def _hold_back_recalls(self, ready_files: list[Path]) -> list[Path]:
        """Remove the recalls that must wait, and move those that have waited to the end."""
        unfinished = filter(self._is_unread, self._stamps.keys() - ready_files - self._failed)
        first_s = min((self._appeared_s[file] for file in unfinished), default=math.inf)
        waited, self._waiting_recalls = self._waiting_recalls, set()
        for file in ready_files:
            may_wait = self._is_unread(file) and self._unchanged_for_s(file) < RECALL_WAIT_S
            if (
                may_wait
                and first_s <= self._appeared_s[file]
                and _has_recall(file, self._stamps[file])
            ):
                self._waiting_recalls.add(file)
        ready_files = [file for file in ready_files if file not in self._waiting_recalls]
        return sorted(ready_files, key=waited.__contains__)

    def _is_due(self, file: Path, settle_s: float) -> bool | None:
        """Return whether it is time to read, rename or delete an unchanged file, or None if it is
        about to be read and later files must wait for it.
        """
        unchanged_s = self._unchanged_for_s(file)
        if file in self._answered:
            return True
        if file in self._postponed:
            return unchanged_s >= self._postponed[file]
        if _parse_stamp_from_name(file) == self._stamps[file]:
            return _can_delete(file, unchanged_s)
        writer = detect_writer(file)
        if writer is WriterState.UNKNOWN and unchanged_s < settle_s:
            return None
        return unchanged_s >= WRITER_WAIT_S or writer is not WriterState.OPEN

    def _unchanged_for_s(self, file: Path) -> float:
        return self._clock_s() - self._changed_s[file]

    def _is_unread(self, file: Path) -> bool:
        return file not in self._answered and _parse_stamp_from_name(file) != self._stamps[file]

    def _group_files(self, files: Sequence[Path]) -> Iterator[list[Path]]:
        """Split files into consecutive groups of small ones, and single large ones."""
        for is_small, consecutive in groupby(files, self._is_small):
            group, size = list(consecutive), SMALL_FILES_MAX if is_small else 1
            yield from (group[start : start + size] for start in range(0, len(group), size))

    def _is_small(self, file: Path) -> bool:
        return self._stamps[file].size <= SMALL_FILE_BYTES_MAX

    async def _process_files(self, files: Sequence[Path], settle_s: float) -> dict[Path, Exception]:
        """Store or reject a group of files, retire them, and return the errors of single files."""
        errors: dict[Path, Exception] = {}
        accepted: dict[Path, IntakeResult] = {}
        results = await self._ingest_files(list(filter(self._is_unread, files)))
        for file, result in results.items():
            if isinstance(result, IntakeResult) and result.rejection is not None:
                try:
                    if await self._reject_file(file, result.rejection, settle_s):
                        self._answered.add(file)
                except OperationalError:
                    raise
                except Exception as error:  # noqa: BLE001  # the caller reports it
                    errors[file] = error
            elif isinstance(result, IntakeResult):
                accepted[file] = result
                self._on_stored(result)
            elif not isinstance(result, _FileChanged):
                errors[file] = result
        if accepted:
            errors |= await self._acknowledge_files(accepted)
        if finished := [file for file in files if not self._is_unread(file)]:
            errors |= await asyncio.to_thread(self._remove_processed_files, finished)
        return errors

    async def _ingest_files(self, files: Sequence[Path]) -> dict[Path, IntakeResult | Exception]:
        """Pass one large file, or any number of small ones, to the intake."""
        if files and not self._is_small(files[0]):
            (file,) = files
            try:
                chunks = _read_unchanged_chunks(file, self._stamps[file])
                return {file: await self._intake.ingest_file(chunks)}
            except OperationalError:
                raise
            except Exception as error:  # noqa: BLE001  # the caller reports it
                return {file: error}
        contents, errors = await asyncio.to_thread(self._read_small_files, files)
        uploads = [Upload(content) for content in contents.values()]
        async with aclosing(self._intake.ingest_small_files(uploads)) as results:
            return errors | dict(zip(contents, [result async for result in results], strict=True))

    def _read_small_files(
        self, files: Sequence[Path]
    ) -> tuple[dict[Path, bytes], dict[Path, IntakeResult | Exception]]:
        """Return the contents of the files that can be read, and the errors of the others."""
        contents = {}
        errors: dict[Path, IntakeResult | Exception] = {}
        for file in files:
            try:
                contents[file] = b"".join(_read_unchanged_chunks(file, self._stamps[file]))
            except Exception as error:  # noqa: BLE001  # the caller reports it
                errors[file] = error
        return contents, errors

    async def _acknowledge_files(self, results: dict[Path, IntakeResult]) -> dict[Path, Exception]:
        """Publish the responses to repeated messages again, and mark the stored files as answered.
        Return the error for each file that must be read again.
        """
        repeated = [number for result in results.values() for number in result.repeated]
        errors: dict[Path, Exception] = {}
        try:
            await self._responses.republish(repeated)
        except OperationalError:
            raise
        except Exception as error:  # noqa: BLE001  # the caller reports it
            errors = {file: error for file, result in results.items() if result.repeated}
        self._answered |= results.keys() - errors.keys()
        new_count = sum(result.new for result in results.values())
        log.info("file accepted", files=len(results), messages=new_count, repeated=len(repeated))
        return errors

    def _remove_processed_files(self, files: Sequence[Path]) -> dict[Path, Exception]:
        """Rename or delete processed files with one sync of the folder, and return the errors."""
        errors: dict[Path, Exception] = {}
        for file in files:
            try:
                _remove_processed_file(file, self._stamps[file], self._unchanged_for_s(file))
            except OSError as error:
                errors[file] = error
        sync_folder(self._folder)
        self._answered -= set(files) - errors.keys()
        return errors

    async def _reject_file(self, file: Path, rejection: FileRejection, settle_s: float) -> bool:
        """Answer an invalid file with a rejection message (admi.002). Return False instead if the
        file may still be being uploaded.
        """
        if _stat_file(file) != self._stamps[file]:
            return False
        if self._unchanged_for_s(file) < settle_s:  # its sender may open it again and append
            self._postponed[file] = settle_s
            return False
        is_malformed = rejection.message is None and not rejection.reference
        if (
            is_malformed
            and self._unchanged_for_s(file) < TRUNCATED_WAIT_S
            and await asyncio.to_thread(detect_writer, file) is not WriterState.NONE
        ):
            self._postponed[file] = TRUNCATED_WAIT_S
            return False
        if _parse_stamp_from_name(file) is not None:
            notice = (
                "The file changed after it was read. Responses to its earlier content remain valid."
            )
            rejection = replace(rejection, sentence=f"{notice} {rejection.sentence}")
        if self._intake.screen_refused:
            await self._intake.screen_refused(_read_chunks(file))
        start = await asyncio.to_thread(_read_start, file)
        await self._responses.reject_file(rejection, _original_name(file), start=start)
        return True


def _read_start(file: Path, size: int = FILE_START_BYTES) -> bytes:
    with suppress(OSError), file.open("rb") as stream:
        return stream.read(size)
    return b""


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
    if not stat.S_ISREG(file_stat.st_mode):
        return None
    return FileStamp(file_stat.st_mtime_ns, file_stat.st_size, file_stat.st_ino)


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


@lru_cache(maxsize=SMALL_FILES_MAX)
def _has_recall(file: Path, _: FileStamp) -> bool:
    """Return whether a file seems to contain a camt.056, in UTF-8 or UTF-16."""
    tail = b""
    with suppress(OSError):  # reading it for the intake reports the error
        for chunk in _read_chunks(file):
            text = tail + chunk.replace(b"\0", b"")
            if _RECALL_TAG in text:
                return True
            tail = text[-len(_RECALL_TAG) :]
    return False


def _can_delete(file: Path, unchanged_s: float) -> bool:
    writer = detect_writer(file)
    return writer is WriterState.NONE or (writer is WriterState.UNKNOWN and unchanged_s >= RETAIN_S)


def _remove_processed_file(file: Path, read_stamp: FileStamp, unchanged_s: float) -> None:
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


def _read_unchanged_chunks(file: Path, stamp: FileStamp) -> Iterator[bytes]:
    """Yield the file's content in chunks, and raise `_FileChanged` if it was modified meanwhile."""
    size = 0
    for chunk in _read_chunks(file):
        if (size := size + len(chunk)) > stamp.size:
            raise _FileChanged
        yield chunk
    if _stat_file(file) != stamp:
        raise _FileChanged


def _read_chunks(file: Path) -> Iterator[bytes]:
    with file.open("rb") as stream:
        while chunk := stream.read(CHUNK_BYTES):
            yield chunk
