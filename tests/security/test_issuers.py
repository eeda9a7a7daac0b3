"""Keys and tokens from common identity providers are accepted, and the key alone determines the
allowed algorithms.

Malformed signatures are derived from a valid one, so the expected results do not depend on a
library.
"""

import hashlib
import hmac
import json
from base64 import urlsafe_b64encode
from collections.abc import Callable

import pytest
from joserfc.jwk import ECKey, OKPKey, RSAKey
from joserfc.jws import JWSRegistry

from tallystick.network.wire.errors import Refused
from tallystick.server.auth.jwks import load_jwks
from tallystick.server.auth.tokens import TokenVerifier, verified_payload
from tests.security.stage import EXPIRES_S, NOW_MS

EC, OKP, RSA = (
    ECKey.generate_key("P-256"),
    OKPKey.generate_key("Ed25519"),
    RSAKey.generate_key(2_048),
)
KEY_OF = {"ES256": EC, "Ed25519": OKP, "EdDSA": OKP, "RS256": RSA, "PS256": RSA}
P256_ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551


def public(key: ECKey | OKPKey | RSAKey, **members: object) -> dict[str, object]:
    entry = key.as_dict(private=False) | members
    return {name: value for name, value in entry.items() if value is not None}


ENTRIES = [public(EC, kid="EC"), public(OKP, kid="OKP"), public(RSA, kid="RSA")]


def jwks(*entries: object) -> bytes:
    return json.dumps({"keys": entries}).encode()


def part(data: bytes) -> str:
    return urlsafe_b64encode(data).rstrip(b"=").decode()


def message(header: dict[str, object], **claims: object) -> str:
    payload = {"sub": "t", "aud": "7", "exp": EXPIRES_S, "scope": "submit"} | claims
    return f"{part(json.dumps(header).encode())}.{part(json.dumps(payload).encode())}"


def sign(text: str, algorithm: str) -> bytes:
    signer = JWSRegistry.algorithms["Ed25519" if algorithm == "EdDSA" else algorithm]
    return signer.sign(text.encode(), KEY_OF[algorithm])


def token(algorithm: str, more: dict[str, object] | None = None, **claims: object) -> str:
    header = {"alg": algorithm, "kid": str(KEY_OF[algorithm].key_type)} | (more or {})
    text = message(header, **claims)
    return f"{text}.{part(sign(text, algorithm))}"


def subject(bearer: str, *entries: object) -> str:
    """Verify a token and return the name of its principal."""
    return (
        TokenVerifier(load_jwks(jwks(*(entries or ENTRIES))), "7", lambda: NOW_MS)
        .principal(bearer)
        .name
    )


# Accepted tokens and keys


@pytest.mark.parametrize("algorithm", KEY_OF)
def test_tokens_of_every_usual_algorithm_are_taken(algorithm: str) -> None:
    assert subject(token(algorithm)) == "token:t"


def test_what_else_a_header_says_does_no_harm() -> None:
    more: dict[str, object] = {
        "x5t": "abc",
        "x5c": ["A" * 1_000],
        "jku": "https://issuer.invalid/keys",
        "nonce": 1,
        "typ": "at+jwt",
    }
    assert subject(token("RS256", more)) == "token:t"


def test_times_may_have_fractions() -> None:
    assert subject(token("ES256", exp=EXPIRES_S + 0.5, nbf=NOW_MS / 1000 - 0.25)) == "token:t"
    with pytest.raises(Refused, match="expired"):
        subject(token("ES256", exp=NOW_MS / 1000 - 0.25))


def test_foreign_keys_in_a_set_are_passed_over() -> None:
    """Keycloak, Entra ID and others also publish encryption keys, other curves and newer key
    types.
    """
    foreign = [
        public(RSAKey.generate_key(2_048), kid="enc", use="enc", alg="RSA-OAEP"),
        public(ECKey.generate_key("P-384"), kid="p384"),
        public(RSA, kid="rs512", alg="RS512"),
        public(EC, kid="wrap", key_ops=["deriveKey"]),
        {"kty": "AKP", "alg": "ML-DSA-65", "pub": "AAAA", "kid": "later"},
        {"kty": "OKP", "crv": "X25519", "x": "AAAA"},
    ]
    assert set(load_jwks(jwks(*foreign, *ENTRIES))) == {"EC", "OKP", "RSA"}


# The key determines the algorithm


def test_no_key_verifies_another_algorithm_than_its_own() -> None:
    for algorithm, key in KEY_OF.items():
        for named in (*KEY_OF, "HS256", "RS512", "ES384", "none", "None", ""):
            if KEY_OF.get(named) is key:
                continue
            text = message({"alg": named, "kid": str(key.key_type)})
            with pytest.raises(Refused, match="alg must be"):
                subject(f"{text}.{part(sign(text, algorithm))}")


