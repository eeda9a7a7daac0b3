"""The result type of `tallystick doctor` checks: a severity, a message and a suggested fix."""

from dataclasses import dataclass
from enum import IntEnum


class Verdict(IntEnum):
    """The severity of a finding, in increasing order."""

    OK = 0
    WARNING = 1
    """A warning: the operator should review it, or the check could not be run."""
    ERROR = 2
    """An error that prevents the node from running, or risks losing funds or data."""


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one check."""

    subject: str
    severity: Verdict
    message: str
    remedy: str = ""
    """A command or setting that fixes the problem, or empty if there is no suggestion."""


def ok_finding(subject: str, message: str) -> Finding:
    """Return a finding for a check that passed."""
    return Finding(subject, Verdict.OK, message)


def warning_finding(subject: str, message: str, remedy: str = "") -> Finding:
    """Return a warning for the operator to review."""
    return Finding(subject, Verdict.WARNING, message, remedy)


def error_finding(subject: str, message: str, remedy: str = "") -> Finding:
    """Return an error that the operator must fix."""
    return Finding(subject, Verdict.ERROR, message, remedy)


def unchecked_finding(subject: str, reason: str, remedy: str = "") -> Finding:
    """Return a warning for a check that could not be run, which must not count as a pass."""
    return Finding(subject, Verdict.WARNING, f"could not be checked: {reason}", remedy)
