"""Who is signed in, kept by his own browser: a sealed cookie that only servers with the same secret can read, and that ends with the
token it was given for. So a session outlives a restart, and any server of the books takes it.

Decided here: what the cookies hold and how they are sealed, and the mark by which a form proves that it came from one of our pages.
Not here: how somebody proves who he is (`login_methods`).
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
from tallystick.services.books.visibility import Viewer

SESSION: Final = "__Host-books"
MORE: Final = "__Host-books-more"
"""The rest of a session that is too long for one cookie."""
FORM: Final = "__Host-books-form"
COOKIE_CHARACTERS_MAX: Final = 3_800
"""Browsers drop a cookie above 4,096 bytes, its name and attributes included."""
_FIRST_CHARACTERS: Final = COOKIE_CHARACTERS_MAX - 1
"""Of a session in two cookies, the first has so many: no multiple of four, as the length of a whole one is."""
ALL_CHARACTERS_MAX: Final = 7_600
"""A session and what an issuer knows somebody by: all cookies together are one line of a request, which has its own bound here and in
proxies."""
WAY: Final = "__Host-books-way"
"""A sign-in under way at an issuer."""
OUT: Final = "__Host-books-out"
"""By what an issuer knows whom to sign out."""
_NONCE_BYTES: Final = 12
_SEAL_BYTES: Final = _NONCE_BYTES + 16
_COMPRESSED: Final = b"\x78"
"""How zlib begins, and no identity in msgpack."""
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Identity:
    """Who signed in, what he may see, and until when."""

    name: str
    viewer: Viewer
    ends_ms: int
    key: str = ""
    """The key that vouches for him; without trust in it the session ends early."""
    token: str = ""
    """What he signed in with, if he may pay by it: nodes take his payments under it. Sealed like all of this."""
    issuer: str = ""
    """The address of the issuer whose key it is; empty for keys from a file."""
    powers: str = ""
    """What that issuer might give when he signed in. With other powers, he signs in again."""
    too_long: bool = False
    """Whether the token is missing because no browser would keep it."""
    compliance: bool = False
    """Whether the token has the scope `compliance`."""
    gateway: bool = False
    """Whether the token has the scope `gateway`."""


class Sessions:
    """Seals and opens the cookies. Servers behind one name share `secret`: at least 16 bytes that nobody can guess."""

    def __init__(self, secret: bytes) -> None:
        def derived(use: bytes) -> bytes:
            return HKDF(SHA256(), 32, None, b"tallystick/books/" + use).derive(secret)

        self._seal = AESGCM(derived(b"session"))
        self._form = derived(b"form")

    def sealed(self, identity: Identity) -> str:
        """The text that `set_session` takes; `Refused(OVERSIZED)` if a browser would drop it."""
        nonce = secrets.token_bytes(_NONCE_BYTES)
        text = nonce + self._seal.encrypt(nonce, _packed(identity), None)
        if len(text) * 4 > ALL_CHARACTERS_MAX * 3 and identity.token:
            # He looks, and pays elsewhere.
            return self.sealed(replace(identity, token="", too_long=True))
        if len(text) * 4 > ALL_CHARACTERS_MAX * 3:
            raise Refused(
                RejectReason.OVERSIZED,
                "This token names more accounts than a browser session can hold. Use one for your whole bank, or one with fewer accounts.",
            )
        return urlsafe_b64encode(text).decode()

    def opened(self, text: str, now_ms: int) -> Identity | None:
        """Whose session it is; None if it has ended, or is not one that we sealed."""
        try:
            data = urlsafe_b64decode(text.encode())
            plain = self._seal.decrypt(data[:_NONCE_BYTES], data[_NONCE_BYTES:], None)
            identity = _unpacked(plain)
        except (ValueError, InvalidTag, msgspec.MsgspecError, zlib.error):
            return None
        return identity if now_ms < identity.ends_ms else None

    def sealed_as(self, use: str, value: object) -> str:
        """The text of another cookie, which is good for this use alone."""
        nonce = secrets.token_bytes(_NONCE_BYTES)
        data = self._seal.encrypt(nonce, msgspec.msgpack.encode(value), use.encode())
        return urlsafe_b64encode(nonce + data).decode()

    def opened_as(self, use: str, text: str, kind: type[T]) -> T | None:
        """What `sealed_as` sealed for this use; None if it is not ours."""
        try:
            data = urlsafe_b64decode(text.encode())
            plain = self._seal.decrypt(data[:_NONCE_BYTES], data[_NONCE_BYTES:], use.encode())
            return msgspec.msgpack.decode(plain, type=kind)
        except (ValueError, InvalidTag, msgspec.MsgspecError):
            return None

    def of(self, request: web.Request, now_ms: int) -> Identity | None:
        """Who sends a request."""
        text = request.cookies.get(SESSION)
        if text is None:
            return None
        if len(text) == _FIRST_CHARACTERS:
            text += request.cookies.get(MORE, "")
        return self.opened(text, now_ms)

    def form_mark(self, browser: str) -> str:
        """What a form of ours carries for the browser with this `FORM` cookie. Another site knows neither."""
        return hmac.digest(self._form, browser.encode(), "sha256").hex()

    def is_ours(self, browser: str, mark: str) -> bool:
        """Whether a form came from one of our pages in the same browser."""
        return browser != "" and hmac.compare_digest(
            self.form_mark(browser).encode(), mark.encode()
        )


def _packed(identity: Identity) -> bytes:
    """The bytes that are sealed. With a long token they are compressed, and the token's parts as what their base64 stands for: directories
    write a person's groups into it, which are much alike."""
    whole = msgspec.msgpack.encode(identity)
    if len(whole) * 4 <= COOKIE_CHARACTERS_MAX * 3 - 4 * _SEAL_BYTES:
        return whole
    parts = [urlsafe_b64decode(part + "=" * (-len(part) % 4)) for part in identity.token.split(".")]
    return zlib.compress(msgspec.msgpack.encode((replace(identity, token=""), parts)), 9)


