"""A session is stored encrypted in the user's browser and expires with their token."""

import json
from base64 import urlsafe_b64encode
from dataclasses import replace
from hashlib import sha256
from uuid import UUID

import pytest
from aiohttp import web
from aiohttp.test_utils import make_mocked_request

from tallystick.network.wire.errors import Refused
from tallystick.server.bounds import TOKEN_BYTES_MAX
from tallystick.services.books.web.sessions import (
    ALL_CHARACTERS_MAX,
    COOKIE_CHARACTERS_MAX,
    Identity,
    Sessions,
    set_session_cookie,
)
from tallystick.services.database.visibility import Viewer

IDENTITY = Identity("bank-a", Viewer("token:bank-a", participant=2), ends_ms=1_000, key="k1")
SESSIONS, OTHER_SESSIONS = (
    Sessions(b"a secret of all servers"),
    Sessions(b"another secret, of others"),
)


def test_session_decrypts_with_same_secret_until_expiry() -> None:
    cookie = SESSIONS.encrypt_session(IDENTITY)
    assert Sessions(b"a secret of all servers").decrypt_session(cookie, 999) == IDENTITY
    assert SESSIONS.decrypt_session(cookie, 1_000) is None
    assert OTHER_SESSIONS.decrypt_session(cookie, 999) is None
    assert SESSIONS.encrypt_session(IDENTITY) != cookie


def test_tampered_session_is_rejected() -> None:
    cookie = SESSIONS.encrypt_session(IDENTITY)
    for offset in range(0, len(cookie.rstrip("=")) - 1, 7):  # the last letter has unused bits
        letter = "A" if cookie[offset] != "A" else "B"
        assert SESSIONS.decrypt_session(cookie[:offset] + letter + cookie[offset + 1 :], 0) is None
    for text in ("", "x", "é", cookie[:20], "A" * 5_000):
        assert SESSIONS.decrypt_session(text, 0) is None


def test_oversized_session_is_refused_with_reason() -> None:
    def identity_with_accounts(count: int) -> Identity:
        accounts = frozenset(
            sha256(bytes([number % 256, number // 256])).digest()[:20] for number in range(count)
        )
        return Identity("app", Viewer("app", accounts=accounts), 1_000)

    assert SESSIONS.decrypt_session(
        SESSIONS.encrypt_session(identity_with_accounts(100)), 0
    ) == identity_with_accounts(100)
    with pytest.raises(Refused, match="too many accounts for a browser session"):
        SESSIONS.encrypt_session(identity_with_accounts(300))


def make_long_token(groups: int) -> str:
    """Return a token as a directory service issues it for a user in many groups, each identified by
    a UUID.
    """
    group_ids = [str(UUID(bytes=sha256(bytes([index])).digest()[:16])) for index in range(groups)]
    parts = (
        b'{"alg":"RS256"}',
        json.dumps({"groups": group_ids}).encode(),
        sha256(b"").digest() * 8,
    )
    return ".".join(urlsafe_b64encode(part).decode().rstrip("=") for part in parts)


def test_session_keeps_long_token() -> None:
    token = make_long_token(140)
    assert 7_500 < len(token) < TOKEN_BYTES_MAX
    identity = replace(IDENTITY, token=token)
    cookie = SESSIONS.encrypt_session(identity)
    assert len(cookie) <= ALL_CHARACTERS_MAX
    assert SESSIONS.decrypt_session(cookie, 0) == identity


def test_long_session_uses_two_cookies_until_replaced() -> None:
    response = web.Response()
    identity = replace(IDENTITY, token=make_long_token(140))
    set_session_cookie(response, SESSIONS.encrypt_session(identity), 60)
    cookies = {name: morsel.value for name, morsel in response.cookies.items()}
    assert len(cookies) == 2
    assert max(map(len, cookies.values())) <= COOKIE_CHARACTERS_MAX
    request = make_mocked_request(
        "GET",
        "/",
        headers={"Cookie": "; ".join(f"{name}={value}" for name, value in cookies.items())},
    )
    assert SESSIONS.get_identity(request, 0) == identity
    set_session_cookie(response, SESSIONS.encrypt_session(IDENTITY), 60)
    cookies |= {"__Host-books": response.cookies["__Host-books"].value}
    request = make_mocked_request(
        "GET",
        "/",
        headers={"Cookie": "; ".join(f"{name}={value}" for name, value in cookies.items())},
    )
    assert SESSIONS.get_identity(request, 0) == IDENTITY


def test_oversized_token_is_dropped_and_flagged() -> None:
    identity = SESSIONS.decrypt_session(
        SESSIONS.encrypt_session(replace(IDENTITY, token=make_long_token(250))), 0
    )
    assert identity == replace(IDENTITY, too_long=True)


def test_csrf_token_is_bound_to_browser() -> None:
    token = SESSIONS.csrf_token("this browser")
    assert SESSIONS.is_csrf_token_valid("this browser", token)
    assert not SESSIONS.is_csrf_token_valid("another one", token)
    assert not SESSIONS.is_csrf_token_valid("", SESSIONS.csrf_token(""))
    assert not OTHER_SESSIONS.is_csrf_token_valid("this browser", token)
    assert not SESSIONS.is_csrf_token_valid("this browser", "é")
