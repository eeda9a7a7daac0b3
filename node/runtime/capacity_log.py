"""Keeps a week of hourly readings of a node's free disk space and memory, for `tallystick doctor`.

The readings are a file in the data folder, so they outlast a restart and need no token. The node
does not depend on them.
"""

from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from tallystick.common.atomic_files import replace_file
from tallystick.common.clock import unix_ms
from tallystick.common.process_limits import read_free_memory_bytes
from tallystick.common.time_units import DAY_S

FILE_NAME: Final = "capacity.json"
INTERVAL_S: Final = 3_600
WINDOW_DAYS: Final = 7
"""A forecast uses a whole week, so that it includes the weekend."""
READINGS_MAX: Final = WINDOW_DAYS * DAY_S // INTERVAL_S
READINGS_MIN: Final = DAY_S // INTERVAL_S
"""A forecast needs at least a whole day."""
WARM_UP_S: Final = DAY_S
"""How long memory is ignored after a start, while the caches fill."""
WARNING_DAYS: Final = 30


class Reading(msgspec.Struct, frozen=True):
    """What a node had left at one time."""

    time_ms: int
    disk_free_bytes: int
    memory_free_bytes: int | None
    """None during the warm-up."""


class CapacityLog:
    """Writes the readings of one node. Times in seconds are from a monotonic clock."""

    def __init__(self, folder: Path, started_s: float) -> None:
        self._folder = folder
        self._started_s = self._recorded_s = started_s

    def record_if_due(self, now_s: float, disk_free_bytes: int) -> None:
        if now_s - self._recorded_s < INTERVAL_S:
            return
        self._recorded_s = now_s
        is_warm = now_s - self._started_s > WARM_UP_S
        reading = Reading(unix_ms(), disk_free_bytes, read_free_memory_bytes() if is_warm else None)
        with suppress(OSError):  # `disk_health` reports a full or unwritable folder
            readings = [*load_readings(self._folder), reading][-READINGS_MAX:]
            replace_file(self._folder / FILE_NAME, msgspec.json.encode(readings), sync_parent=False)


def load_readings(folder: Path) -> list[Reading]:
    """Return the readings, oldest first, or none if the file is missing or damaged.

    Raises `OSError` if the file cannot be read.
    """
    try:
        return msgspec.json.decode((folder / FILE_NAME).read_bytes(), type=list[Reading])
    except (FileNotFoundError, msgspec.DecodeError):
        return []