def _unpacked(plain: bytes) -> Identity:
    if plain[:1] != _COMPRESSED:
        return msgspec.msgpack.decode(plain, type=Identity)
    found = msgspec.msgpack.decode(zlib.decompress(plain), type=tuple[Identity, list[bytes]])
    parts = (urlsafe_b64encode(part).decode().rstrip("=") for part in found[1])
    return replace(found[0], token=".".join(parts))


def browser_of(request: web.Request) -> str:
    """The random name that a browser got with its first page; a new one if it has none."""
    return request.cookies.get(FORM) or secrets.token_urlsafe(16)


def set_cookie(
    response: web.Response,
    name: str,
    value: str,
    lasts_s: int | None = None,
    follows_links: bool = False,
) -> None:
    """Only for this very host, only over TLS, not for scripts, and never sent along from another site. `follows_links`: but for a link
    that leads here from there."""
    rule = "Lax" if follows_links else "Strict"
    response.set_cookie(
        name, value, max_age=lasts_s, path="/", secure=True, httponly=True, samesite=rule
    )


def set_session(response: web.Response, text: str, lasts_s: int) -> None:
    """Give a browser its session, in a second cookie as far as it does not fit into one."""
    if len(text) <= COOKIE_CHARACTERS_MAX:
        set_cookie(response, SESSION, text, lasts_s)
        return
    set_cookie(response, SESSION, text[:_FIRST_CHARACTERS], lasts_s)
    set_cookie(response, MORE, text[_FIRST_CHARACTERS:], lasts_s)


def drop_cookie(response: web.Response, name: str) -> None:
    """Browsers ignore a `__Host-` cookie that comes without its attributes, also when it is to go."""
    response.del_cookie(name, path="/", secure=True, httponly=True, samesite="Strict")
