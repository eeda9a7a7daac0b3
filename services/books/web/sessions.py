"""Stateless sessions in encrypted cookies, and CSRF tokens for forms.

Only servers that share the secret can read a session, so it survives restarts and works on any
replica. `login_methods` verifies the credentials and sets the expiry time.
"""

import hmac
import secrets
import zlib
from base64 import urlsafe_b64decode, urlsafe_b64encode
from dataclasses import dataclass, replace
from typing import Final, TypeVar

import msgspec
from aiohttp import web
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.database.visibility import Viewer

SESSION_COOKIE: Final = "__Host-books"
SESSION_OVERFLOW_COOKIE: Final = "__Host-books-more"
"""Overflow cookie for a session that does not fit in one cookie."""
CSRF_COOKIE: Final = "__Host-books-form"
COOKIE_CHARACTERS_MAX: Final = 3_800
"""Browsers drop cookies larger than 4,096 bytes, including the name and attributes."""
_FIRST_CHARACTERS: Final = COOKIE_CHARACTERS_MAX - 1
"""Length of the first cookie of a split session. It is not a multiple of four, so it cannot be
mistaken for a complete base64 value.
"""
ALL_CHARACTERS_MAX: Final = 7_600
"""Combined size limit of the session and ID token cookies. All cookies share one header line, whose
length this server and proxies limit.
"""
SIGN_IN_STATE_COOKIE: Final = "__Host-books-way"
"""Cookie with the state of an OpenID Connect sign-in in progress."""
OIDC_HINT_COOKIE: Final = "__Host-books-out"
"""Cookie with the ID token that the identity provider needs for sign-out."""
_NONCE_BYTES: Final = 12
_ENCRYPTION_OVERHEAD_BYTES: Final = _NONCE_BYTES + 16
_COMPRESSED: Final = b"\x78"
"""First byte of a zlib stream. A msgpack-encoded identity never starts with it."""
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Identity:
    """A signed-in user, with their access rights and session expiry."""

    name: str
    viewer: Viewer
    ends_ms: int
    key: str = ""
    """Id of the key that signed the token. The session ends early if that key is no longer
    trusted.
    """
    token: str = ""
    """The sign-in token, kept only if it may submit payments to nodes. It is encrypted with the
    rest of the session.
    """
    issuer: str = ""
    """URL of the identity provider that owns the key; empty for keys from a file."""
    powers: str = ""
    """What the identity provider was allowed to grant at sign-in. If that changes, the user must
    sign in again.
    """
    too_long: bool = False
    """Whether the token was omitted because it does not fit in browser cookies."""
    compliance: bool = False
    """Whether the token has the scope `compliance`."""
    gateway: bool = False
    """Whether the token has the scope `gateway`."""
    token_id: str = ""
    """Revoking this token ends the session. Empty in the sessions of earlier releases."""


