"""Adapts eth-account accounts, and private keys as bytes or hex, to the `Signer` interface."""

import re
from typing import Final

from tallystick.wallet.core.approvals import Signer
from tallystick.wallet.errors import BadKeystore
from tallystick.wallet.keys.signers import LocalSigner

_SECRET: Final = re.compile(r"(0x)?[0-9a-fA-F]{64}")


def signer_from(given: object) -> Signer:
    """Return a `Signer` for an account, private key or signer. Raise `BadKeystore` for anything
    else, without including the value in the message.
    """
    if isinstance(given, str):
        if _SECRET.fullmatch(given.strip()):
            return LocalSigner(bytes.fromhex(given.strip().removeprefix("0x")))
    elif isinstance(given, bytes):
        return LocalSigner(bytes(given))
    elif isinstance(key := getattr(given, "key", None), bytes):
        if len(key) == 32:  # eth-account's LocalAccount exposes its private key as `key`.
            return LocalSigner(bytes(key))
        if isinstance(getattr(given, "sign", None), _METHOD):
            return given  # type: ignore[return-value]  # a signer of ours, or one with its interface
    raise BadKeystore(
        "the signer must be a private key, or an account that holds one",
        hint="Pass eth_account's Account.from_key(…), a tallystick.LocalSigner, or the private key as hex.",
    )


class _Bound:
    def method(self) -> None: ...


_METHOD: Final = type(_Bound().method)
