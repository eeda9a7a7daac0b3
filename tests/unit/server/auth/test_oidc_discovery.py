"""Tests for OpenID Connect discovery. An identity provider's keys are fetched, cached and still
used while the provider is unavailable.
"""

import asyncio
import hashlib
from base64 import urlsafe_b64encode
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from aiohttp import web
from prometheus_client import CollectorRegistry
from structlog.testing import capture_logs

from tallystick.common.errors import OperationalError
from tallystick.network.openid_client import RESPONSE_BYTES_MAX, Issuer
from tallystick.network.wire.errors import Refused
from tallystick.server.auth.identity_providers import load_issuers
from tallystick.server.auth.oidc_discovery import ProviderKeyCache
from tallystick.server.auth.tokens import Scope, UnknownKey
from tallystick.server.http.credential_store import CredentialStore
from tests.fake_issuer import FakeIssuer, generate_rsa_key, run_fake_issuer
from tests.pauses import ignore_process_pauses

NOW_MS = 1_700_000_000_000
NETWORK = "4711"


@pytest.fixture
async def issuer(tmp_path: Path) -> AsyncIterator[FakeIssuer]:
    with ignore_process_pauses():  # discovery requests time out after three seconds
        async with run_fake_issuer(tmp_path) as running:
            yield running


def make_credential_store(folder: Path, *entries: str) -> CredentialStore:
    """Return the `CredentialStore` of a node whose issuers.toml contains `entries`."""
    if entries:
        (folder / "issuers.toml").write_text("\n".join(entries))
    return CredentialStore(
        None, None, NETWORK, lambda: NOW_MS, CollectorRegistry(), folder / "issuers.toml"
    )


async def refresh_keys(store: CredentialStore) -> ProviderKeyCache:
    """Refresh the only identity provider's keys and return them."""
    (key_cache,) = store.issuers.values()
    key_cache._last_refresh_s = float("-inf")
    await key_cache.refresh_and_wait()
    return key_cache


def make_token(issuer: FakeIssuer, **claims: object) -> str:
    return issuer.token(**{"aud": NETWORK, "scope": "submit read:own"} | claims)


async def test_bank_issuer_token_works_after_key_discovery(
    issuer: FakeIssuer, tmp_path: Path
) -> None:
    store = make_credential_store(tmp_path, issuer.entry())
    assert store.tokens is not None
    with pytest.raises(UnknownKey):
        store.tokens.authenticate(make_token(issuer))
    await refresh_keys(store)
    principal = store.tokens.authenticate(make_token(issuer))
    assert principal.name == "token:bank-b/974c1935"
    assert principal.scopes == {Scope.SUBMIT, Scope.READ_OWN}
    assert principal.participant == 2, (
        "the issuer is bound to one bank, so its tokens need not say which"
    )


async def test_cached_keys_survive_restart_during_issuer_outage(
    tmp_path: Path,
) -> None:
    async with run_fake_issuer(tmp_path) as issuer:
        await refresh_keys(make_credential_store(tmp_path, issuer.entry()))
        token = make_token(issuer)
    restarted_store = make_credential_store(tmp_path)
    key_cache = await refresh_keys(restarted_store)
    assert restarted_store.tokens is not None
    assert restarted_store.tokens.authenticate(token).participant == 2
    assert key_cache.unreachable_since_s is not None


async def test_cached_keys_of_other_issuer_url_are_ignored(
    issuer: FakeIssuer, tmp_path: Path
) -> None:
    await refresh_keys(make_credential_store(tmp_path, issuer.entry()))
    store = make_credential_store(
        tmp_path, issuer.entry().replace(issuer.url, "https://127.0.0.1:1")
    )
    assert [key_cache.keys for key_cache in store.issuers.values()] == [{}]


async def test_new_key_is_discovered_and_old_tokens_still_work(
    issuer: FakeIssuer, tmp_path: Path
) -> None:
    store = make_credential_store(tmp_path, issuer.entry())
    await refresh_keys(store)
    old_token = make_token(issuer)
    issuer.keys.append(generate_rsa_key("second"))
    assert store.tokens is not None
    with pytest.raises(UnknownKey) as caught:
        store.tokens.authenticate(make_token(issuer))
    assert caught.value.issuer == issuer.url
    await refresh_keys(store)
    assert store.tokens.authenticate(make_token(issuer)).participant == 2
    assert store.tokens.authenticate(old_token).participant == 2


