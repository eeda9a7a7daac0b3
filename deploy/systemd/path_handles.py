"""Lets root change files in directories that a running service can write.

The service can replace any directory there with a symlink at any moment, so a path that root has
listed or checked may lead to another file when root uses it.
"""

import os
from collections.abc import Iterable, Iterator
from pathlib import Path


def open_handles(paths: Iterable[Path]) -> Iterator[tuple[Path, Path]]:
    """Yield each resolved path with a handle: a path that refers to the same file until the next
    iteration, whatever is renamed meanwhile.

    A path is skipped if it no longer exists, or if it now leads through a symlink. If the file
    itself is a symlink, the handle refers to the link.
    """
    for path in paths:
        try:
            descriptor = os.open(path, os.O_PATH | os.O_NOFOLLOW)
        except (FileNotFoundError, NotADirectoryError):
            continue
        try:
            handle = Path(f"/proc/self/fd/{descriptor}")
            if handle.readlink() == path:
                yield path, handle
        finally:
            os.close(descriptor)
