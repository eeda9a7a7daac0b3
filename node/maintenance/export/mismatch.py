"""The ways in which an export can differ from the certified history."""

from datetime import date
from enum import StrEnum


class Kind(StrEnum):
    """The kind of a mismatch. The values appear in JSON reports."""

    CHANGED = "changed"
    DROPPED = "dropped"
    ADDED = "added"
    MISSING_DAYS = "missing_days"
    BAD_FILE = "bad_file"
    """A file is missing, unexpected or unreadable, or a manifest is wrong."""
    DIVERGED = "diverged"
    """An authentic, certified block is invalid or gives a different result."""


class Mismatch(Exception):
    """Raised at the first difference. `row` counts from 1 within the day's file of `table`."""

    def __init__(
        self,
        kind: Kind,
        message: str,
        day: date | None = None,
        table: str | None = None,
        row: int | None = None,
    ) -> None:
        super().__init__(message)
        self.kind = kind
        self.day = day
        self.table = table
        self.row = row