async def test_withdrawn_key_no_longer_verifies_tokens(issuer: FakeIssuer, tmp_path: Path) -> None:
    store = make_credential_store(tmp_path, issuer.entry())
    await refresh_keys(store)
    old_token = make_token(issuer)
    assert store.tokens is not None
    store.tokens.authenticate(old_token)
    issuer.keys[:] = [generate_rsa_key("second")]
    await refresh_keys(store)
    with pytest.raises(UnknownKey):
        store.tokens.authenticate(old_token)


@pytest.mark.parametrize(
    "odd",
    [
        [],
        [{"kty": "AKP", "alg": "ML-DSA-65", "kid": "new", "pub": "AAAA"}],
        [{"kty": "RSA", "n": "AAAA", "e": "AQAB"}],
        [generate_rsa_key("first").as_dict(private=True)],
    ],
    ids=["no key", "another type", "a broken key", "a private key"],
)
async def test_withdrawn_key_is_dropped_even_if_key_set_is_invalid(
    issuer: FakeIssuer, tmp_path: Path, odd: list[object]
) -> None:
    store = make_credential_store(tmp_path, issuer.entry())
    await refresh_keys(store)
    old_token = make_token(issuer)
    assert store.tokens is not None
    store.tokens.authenticate(old_token)
    issuer.answer["/keys"] = lambda: web.json_response({"keys": odd})
    await refresh_keys(store)
    for checked_store in (store, make_credential_store(tmp_path)):
        assert checked_store.tokens is not None
        with pytest.raises(UnknownKey):
            checked_store.tokens.authenticate(old_token)


async def test_valid_key_is_used_alongside_invalid_keys(issuer: FakeIssuer, tmp_path: Path) -> None:
    keys = [{"kty": "RSA", "n": "AAAA", "e": "AQAB"}, issuer.keys[0].as_dict(private=False)]
    issuer.answer["/keys"] = lambda: web.json_response({"keys": keys})
    store = make_credential_store(tmp_path, issuer.entry())
    await refresh_keys(store)
    assert store.tokens is not None
    assert store.tokens.authenticate(make_token(issuer)).participant == 2


async def test_issuer_list_changes_apply_without_restart(
    issuer: FakeIssuer, tmp_path: Path
) -> None:
    store = make_credential_store(
        tmp_path, issuer.entry().replace(issuer.url, "https://127.0.0.1:1")
    )
    assert store.tokens is not None
    (tmp_path / "issuers.toml").write_text(issuer.entry())
    await store.reload_changed_files()
    await refresh_keys(store)
    token = make_token(issuer)
    assert store.tokens.authenticate(token).participant == 2
    (tmp_path / "issuers.toml").write_text(issuer.entry(participant=3))
    await store.reload_changed_files()
    assert store.tokens.authenticate(token).participant == 3
    (tmp_path / "issuers.toml").write_text(
        issuer.entry().replace(issuer.url, "https://127.0.0.1:1")
    )
    await store.reload_changed_files()
    with pytest.raises(Refused, match="unknown key"):
        store.tokens.authenticate(token)


async def test_revoked_token_is_refused_without_restart(issuer: FakeIssuer, tmp_path: Path) -> None:
    store = make_credential_store(tmp_path, issuer.entry())
    await refresh_keys(store)
    revoked_token, other_token = make_token(issuer, jti="a1"), make_token(issuer, jti="b2")
    assert store.tokens.authenticate(revoked_token).participant == 2
    entry = issuer.entry().replace("[[issuer]]", '[[issuer]]\nrevoked = ["a1"]')
    (tmp_path / "issuers.toml").write_text(entry)
    await store.reload_changed_files()
    with pytest.raises(Refused, match="revoked"):
        store.tokens.authenticate(revoked_token)
    assert store.tokens.authenticate(other_token).participant == 2


