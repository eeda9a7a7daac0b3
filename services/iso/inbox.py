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
from tallystick.services.iso.open_files import Writer, writer_of
from tallystick.services.iso.responses import GatewayResponses

SCAN_INTERVAL_S: Final = 0.5
"""Interval between two scans of the folder."""
WRITER_WAIT_S: Final = 60.0
"""How long to wait for a writer to close an unchanged file. Some senders never close it."""
TRUNCATED_WAIT_S: Final = 30.0
"""How long malformed XML is treated as a paused upload, if writers cannot be detected."""
RETAIN_S: Final = 3_600.0
"""How long a processed file is watched for more data, if writers cannot be detected."""
PIECE_BYTES: Final = 256 * 1024
NAME_BYTES_MAX: Final = 180
"""Length of the original name within a renamed file's name, which is limited to 255 bytes."""
UNFINISHED: Final = (".tmp", ".part", ".partial", ".filepart", ".crdownload", "~")

_RENAMED: Final = re.compile(r"\.read\.(-?\d+)_(\d+)_(\d+)\.(.*)", re.DOTALL)

log = structlog.get_logger("iso")


class Stamp(NamedTuple):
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
        answers: GatewayResponses,
        call: Callable[[], None],
        clock_s: Callable[[], float] = time.monotonic,
    ) -> None:
        """Create the `in` folder if it does not exist.

        `call` is invoked whenever new messages have been stored.
        """
        self._folder = folder
        self._intake = intake
        self._answers = answers
        self._call = call
        self._clock_s = clock_s
        self._seen: dict[Path, Stamp] = {}
        self._changed_s: dict[Path, float] = {}
        """When each file was first seen with its current stamp."""
        self._answered: set[Path] = set()
        """Unchanged files that were answered but could not be renamed."""
        self._truncated: set[Path] = set()
        """Unchanged files with malformed XML, whose rejection is postponed."""
        self._failed: set[Path] = set()
        """Unchanged files that caused an internal error. A restart retries them."""
        self.trouble = ""
        """Why a file currently cannot be processed, or empty if there is no problem."""
        folder.mkdir(parents=True, exist_ok=True)

    async def run(self) -> None:
        """Poll the folder until cancelled."""
        while True:
            await self.look()
            await asyncio.sleep(SCAN_INTERVAL_S)

    async def look(self) -> None:
        """Process the files that are ready. A file that fails does not delay the others."""
        troubles = []
        try:
            for file in await asyncio.to_thread(self._ready):
                try:
                    await self._process(file)
                # the full error text has the file name, which may be personal data
                except OSError as error:
                    troubles.append(f"cannot process a file in {self._folder}: {error.strerror}")
                except OperationalError:
                    raise
                except Exception:
                    log.exception("failed to process a file")
                    self._failed.add(file)
        except (OSError, OperationalError) as error:
            troubles.append(str(error))
        if self._failed:
            troubles.append(f"cannot process a file in {self._folder}; see the log for the cause")
        trouble = troubles[0] if troubles else ""
        if trouble and trouble != self.trouble:
            log.warning("cannot process incoming files", why=trouble)
        self.trouble = trouble

    def _ready(self) -> list[Path]:
        """Scan the folder, and return the files that need processing and have stopped changing."""
        self._folder.mkdir(parents=True, exist_ok=True)
        now = {each: stamp for each in self._folder.iterdir() if (stamp := _stamp(each))}
        unchanged = {each for each, stamp in now.items() if self._seen.get(each) == stamp}
        now_s = self._clock_s()
        self._changed_s = {
            each: self._changed_s[each] if each in unchanged else now_s for each in now
        }
        self._seen = now
        self._answered &= unchanged
        self._truncated &= unchanged
        self._failed &= unchanged
        ready = filter(self._is_due, unchanged - self._failed)
        return sorted(ready, key=lambda each: (now[each].modified_ns, each.name))

    def _is_due(self, file: Path) -> bool:
        """Return whether it is time to read, rename or delete an unchanged file."""
        if file in self._answered:
            return True
        if file in self._truncated:
            return self._quiet_s(file) >= TRUNCATED_WAIT_S
        if _read_stamp(file) == self._seen[file]:
            return _may_delete(file, self._quiet_s(file))
        return self._quiet_s(file) >= WRITER_WAIT_S or writer_of(file) is not Writer.OPEN

    def _quiet_s(self, file: Path) -> float:
        return self._clock_s() - self._changed_s[file]

    async def _process(self, file: Path) -> None:
        stamp = self._seen[file]
        if file not in self._answered and _read_stamp(file) != stamp:
            if not await self._take(file, stamp):
                return
            self._answered.add(file)
        await asyncio.to_thread(_retire, file, stamp, self._quiet_s(file))
        self._answered.discard(file)

    async def _take(self, file: Path, stamp: Stamp) -> bool:
        """Store the file's messages, or reject it. Return False if it must be read again later."""
        try:
            taken = await self._intake.take(_verified_pieces(file, stamp))
        except _Changed:
            return False
        if taken.bad is not None:
            return await self._reject(file, stamp, taken.bad)
        self._call()
        await self._answers.repeat(taken.repeated)
        log.info("file accepted", messages=taken.new, repeated=len(taken.repeated))
        return True

    async def _reject(self, file: Path, stamp: Stamp, bad: FileRejection) -> bool:
        """Answer an invalid file with a rejection message (admi.002). Return False instead if the
        file may still be being uploaded.
        """
        if _stamp(file) != stamp:
            return False
        is_malformed = bad.message is None and not bad.reference
        if (
            is_malformed
            and self._quiet_s(file) < TRUNCATED_WAIT_S
            and await asyncio.to_thread(writer_of, file) is not Writer.NONE
        ):
            self._truncated.add(file)
            return False
        if _read_stamp(file) is not None:
            earlier = (
                "The file changed after it was read. Responses to its earlier content remain valid."
            )
            bad = replace(bad, sentence=f"{earlier} {bad.sentence}")
        await self._answers.refuse_file(bad, _original_name(file))
        log.warning("file rejected; see the admi.002 in `out` for its name")
        return True


