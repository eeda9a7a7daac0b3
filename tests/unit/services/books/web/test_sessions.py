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
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web.sessions import (
    ALL_CHARACTERS_MAX,
    COOKIE_CHARACTERS_MAX,
    Identity,
    Sessions,
    set_session,
)

IDENTITY = Identity("bank-a", Viewer("token:bank-a", participant=2), ends_ms=1_000, key="k1")
HERE, ELSEWHERE = Sessions(b"a secret of all servers"), Sessions(b"another secret, of others")


def test_any_server_with_the_same_secret_opens_a_session_until_its_token_ends() -> None:
    sealed = HERE.sealed(IDENTITY)
    assert Sessions(b"a secret of all servers").opened(sealed, 999) == IDENTITY
    assert HERE.opened(sealed, 1_000) is None
    assert ELSEWHERE.opened(sealed, 999) is None
    assert HERE.sealed(IDENTITY) != sealed


def test_nobody_can_change_a_session() -> None:
    sealed = HERE.sealed(IDENTITY)
    for at in range(0, len(sealed) - 2, 7):
        letter = "A" if sealed[at] != "A" else "B"
        assert HERE.opened(sealed[:at] + letter + sealed[at + 1 :], 0) is None
    for text in ("", "x", "é", sealed[:20], "A" * 5_000):
        assert HERE.opened(text, 0) is None


def test_a_session_that_a_browser_would_drop_is_refused_with_the_reason() -> None:
    def of(count: int) -> Identity:
        accounts = frozenset(
            sha256(bytes([number % 256, number // 256])).digest()[:20] for number in range(count)
        )
        return Identity("app", Viewer("app", accounts=accounts), 1_000)

    assert HERE.opened(HERE.sealed(of(100)), 0) == of(100)
    with pytest.raises(Refused, match="too many accounts for a browser session"):
        HERE.sealed(of(300))


def long_token(groups: int) -> str:
    """Return a token as a directory service issues it for a user in many groups, each identified by
    a UUID.
    """
    named = [str(UUID(bytes=sha256(bytes([each])).digest()[:16])) for each in range(groups)]
    parts = (b'{"alg":"RS256"}', json.dumps({"groups": named}).encode(), sha256(b"").digest() * 8)
    return ".".join(urlsafe_b64encode(part).decode().rstrip("=") for part in parts)


def test_somebody_in_many_groups_keeps_the_token_that_he_pays_by() -> None:
    token = long_token(140)
    assert 7_500 < len(token) < TOKEN_BYTES_MAX
    known = replace(IDENTITY, token=token)
    sealed = HERE.sealed(known)
    assert len(sealed) <= ALL_CHARACTERS_MAX
    assert HERE.opened(sealed, 0) == known


def test_a_long_session_lies_in_two_cookies_of_which_a_later_short_one_needs_the_first() -> None:
    response = web.Response()
    known = replace(IDENTITY, token=long_token(140))
    set_session(response, HERE.sealed(known), 60)
    cookies = {name: morsel.value for name, morsel in response.cookies.items()}
    assert len(cookies) == 2
    assert max(map(len, cookies.values())) <= COOKIE_CHARACTERS_MAX
    sent = make_mocked_request(
        "GET",
        "/",
        headers={"Cookie": "; ".join(f"{name}={value}" for name, value in cookies.items())},
    )
    assert HERE.of(sent, 0) == known
    set_session(response, HERE.sealed(IDENTITY), 60)
    cookies |= {"__Host-books": response.cookies["__Host-books"].value}
    sent = make_mocked_request(
        "GET",
        "/",
        headers={"Cookie": "; ".join(f"{name}={value}" for name, value in cookies.items())},
    )
    assert HERE.of(sent, 0) == IDENTITY


def test_a_token_that_no_browser_would_keep_is_left_out_and_the_session_says_so() -> None:
    opened = HERE.opened(HERE.sealed(replace(IDENTITY, token=long_token(250))), 0)
    assert opened == replace(IDENTITY, too_long=True)


def test_a_forms_mark_fits_one_browser_alone() -> None:
    mark = HERE.csrf_token("this browser")
    assert HERE.is_ours("this browser", mark)
    assert not HERE.is_ours("another one", mark)
    assert not HERE.is_ours("", HERE.csrf_token(""))
    assert not ELSEWHERE.is_ours("this browser", mark)
    assert not HERE.is_ours("this browser", "é")
