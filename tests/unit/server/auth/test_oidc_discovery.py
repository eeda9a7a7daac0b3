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

from tallystick.network.openid_client import ANSWER_BYTES_MAX, Issuer
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.server.auth.identity_providers import load_issuers
from tallystick.server.auth.oidc_discovery import ProviderKeyCache
from tallystick.server.auth.tokens import Scope, UnknownKey
from tallystick.server.http.credential_store import CredentialStore
from tests.issuing import FakeIssuer, issuing, rsa
from tests.pauses import without_pauses

NOW_MS = 1_700_000_000_000
NETWORK = "4711"


@pytest.fixture
async def issuer(tmp_path: Path) -> AsyncIterator[FakeIssuer]:
    with without_pauses():  # discovery requests time out after three seconds
        async with issuing(tmp_path) as running:
            yield running


def credentials(folder: Path, *entries: str) -> CredentialStore:
    """Return the `CredentialStore` of a node whose issuers.toml contains `entries`."""
    if entries:
        (folder / "issuers.toml").write_text("\n".join(entries))
    return CredentialStore(
        None, None, NETWORK, lambda: NOW_MS, CollectorRegistry(), folder / "issuers.toml"
    )


async def looked(found: CredentialStore) -> ProviderKeyCache:
    """Refresh the only identity provider's keys and return them."""
    (known,) = found.issuers.values()
    known._looked_s = float("-inf")
    await known.refresh_and_wait()
    return known


def good(issuer: FakeIssuer, **claims: object) -> str:
    return issuer.token(**{"aud": NETWORK, "scope": "submit read:own"} | claims)


async def test_a_token_of_a_bank_s_own_issuer_works_once_its_keys_are_found(
    issuer: FakeIssuer, tmp_path: Path
) -> None:
    found = credentials(tmp_path, issuer.entry())
    assert found.tokens is not None
    with pytest.raises(UnknownKey):
        found.tokens.principal(good(issuer))
    await looked(found)
    principal = found.tokens.principal(good(issuer))
    assert principal.name == "token:bank-b/974c1935"
    assert principal.scopes == {Scope.SUBMIT, Scope.READ_OWN}
    assert principal.participant == 2, (
        "the issuer is bound to one bank, so its tokens need not say which"
    )


async def test_keys_that_were_found_are_there_after_a_restart_while_the_issuer_is_silent(
    tmp_path: Path,
) -> None:
    async with issuing(tmp_path) as issuer:
        await looked(credentials(tmp_path, issuer.entry()))
        token = good(issuer)
    again = credentials(tmp_path)
    known = await looked(again)
    assert again.tokens is not None
    assert again.tokens.principal(token).participant == 2
    assert known.silent_since_s is not None


async def test_kept_keys_of_another_issuer_are_not_taken_over(
    issuer: FakeIssuer, tmp_path: Path
) -> None:
    await looked(credentials(tmp_path, issuer.entry()))
    moved = credentials(tmp_path, issuer.entry().replace(issuer.url, "https://127.0.0.1:1"))
    assert [known.keys for known in moved.issuers.values()] == [{}]


async def test_a_new_key_is_found_by_the_first_token_that_names_it_and_old_tokens_go_on(
    issuer: FakeIssuer, tmp_path: Path
) -> None:
    found = credentials(tmp_path, issuer.entry())
    await looked(found)
    old = good(issuer)
    issuer.keys.append(rsa("second"))
    assert found.tokens is not None
    with pytest.raises(UnknownKey) as unknown:
        found.tokens.principal(good(issuer))
    assert unknown.value.issuer == issuer.url
    await looked(found)
    assert found.tokens.principal(good(issuer)).participant == 2
    assert found.tokens.principal(old).participant == 2


async def test_a_key_that_the_issuer_has_withdrawn_verifies_nothing_any_more(
    issuer: FakeIssuer, tmp_path: Path
) -> None:
    found = credentials(tmp_path, issuer.entry())
    await looked(found)
    old = good(issuer)
    assert found.tokens is not None
    found.tokens.principal(old)
    issuer.keys[:] = [rsa("second")]
    await looked(found)
    with pytest.raises(UnknownKey):
        found.tokens.principal(old)


@pytest.mark.parametrize(
    "odd",
    [
        [],
        [{"kty": "AKP", "alg": "ML-DSA-65", "kid": "new", "pub": "AAAA"}],
        [{"kty": "RSA", "n": "AAAA", "e": "AQAB"}],
        [rsa("first").as_dict(private=True)],
    ],
    ids=["no key", "another type", "a broken key", "a private key"],
)
async def test_a_withdrawn_key_ends_whatever_stands_in_its_place(
    issuer: FakeIssuer, tmp_path: Path, odd: list[object]
) -> None:
    found = credentials(tmp_path, issuer.entry())
    await looked(found)
    old = good(issuer)
    assert found.tokens is not None
    found.tokens.principal(old)
    issuer.answer["/keys"] = lambda: web.json_response({"keys": odd})
    await looked(found)
    for each in (found, credentials(tmp_path)):
        assert each.tokens is not None
        with pytest.raises(UnknownKey):
            each.tokens.principal(old)


