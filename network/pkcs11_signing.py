"""Creates signing keys inside a PKCS#11 token, and signs with them within a time limit.

Account keys are secp256k1 (CKM_ECDSA) and vote keys are Ed25519 (CKM_EDDSA). The private and the
public key object have the same label. Callers verify the signatures.
"""

import os
import threading
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass
from typing import Any, Final, TypeVar

from tallystick.network.pkcs11_session import TokenSession, TokenUri, describe_error
from tallystick.network.wire.errors import OperationalError

T = TypeVar("T")

LOGIN_TIMEOUT_S: Final = 30.0
"""Time limit for opening or creating a key. A network HSM may take seconds to log in."""


@dataclass(frozen=True, slots=True)
class Curve:
    """How PKCS#11 names a curve and its signature algorithm."""

    name: str
    key_type: str
    mechanism: str
    parameters: tuple[bytes, ...]
    """The accepted values of CKA_EC_PARAMS. New keys get the first, which is the DER OID."""
    point_bytes: int


SECP256K1: Final = Curve("secp256k1", "EC", "ECDSA", (bytes.fromhex("06052b8104000a"),), 65)
ED25519: Final = Curve(
    "Ed25519", "EC_EDWARDS", "EDDSA", (bytes.fromhex("06032b6570"), b"\x13\x0cedwards25519"), 32
)


class TokenTimeout(OperationalError, TimeoutError):
    """A token did not respond in time."""


class TokenSigningKey:
    """A private key in a token.

    Attributes:
        public_key: An uncompressed point for secp256k1, or 32 bytes for Ed25519.
    """

    def __init__(self, uri: TokenUri, curve: Curve) -> None:
        """Log in and find the key. Raises `OperationalError` if it is unavailable."""
        self.uri = uri
        self.public_key = b""
        self._curve = curve
        self._session = TokenSession(uri, self._find_private_key)
        self._overdue_call: threading.Thread | None = None
        self._call_with_timeout(lambda _session, _key: None, LOGIN_TIMEOUT_S)

    def sign(self, data: bytes, timeout_s: float) -> bytes:
        """Return the token's signature of `data`, which for secp256k1 is a digest.

        Raises:
            OperationalError: The token is unavailable, refuses, or does not respond in time.
        """
        from pkcs11 import Mechanism

        mechanism = Mechanism[self._curve.mechanism]
        return self._call_with_timeout(
            lambda _, key: bytes(key.sign(data, mechanism=mechanism)), timeout_s
        )

    def _call_with_timeout(self, operation: Callable[[Any, Any], T], timeout_s: float) -> T:
        """Run a token call on a daemon thread, because a call that hangs cannot be interrupted."""
        from pkcs11 import PKCS11Error

        if self._overdue_call is not None and self._overdue_call.is_alive():
            raise TokenTimeout(f"cannot use {self.uri}: the token has not answered an earlier call")
        future: Future[T] = Future()

        def call_token() -> None:
            try:
                future.set_result(self._session.call(operation))
            except Exception as error:  # noqa: BLE001  # raised in the waiting thread
                future.set_exception(error)

        thread = threading.Thread(target=call_token, name="pkcs11", daemon=True)
        thread.start()
        try:
            return future.result(timeout_s)
        except TimeoutError:
            self._overdue_call = thread
            raise TokenTimeout(
                f"cannot use {self.uri}: the token did not respond within {timeout_s:g} s"
            ) from None
        except PKCS11Error as error:
            raise OperationalError(f"cannot use {self.uri}: {describe_error(error)}") from None

    def _find_private_key(self, session: Any) -> Any:
        from pkcs11 import Attribute, KeyType, ObjectClass

        curve = self._curve
        label = self.uri.label
        public_key = session.get_key(object_class=ObjectClass.PUBLIC_KEY, label=label)
        if (
            public_key.key_type != KeyType[curve.key_type]
            or public_key[Attribute.EC_PARAMS] not in curve.parameters
        ):
            raise OperationalError(f"cannot use {self.uri}: its curve must be {curve.name}")
        # Most tokens wrap the point in a DER octet string, and some do not.
        point = bytes(public_key[Attribute.EC_POINT])[-curve.point_bytes :]
        if self.public_key not in (b"", point):
            raise OperationalError(f"cannot use {self.uri}: it was replaced by a different key")
        self.public_key = point
        return session.get_key(object_class=ObjectClass.PRIVATE_KEY, label=label)


def has_token_key(uri: TokenUri) -> bool:
    """Return whether the URI's label is in use. Raise `OperationalError` if there is no token."""
    token_session = TokenSession(uri, lambda session: session)
    from pkcs11 import Attribute, PKCS11Error

    try:
        return token_session.call(
            lambda session, _: bool(list(session.get_objects({Attribute.LABEL: uri.label})))
        )
    except PKCS11Error as error:
        raise OperationalError(f"cannot use {uri}: {describe_error(error)}") from None


def generate_token_key(uri: TokenUri, curve: Curve) -> TokenSigningKey:
    """Generate a key pair inside the token, with a private key that can never be exported.

    Raises:
        OperationalError: The token is unavailable or refuses, or the label is in use.
    """
    token_session = TokenSession(uri, lambda session: session, writable=True)
    from pkcs11 import PKCS11Error

    try:
        token_session.call(lambda session, _: _generate_key_pair(session, uri, curve))
    except PKCS11Error as error:
        raise OperationalError(f"cannot create {uri}: {describe_error(error)}") from None
    return TokenSigningKey(uri, curve)


def _generate_key_pair(session: Any, uri: TokenUri, curve: Curve) -> None:
    from pkcs11 import Attribute, KeyType, MechanismFlag

    if list(session.get_objects({Attribute.LABEL: uri.label})):
        raise OperationalError(
            f"{uri} already exists. A key in a token is never overwritten; choose another label."
        )
    session.generate_keypair(
        KeyType[curve.key_type],
        id=os.urandom(16),
        label=uri.label,
        store=True,
        capabilities=MechanismFlag.SIGN | MechanismFlag.VERIFY,
        public_template={Attribute.EC_PARAMS: curve.parameters[0]},
        private_template={Attribute.SENSITIVE: True, Attribute.EXTRACTABLE: False},
    )