def test_a_key_that_names_its_algorithm_takes_that_alone() -> None:
    only = public(RSA, kid="RSA", alg="PS256")
    assert subject(token("PS256"), only) == "token:t"
    with pytest.raises(Refused, match="alg must be PS256"):
        subject(token("RS256"), only)


def test_a_signature_of_the_other_rsa_scheme_is_none() -> None:
    for named, made in (("RS256", "PS256"), ("PS256", "RS256")):
        text = message({"alg": named, "kid": "RSA"})
        with pytest.raises(Refused, match="signature is invalid"):
            subject(f"{text}.{part(sign(text, made))}")


def test_a_public_key_is_no_secret_of_an_hmac() -> None:
    for key in (EC, RSA):
        text = message({"alg": "HS256", "kid": str(key.key_type)})
        mac = hmac.digest(key.as_pem(private=False), text.encode(), hashlib.sha256)
        with pytest.raises(Refused, match="alg must be"):
            subject(f"{text}.{part(mac)}")


# Malformed signatures


def number(value: int) -> bytes:
    return value.to_bytes(32, "big")


def der(signature: bytes) -> bytes:
    from cryptography.hazmat.primitives.asymmetric.utils import encode_dss_signature

    return encode_dss_signature(
        int.from_bytes(signature[:32], "big"), int.from_bytes(signature[32:], "big")
    )


ODD: dict[str, Callable[[bytes], bytes]] = {
    "empty but for a byte": lambda s: b"\x00",
    "one byte short": lambda s: s[:-1],
    "one byte long": lambda s: s + b"\x00",
    "a zero before it": lambda s: b"\x00" + s,
    "one bit changed": lambda s: s[:-1] + bytes([s[-1] ^ 1]),
    "halves exchanged": lambda s: s[len(s) // 2 :] + s[: len(s) // 2],
    "all zeros": lambda s: bytes(len(s)),
    "all ones": lambda s: b"\xff" * len(s),
}
ODD_ES256: dict[str, Callable[[bytes], bytes]] = {
    "in DER": der,
    "r is 0": lambda s: number(0) + s[32:],
    "s is 0": lambda s: s[:32] + number(0),
    "r is the order": lambda s: number(P256_ORDER) + s[32:],
    "s is the order": lambda s: s[:32] + number(P256_ORDER),
    "both are the order": lambda s: number(P256_ORDER) * 2,
}


@pytest.mark.parametrize("algorithm", KEY_OF)
def test_odd_signatures_are_refused(algorithm: str) -> None:
    text = message({"alg": algorithm, "kid": str(KEY_OF[algorithm].key_type)})
    genuine = sign(text, algorithm)
    keys = load_jwks(jwks(*ENTRIES))
    assert verified_payload(f"{text}.{part(genuine)}", keys)
    for change in (ODD | (ODD_ES256 if algorithm == "ES256" else {})).values():
        with pytest.raises(Refused, match="signature is invalid"):
            verified_payload(f"{text}.{part(change(genuine))}", keys)


# Refused key sets


@pytest.mark.parametrize(
    ("keys", "sentence"),
    [
        ([], "1 to 64 keys"),
        ([public(EC, kid=None)], "has no kid"),
        ([public(EC, kid="a"), public(RSA, kid="a")], "appears twice"),
        ([public(EC, kid="a", d="AAAA")], "private key"),
        ([{"kty": "oct", "k": "AAAA", "kid": "s"}], "private key"),
        ([public(EC, kid="a", y=EC.as_dict()["x"])], "key 0"),
        ([public(EC, kid="a", x=None)], "key 0"),
        (
            [public(EC, kid="a", alg="ES384")],
            "no key that can verify tokens: key 0 uses the unsupported algorithm ES384",
        ),
        ([public(EC, kid="a", use="enc")], "not a signing key"),
        ([public(EC, kid="a", key_ops="verify")], "key_ops"),
        ([{}], "no key that can verify"),
        (["p"], "must be a JSON object"),
        ([public(EC, kid=f"k{n}") for n in range(65)], "1 to 64 keys"),
    ],
)
def test_an_unfit_key_file_is_refused_by_name(keys: list[object], sentence: str) -> None:
    with pytest.raises(ValueError, match=sentence):
        load_jwks(jwks(*keys))


def test_sixty_four_keys_are_taken() -> None:
    assert len(load_jwks(jwks(*(public(EC, kid=f"k{n}") for n in range(64))))) == 64


def test_an_rsa_key_has_a_least_size() -> None:
    """A 2,047-bit modulus is just below the minimum. The tests above use keys of exactly the
    minimum size.
    """
    short = part((2**2_046 + 1).to_bytes(256, "big").lstrip(b"\x00"))
    with pytest.raises(ValueError, match="2048 to 8192 bits, not 2047"):
        load_jwks(jwks({"kty": "RSA", "kid": "r", "n": short, "e": "AQAB"}))