async def test_a_good_key_counts_beside_odd_ones(issuer: FakeIssuer, tmp_path: Path) -> None:
    keys = [{"kty": "RSA", "n": "AAAA", "e": "AQAB"}, issuer.keys[0].as_dict(private=False)]
    issuer.answer["/keys"] = lambda: web.json_response({"keys": keys})
    found = credentials(tmp_path, issuer.entry())
    await looked(found)
    assert found.tokens is not None
    assert found.tokens.principal(good(issuer)).participant == 2


async def test_an_issuer_that_is_named_while_the_server_runs_counts_and_one_that_is_gone_does_not(
    issuer: FakeIssuer, tmp_path: Path
) -> None:
    found = credentials(tmp_path, issuer.entry().replace(issuer.url, "https://127.0.0.1:1"))
    assert found.tokens is not None
    (tmp_path / "issuers.toml").write_text(issuer.entry())
    await found.look()
    await looked(found)
    token = good(issuer)
    assert found.tokens.principal(token).participant == 2
    (tmp_path / "issuers.toml").write_text(issuer.entry(participant=3))
    await found.look()
    assert found.tokens.principal(token).participant == 3
    (tmp_path / "issuers.toml").write_text(
        issuer.entry().replace(issuer.url, "https://127.0.0.1:1")
    )
    await found.look()
    with pytest.raises(Refused, match="unknown key"):
        found.tokens.principal(token)


