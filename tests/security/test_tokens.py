"""Each kind of invalid token is refused, both by the HTTP API and by the verifier."""

import hashlib
import hmac
import json
from base64 import urlsafe_b64encode
from collections.abc import Callable, Iterator

import pytest
from joserfc import jws, jwt
from joserfc.jwk import ECKey

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server import bounds
from tallystick.server.auth.jwks import load_jwks
from tallystick.server.auth.tokens import Scope, TokenVerifier
from tests.security.stage import EXPIRES_S, NETWORK, NOW_MS, Clock, Issuer, Stage

ISSUER = Issuer()
AUDIENCE = str(NETWORK.chain)


def part(value: object) -> str:
    data = value if isinstance(value, bytes) else json.dumps(value).encode()
    return urlsafe_b64encode(data).rstrip(b"=").decode()


def claims(**changes: object) -> dict[str, object]:
    full: dict[str, object] = {"sub": "t", "scope": "read:all", "aud": AUDIENCE, "exp": EXPIRES_S}
    return full | changes


def signed(key: ECKey, header: dict[str, object]) -> str:
    """Return a token validly signed by `key`, regardless of what its header claims."""
    text = f"{part(header)}.{part(claims())}"
    return f"{text}.{part(jws.JWSRegistry.algorithms['ES256'].sign(text.encode(), key))}"


def signed_with_header(header: dict[str, object]) -> str:
    return signed(ISSUER.es256, header)


def signed_payload(payload: bytes) -> str:
    return jws.serialize_compact({"alg": "ES256", "kid": "p"}, payload, ISSUER.es256)


def hmac_with_public_key() -> str:
    text = f"{part({'alg': 'HS256', 'kid': 'p'})}.{part(claims())}"
    secret = ISSUER.es256.as_pem(private=False)
    return f"{text}.{part(hmac.digest(secret, text.encode(), hashlib.sha256))}"


STRANGER = ECKey.generate_key("P-256")


def signed_by_stranger(**header: object) -> str:
    """Return a token signed by an unknown key but labelled with one of the issuer's key ids."""
    return signed(STRANGER, {"alg": "ES256", "kid": "p"} | header)


def good() -> str:
    return ISSUER.token("read:all")


def with_stray_bits() -> str:
    """Return a token whose signature has non-zero padding bits, a non-canonical encoding of the
    same bytes.
    """
    alphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
    token = good()
    return token[:-1] + alphabet[alphabet.index(token[-1]) ^ 1]


