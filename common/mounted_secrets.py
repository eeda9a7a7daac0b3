"""Recognizes secrets that a container platform has mounted.

Elsewhere, a key file must belong to the process's user and have mode 0600. A platform cannot offer
that: Kubernetes mounts secrets read-only, owned by root and behind symbolic links.
"""

import os
from contextlib import suppress
from pathlib import Path


def is_mounted_secret(path: Path) -> bool:
    """Return whether root owns the file, its file system is read-only, and no user outside its
    group can access it.

    A file in a Kubernetes volume may also have that platform's default mode, 0644, because only the
    pod sees the volume. Kubernetes keeps such files in a folder whose name starts with two dots.
    """
    try:
        target = path.resolve(strict=True)
        file_stat = target.stat()
        mount_flags = os.statvfs(target).f_flag
    except (OSError, RuntimeError):  # RuntimeError is a loop of symbolic links
        return False
    if file_stat.st_uid != 0 or not mount_flags & os.ST_RDONLY:
        return False
    in_kubernetes_volume = any(
        folder.name.startswith("..") and folder.with_name("..data").is_symlink()
        for folder in target.parents
    )
    forbidden_permissions = 0o022 if in_kubernetes_volume else 0o027
    return not file_stat.st_mode & forbidden_permissions


def suggest_private_mode(path: Path) -> str:
    """Return advice on how to make a key file inaccessible to other users."""
    with suppress(OSError):
        if os.statvfs(path).f_flag & os.ST_RDONLY:
            return (
                "its file system is read-only, so mount the secret with mode 0400 for this user, "
                "or with mode 0440 for root and this user's group"
            )
    return f"chmod 600 {path}"