async def test_a_clock_that_is_off_is_told_once(issuer: FakeIssuer, tmp_path: Path) -> None:
    found = credentials(tmp_path, issuer.entry())
    late = {"Date": "Wed, 01 Jan 2020 00:00:00 GMT"}
    keys = {"keys": [key.as_dict(private=False) for key in issuer.keys]}
    issuer.answer["/keys"] = lambda: web.json_response(keys, headers=late)
    with capture_logs() as lines:
        await looked(found)
        await looked(found)
    told = [line for line in lines if line["event"] == "issuer's clock differs"]
    assert len(told) == 1
    assert told[0]["ahead_s"] < -3600
    assert found.tokens is not None
    with pytest.raises(Refused, match="seconds ago, according to this server's clock"):
        found.tokens.principal(good(issuer, exp=NOW_MS // 1000 - 3600))


async def test_strangers_with_invented_keys_make_us_ask_once(
    issuer: FakeIssuer, tmp_path: Path
) -> None:
    (known,) = credentials(tmp_path, issuer.entry()).issuers.values()
    await asyncio.gather(*(known.refresh_and_wait() for _ in range(100)))
    await known.refresh_and_wait()
    assert issuer.asked == ["/.well-known/openid-configuration", "/keys"]


async def test_an_issuer_speaks_for_its_own_bank_and_gives_only_what_it_may(
    issuer: FakeIssuer, tmp_path: Path
) -> None:
    found = credentials(tmp_path, issuer.entry())
    await looked(found)
    assert found.tokens is not None
    everything = good(issuer, scope="operate read:all read:own", participant="2")
    assert found.tokens.principal(everything).scopes == {Scope.READ_OWN}
    with pytest.raises(Refused, match="only for participant 2"):
        found.tokens.principal(good(issuer, participant=3))


async def test_a_token_for_single_accounts_never_opens_the_whole_bank(
    issuer: FakeIssuer, tmp_path: Path
) -> None:
    found = credentials(tmp_path, issuer.entry())
    await looked(found)
    assert found.tokens is not None
    customer = good(issuer, scope="submit read:own read:accounts", accounts=["ab" * 20])
    assert found.tokens.principal(customer).scopes == {Scope.SUBMIT}


async def test_issuers_that_write_scopes_and_audience_in_their_own_way_are_understood(
    issuer: FakeIssuer, tmp_path: Path
) -> None:
    """Okta puts scopes in `scp`. Entra puts an application's scopes in `roles` and uses its own id
    as `aud`.
    """
    lines = ('audience = "5ad0-77"', 'scope_claims = ["scp", "roles"]')
    found = credentials(tmp_path, issuer.entry(*lines))
    await looked(found)
    assert found.tokens is not None
    its = {"aud": "5ad0-77", "scope": None}
    for said in ({"scp": ["submit"]}, {"scp": "openid submit", "roles": ["read:own"]}):
        assert found.tokens.principal(good(issuer, **its, **said)).scopes == {Scope.SUBMIT}
    app = found.tokens.principal(good(issuer, **its, roles=["read:own", "read:all"]))
    assert app.scopes == {Scope.READ_OWN}, "what its issuer may not give permits nothing"
    with pytest.raises(Refused, match="must include 5ad0-77 in the aud"):
        found.tokens.principal(good(issuer))


async def test_a_role_is_no_scope_unless_the_list_says_so(
    issuer: FakeIssuer, tmp_path: Path
) -> None:
    found = credentials(tmp_path, issuer.entry())
    await looked(found)
    assert found.tokens is not None
    assert not found.tokens.principal(good(issuer, scope=None, roles=["submit"])).scopes


async def test_one_bank_s_issuer_cannot_sign_in_the_name_of_another(tmp_path: Path) -> None:
    (tmp_path / "a").mkdir()
    (tmp_path / "b").mkdir()
    async with issuing(tmp_path / "a") as ours, issuing(tmp_path / "b") as theirs:
        found = credentials(tmp_path, ours.entry(), theirs.entry(name="bank-c", participant=3))
        for known in found.issuers.values():
            await known.refresh_and_wait()
        assert found.tokens is not None
        with pytest.raises(Refused, match="signature is invalid"):
            # both providers use the key id "first"
            found.tokens.principal(good(theirs, iss=ours.url))


async def test_a_missing_audience_is_named_with_what_to_do(
    issuer: FakeIssuer, tmp_path: Path
) -> None:
    found = credentials(tmp_path, issuer.entry())
    await looked(found)
    assert found.tokens is not None
    for aud in (None, "account", ["account", "books"]):
        with pytest.raises(Refused, match=f"must include {NETWORK} in the aud .*audience mapper"):
            found.tokens.principal(good(issuer, aud=aud))


async def test_a_bound_token_is_good_beside_its_certificate_alone(
    issuer: FakeIssuer, tmp_path: Path
) -> None:
    found = credentials(tmp_path, issuer.entry())
    await looked(found)
    assert found.tokens is not None
    thumb = urlsafe_b64encode(hashlib.sha256(b"ours").digest()).rstrip(b"=").decode()
    token = good(issuer, cnf={"x5t#S256": thumb})
    assert found.tokens.principal(token, b"ours").participant == 2
    for other in (None, b"theirs"):
        with pytest.raises(Refused, match="bound to a client certificate"):
            found.tokens.principal(token, other)
    with pytest.raises(Refused, match="cnf claim is not supported"):
        found.tokens.principal(good(issuer, cnf={"jkt": thumb}))


@pytest.mark.parametrize(
    ("path", "answer", "why"),
    [
        ("/keys", lambda: web.Response(status=302, headers={"Location": "https://127.0.0.1:1/"}), "returned HTTP 302"),
        ("/keys", lambda: web.Response(body=b" " * (ANSWER_BYTES_MAX + 1)), "response from .* exceeds"),
        ("/.well-known/openid-configuration", lambda: web.json_response([]), "JSON object"),
        ("/.well-known/openid-configuration", lambda: web.json_response({"issuer": "https://other"}), "reports the issuer https://other"),
    ],
)  # fmt: skip
async def test_an_answer_that_is_none_is_named(
    issuer: FakeIssuer, path: str, answer: object, why: str
) -> None:
    issuer.answer[path] = answer  # type: ignore[assignment]
    with pytest.raises(OperationalError, match=why):
        await Issuer(issuer.url, issuer.authority).keys()


async def test_a_plain_address_for_keys_is_refused(issuer: FakeIssuer) -> None:
    said = {"issuer": issuer.url, "jwks_uri": "http://127.0.0.1:1/keys"}
    issuer.answer["/.well-known/openid-configuration"] = lambda: web.json_response(said)
    with pytest.raises(OperationalError, match="must be an https"):
        await Issuer(issuer.url, issuer.authority).keys()


async def test_an_issuer_whose_certificate_nobody_named_is_not_believed(issuer: FakeIssuer) -> None:
    with pytest.raises(OperationalError, match="certificate is not trusted"):
        await Issuer(issuer.url).keys()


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
    ],
)
def test_a_list_with_a_fault_says_which(tmp_path: Path, change: tuple[str, str], why: str) -> None:
    (tmp_path / "issuer-authority.crt").touch()
    entry = FakeIssuer(tmp_path / "issuer-authority.crt", "https://127.0.0.1:1", []).entry()
    (tmp_path / "issuers.toml").write_text(entry.replace(*change))
    with pytest.raises(ValueError, match=why):
        load_issuers(tmp_path / "issuers.toml")


def test_a_list_that_is_not_there_is_named(tmp_path: Path) -> None:
    with pytest.raises(OperationalError) as error:
        credentials(tmp_path)
    assert str(error.value) == f"{tmp_path}/issuers.toml: No such file or directory"
