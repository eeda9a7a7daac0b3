"""Converts the arguments of SDK calls and reports common mistakes, such as passing a file path as a
token.

Payment fields are validated in `core.tx_builder`.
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
"""Maximum length of a string that is tested for being a file path."""

_NEW: Final[set[bytes]] = set()


class refusing:  # noqa: N801  # reads as a statement: with refusing(): ...
    """Context manager that converts `Refused` from local validation to `NotSent`."""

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
    """Return a random payment id as hex, for callers that need the id before they pay.

    The first payment with this id skips the lookup for earlier use.
    """
    made = secrets.token_bytes(32)
    _NEW.add(made)
    return made.hex()


def is_new(id_: bytes) -> bool:
    """Return whether this process has just generated the payment id with `new_id`, so that no
    earlier payment can have used it. Only the first call for an id returns True.
    """
    known = id_ in _NEW
    _NEW.discard(id_)
    return known


def names_from(
    account: AccountId | str | Reference | WalletError,
    id_: PaymentId | str | None,
    digest: bytes | None,
) -> tuple[AccountId, PaymentId, bytes | None]:
    """Extract the account, id and digest from the arguments of `Wallet.resolve`."""
    reference = account.reference if isinstance(account, WalletError) else account
    if isinstance(reference, Reference):
        return reference.account, reference.id, digest or reference.digest or None
    if reference is None or id_ is None:
        detail = (
            "identify the payment by its account and id, or by the `reference` of an outcome "
            "or error"
        )
        raise NotSent(RejectReason.BAD_FIELD, detail)
    return account_from(reference), id_from(id_), digest


def token_from(token: str | AppToken | None) -> str | AppToken | None:
    """Validate and return a token argument. Raise `BadFile` if it has the wrong type or is the path
    of a token file.
    """
    if token is None or isinstance(token, AppToken):
        return token
    hint = "Pass the token itself, for example Path(…).read_text()."
    if not isinstance(token, str):
        raise BadFile(f"the token must be a string, not {kind_of(token)}", hint=hint)
    bare = token.strip()
    if os.sep in bare and len(bare) < PATH_LENGTH_MAX and Path(bare).is_file():
        raise BadFile(f"{bare} is the path of a token file, not a token", hint=hint)
    return bare