class Sessions:
    """Encrypts and decrypts session cookies. Servers behind one host name must share `secret`,
    which must be at least 16 random bytes.
    """

    def __init__(self, secret: bytes) -> None:
        def derive_key(purpose: bytes) -> bytes:
            return HKDF(SHA256(), 32, None, b"tallystick/books/" + purpose).derive(secret)

        self._cipher = AESGCM(derive_key(b"session"))
        self._csrf_key = derive_key(b"form")

    def encrypt_session(self, identity: Identity) -> str:
        """Encrypt a signed-in user's identity as the value of the session cookie. Raise
        `Refused(OVERSIZED)` if the result is too large for browser cookies.
        """
        nonce = secrets.token_bytes(_NONCE_BYTES)
        ciphertext = nonce + self._cipher.encrypt(nonce, _serialize_identity(identity), None)
        # Base64 takes four characters for every three bytes.
        is_too_long = len(ciphertext) * 4 > ALL_CHARACTERS_MAX * 3
        if is_too_long and identity.token:
            # Drop the token. The user can still view pages but cannot pay here.
            return self.encrypt_session(replace(identity, token="", too_long=True))
        if is_too_long:
            raise Refused(
                RejectReason.OVERSIZED,
                "This token lists too many accounts for a browser session. Use a token for "
                "your whole bank, or one with fewer accounts.",
            )
        return urlsafe_b64encode(ciphertext).decode()

    def decrypt_session(self, cookie: str, now_ms: int) -> Identity | None:
        """Decrypt a session cookie. Return None if it is invalid or has expired."""
        try:
            data = urlsafe_b64decode(cookie.encode())
            plaintext = self._cipher.decrypt(data[:_NONCE_BYTES], data[_NONCE_BYTES:], None)
            identity = _deserialize_identity(plaintext)
        except (ValueError, InvalidTag, msgspec.MsgspecError, zlib.error):
            return None
        return identity if now_ms < identity.ends_ms else None

    def encrypt_cookie(self, purpose: str, value: object) -> str:
        """Encrypt `value` as a cookie that is valid only for the purpose `purpose`."""
        nonce = secrets.token_bytes(_NONCE_BYTES)
        data = self._cipher.encrypt(nonce, msgspec.msgpack.encode(value), purpose.encode())
        return urlsafe_b64encode(nonce + data).decode()

    def decrypt_cookie(self, purpose: str, cookie: str, value_type: type[T]) -> T | None:
        """Decrypt a cookie that `encrypt_cookie` created for the purpose `purpose`. Return None if
        it is invalid.
        """
        try:
            data = urlsafe_b64decode(cookie.encode())
            plaintext = self._cipher.decrypt(
                data[:_NONCE_BYTES], data[_NONCE_BYTES:], purpose.encode()
            )
            return msgspec.msgpack.decode(plaintext, type=value_type)
        except (ValueError, InvalidTag, msgspec.MsgspecError):
            return None

    def get_identity(self, request: web.Request, now_ms: int) -> Identity | None:
        """Return the identity in the request's session cookie, or None if there is no valid
        session.
        """
        cookie = request.cookies.get(SESSION_COOKIE)
        if cookie is None:
            return None
        if len(cookie) == _FIRST_CHARACTERS:
            cookie += request.cookies.get(SESSION_OVERFLOW_COOKIE, "")
        return self.decrypt_session(cookie, now_ms)

    def csrf_token(self, browser: str) -> str:
        """Derive a browser's CSRF token from the random id in its cookie. Other sites know neither
        the id nor the token.
        """
        return hmac.digest(self._csrf_key, browser.encode(), "sha256").hex()

    def is_csrf_token_valid(self, browser: str, token: str) -> bool:
        return browser != "" and hmac.compare_digest(
            self.csrf_token(browser).encode(), token.encode()
        )


def _serialize_identity(identity: Identity) -> bytes:
    """Serialize an identity for encryption.

    If the result is too long for one cookie, base64-decode the token's parts and compress
    everything. Long tokens usually list many similar group names, which compress well.
    """
    encoded = msgspec.msgpack.encode(identity)
    if len(encoded) * 4 <= COOKIE_CHARACTERS_MAX * 3 - 4 * _ENCRYPTION_OVERHEAD_BYTES:
        return encoded
    parts = [urlsafe_b64decode(part + "=" * (-len(part) % 4)) for part in identity.token.split(".")]
    return zlib.compress(msgspec.msgpack.encode((replace(identity, token=""), parts)), 9)


def _deserialize_identity(plaintext: bytes) -> Identity:
    if plaintext[:1] != _COMPRESSED:
        return msgspec.msgpack.decode(plaintext, type=Identity)
    decoded = msgspec.msgpack.decode(zlib.decompress(plaintext), type=tuple[Identity, list[bytes]])
    parts = (urlsafe_b64encode(part).decode().rstrip("=") for part in decoded[1])
    return replace(decoded[0], token=".".join(parts))


def get_browser_id(request: web.Request) -> str:
    """Return the browser's random id from its `CSRF_COOKIE` cookie, or a new id if it has none."""
    return request.cookies.get(CSRF_COOKIE) or secrets.token_urlsafe(16)


def set_cookie(
    response: web.Response,
    name: str,
    value: str,
    max_age_s: int | None = None,
    follows_links: bool = False,
) -> None:
    """Set a host-only, Secure, HttpOnly, SameSite=Strict cookie. With `follows_links`, use
    SameSite=Lax so that links from other sites include it.
    """
    same_site = "Lax" if follows_links else "Strict"
    response.set_cookie(
        name, value, max_age=max_age_s, path="/", secure=True, httponly=True, samesite=same_site
    )


def set_session_cookie(response: web.Response, cookie: str, max_age_s: int) -> None:
    """Set the session cookie, splitting it in two if it is too long for one."""
    if len(cookie) <= COOKIE_CHARACTERS_MAX:
        set_cookie(response, SESSION_COOKIE, cookie, max_age_s)
        return
    set_cookie(response, SESSION_COOKIE, cookie[:_FIRST_CHARACTERS], max_age_s)
    set_cookie(response, SESSION_OVERFLOW_COOKIE, cookie[_FIRST_CHARACTERS:], max_age_s)


def delete_cookie(response: web.Response, name: str) -> None:
    """Delete a cookie. Browsers ignore the deletion of a `__Host-` cookie unless it repeats the
    attributes.
    """
    response.del_cookie(name, path="/", secure=True, httponly=True, samesite="Strict")
