"""Request ids, which correlate a wallet's requests with the logs of the nodes and the books
service.

    with request_id("order-4711"):
        outcome = await wallet.pay(creditor, "4.00", "USD")

By default the wallet generates one for each call that submits a transaction. Outcomes and errors
expose it as `request_id`. Concurrent calls whose transactions are merged into one request share
its id. A request id is not signed and does not affect how nodes process a request.
"""

import re
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import replace
from typing import Final, TypeVar

from tallystick.wallet.core.outcomes import Outcome
from tallystick.wallet.errors import WalletError

HEADER: Final = "X-Request-Id"
OutcomeT = TypeVar("OutcomeT", bound=Outcome)
_VALID_ID: Final = re.compile(r"[A-Za-z0-9._-]{1,64}")
_CURRENT: Final[ContextVar[str]] = ContextVar("wallet_request_id", default="")


@contextmanager
def request_id(named: str = "") -> Iterator[str]:
    """Set the request id for all wallet requests inside a `with` block.

    Args:
        named: The id to use. Defaults to the id of an enclosing `with request_id()` block, or to a
            random id if there is none.

    Returns:
        A context manager that yields the id.

    Raises:
        ValueError: The id is not 1 to 64 letters, digits, dots, hyphens or underscores. A node
            would discard an invalid request id and generate its own.
    """
    if named and not _VALID_ID.fullmatch(named):
        raise ValueError(
            f"a request id must be 1 to 64 characters from A-Z a-z 0-9 . _ -, not {named!r}"
        )
    effective_id = named or _CURRENT.get() or secrets.token_hex(8)
    token = _CURRENT.set(effective_id)
    try:
        yield effective_id
    except WalletError as error:
        error.request_id = error.request_id or _CURRENT.get()
        raise
    finally:
        _CURRENT.reset(token)


def current_request_id() -> str:
    """Return the current request id, or an empty string if none is set."""
    return _CURRENT.get()


def adopt_request_id(shared_id: str) -> None:
    """Use the id of a merged request for the rest of the innermost `request_id` block."""
    _CURRENT.set(shared_id)


def with_request_id(outcome: OutcomeT) -> OutcomeT:
    """Return a copy of the outcome with the current request id."""
    return replace(outcome, request_id=_CURRENT.get())


def request_id_headers() -> dict[str, str]:
    """Return the request id header, or an empty dict if no request id is set."""
    current_id = _CURRENT.get()
    return {HEADER: current_id} if current_id else {}
