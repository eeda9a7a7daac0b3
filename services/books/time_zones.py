"""Time zones by their usual names, as `time_zone` in books.toml has them.

UTC is always there. Others come from the machine's files, or from the package `tzdata`, which the extra `books` brings: small containers have
no files of their own.
"""

from io import BytesIO
from typing import Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError, available_timezones

_COUNTS: Final = (0, 0, 0, 0, 1, 4)
"""In a time zone's file (RFC 9636): no changes, one kind of time, four characters of names."""
UTC: Final = ZoneInfo.from_file(
    BytesIO(
        b"TZif" + bytes(16) + b"".join(each.to_bytes(4) for each in _COUNTS) + bytes(6) + b"UTC\0"
    ),
    key="UTC",
)


def zone_of(name: str) -> ZoneInfo:
    """Return the zone. `ValueError` completes a sentence about its name."""
    if name == UTC.key:
        return UTC
    try:
        return ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        if not available_timezones():
            raise ValueError(
                "which needs time zone files, and this machine has none: install Debian's package tzdata, or Python's of the same name"
            ) from None
        raise ValueError("which this machine does not know") from None
