"""The problems that a replay can find in its sources."""

from dataclasses import dataclass
from enum import StrEnum


class ProblemKind(StrEnum):
    """The kind of a problem. The values appear in JSON reports."""

    MISSING_BLOCKS = "missing_blocks"
    BAD_CERTIFICATE = "bad_certificate"
    BAD_BLOCK = "bad_block"
    """A stored block is unreadable, or is not the block that the validators certified."""
    WRONG_STATE = "wrong_state"
    """A snapshot, or the state in a ledger or backup, is unreadable or wrong."""
    DIVERGED = "diverged"
    """An authentic, certified block is invalid or gives a different result."""


@dataclass(frozen=True, slots=True)
class Problem:
    kind: ProblemKind
    height: int
    what: str
    source: str = ""
    """The file or folder that has the wrong data. Empty if no source has the data."""

    def __str__(self) -> str:
        return f"{self.what} (in {self.source})" if self.source else self.what


class ReplayError(Exception):
    """Raised when a problem prevents further reading or execution."""

    def __init__(self, problem: Problem) -> None:
        super().__init__(problem)
        self.problem = problem
