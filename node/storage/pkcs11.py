"""A key-encryption key that stays inside a PKCS#11 token, identified by an RFC 7512 URI.

The URI has the form
`pkcs11:token=LABEL;object=LABEL?module-path=/usr/lib/…/module.so&pin-source=file:keys/pin`.
The form `pin-source=env:NAME`
also works. The key must be an AES-256 secret key with CKA_WRAP and CKA_UNWRAP. The mechanism is
CKM_AES_KEY_WRAP, so the same key in a file decrypts the same keyring. Requires python-pkcs11 (the
`pkcs11` extra). Tested with SoftHSM 2.
"""

import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final
from urllib.parse import parse_qsl, unquote

from tallystick.network.wire.errors import OperationalError
from tallystick.node.storage.key_encryption_key import KEY_BYTES, derive_key_id

_REQUIRED_ATTRIBUTES: Final = ("token", "object", "module-path", "pin-source")

_TOKEN_LOCK: Final = threading.RLock()
"""Held during every token call, because login state is shared by the whole process."""


class _LoginCounter:
    """Counts this process's token logins, to detect stale sessions.

    A new login means that all earlier sessions have ended. Their object handles may be reused, so a
    stale handle could refer to a different key.
    """

    number = 0


class TokenKey:
    """Implementation of `key_encryption_key.KeyEncryptionKey` that uses a PKCS#11 session.

    A session ends when the token is removed or a network HSM restarts, and the next call opens a
    new one. Keys pass through the token as readable session objects, so each is destroyed before
    the call returns.
    """

    def __init__(
        self,
        session: Any,
        key: Any,
        source: str,
        reconnect: Callable[[], tuple[Any, Any]] | None = None,
    ) -> None:
        """Use a key in an open PKCS#11 session.

        `reconnect` is a function that reconnects and returns a new session and key. Without it,
        calls fail once the session ends.
        """
        self._session = session
        self._key = key
        self._reconnect = reconnect
        self._login_number = _LoginCounter.number
        self.source = source
        self.id = derive_key_id(self.wrap)

    def wrap(self, key: bytes) -> bytes:
        import pkcs11

        with _TOKEN_LOCK:
            try:
                wrapped: bytes = self._call_with_reconnect(lambda: self._wrap_in_token(key))
            except pkcs11.PKCS11Error as error:
                raise OperationalError(
                    f"the PKCS#11 token cannot wrap (encrypt) a key with {self.source}: "
                    f"{_describe_error(error)}"
                ) from error
        return wrapped

    def unwrap(self, wrapped: bytes) -> bytes | None:
        import pkcs11

        with _TOKEN_LOCK:
            try:
                value: bytes = self._call_with_reconnect(lambda: self._unwrap_in_token(wrapped))
            except (
                pkcs11.exceptions.WrappedKeyInvalid,
                pkcs11.exceptions.WrappedKeyLenRange,
                pkcs11.exceptions.GeneralError,  # SoftHSM's answer to a wrong key
                pkcs11.exceptions.FunctionFailed,
                pkcs11.exceptions.EncryptedDataInvalid,
            ):
                return None
            except pkcs11.PKCS11Error as error:
                raise OperationalError(
                    f"the PKCS#11 token cannot unwrap (decrypt) a key with {self.source}: "
                    f"{_describe_error(error)}"
                ) from error
        return value if len(value) == KEY_BYTES else None

    def _call_with_reconnect(self, call: Callable[[], bytes]) -> bytes:
        """Run `call` and return its result, reconnecting if the token session has ended."""
        import pkcs11

        if self._reconnect is not None and self._login_number != _LoginCounter.number:
            self._reopen_session(self._reconnect)
        try:
            return call()
        except pkcs11.PKCS11Error:
            if self._reconnect is None or self._is_session_alive():
                raise
        self._reopen_session(self._reconnect)
        return call()

    def _reopen_session(self, reconnect: Callable[[], tuple[Any, Any]]) -> None:
        """Open a new session. Raises `OperationalError` if the label now refers to a different key,
        because anything wrapped with that key could not be recovered.
        """
        self._session, self._key = reconnect()
        if derive_key_id(self._wrap_in_token) != self.id:
            raise OperationalError(
                f"{self.source} now refers to a different key in the PKCS#11 token"
            )
        self._login_number = _LoginCounter.number

    def _is_session_alive(self) -> bool:
        """Return whether the session can still access the key."""
        import pkcs11

        try:
            return bool(self._key[pkcs11.Attribute.CLASS] == pkcs11.ObjectClass.SECRET_KEY)
        except pkcs11.PKCS11Error:
            return False

    def _wrap_in_token(self, key: bytes) -> bytes:
        import pkcs11

        template = {
            pkcs11.Attribute.CLASS: pkcs11.ObjectClass.SECRET_KEY,
            pkcs11.Attribute.KEY_TYPE: pkcs11.KeyType.AES,
            pkcs11.Attribute.VALUE: key,
            pkcs11.Attribute.EXTRACTABLE: True,
            pkcs11.Attribute.SENSITIVE: False,
            pkcs11.Attribute.TOKEN: False,
        }
        with _temporary_object(self._session.create_object(template)) as temp_key:
            wrapped: bytes = self._key.wrap_key(temp_key, mechanism=pkcs11.Mechanism.AES_KEY_WRAP)
        return wrapped

    def _unwrap_in_token(self, wrapped: bytes) -> bytes:
        import pkcs11

        template = {
            pkcs11.Attribute.EXTRACTABLE: True,
            pkcs11.Attribute.SENSITIVE: False,
            pkcs11.Attribute.TOKEN: False,
        }
        key = self._key.unwrap_key(
            pkcs11.ObjectClass.SECRET_KEY,
            pkcs11.KeyType.AES,
            wrapped,
            mechanism=pkcs11.Mechanism.AES_KEY_WRAP,
            template=template,
        )
        with _temporary_object(key):
            value: bytes = key[pkcs11.Attribute.VALUE]
        return value