BAD: dict[str, tuple[Callable[[], str], str]] = {
    "empty": (lambda: "", "This is not a token"),
    "not a token": (lambda: "hunter2", "This is not a token"),
    "a JWE's five parts": (lambda: "a.b.c.d.e", "This is not a token"),
    "padded": (lambda: good() + "==", "This is not a token"),
    "standard alphabet": (lambda: good()[:-2] + "+/", "This is not a token"),
    "a space inside": (lambda: good().replace(".", ". ", 1), "This is not a token"),
    "stray bits": (with_stray_bits, "corrupted or truncated"),
    "impossible length": (
        lambda: good() + ("A" if len(good().split(".")[2]) % 4 == 0 else "AAA"),
        "",
    ),
    "too long": (lambda: "a." + "b" * bounds.TOKEN_BYTES_MAX + ".c", "longer than"),
    "alg none": (
        lambda: f"{part({'alg': 'none', 'kid': 'p'})}.{part(claims())}.AA",
        "alg must be ES256",
    ),
    "alg none, no signature": (lambda: f"{part({'alg': 'none'})}.{part(claims())}.", "three"),
    "alg None": (lambda: f"{part({'alg': 'None', 'kid': 'p'})}.{part(claims())}.AA", "alg must be"),
    "no alg": (lambda: f"{part({'kid': 'p'})}.{part(claims())}.AA", "alg must be"),
    "public key as HMAC secret": (hmac_with_public_key, "alg must be ES256"),
    "another key's algorithm": (
        lambda: signed_with_header({"alg": "ES256", "kid": "e"}),
        "alg must be",
    ),
    "unknown kid": (lambda: signed_with_header({"alg": "ES256", "kid": "x"}), "unknown key"),
    "no kid among two keys": (lambda: signed_with_header({"alg": "ES256"}), "unknown key"),
    "own key brought along": (
        lambda: signed_by_stranger(jwk=STRANGER.as_dict(private=False)),
        "signature is invalid",
    ),
    "critical extension": (
        lambda: signed_with_header({"alg": "ES256", "kid": "p", "crit": ["b64"], "b64": False}),
        "'crit'",
    ),
    "another's signature": (signed_by_stranger, "signature is invalid"),
    "changed claims": (
        lambda: _swap_claims(good(), claims(scope="submit")),
        "signature is invalid",
    ),
    "claims not JSON": (lambda: signed_payload(b"hello"), "valid JSON object"),
    "claims a list": (lambda: signed_payload(b"[]"), "valid JSON object"),
    "claims not UTF-8": (lambda: signed_payload(b'{"a":"\xff"}'), "valid JSON object"),
    "nested without end": (lambda: signed_payload(b"[" * 2_500), "valid JSON object"),
    "a claim twice": (
        lambda: signed_payload(b'{"exp":1,"exp":99999999999,"sub":"t"}'),
        "valid JSON object",
    ),
    "expired": (lambda: ISSUER.token("read:all", exp=NOW_MS // 1000), "has expired"),
    "no exp": (lambda: ISSUER.token("read:all", exp=None), "has no valid exp"),
    "exp a text": (lambda: ISSUER.token("read:all", exp=str(EXPIRES_S)), "has no valid exp"),
    "exp endless": (
        lambda: signed_payload(json.dumps(claims(exp=float("inf"))).encode()),
        "has no valid exp",
    ),
    "exp true": (lambda: signed_payload(json.dumps(claims(exp=True)).encode()), "has no valid exp"),
    "not yet valid": (lambda: ISSUER.token("read:all", nbf=NOW_MS // 1000 + 31), "not valid yet"),
    "other audience": (lambda: ISSUER.token("read:all", aud="1"), "another audience"),
    "audience a number": (
        lambda: signed_payload(json.dumps(claims(aud=NETWORK.chain)).encode()),
        "aud",
    ),
    "no audience": (lambda: ISSUER.token("read:all", aud=None), "another audience"),
    "no subject": (lambda: ISSUER.token("read:all", sub=None), "sub claim must be"),
    "subject too long": (lambda: ISSUER.token("read:all", sub="s" * 129), "sub claim must be"),
    "scope a list": (
        lambda: signed_payload(json.dumps(claims(scope=["read:all"])).encode()),
        "scope",
    ),
    "participant a text": (
        lambda: signed_payload(json.dumps(claims(participant="two")).encode()),
        "participant",
    ),
    "participant true": (
        lambda: signed_payload(json.dumps(claims(participant=True)).encode()),
        "participant",
    ),
    "participant too large": (
        lambda: signed_payload(json.dumps(claims(participant=2**32)).encode()),
        "participant",
    ),
    "accounts that nobody names": (lambda: ISSUER.token("read:accounts"), "`accounts` must list"),
    "no account": (lambda: ISSUER.token("read:accounts", accounts=[]), "1 to 100 accounts"),
    "an account too many": (
        lambda: ISSUER.token("read:accounts", accounts=["ab" * 20] * 101),
        "1 to 100 accounts",
    ),
    "an account too short": (
        lambda: ISSUER.token("submit read:accounts", accounts=["ab" * 19]),
        "40 hex digits",
    ),
    "accounts a text": (lambda: ISSUER.token("read:accounts", accounts="ab, cd"), "must list"),
    "bound to a certificate": (
        lambda: ISSUER.token("read:all", cnf={"x5t#S256": "x"}),
        "cnf claim",
    ),
}


def _swap_claims(token: str, changed: dict[str, object]) -> str:
    header, _, signature = token.split(".")
    return f"{header}.{part(changed)}.{signature}"


def tokens(cache_max: int = 4, clock: Clock | None = None) -> TokenVerifier:
    return TokenVerifier(load_jwks(ISSUER.jwks()), AUDIENCE, (clock or Clock()).now_ms, cache_max)


@pytest.mark.parametrize("name", sorted(BAD))
def test_a_bad_token_is_refused_for_its_reason(name: str) -> None:
    make, sentence = BAD[name]
    with pytest.raises(Refused) as refused:
        tokens().principal(make())
    assert refused.value.reason is RejectReason.UNAUTHENTICATED
    assert sentence in refused.value.detail


@pytest.fixture(scope="module")
def stage(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stage]:
    with Stage(tmp_path_factory.mktemp("stage")) as stage:
        stage.parts.gate._tokens = tokens(clock=stage.clock)
        yield stage


@pytest.mark.control("PCI 8.3.1", "access requires a valid token or certificate")
@pytest.mark.parametrize("name", sorted(name for name in BAD if name != "a space inside"))
def test_a_bad_token_gets_401_at_the_edge_and_its_bytes_are_not_echoed(
    stage: Stage, name: str
) -> None:
    token = BAD[name][0]()
    reply = stage.edge.call("GET", "/v1/status", token=token)
    assert (reply.status, reply.code) == (401, "UNAUTHENTICATED")
    assert reply.headers["www-authenticate"].startswith("Bearer")
    assert len(token) < 8 or token.encode() not in reply.body


def test_other_schemes_and_no_credentials_get_401(stage: Stage) -> None:
    for headers in ({}, {"Authorization": "Basic dDp0"}, {"Authorization": good()}):
        reply = stage.edge.call("GET", "/v1/status", headers=headers)
        assert (reply.status, reply.code) == (401, "UNAUTHENTICATED")


def test_two_authorization_headers_get_401(stage: Stage) -> None:
    with stage.edge.connect() as bare:
        line = f"Authorization: Bearer {good()}\r\n"
        bare.sendall(f"GET /v1/status HTTP/1.1\r\nHost: x\r\n{line}{line}\r\n".encode())
        assert bare.recv(64).startswith(b"HTTP/1.1 40")


def test_a_wrong_scope_gets_403_and_the_needed_one_is_named(stage: Stage) -> None:
    reply = stage.edge.submit(ISSUER.token("read:all"), stage.settled)
    assert (reply.status, reply.code) == (403, "FORBIDDEN")
    assert "submit" in reply.document["detail"]
    assert 'error="insufficient_scope"' in reply.headers["www-authenticate"]


def test_good_tokens_of_both_algorithms_are_taken() -> None:
    ed = jwt.encode(
        {"alg": "Ed25519", "kid": "e"}, claims(), ISSUER.ed25519, algorithms=["Ed25519"]
    )
    for token in (good(), ed, ISSUER.token("read:all", aud=["x", AUDIENCE])):
        principal = tokens().principal(token)
        assert principal.scopes == frozenset({Scope.READ_ALL})
    assert tokens().principal(ISSUER.token("submit read:own fly", 2)).scopes == frozenset(
        {Scope.SUBMIT, Scope.READ_OWN}
    )


def test_a_token_names_up_to_a_hundred_accounts_and_only_for_the_scope_that_is_about_them() -> None:
    named = [f"{number:040x}" for number in range(100)]
    named[15] = "0x" + named[15].upper()
    found = tokens().principal(ISSUER.token("read:accounts", 2, accounts=named))
    assert found.accounts == {number.to_bytes(20) for number in range(100)}
    other = tokens().principal(ISSUER.token("read:own", 2, accounts="whatever an issuer means"))
    assert other.accounts == frozenset()


def test_a_remembered_token_is_forgotten_when_it_expires() -> None:
    clock = Clock()
    verifier = tokens(clock=clock)
    token = good()
    verifier.principal(token)
    assert verifier.remembered == 1
    clock.ms = EXPIRES_S * 1000 - 1
    verifier.principal(token)
    clock.ms = EXPIRES_S * 1000
    with pytest.raises(Refused, match="expired"):
        verifier.principal(token)
    assert verifier.remembered == 0


def test_the_memory_of_tokens_is_bounded() -> None:
    verifier = tokens(cache_max=4)
    for number in range(4):
        verifier.principal(ISSUER.token("read:all", sub=f"s{number}"))
    assert verifier.remembered == 4
    verifier.principal(ISSUER.token("read:all", sub="one more"))
    assert verifier.remembered == 4


def test_a_refused_token_is_never_remembered() -> None:
    verifier = tokens()
    for make, _ in BAD.values():
        with pytest.raises(Refused):
            verifier.principal(make())
    assert verifier.remembered == 0
