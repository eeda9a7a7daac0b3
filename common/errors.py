"""The errors that any layer can raise.

`OperationalError` means an environmental failure, such as disk or network. `InvariantError` means a
bug. Invariant checks stay enabled in production and halt the node before it signs anything. Invalid
input raises `network.wire.errors.Refused`, which carries a reason code.
"""

import errno
from typing import NoReturn, TypeVar

T = TypeVar("T")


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


def format_error(error: BaseException, folder: object = None) -> str:
    """Format an exception for the user. An `OSError` is shown as "file: reason", without its error
    number. A failed write names no file, so for a full disk `folder` is shown instead.
    """
    if isinstance(error, OSError) and error.strerror:
        is_full = error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)
        if path := error.filename or (is_full and folder):
            return f"{path}: {error.strerror}"
    return str(error)
