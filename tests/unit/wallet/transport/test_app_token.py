"""An app's access token: requesting it, renewing it before expiry, and errors when it is
unavailable.
"""

from base64 import b64decode
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from aiohttp import web

from tallystick.common.errors import OperationalError
from tallystick.wallet.errors import BadFile
from tallystick.wallet.transport.app_token import AppToken
from tallystick.wallet.transport.tls import Credentials
from tests.fake_issuer import FakeIssuer, run_fake_issuer


class ManualClock:
    """A clock that the test advances manually."""

    now_s = 1_000.0

    def __call__(self) -> float:
        return self.now_s


@pytest.fixture
async def issuer(tmp_path: Path) -> AsyncIterator[FakeIssuer]:
    async with run_fake_issuer(tmp_path) as provider:
        provider.answer["/token"] = lambda: web.json_response(
            {"access_token": f"token-{len(provider.forms)}", "expires_in": 300}
        )
        yield provider


def build_app_token(issuer: FakeIssuer, clock: ManualClock) -> AppToken:
    return AppToken(
        issuer.url, "payments", "s3cret&more", authority=issuer.authority, clock_s=clock
    )


async def test_token_is_renewed_before_expiry(issuer: FakeIssuer) -> None:
    clock = ManualClock()
    token = build_app_token(issuer, clock)
    assert [await token.current(), await token.current()] == ["token-1", "token-1"]
    clock.now_s += 239
    assert await token.current() == "token-1"
    clock.now_s += 2
    assert await token.current() == "token-2"


async def test_client_credentials_are_sent_only_in_header(issuer: FakeIssuer) -> None:
    """RFC 6749, section 2.3.1. Okta refuses a `client_id` in the form if the header also has
    one.
    """
    await build_app_token(issuer, ManualClock()).current()
    assert issuer.forms == [{"grant_type": "client_credentials"}]
    assert b64decode(issuer.authorizations[0].removeprefix("Basic ")) == b"payments:s3cret%26more"


async def test_secret_is_posted_if_basic_auth_is_unsupported(
    issuer: FakeIssuer,
) -> None:
    issuer.discovery_fields["token_endpoint_auth_methods_supported"] = [
        "client_secret_post",
        "tls_client_auth",
    ]
    await build_app_token(issuer, ManualClock()).current()
    assert issuer.forms[0]["client_secret"] == "s3cret&more"
    assert issuer.authorizations == [""]


async def test_configured_scope_is_requested(issuer: FakeIssuer, tmp_path: Path) -> None:
    """Entra issues no token to an app unless the request includes a scope."""
    (tmp_path / "app.secret").write_text("s3cret")
    (tmp_path / "app.toml").write_text(
        f'issuer = "{issuer.url}"\nclient = "payments"\nsecret = "app.secret"\n'
        f'authority = "{issuer.authority.name}"\nscope = "api://tallystick/.default"\n'
    )
    await AppToken.load(tmp_path / "app.toml").current()
    assert issuer.forms[0]["scope"] == "api://tallystick/.default"


async def test_old_token_is_used_during_issuer_outage(
    issuer: FakeIssuer,
) -> None:
    clock = ManualClock()
    token = build_app_token(issuer, clock)
    await token.current()
    issuer.answer["/token"] = lambda: web.Response(status=503)
    clock.now_s += 299
    assert await token.current() == "token-1"
    clock.now_s += 1
    with pytest.raises(OperationalError, match="returned HTTP 503"):
        await token.current()


async def test_issuer_error_description_is_reported(issuer: FakeIssuer) -> None:
    issuer.answer["/token"] = lambda: web.json_response(
        {"error": "unauthorized_client", "error_description": "Invalid client secret"}, status=401
    )
    with pytest.raises(OperationalError, match="unauthorized_client: Invalid client secret"):
        await build_app_token(issuer, ManualClock()).current()


async def test_refused_token_is_replaced(issuer: FakeIssuer) -> None:
    credentials = Credentials(build_app_token(issuer, ManualClock()))
    first = await credentials.get_bearer_token()
    assert credentials.discard_token(first)
    assert await credentials.get_bearer_token() == "token-2"
    assert not Credentials("text").discard_token("text"), "a text stays what it is"
    assert "s3cret" not in repr(credentials.token)


async def test_config_paths_are_relative_to_file(issuer: FakeIssuer, tmp_path: Path) -> None:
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
def test_invalid_config_gives_clear_error(tmp_path: Path, text: str, why: str) -> None:
    (tmp_path / "app.toml").write_text(text)
    with pytest.raises(BadFile, match=why):
        AppToken.load(tmp_path / "app.toml")
