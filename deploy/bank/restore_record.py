"""Marks a bank's folder as restored, so that `bank setup` warns about lost revocations."""

from contextlib import suppress
from pathlib import Path
from typing import Final

from tallystick.common.atomic_files import write_output

RESTORE_RECORD: Final = "restored-from.json"
"""A backup's manifest, which marks a folder that was copied from that backup."""
BACKUP_RECORD: Final = Path("run", "last-backup.json")
"""The latest backup's manifest. A folder that was copied from a backup lacks it."""


def mark_restored_folder(books_backup: Path, books_config: Path) -> None:
    """Add the record that a `bank backup` of release 0.4.0 did not put into its folder."""
    folder = books_config.resolve().parent.parent
    manifest = books_backup.resolve().parent / "manifest.json"
    with suppress(PermissionError):  # a service's user restores only the database
        has_record = any((folder / name).exists() for name in (RESTORE_RECORD, BACKUP_RECORD))
        if (folder / "bank.toml").exists() and manifest.exists() and not has_record:
            write_output(folder / RESTORE_RECORD, manifest.read_bytes(), private=True)
