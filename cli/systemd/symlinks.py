"""Resolves symlinks safely for commands that change file ownership as root."""

import os
from pathlib import Path

from tallystick.common.atomic_files import LINKS_MAX
from tallystick.network.wire.errors import OperationalError


def resolve_safely(path: Path) -> Path:
    """Return `path` with all symlinks resolved.

    When run as root, raise `OperationalError` for a symlink that root does not own. Its owner could
    point it at any file in order to be given ownership of that file.
    """
    left, found, links = [*reversed(path.absolute().parts)], Path("/"), 0
    while left:
        step = found / left.pop()
        if step.name == "..":
            found = found.parent
        elif not step.is_symlink():
            found = step
        elif (links := links + 1) > LINKS_MAX:
            raise OperationalError(f"{path}: too many levels of symlinks (more than {LINKS_MAX})")
        elif os.geteuid() == 0 and step.lstat().st_uid != 0:
            raise OperationalError(
                f"{step} is a symlink that is not owned by root, so it could point to any file "
                f"on this machine. If its target is correct, run: chown -h root {step}"
            )
        else:
            left += reversed(step.readlink().parts)
    return found
