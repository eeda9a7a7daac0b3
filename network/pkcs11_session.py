"""Logs in to a PKCS#11 token that an RFC 7512 URI names, and reconnects when the session ends.

The URI has the form
`pkcs11:token=LABEL;object=LABEL?module-path=/usr/lib/…/module.so&pin-source=file:keys/pin`, or
`pin-source=env:NAME`. `pkcs11_signing` and `node.storage.pkcs11` use the keys. Requires
python-pkcs11 (the `pkcs11` extra). Tested with SoftHSM 2.
"""

import os
import threading
from codecs import BOM_UTF16_BE, BOM_UTF16_LE
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, TypeVar
from urllib.parse import parse_qsl, quote, unquote

from tallystick.common.key_source import PKCS11, ExternalKey
from tallystick.network.wire.errors import OperationalError

T = TypeVar("T")

TOKEN_LOCK: Final = threading.RLock()
"""Held during every token call, because login state is shared by the whole process."""

_ERROR_EXPLANATIONS: Final = {
    "NoSuchToken": "the token is not present",
    "TokenNotPresent": "the token is not present",
    "DeviceRemoved": "the token was removed",
    "NoSuchKey": "the token has no such key",
    "MultipleObjectsReturned": "several keys in the token have this label",
    "MultipleTokensReturned": "several tokens have this label",
    "PinIncorrect": "the PIN is wrong",
    "PinLenRange": "the PIN is wrong",
    "PinLocked": "the PIN is locked",
}


class _Logins:
    """The login state of this process."""

    count = 0
    """Rises with each login and each reload of a module. Earlier sessions may have ended by then,
    and their object handles may refer to different keys.
    """


@dataclass(frozen=True, slots=True)
class TokenUri:
    """The parts of a PKCS#11 URI, and the PIN if the URI has no `pin-source`."""

    token: str
    label: str
    module: str
    pin_source: str
    folder: Path
    pin: str | None = field(default=None, repr=False)

    @classmethod
    def parse(cls, key: ExternalKey, ask_pin: Callable[[], str] | None = None) -> "TokenUri":
        """Parse a URI. `ask_pin` is called if it has no `pin-source`.

        Raises:
            OperationalError: The URI is incomplete or contains the PIN.
        """
        path, _, query = key.uri.removeprefix(PKCS11).partition("?")
        path_parts = [part.partition("=") for part in path.split(";") if part]
        attributes = {name: unquote(value) for name, _, value in path_parts}
        attributes.update(parse_qsl(query))
        pin_source = attributes.get("pin-source", "")
        if "pin-value" in attributes and not pin_source:
            raise OperationalError(
                "a PKCS#11 URI must not contain the PIN, because other users can read command "
                "lines; replace pin-value with pin-source=file:PATH or pin-source=env:NAME"
            )
        required = ["token", "object", "module-path"]
        if not ask_pin:
            required.append("pin-source")
        if missing := [name for name in required if not attributes.get(name)]:
            raise OperationalError(
                f"PKCS#11 URI '{key}' has no {', no '.join(missing)}; expected "
                "'pkcs11:token=LABEL;object=LABEL?module-path=MODULE&pin-source=file:PATH', "
                "in quotes if it is typed in a shell"
            )
        pin = ask_pin() if ask_pin and not pin_source else None
        return cls(
            token=attributes["token"],
            label=attributes["object"],
            module=attributes["module-path"],
            pin_source=pin_source,
            folder=key.folder,
            pin=pin,
        )

    @property
    def pin_file(self) -> Path | None:
        """The file that contains the PIN, if there is one."""
        if not self.pin_source or self.pin_source.startswith("env:"):
            return None
        return self.folder / self.pin_source.removeprefix("file:")

    def to_portable_uri(self) -> str:
        """Return a URI for this key that does not depend on the current folder."""
        pin_source = f"file:{self.pin_file.absolute()}" if self.pin_file else self.pin_source
        module = str(Path(self.module).absolute()) if "/" in self.module else self.module
        return (
            f"{PKCS11}token={quote(self.token, '')};object={quote(self.label, '')}"
            f"?module-path={quote(module)}&pin-source={quote(pin_source, '/:')}"
        )

    def read_pin(self) -> str:
        """Return the PIN. Raises `OperationalError` if its source cannot be read."""
        if self.pin is not None:
            return self.pin
        if self.pin_file is None:
            variable = self.pin_source.removeprefix("env:")
            if (pin := os.environ.get(variable)) is None:
                raise OperationalError(
                    f"environment variable {variable} is not set; it must contain the PKCS#11 "
                    "token's PIN"
                )
            return pin
        try:
            data = self.pin_file.read_bytes()
        except OSError as error:
            raise OperationalError(f"cannot read the PKCS#11 token's PIN: {error}") from None
        is_utf16 = data.startswith((BOM_UTF16_LE, BOM_UTF16_BE))
        return data.decode("utf-16" if is_utf16 else "utf-8-sig", "replace").strip()

    def __str__(self) -> str:
        return f"the key {self.label!r} of the token {self.token!r}"


