"""Looks up time zones by IANA name, for the `time_zone` setting in books.toml.

UTC is always available. Other zones come from the system's files or from the `tzdata` package,
which is a requirement because minimal containers have no zone files.
"""

from io import BytesIO
from typing import Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError, available_timezones

_COUNTS: Final = (0, 0, 0, 0, 1, 4)
"""TZif header counts (RFC 9636): no transitions, one local time type and four name characters."""
UTC: Final = ZoneInfo.from_file(
    BytesIO(
        b"TZif" + bytes(16) + b"".join(count.to_bytes(4) for count in _COUNTS) + bytes(6) + b"UTC\0"
    ),
    key="UTC",
)


def load_time_zone(name: str) -> ZoneInfo:
    """Return the time zone with this name.

    Raises `ValueError` with a clause that the caller appends to a message about the name.
    """
    if name == UTC.key:
        return UTC
    try:
        return ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        if not available_timezones():
            raise ValueError(
                "which requires time zone data, but none is installed; install the tzdata "
                "package from Debian or PyPI"
            ) from None
        raise ValueError(
            "which is not a known time zone; use an IANA name such as Europe/Berlin"
        ) from None
