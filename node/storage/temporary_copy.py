"""Temporary copy of a read-only data folder, such as a backup on a read-only disk or another user's
folder.

LevelDB writes whenever it opens a database, because it converts its log into a table. The copy
therefore has symlinks to the immutable tables and real copies of the few mutable files. A running
node's folder is refused, because its files are changing. The copy is opened like any other data
folder.
"""

import fcntl
import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tallystick.network.wire.errors import OperationalError
from tallystick.node.storage.folder_lock import IN_USE, lock
from tallystick.node.storage.keyring import FILES


@contextmanager
def readable_copy(folder: Path) -> Iterator[Path]:
    """Yield a temporary data folder with the same ledger and keyring as `folder`, and delete it
    afterwards.

    `folder` is not modified and need not be writable. The copy needs as much temporary space as the
    database log, about 50 MB. Raises `OperationalError` if `folder` is in use or unreadable.
    """
    held = _shared(folder)
    try:
        with tempfile.TemporaryDirectory(prefix="tallystick-") as name:
            copy = Path(name)
            try:
                _fill(copy, folder)
            except OSError as error:
                raise OperationalError(
                    f"cannot read the ledger in {folder}: {error.strerror}: {error.filename}"
                ) from None
            yield copy
    finally:
        if held is not None:
            os.close(held)


def _shared(folder: Path) -> int | None:
    """Take a shared lock on the folder to exclude writers, and return the file descriptor. Returns
    None if the lock file cannot be opened, as in a copy that lacks it.
    """
    try:
        file = os.open(folder / IN_USE, os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return None
    lock(file, folder, fcntl.LOCK_SH)
    return file


def _fill(copy: Path, folder: Path) -> None:
    for name in FILES:
        if (folder / name).exists():
            shutil.copyfile(folder / name, copy / name)
    if not (folder / "ledger").exists():
        return  # reported when the copy is opened
    (copy / "ledger").mkdir()
    for file in (folder / "ledger").iterdir():
        path = copy / "ledger" / file.name
        if file.suffix in (".ldb", ".sst") or file.name.startswith("page-"):
            path.symlink_to(file.resolve())
        elif file.suffix == ".log" or file.name.startswith(("CURRENT", "MANIFEST-")):
            shutil.copyfile(file, path)