@contextmanager
def _temporary_object(token_object: Any) -> Iterator[Any]:
    """Yield a temporary PKCS#11 object and destroy it afterwards. Errors in destroying it are
    ignored, because it disappears when the session ends.
    """
    import pkcs11

    try:
        yield token_object
    finally:
        with suppress(pkcs11.PKCS11Error):
            token_object.destroy()


def open_token_key(source: str, folder: Path) -> TokenKey:
    """Open the key identified by a PKCS#11 URI. Raises `OperationalError` on failure; the message
    never includes the PIN.
    """
    attributes = _parse_uri(source)
    try:
        import pkcs11
    except ImportError:
        raise OperationalError(
            "a key in a PKCS#11 token needs the package python-pkcs11: pip install python-pkcs11"
        ) from None

    def open_session() -> tuple[Any, Any]:
        pin = _read_pin(attributes["pin-source"], folder)
        try:
            token = pkcs11.lib(attributes["module-path"]).get_token(token_label=attributes["token"])
            try:
                session = token.open(user_pin=pin)
                _LoginCounter.number += 1
            except pkcs11.exceptions.UserAlreadyLoggedIn:
                session = token.open()  # a login belongs to the process, not the session
            key_class = pkcs11.ObjectClass.SECRET_KEY
            return session, session.get_key(object_class=key_class, label=attributes["object"])
        except (pkcs11.PKCS11Error, RuntimeError) as error:
            raise OperationalError(
                f"cannot use the key {attributes['object']!r} of the token {attributes['token']!r}: {_describe_error(error)}"
            ) from None

    with _TOKEN_LOCK:
        return TokenKey(*open_session(), source, open_session)


def _parse_uri(source: str) -> dict[str, str]:
    path, _, query = source.removeprefix("pkcs11:").partition("?")
    attributes = dict(part.partition("=")[::2] for part in path.split(";") if part)
    attributes = {name: unquote(value) for name, value in attributes.items()} | dict(
        parse_qsl(query)
    )
    missing = [name for name in _REQUIRED_ATTRIBUTES if not attributes.get(name)]
    if missing:
        raise OperationalError(f"PKCS#11 URI {source!r} has no {', no '.join(missing)}")
    return attributes


def _read_pin(source: str, folder: Path) -> str:
    scheme, _, location = source.partition(":")
    if scheme == "env":
        if (pin := os.environ.get(location)) is None:
            raise OperationalError(
                f"environment variable {location} is not set; it must contain the PKCS#11 token's PIN"
            )
        return pin
    try:
        return (folder / (location if scheme == "file" else source)).read_text().strip()
    except OSError as error:
        raise OperationalError(f"cannot read the PKCS#11 token's PIN: {error}") from None


def _describe_error(error: Exception) -> str:
    return f"{type(error).__name__} {error}".strip()