class TokenSession:
    """A logged-in session and one key in it.

    A session ends when the token is removed or a network HSM restarts. The next call opens a new
    one.
    """

    def __init__(
        self, uri: TokenUri, find_key: Callable[[Any], Any], *, writable: bool = False
    ) -> None:
        """Prepare a session, without opening it.

        `find_key` returns the key in a new python-pkcs11 session. It raises `OperationalError` if
        the label now refers to a different key.
        """
        try:
            import pkcs11  # noqa: F401
        except ImportError:
            raise OperationalError(
                "a key in a PKCS#11 token needs the package python-pkcs11: pip install "
                "python-pkcs11"
            ) from None
        self.uri = uri
        self._find_key = find_key
        self._writable = writable
        self._session: Any = None
        self._key: Any = None
        self._login_count = -1
        self._rejected_pin: str | None = None

    def call(self, operation: Callable[[Any, Any], T]) -> T:
        """Return `operation(session, key)`, connecting first if necessary.

        Raises:
            OperationalError: The token or the key is unavailable. The message never has the PIN.
            pkcs11.PKCS11Error: The token refused the operation.
        """
        import pkcs11

        with TOKEN_LOCK:
            if self._key is not None and self._login_count == _Logins.count:
                try:
                    return operation(self._session, self._key)
                except pkcs11.PKCS11Error:
                    if self._is_key_accessible():
                        raise
            self._connect()
            return operation(self._session, self._key)

    def _is_key_accessible(self) -> bool:
        import pkcs11

        try:
            return bool(self._key[pkcs11.Attribute.LABEL] == self.uri.label)
        except pkcs11.PKCS11Error:
            return False

    def _connect(self) -> None:
        import pkcs11

        self._key = None
        try:
            module = pkcs11.lib(self.uri.module)
            try:
                self._open_session(module)
            except pkcs11.PKCS11Error:
                # Many modules notice a token that was inserted again only when they are reloaded.
                _Logins.count += 1
                self._session = None
                module.reinitialize()
                self._open_session(module)
        except (pkcs11.PKCS11Error, RuntimeError) as error:
            raise OperationalError(f"cannot use {self.uri}: {describe_error(error)}") from None
        self._login_count = _Logins.count

    def _open_session(self, module: Any) -> None:
        import pkcs11

        pin = self.uri.read_pin()
        wrong_pin_error = OperationalError(f"cannot use {self.uri}: the PIN is wrong")
        if pin == self._rejected_pin:  # a few more attempts would lock the token
            raise wrong_pin_error
        token = module.get_token(token_label=self.uri.token)
        # The old session is not closed: that would log out, and its handle may have been reused.
        try:
            self._session = token.open(rw=self._writable, user_pin=pin)
            _Logins.count += 1
        except pkcs11.exceptions.UserAlreadyLoggedIn:
            self._session = token.open(rw=self._writable)  # a login belongs to the process
        except (pkcs11.exceptions.PinIncorrect, pkcs11.exceptions.PinLenRange):
            self._rejected_pin = pin
            raise wrong_pin_error from None
        self._key = self._find_key(self._session)


def describe_error(error: Exception) -> str:
    """Return the cause of a python-pkcs11 error in words, or else its name and message."""
    name = type(error).__name__
    return _ERROR_EXPLANATIONS.get(name) or f"{name} {error}".strip()
