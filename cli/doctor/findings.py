"""The result type of `tallystick doctor` checks: a severity, a message and a suggested fix."""

from dataclasses import dataclass
from enum import IntEnum


class Verdict(IntEnum):
    """The severity of a finding, in increasing order."""

    OK = 0
    LOOK = 1
    """A warning: the operator should review it, or the check could not be run."""
    MEND = 2
    """An error that prevents the node from running, or risks losing funds or data."""


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one check."""

    about: str
    verdict: Verdict
    says: str
    do: str = ""
    """A command or setting that fixes the problem, or empty if there is no suggestion."""


def ok(about: str, says: str) -> Finding:
    """Return a finding for a check that passed."""
    return Finding(about, Verdict.OK, says)


def warning_finding(about: str, says: str, do: str = "") -> Finding:
    """Return a warning for the operator to review."""
    return Finding(about, Verdict.LOOK, says, do)


def error_finding(about: str, says: str, do: str = "") -> Finding:
    """Return an error that the operator must fix."""
    return Finding(about, Verdict.MEND, says, do)


def unchecked_finding(about: str, why: str, do: str = "") -> Finding:
    """Return a warning for a check that could not be run, which must not count as a pass."""
    return Finding(about, Verdict.LOOK, f"could not be checked: {why}", do)
