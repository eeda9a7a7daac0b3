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
from tallystick.node.storage.key_encryption_key import KEY_BYTES, id_by_wrapping

_REQUIRED_ATTRIBUTES: Final = ("token", "object", "module-path", "pin-source")

_ONE_AT_A_TIME: Final = threading.RLock()
"""Held during every token call, because login state is shared by the whole process."""


class _Logins:
    """Counts this process's token logins, to detect stale sessions.

    A new login means that all earlier sessions have ended. Their object handles may be reused, so a
    stale handle could refer to a different key.
    """

    number = 0


class TokenKey:
    """Implementation of `key_encryption_key.KeyEncryption` that uses a PKCS#11 session.

    A session ends when the token is removed or a network HSM restarts, and the next call opens a
    new one. Keys pass through the token as readable session objects, so each is destroyed before
    the call returns.
    """

    def __init__(
        self,
        session: Any,
        key: Any,
        source: str,
        again: Callable[[], tuple[Any, Any]] | None = None,
    ) -> None:
        """Use a key in an open PKCS#11 session.

        `again` is a function that reconnects and returns a new session and key. Without it, calls
        fail once the session ends.
        """
        self._session = session
        self._key = key
        self._again = again
        self._login = _Logins.number
        self.source = source
        self.id = id_by_wrapping(self.wrap)

    def wrap(self, key: bytes) -> bytes:
        import pkcs11

        with _ONE_AT_A_TIME:
            try:
                wrapped: bytes = self._call_with_reconnect(lambda: self._wrapped(key))
            except pkcs11.PKCS11Error as error:
                raise OperationalError(
                    f"the PKCS#11 token cannot wrap (encrypt) a key with {self.source}: "
                    f"{_describe_error(error)}"
                ) from error
        return wrapped

    def unwrap(self, wrapped: bytes) -> bytes | None:
        import pkcs11

        with _ONE_AT_A_TIME:
            try:
                value: bytes = self._call_with_reconnect(lambda: self._unwrapped(wrapped))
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

        if self._again is not None and self._login != _Logins.number:
            self._begin(self._again)
        try:
            return call()
        except pkcs11.PKCS11Error:
            if self._again is None or self._is_session_alive():
                raise
        self._begin(self._again)
        return call()

    def _begin(self, again: Callable[[], tuple[Any, Any]]) -> None:
        """Open a new session. Raises `OperationalError` if the label now refers to a different key,
        because anything wrapped with that key could not be recovered.
        """
        self._session, self._key = again()
        if id_by_wrapping(self._wrapped) != self.id:
            raise OperationalError(
                f"{self.source} now refers to a different key in the PKCS#11 token"
            )
        self._login = _Logins.number

    def _is_session_alive(self) -> bool:
        """Return whether the session can still access the key."""
        import pkcs11

        try:
            return bool(self._key[pkcs11.Attribute.CLASS] == pkcs11.ObjectClass.SECRET_KEY)
        except pkcs11.PKCS11Error:
            return False

    def _wrapped(self, key: bytes) -> bytes:
        import pkcs11

        template = {
            pkcs11.Attribute.CLASS: pkcs11.ObjectClass.SECRET_KEY,
            pkcs11.Attribute.KEY_TYPE: pkcs11.KeyType.AES,
            pkcs11.Attribute.VALUE: key,
            pkcs11.Attribute.EXTRACTABLE: True,
            pkcs11.Attribute.SENSITIVE: False,
            pkcs11.Attribute.TOKEN: False,
        }
        with _destroyed(self._session.create_object(template)) as made:
            wrapped: bytes = self._key.wrap_key(made, mechanism=pkcs11.Mechanism.AES_KEY_WRAP)
        return wrapped

    def _unwrapped(self, wrapped: bytes) -> bytes:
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
        with _destroyed(key):
            value: bytes = key[pkcs11.Attribute.VALUE]
        return value


@contextmanager
def _destroyed(made: Any) -> Iterator[Any]:
    """Yield a temporary PKCS#11 object and destroy it afterwards. Errors in destroying it are
    ignored, because it disappears when the session ends.
    """
    import pkcs11

    try:
        yield made
    finally:
        with suppress(pkcs11.PKCS11Error):
            made.destroy()


def open_token_key(source: str, folder: Path) -> TokenKey:
    """Open the key identified by a PKCS#11 URI. Raises `OperationalError` on failure; the message
    never includes the PIN.
    """
    wanted = _parts(source)
    try:
        import pkcs11
    except ImportError:
        raise OperationalError(
            "a key in a PKCS#11 token needs the package python-pkcs11: pip install python-pkcs11"
        ) from None

    def begun() -> tuple[Any, Any]:
        pin = _pin(wanted["pin-source"], folder)
        try:
            token = pkcs11.lib(wanted["module-path"]).get_token(token_label=wanted["token"])
            try:
                session = token.open(user_pin=pin)
                _Logins.number += 1
            except pkcs11.exceptions.UserAlreadyLoggedIn:
                session = token.open()  # a login belongs to the process, not the session
            kind = pkcs11.ObjectClass.SECRET_KEY
            return session, session.get_key(object_class=kind, label=wanted["object"])
        except (pkcs11.PKCS11Error, RuntimeError) as error:
            raise OperationalError(
                f"cannot use the key {wanted['object']!r} of the token {wanted['token']!r}: {_describe_error(error)}"
            ) from None

    with _ONE_AT_A_TIME:
        return TokenKey(*begun(), source, begun)


def _parts(source: str) -> dict[str, str]:
    path, _, query = source.removeprefix("pkcs11:").partition("?")
    parts = dict(part.partition("=")[::2] for part in path.split(";") if part)
    parts = {name: unquote(value) for name, value in parts.items()} | dict(parse_qsl(query))
    missing = [name for name in _REQUIRED_ATTRIBUTES if not parts.get(name)]
    if missing:
        raise OperationalError(f"PKCS#11 URI {source!r} has no {', no '.join(missing)}")
    return parts


def _pin(source: str, folder: Path) -> str:
    kind, _, rest = source.partition(":")
    if kind == "env":
        if (pin := os.environ.get(rest)) is None:
            raise OperationalError(
                f"environment variable {rest} is not set; it must contain the PKCS#11 token's PIN"
            )
        return pin
    try:
        return (folder / (rest if kind == "file" else source)).read_text().strip()
    except OSError as error:
        raise OperationalError(f"cannot read the PKCS#11 token's PIN: {error}") from None


def _describe_error(error: Exception) -> str:
    return f"{type(error).__name__} {error}".strip()
