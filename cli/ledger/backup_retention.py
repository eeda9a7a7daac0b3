"""Rotates a series of backups, each stored in a directory named after its timestamp.

Only directories with such names are ever deleted. The backup format is defined in
`node.maintenance.backup`.
"""

import re
import shutil
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

_NAME_FORMAT: Final = "%Y-%m-%dT%H%M%SZ"
_NAME_PATTERN: Final = re.compile(r"\d{4}-\d\d-\d\dT\d{6}Z")


def next_backup_folder(series: Path, now: datetime | None = None) -> Path:
    """Return the path for a new backup in `series`, without creating it."""
    return series / (now or datetime.now(UTC)).strftime(_NAME_FORMAT)


def delete_old_backups(series: Path, keep: int) -> list[Path]:
    """Delete all but the newest `keep` backups and return the deleted paths. Incomplete backups,
    which have no manifest, are also deleted.
    """
    backups = sorted(path for path in series.iterdir() if _NAME_PATTERN.fullmatch(path.name))
    complete = [path for path in backups if (path / "manifest.json").is_file()]
    retained = set(complete[-keep:])
    expired = [path for path in backups if path not in retained and not path.is_symlink()]
    for folder in expired:
        shutil.rmtree(folder)
    return expired
