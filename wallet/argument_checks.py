"""Converts what an app passes, or raises an error that names the mistake, such as a path given for a token.

Not here: the checks of a payment's fields (`core.tx_builder`).
"""

import os
import secrets
from pathlib import Path
from typing import Final

from tallystick.network.proofs.payment_details import account_of, id_of, kind_of
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.core.outcomes import Reference
from tallystick.wallet.errors import BadFile, NotSent, WalletError, from_refused
from tallystick.wallet.transport.app_token import AppToken

PATH_LENGTH_MAX: Final = 4_096
"""Of a file's path; a longer text is none."""

_NEW: Final[set[bytes]] = set()


class refusing:  # noqa: N801  # reads as a statement: with refusing(): ...
    """Raises the refusals of our own checks as `NotSent`."""

    def __enter__(self) -> None:
        return None

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: object
    ) -> None:
        if isinstance(error, Refused):
            raise from_refused(error) from None


def milliseconds(seconds: int | None) -> int | None:
    return None if seconds is None else seconds * 1_000


def account_from(account: AccountId | bytes | str) -> AccountId:
    with refusing():
        return account_of(account)


def id_from(id_: PaymentId | bytes | str | None) -> PaymentId:
    if id_ is None:
        return PaymentId(secrets.token_bytes(32))
    with refusing():
        return id_of(id_)


def new_id() -> str:
    """A random id as text, for whoever wants to know it before he pays. Nobody is asked whether the next payment's id was used if it is this one."""
    made = secrets.token_bytes(32)
    _NEW.add(made)
    return made.hex()


def is_new(id_: bytes) -> bool:
    """Whether `new_id` made it, and nothing has been signed under it yet: true once."""
    known = id_ in _NEW
    _NEW.discard(id_)
    return known


def names_from(
    account: AccountId | str | Reference | WalletError,
    id_: PaymentId | str | None,
    digest: bytes | None,
) -> tuple[AccountId, PaymentId, bytes | None]:
    """Account, id and digest of the transaction that `resolve` was asked about."""
    reference = account.reference if isinstance(account, WalletError) else account
    if isinstance(reference, Reference):
        return reference.account, reference.id, digest or reference.digest or None
    if reference is None or id_ is None:
        detail = (
            "name the payment by its account and id, or by the `reference` of an outcome or error"
        )
        raise NotSent(RejectReason.BAD_FIELD, detail)
    return account_from(reference), id_from(id_), digest


def token_from(token: str | AppToken | None) -> str | AppToken | None:
    """The token's text, or what gets one. `BadFile` for what is no token but names one's file."""
    if token is None or isinstance(token, AppToken):
        return token
    hint = "Pass the token itself: Path(…).read_text()."
    if not isinstance(token, str):
        raise BadFile(f"a token is text, not {kind_of(token)}", hint=hint)
    bare = token.strip()
    if os.sep in bare and len(bare) < PATH_LENGTH_MAX and Path(bare).is_file():
        raise BadFile(f"{bare} is a token's file, not the token", hint=hint)
    return bare
