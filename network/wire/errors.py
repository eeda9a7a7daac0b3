"""The three error types of the system, distinguished by their cause.

`Refused` means invalid input from a peer or client, and carries a reason code and data.
`OperationalError` means an environmental failure, such as disk or network. `InvariantError` means a
bug. Invariant checks stay enabled in production and halt the node before it signs anything.
"""

from typing import NoReturn, TypeVar

from tallystick.network.wire.reason_codes import RejectReason

T = TypeVar("T")


class Refused(Exception):
    """Raised when input is not accepted.

    Attributes:
        reason: The stable, machine-readable reason code.
        detail: A human-readable explanation.
        facts: Structured data about the error, such as the limit that was exceeded.
    """

    def __init__(self, reason: RejectReason, detail: str = "", **facts: object) -> None:
        self.reason = reason
        self.detail = detail or reason.sentence
        self.facts = facts
        super().__init__(f"{reason.code}: {self.detail}")


def bad_field_error(detail: str) -> Refused:
    """Return the error for an invalid value in a transaction, a form or a file."""
    return Refused(RejectReason.BAD_FIELD, detail)


def bad_request_error(detail: str) -> Refused:
    """Return the error for a request with an invalid parameter or body."""
    return Refused(RejectReason.BAD_REQUEST, detail)


class OperationalError(Exception):
    """A disk, network or system failure. The operation is retried, or the process stops."""


class InvariantError(Exception):
    """An internal invariant was violated. The node halts before it signs anything."""

    def __init__(self, message: str, **facts: object) -> None:
        self.message = message
        self.facts = facts
        super().__init__(
            message + "".join(f" {name}={value!r}" for name, value in sorted(facts.items()))
        )


def invariant(condition: bool, message: str, **facts: object) -> None:
    """Raise `InvariantError` if `condition` is false."""
    if not condition:
        raise InvariantError(message, **facts)


def fail_invariant(message: str, **facts: object) -> NoReturn:
    """Raise `InvariantError` unconditionally."""
    raise InvariantError(message, **facts)


def require_present(value: T | None, message: str, **facts: object) -> T:
    """Return `value`, or raise `InvariantError` if it is None."""
    if value is None:
        raise InvariantError(message, **facts)
    return value