async def test_issuer_clock_skew_is_logged_once(issuer: FakeIssuer, tmp_path: Path) -> None:
    store = make_credential_store(tmp_path, issuer.entry())
    old_date_header = {"Date": "Wed, 01 Jan 2020 00:00:00 GMT"}
    keys = {"keys": [key.as_dict(private=False) for key in issuer.keys]}
    issuer.answer["/keys"] = lambda: web.json_response(keys, headers=old_date_header)
    with capture_logs() as lines:
        await refresh_keys(store)
        await refresh_keys(store)
    skew_lines = [line for line in lines if line["event"] == "issuer's clock differs"]
    assert len(skew_lines) == 1
    assert skew_lines[0]["ahead_s"] < -3600
    assert store.tokens is not None
    with pytest.raises(Refused, match="seconds ago, according to this server's clock"):
        store.tokens.authenticate(make_token(issuer, exp=NOW_MS // 1000 - 3600))


async def test_concurrent_refreshes_fetch_keys_once(issuer: FakeIssuer, tmp_path: Path) -> None:
    (key_cache,) = make_credential_store(tmp_path, issuer.entry()).issuers.values()
    await asyncio.gather(*(key_cache.refresh_and_wait() for _ in range(100)))
    await key_cache.refresh_and_wait()
    assert issuer.asked == ["/.well-known/openid-configuration", "/keys"]


async def test_identity_provider_is_limited_to_its_bank_and_scopes(
    issuer: FakeIssuer, tmp_path: Path
) -> None:
    store = make_credential_store(tmp_path, issuer.entry())
    await refresh_keys(store)
    assert store.tokens is not None
    broad_token = make_token(issuer, scope="operate read:all read:own", participant="2")
    assert store.tokens.authenticate(broad_token).scopes == {Scope.READ_OWN}
    with pytest.raises(Refused, match="only for participant 2"):
        store.tokens.authenticate(make_token(issuer, participant=3))


async def test_account_bound_token_gets_no_bank_wide_read_access(
    issuer: FakeIssuer, tmp_path: Path
) -> None:
    store = make_credential_store(tmp_path, issuer.entry())
    await refresh_keys(store)
    assert store.tokens is not None
    customer_token = make_token(issuer, scope="submit read:own read:accounts", accounts=["ab" * 20])
    customer = store.tokens.authenticate(customer_token)
    assert (customer.scopes, customer.has_bank_grant) == ({Scope.SUBMIT}, True)
    assert not store.tokens.authenticate(make_token(issuer)).has_bank_grant


async def test_provider_that_may_not_read_grants_no_accounts(issuer, tmp_path):
    store = make_credential_store(tmp_path, issuer.entry().replace('"read:own"', '"gateway"'))
    await refresh_keys(store)
    token = make_token(issuer, scope="submit read:accounts", accounts=["ab" * 20])
    assert not store.tokens.authenticate(token).has_bank_grant


async def test_custom_scope_claims_and_audience_are_supported(
    issuer: FakeIssuer, tmp_path: Path
) -> None:
    """Okta puts scopes in `scp`. Entra puts an application's scopes in `roles` and uses its own id
    as `aud`.
    """
    lines = ('audience = "5ad0-77"', 'scope_claims = ["scp", "roles"]')
    store = make_credential_store(tmp_path, issuer.entry(*lines))
    await refresh_keys(store)
    assert store.tokens is not None
    common_claims = {"aud": "5ad0-77", "scope": None}
    for scope_claims in ({"scp": ["submit"]}, {"scp": "openid submit", "roles": ["read:own"]}):
        assert store.tokens.authenticate(
            make_token(issuer, **common_claims, **scope_claims)
        ).scopes == {Scope.SUBMIT}
    app_principal = store.tokens.authenticate(
        make_token(issuer, **common_claims, roles=["read:own", "read:all"])
    )
    assert app_principal.scopes == {Scope.READ_OWN}, "what its issuer may not give permits nothing"
    with pytest.raises(Refused, match="must include 5ad0-77 in the aud"):
        store.tokens.authenticate(make_token(issuer))


async def test_roles_claim_is_ignored_unless_configured(issuer: FakeIssuer, tmp_path: Path) -> None:
    store = make_credential_store(tmp_path, issuer.entry())
    await refresh_keys(store)
    assert store.tokens is not None
    assert not store.tokens.authenticate(make_token(issuer, scope=None, roles=["submit"])).scopes


async def test_issuer_cannot_sign_for_another_bank(tmp_path: Path) -> None:
    (tmp_path / "a").mkdir()
    (tmp_path / "b").mkdir()
    async with (
        run_fake_issuer(tmp_path / "a") as first_issuer,
        run_fake_issuer(tmp_path / "b") as second_issuer,
    ):
        store = make_credential_store(
            tmp_path, first_issuer.entry(), second_issuer.entry(name="bank-c", participant=3)
        )
        for key_cache in store.issuers.values():
            await key_cache.refresh_and_wait()
        assert store.tokens is not None
        with pytest.raises(Refused, match="signature is invalid"):
            # both providers use the key id "first"
            store.tokens.authenticate(make_token(second_issuer, iss=first_issuer.url))


async def test_missing_audience_error_explains_fix(issuer: FakeIssuer, tmp_path: Path) -> None:
    store = make_credential_store(tmp_path, issuer.entry())
    await refresh_keys(store)
    assert store.tokens is not None
    for aud in (None, "account", ["account", "books"]):
        with pytest.raises(Refused, match=f"must include {NETWORK} in the aud .*audience mapper"):
            store.tokens.authenticate(make_token(issuer, aud=aud))


async def test_certificate_bound_token_requires_its_certificate(
    issuer: FakeIssuer, tmp_path: Path
) -> None:
    store = make_credential_store(tmp_path, issuer.entry())
    await refresh_keys(store)
    assert store.tokens is not None
    thumbprint = urlsafe_b64encode(hashlib.sha256(b"ours").digest()).rstrip(b"=").decode()
    token = make_token(issuer, cnf={"x5t#S256": thumbprint})
    assert store.tokens.authenticate(token, b"ours").participant == 2
    for certificate in (None, b"theirs"):
        with pytest.raises(Refused, match="bound to a client certificate"):
            store.tokens.authenticate(token, certificate)
    with pytest.raises(Refused, match="cnf claim is not supported"):
        store.tokens.authenticate(make_token(issuer, cnf={"jkt": thumbprint}))


@pytest.mark.parametrize(
    ("path", "answer", "why"),
    [
        (
            "/keys",
            lambda: web.Response(status=302, headers={"Location": "https://127.0.0.1:1/"}),
            "returned HTTP 302",
        ),
        (
            "/keys",
            lambda: web.Response(body=b" " * (RESPONSE_BYTES_MAX + 1)),
            "response from .* exceeds",
        ),
        ("/.well-known/openid-configuration", lambda: web.json_response([]), "JSON object"),
        (
            "/.well-known/openid-configuration",
            lambda: web.json_response({"issuer": "https://other"}),
            "reports the issuer https://other",
        ),
    ],
)
async def test_invalid_discovery_response_gives_clear_error(
    issuer: FakeIssuer, path: str, answer: object, why: str
) -> None:
    issuer.answer[path] = answer  # type: ignore[assignment]
    with pytest.raises(OperationalError, match=why):
        await Issuer(issuer.url, issuer.authority).fetch_keys()


async def test_plain_http_jwks_uri_is_refused(issuer: FakeIssuer) -> None:
    configuration = {"issuer": issuer.url, "jwks_uri": "http://127.0.0.1:1/keys"}
    issuer.answer["/.well-known/openid-configuration"] = lambda: web.json_response(configuration)
    with pytest.raises(OperationalError, match="must be an https"):
        await Issuer(issuer.url, issuer.authority).fetch_keys()


async def test_untrusted_issuer_certificate_is_refused(issuer: FakeIssuer) -> None:
    with pytest.raises(OperationalError, match="certificate is not trusted"):
        await Issuer(issuer.url).fetch_keys()


@pytest.mark.parametrize(
    ("change", "why"),
    [
        (("participant = 2", ""), "the number of the bank"),
        (('scopes = ["submit", "read:own"]', ""), "scopes must be a"),
        (('"read:own"', '"everything"'), "scopes must be a"),
        (("https://", "http://"), "must be an https"),
        (("participant = 2", "participant = 2\nauthorities = 1"), "unknown field authorities"),
        (('"read:own"', '"read:accounts"'), 'requires participant = "any"'),
        (("issuer-authority.crt", "none.crt"), "file not found"),
        (("participant = 2", 'participant = 2\nkeys = "{}"'), "keys: the key set"),
    ],
)
def test_invalid_issuer_list_gives_clear_error(
    tmp_path: Path, change: tuple[str, str], why: str
) -> None:
    (tmp_path / "issuer-authority.crt").touch()
    entry = FakeIssuer(tmp_path / "issuer-authority.crt", "https://127.0.0.1:1", []).entry()
    (tmp_path / "issuers.toml").write_text(entry.replace(*change))
    with pytest.raises(ValueError, match=why):
        load_issuers(tmp_path / "issuers.toml")


def test_missing_issuer_list_error_names_file(tmp_path: Path) -> None:
    with pytest.raises(OperationalError) as caught:
        make_credential_store(tmp_path)
    assert str(caught.value) == f"{tmp_path}/issuers.toml: No such file or directory"
