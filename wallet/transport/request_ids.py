"""The id under which a wallet's requests stand in the logs of nodes and books, so that one search there finds what became of a payment.

    with request_id("order-4711"):
        outcome = await wallet.pay(creditor, "4.00", "USD")

Without it the wallet makes one for each call that sends something. Outcomes and errors name it (`request_id`). It is in nothing that is
signed, and nodes decide nothing by it.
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
_USABLE: Final = re.compile(r"[A-Za-z0-9._-]{1,64}")
_CURRENT: Final[ContextVar[str]] = ContextVar("wallet_request_id", default="")


@contextmanager
def request_id(named: str = "") -> Iterator[str]:
    """Give all that wallets send within this block one id, and return it: yours, else that of a block around this one, else a new one.

    `ValueError` if it is not 1 to 64 letters, digits, dots, dashes or underscores: nodes would put another in its place.
    """
    if named and not _USABLE.fullmatch(named):
        raise ValueError(f"a request's id has 1 to 64 of A-Z a-z 0-9 . _ -, not {named!r}")
    used = named or _CURRENT.get() or secrets.token_hex(8)
    token = _CURRENT.set(used)
    try:
        yield used
    except WalletError as error:
        error.request_id = error.request_id or used
        raise
    finally:
        _CURRENT.reset(token)


def marked(outcome: OutcomeT) -> OutcomeT:
    """The same outcome, with the id of the present request."""
    return replace(outcome, request_id=_CURRENT.get())


def headers() -> dict[str, str]:
    """The header of the present request; none outside of one."""
    present = _CURRENT.get()
    return {HEADER: present} if present else {}
