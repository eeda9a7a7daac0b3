"""The payee credential that accompanies a submission, so that the payer's bank can screen the name.

It travels beside the signed transaction and never reaches the ledger. The bank's fraud service
verifies its signatures, so a payer cannot forge it.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from tallystick.wallet.core.payee_credential import PayeeCredential

_CURRENT: Final[ContextVar[str]] = ContextVar("attached_payee_credential", default="")


@contextmanager
def attach_payee_credential(credential: PayeeCredential | str) -> Iterator[None]:
    """Send a credential or its text with each transaction that is submitted in the block."""
    token = _CURRENT.set(str(credential))
    try:
        yield
    finally:
        _CURRENT.reset(token)


def get_attached_credential() -> str:
    """Return the text of the attached credential, or an empty string if there is none."""
    return _CURRENT.get()
