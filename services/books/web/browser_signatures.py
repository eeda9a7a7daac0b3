"""What pages need that have a browser's wallet sign something (EIP-712): the form that came back, and the signature in it.

The key never leaves the wallet, and the wallet shows the fields that are signed. Not here: what is signed (`payment_form`, `hold_review`).
"""

import re
from typing import Any, Final, TypeVar

from coincurve import PublicKey
from msgspec.structs import replace

from tallystick.network.wire.eip712 import Digester
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.keys import low_s
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import (
    SUITE_SECP256K1_EIP712,
    Decide,
    Transfer,
    Witness,
)
from tallystick.network.wire.transactions.codec import decode
from tallystick.services.books.web.request_context import Visit
from tallystick.services.books.web.sessions import FORM
from tallystick.wallet.core.signed_transaction import Signed, seal

T = TypeVar("T", Transfer, Decide)

_SIGNATURE: Final = re.compile("0x[0-9a-fA-F]{130}")
_TOO_LONG: Final = (
    "The token that you signed in with is too long for a browser to keep, and payments leave under it. Its issuer can leave out what these"
    " pages do not need, such as the names of your groups."
)


async def form_said(visit: Visit) -> dict[str, str]:
    """The fields of a form that is ours, from somebody who may sign."""
    found = await visit.request.post()
    said = {name: value for name, value in found.items() if isinstance(value, str)}
    if visit.identity.too_long:
        raise Refused(RejectReason.FORBIDDEN, _TOO_LONG)
    if not visit.identity.token:
        raise Refused(RejectReason.FORBIDDEN, "Paying needs a token with the scope submit.")
    if not visit.pages.sessions.is_ours(visit.request.cookies.get(FORM, ""), said.get("mark", "")):
        raise Refused(
            RejectReason.FORBIDDEN, "This form was open for long, or did not come from this page."
        )
    return said


def signed_by_wallet(said: dict[str, str], kind: type[T], digester: Digester) -> tuple[T, Signed]:
    """Return the transaction of a form, and the same with the wallet's signature. Its key follows from the signature; whether it may do this
    says the ledger. `Refused` for another kind."""
    signature = said.get("signature", "")
    if not _SIGNATURE.fullmatch(signature):
        raise Refused(RejectReason.BAD_SIGNATURE, "The wallet gave no signature.")
    draft = decode(bytes.fromhex(said.get("transaction", "")))
    if not isinstance(draft, kind):
        raise Refused(RejectReason.BAD_FIELD, "Something else is signed here.")
    raw, digest = bytes.fromhex(signature[2:]), digester.digest(draft)
    parity = raw[64] - 27 if raw[64] >= 27 else raw[64]
    try:
        key = PublicKey.from_signature_and_message(
            raw[:64] + bytes([parity]), digest, hasher=None
        ).format()
    except Exception:  # noqa: BLE001  # coincurve has no type of its own for them
        raise Refused(RejectReason.BAD_SIGNATURE, "The signature is not one.") from None
    witness = Witness(SUITE_SECP256K1_EIP712, key, low_s(raw[:64]))
    return draft, seal(replace(draft, witnesses=(witness,)), digester)


def shown(value: Any) -> Any:
    """Typed data as JSON that any language reads exactly: bytes as 0x-hex, large numbers as text."""
    if isinstance(value, bytes):
        return f"0x{value.hex()}"
    if isinstance(value, dict):
        return {name: shown(each) for name, each in value.items()}
    if isinstance(value, list):
        return [shown(each) for each in value]
    return str(value) if isinstance(value, int) and value >= 2**53 else value
