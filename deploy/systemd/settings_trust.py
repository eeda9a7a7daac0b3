"""Keeps a service from widening its own access through settings that it can write.

With SQLite, `books.toml` is in a folder that the services write. The sandbox mounts the file
read-only, but that mount ends when the file is replaced. Root must therefore not give away a file
only because such settings name it.
"""

from collections.abc import Collection, Iterable
from pathlib import Path
from shlex import quote

from tallystick.common.errors import OperationalError
from tallystick.deploy.systemd.installed_units import InstalledUnit, list_installed_units
from tallystick.deploy.systemd.service_users import find_user, is_owner_only
from tallystick.deploy.systemd.unit_files import Service


def check_access_is_approved(service: Service, allowed: Collection[Path], root: Path) -> None:
    """Raise `OperationalError` if settings that an installed service can write name a path that
    the service cannot use yet, and that the operator has not allowed.
    """
    units = list_installed_units(root)
    writers = [unit for unit in units if _can_write_any(unit, service.settings_files)]
    if not writers:
        return
    paths = (*service.writable, *service.private, *service.readable, *service.credentials)
    has_safe_config = not any(_can_write_any(unit, [service.config]) for unit in writers)
    if service.books_config and has_safe_config:
        paths = tuple(path for path in paths if path in service.books_paths)
    holders = [unit for unit in units if unit.name == service.unit] or writers
    new_paths = [
        str(path)
        for path in dict.fromkeys(paths)
        if path not in allowed
        and not all(_has_access(unit, service, path, root) for unit in holders)
    ]
    if new_paths:
        settings = [
            str(file) for file in service.settings_files if _can_write_any(writers[0], [file])
        ]
        options = " ".join(f"--allow {quote(path)}" for path in new_paths)
        raise OperationalError(
            f"{service.unit} would gain access to {', '.join(new_paths)}, and {writers[0].name} "
            f"could have written that into {' or '.join(settings)}; if you made this change "
            f"yourself, repeat the command with: {options}"
        )


def _can_write_any(unit: InstalledUnit, paths: Iterable[Path]) -> bool:
    return any(path.is_relative_to(folder) for path in paths for folder in unit.writable)


def _has_access(unit: InstalledUnit, service: Service, path: Path, root: Path) -> bool:
    """Return whether the unit already has the access to `path` that `service` would get."""
    if _can_write_any(unit, [path]):
        return True
    is_hidden = any(path.is_relative_to(top) or top.is_relative_to(path) for top in unit.hidden)
    if is_hidden or path in service.writable:
        return False
    if path not in (*service.private, *service.readable) and not is_owner_only(path):
        return True  # `install` does not change a credential that others can read
    account = find_user(unit.user, root)
    return account is not None and path.exists() and path.stat().st_uid == account.uid
