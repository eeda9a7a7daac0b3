"""An app's access token: requesting it, renewing it before expiry, and errors when it is
unavailable.
"""

from base64 import b64decode
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from aiohttp import web

from tallystick.network.wire.errors import OperationalError
from tallystick.wallet.errors import BadFile
from tallystick.wallet.transport.app_token import AppToken
from tallystick.wallet.transport.tls import Credentials
from tests.issuing import FakeIssuer, issuing


class Hours:
    """A clock that the test advances manually."""

    now_s = 1_000.0

    def __call__(self) -> float:
        return self.now_s


@pytest.fixture
async def issuer(tmp_path: Path) -> AsyncIterator[FakeIssuer]:
    async with issuing(tmp_path) as running:
        running.answer["/token"] = lambda: web.json_response(
            {"access_token": f"token-{len(running.forms)}", "expires_in": 300}
        )
        yield running


def token_of(issuer: FakeIssuer, clock: Hours) -> AppToken:
    return AppToken(
        issuer.url, "payments", "s3cret&more", authority=issuer.authority, clock_s=clock
    )


async def test_a_token_is_renewed_before_it_ends(issuer: FakeIssuer) -> None:
    clock = Hours()
    token = token_of(issuer, clock)
    assert [await token.current(), await token.current()] == ["token-1", "token-1"]
    clock.now_s += 239
    assert await token.current() == "token-1"
    clock.now_s += 2
    assert await token.current() == "token-2"


async def test_an_app_names_itself_in_one_way_only(issuer: FakeIssuer) -> None:
    """RFC 6749, section 2.3.1. Okta refuses a `client_id` in the form if the header also has
    one.
    """
    await token_of(issuer, Hours()).current()
    assert issuer.forms == [{"grant_type": "client_credentials"}]
    assert b64decode(issuer.authorizations[0].removeprefix("Basic ")) == b"payments:s3cret%26more"


async def test_an_issuer_that_takes_no_header_gets_the_secret_in_the_form(
    issuer: FakeIssuer,
) -> None:
    issuer.offers["token_endpoint_auth_methods_supported"] = [
        "client_secret_post",
        "tls_client_auth",
    ]
    await token_of(issuer, Hours()).current()
    assert issuer.forms[0]["client_secret"] == "s3cret&more"
    assert issuer.authorizations == [""]


async def test_an_app_asks_for_the_scope_that_its_file_names(
    issuer: FakeIssuer, tmp_path: Path
) -> None:
    """Entra issues no token to an app unless the request includes a scope."""
    (tmp_path / "app.secret").write_text("s3cret")
    (tmp_path / "app.toml").write_text(
        f'issuer = "{issuer.url}"\nclient = "payments"\nsecret = "app.secret"\n'
        f'authority = "{issuer.authority.name}"\nscope = "api://tallystick/.default"\n'
    )
    await AppToken.load(tmp_path / "app.toml").current()
    assert issuer.forms[0]["scope"] == "api://tallystick/.default"


async def test_while_the_issuer_is_silent_the_old_token_is_used_until_it_ends(
    issuer: FakeIssuer,
) -> None:
    clock = Hours()
    token = token_of(issuer, clock)
    await token.current()
    issuer.answer["/token"] = lambda: web.Response(status=503)
    clock.now_s += 299
    assert await token.current() == "token-1"
    clock.now_s += 1
    with pytest.raises(OperationalError, match="returned HTTP 503"):
        await token.current()


async def test_the_issuer_s_own_words_are_told(issuer: FakeIssuer) -> None:
    issuer.answer["/token"] = lambda: web.json_response(
        {"error": "unauthorized_client", "error_description": "Invalid client secret"}, status=401
    )
    with pytest.raises(OperationalError, match="unauthorized_client: Invalid client secret"):
        await token_of(issuer, Hours()).current()


async def test_a_token_that_a_node_refused_is_asked_for_anew(issuer: FakeIssuer) -> None:
    credentials = Credentials(token_of(issuer, Hours()))
    first = await credentials.bearer()
    assert credentials.refused(first)
    assert await credentials.bearer() == "token-2"
    assert not Credentials("text").refused("text"), "a text stays what it is"
    assert "s3cret" not in repr(credentials.token)


async def test_an_app_s_file_names_everything_beside_it(issuer: FakeIssuer, tmp_path: Path) -> None:
    (tmp_path / "app.secret").write_text("s3cret\r\n")
    (tmp_path / "app.toml").write_text(
        f'issuer = "{issuer.url}"\nclient = "payments"\nsecret = "app.secret"\nauthority = "{issuer.authority.name}"\n'
    )
    assert await AppToken.load(tmp_path / "app.toml").current() == "token-1"


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ('issuer = "https://a"', "client is missing"),
        ('issuer = "https://a"\nclient = "b"', "set either secret, or both certificate and key"),
        (
            'issuer = "https://a"\nclient = "b"\ncertificate = "c"\nsecret = "d"',
            "set either secret",
        ),
        ('issuer = "https://a"\nclient = 7', "client is not a known setting, or its value"),
        ('password = "x"', "password is not a known setting"),
        ("eyJhbGciOi", "is not valid TOML"),
    ],
)
def test_a_file_with_a_fault_says_which(tmp_path: Path, text: str, why: str) -> None:
    (tmp_path / "app.toml").write_text(text)
    with pytest.raises(BadFile, match=why):
        AppToken.load(tmp_path / "app.toml")