def _stamp(file: Path) -> Stamp | None:
    """Return the file's modification time, size and inode, or None if the file is missing or must
    be ignored.
    """
    is_ignored = file.name.startswith(".") or file.name.lower().endswith(UNFINISHED)
    if is_ignored and _read_stamp(file) is None:
        return None
    try:
        facts = file.stat()
    except FileNotFoundError:
        return None
    return Stamp(facts.st_mtime_ns, facts.st_size, facts.st_ino) if file.is_file() else None


def _read_stamp(file: Path) -> Stamp | None:
    """Return the modification time, size and inode that a file had when the gateway read it.

    These are encoded in the name that the gateway gives a file after reading it. For any other
    file, the result is None.
    """
    found = _RENAMED.fullmatch(file.name)
    return None if found is None else Stamp(int(found[1]), int(found[2]), int(found[3]))


def _original_name(file: Path) -> str:
    found = _RENAMED.fullmatch(file.name)
    return file.name if found is None else found[4]


def _may_delete(file: Path, quiet_s: float) -> bool:
    writer = writer_of(file)
    return writer is Writer.NONE or (writer is Writer.UNKNOWN and quiet_s >= RETAIN_S)


def _retire(file: Path, read: Stamp, quiet_s: float) -> None:
    """Rename a file that has been processed, then delete it if it is unchanged and no process can
    still write to it.

    Renaming comes first, because a sender may replace the file under its old name at any moment.
    """
    name = os.fsdecode(os.fsencode(_original_name(file))[:NAME_BYTES_MAX])
    renamed = file.with_name(f".read.{read.modified_ns}_{read.size}_{read.inode}.{name}")
    try:
        file.rename(renamed)
    except FileNotFoundError:
        return
    if _may_delete(renamed, quiet_s) and _stamp(renamed) == read:
        renamed.unlink(missing_ok=True)
    sync_folder(file.parent)


def _verified_pieces(file: Path, stamp: Stamp) -> Iterator[bytes]:
    """Yield the file's content in chunks, then raise `_Changed` if the file was modified
    meanwhile.
    """
    yield from _pieces(file)
    if _stamp(file) != stamp:
        raise _Changed


def _pieces(file: Path) -> Iterator[bytes]:
    with file.open("rb") as opened:
        while piece := opened.read(PIECE_BYTES):
            yield piece
