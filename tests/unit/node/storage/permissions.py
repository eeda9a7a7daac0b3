"""Makes a folder read-only, even for root."""

import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

NOBODY = 65534


@contextmanager
def read_only(folder: Path, file_mode: int = 0o444, folder_mode: int = 0o555) -> Iterator[None]:
    """Run the block with read-only access to `folder`. Root ignores permissions, so it switches to
    the user `nobody`.
    """
    paths = [folder, *folder.rglob("*")]
    original_modes = {path: stat.S_IMODE(path.stat().st_mode) for path in paths}
    for path in reversed(paths):
        path.chmod(folder_mode if path.is_dir() else file_mode)
    user = os.geteuid()
    if user == 0:
        os.seteuid(NOBODY)
    try:
        yield
    finally:
        os.seteuid(user)
        for path, mode in original_modes.items():
            path.chmod(mode)
