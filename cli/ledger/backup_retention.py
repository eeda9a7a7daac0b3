"""Rotates a series of backups, each stored in a directory named after its timestamp.

Only directories with such names are ever deleted. The backup format is defined in
`node.maintenance.backup`.
"""

import re
import shutil
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

_FORM: Final = "%Y-%m-%dT%H%M%SZ"
_NAMED: Final = re.compile(r"\d{4}-\d\d-\d\dT\d{6}Z")


def next_folder(series: Path, now: datetime | None = None) -> Path:
    """Return the path for a new backup in `series`, without creating it."""
    return series / (now or datetime.now(UTC)).strftime(_FORM)


def drop_old(series: Path, keep: int) -> list[Path]:
    """Delete all but the newest `keep` backups and return the deleted paths. Incomplete backups,
    which have no manifest, are also deleted.
    """
    named = sorted(each for each in series.iterdir() if _NAMED.fullmatch(each.name))
    whole = [each for each in named if (each / "manifest.json").is_file()]
    kept = set(whole[-keep:])
    dropped = [each for each in named if each not in kept and not each.is_symlink()]
    for folder in dropped:
        shutil.rmtree(folder)
    return dropped
