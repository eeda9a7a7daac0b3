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
from tallystick.server.auth.tokens import TokenVerifier, verify_jws
from tests.security.api_harness import EXPIRES_S, NOW_MS

EC, OKP, RSA = (
    ECKey.generate_key("P-256"),
    OKPKey.generate_key("Ed25519"),
    RSAKey.generate_key(2_048),
)
KEY_BY_ALGORITHM = {"ES256": EC, "Ed25519": OKP, "EdDSA": OKP, "RS256": RSA, "PS256": RSA}
P256_ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551


def make_public_jwk(key: ECKey | OKPKey | RSAKey, **fields: object) -> dict[str, object]:
    entry = key.as_dict(private=False) | fields
    return {name: value for name, value in entry.items() if value is not None}


JWKS_ENTRIES = [
    make_public_jwk(EC, kid="EC"),
    make_public_jwk(OKP, kid="OKP"),
    make_public_jwk(RSA, kid="RSA"),
]


def encode_jwks(*entries: object) -> bytes:
    return json.dumps({"keys": entries}).encode()


def encode_base64url(data: bytes) -> str:
    return urlsafe_b64encode(data).rstrip(b"=").decode()


def build_signing_input(header: dict[str, object], **claims: object) -> str:
    payload = {"sub": "t", "aud": "7", "exp": EXPIRES_S, "scope": "submit"} | claims
    return f"{encode_base64url(json.dumps(header).encode())}.{encode_base64url(json.dumps(payload).encode())}"


def sign(text: str, algorithm: str) -> bytes:
    signer = JWSRegistry.algorithms["Ed25519" if algorithm == "EdDSA" else algorithm]
    return signer.sign(text.encode(), KEY_BY_ALGORITHM[algorithm])


def make_token(algorithm: str, more: dict[str, object] | None = None, **claims: object) -> str:
    header = {"alg": algorithm, "kid": str(KEY_BY_ALGORITHM[algorithm].key_type)} | (more or {})
    signing_input = build_signing_input(header, **claims)
    return f"{signing_input}.{encode_base64url(sign(signing_input, algorithm))}"


def verify_and_get_name(bearer: str, *entries: object) -> str:
    """Verify a token and return the name of its principal."""
    return (
        TokenVerifier(load_jwks(encode_jwks(*(entries or JWKS_ENTRIES))), "7", lambda: NOW_MS)
        .authenticate(bearer)
        .name
    )


# Accepted tokens and keys


@pytest.mark.parametrize("algorithm", KEY_BY_ALGORITHM)
def test_tokens_of_common_algorithms_are_accepted(algorithm: str) -> None:
    assert verify_and_get_name(make_token(algorithm)) == "token:t"


def test_extra_header_fields_are_ignored() -> None:
    extra_headers: dict[str, object] = {
        "x5t": "abc",
        "x5c": ["A" * 1_000],
        "jku": "https://issuer.invalid/keys",
        "nonce": 1,
        "typ": "at+jwt",
    }
    assert verify_and_get_name(make_token("RS256", extra_headers)) == "token:t"


def test_time_claims_may_be_fractional() -> None:
    assert (
        verify_and_get_name(make_token("ES256", exp=EXPIRES_S + 0.5, nbf=NOW_MS / 1000 - 0.25))
        == "token:t"
    )
    with pytest.raises(Refused, match="expired"):
        verify_and_get_name(make_token("ES256", exp=NOW_MS / 1000 - 0.25))


def test_unsupported_keys_in_jwks_are_skipped() -> None:
    """Keycloak, Entra ID and others also publish encryption keys, other curves and newer key
    types.
    """
    unsupported = [
        make_public_jwk(RSAKey.generate_key(2_048), kid="enc", use="enc", alg="RSA-OAEP"),
        make_public_jwk(ECKey.generate_key("P-384"), kid="p384"),
        make_public_jwk(RSA, kid="rs512", alg="RS512"),
        make_public_jwk(EC, kid="wrap", key_ops=["deriveKey"]),
        {"kty": "AKP", "alg": "ML-DSA-65", "pub": "AAAA", "kid": "later"},
        {"kty": "OKP", "crv": "X25519", "x": "AAAA"},
    ]
    assert set(load_jwks(encode_jwks(*unsupported, *JWKS_ENTRIES))) == {"EC", "OKP", "RSA"}


# The key determines the algorithm


def test_key_rejects_other_algorithms() -> None:
    for algorithm, key in KEY_BY_ALGORITHM.items():
        for claimed_algorithm in (*KEY_BY_ALGORITHM, "HS256", "RS512", "ES384", "none", "None", ""):
            if KEY_BY_ALGORITHM.get(claimed_algorithm) is key:
                continue
            signing_input = build_signing_input(
                {"alg": claimed_algorithm, "kid": str(key.key_type)}
            )
            with pytest.raises(Refused, match="alg must be"):
                verify_and_get_name(
                    f"{signing_input}.{encode_base64url(sign(signing_input, algorithm))}"
                )


def test_key_with_alg_accepts_only_that_algorithm() -> None:
    ps256_key = make_public_jwk(RSA, kid="RSA", alg="PS256")
    assert verify_and_get_name(make_token("PS256"), ps256_key) == "token:t"
    with pytest.raises(Refused, match="alg must be PS256"):
        verify_and_get_name(make_token("RS256"), ps256_key)


def test_signature_of_other_rsa_scheme_is_invalid() -> None:
    for claimed_algorithm, actual_algorithm in (("RS256", "PS256"), ("PS256", "RS256")):
        signing_input = build_signing_input({"alg": claimed_algorithm, "kid": "RSA"})
        with pytest.raises(Refused, match="signature is invalid"):
            verify_and_get_name(
                f"{signing_input}.{encode_base64url(sign(signing_input, actual_algorithm))}"
            )


def test_public_key_is_not_accepted_as_hmac_secret() -> None:
    for key in (EC, RSA):
        signing_input = build_signing_input({"alg": "HS256", "kid": str(key.key_type)})
        mac = hmac.digest(key.as_pem(private=False), signing_input.encode(), hashlib.sha256)
        with pytest.raises(Refused, match="alg must be"):
            verify_and_get_name(f"{signing_input}.{encode_base64url(mac)}")


# Malformed signatures


def encode_scalar(value: int) -> bytes:
    return value.to_bytes(32, "big")


def to_der(signature: bytes) -> bytes:
    from cryptography.hazmat.primitives.asymmetric.utils import encode_dss_signature

    return encode_dss_signature(
        int.from_bytes(signature[:32], "big"), int.from_bytes(signature[32:], "big")
    )


SIGNATURE_CORRUPTIONS: dict[str, Callable[[bytes], bytes]] = {
    "empty but for a byte": lambda s: b"\x00",
    "one byte short": lambda s: s[:-1],
    "one byte long": lambda s: s + b"\x00",
    "a zero before it": lambda s: b"\x00" + s,
    "one bit changed": lambda s: s[:-1] + bytes([s[-1] ^ 1]),
    "halves exchanged": lambda s: s[len(s) // 2 :] + s[: len(s) // 2],
    "all zeros": lambda s: bytes(len(s)),
    "all ones": lambda s: b"\xff" * len(s),
}
ES256_CORRUPTIONS: dict[str, Callable[[bytes], bytes]] = {
    "in DER": to_der,
    "r is 0": lambda s: encode_scalar(0) + s[32:],
    "s is 0": lambda s: s[:32] + encode_scalar(0),
    "r is the order": lambda s: encode_scalar(P256_ORDER) + s[32:],
    "s is the order": lambda s: s[:32] + encode_scalar(P256_ORDER),
    "both are the order": lambda s: encode_scalar(P256_ORDER) * 2,
}


@pytest.mark.parametrize("algorithm", KEY_BY_ALGORITHM)
def test_malformed_signatures_are_refused(algorithm: str) -> None:
    signing_input = build_signing_input(
        {"alg": algorithm, "kid": str(KEY_BY_ALGORITHM[algorithm].key_type)}
    )
    signature = sign(signing_input, algorithm)
    keys = load_jwks(encode_jwks(*JWKS_ENTRIES))
    assert verify_jws(f"{signing_input}.{encode_base64url(signature)}", keys)
    for corrupt in (
        SIGNATURE_CORRUPTIONS | (ES256_CORRUPTIONS if algorithm == "ES256" else {})
    ).values():
        with pytest.raises(Refused, match="signature is invalid"):
            verify_jws(f"{signing_input}.{encode_base64url(corrupt(signature))}", keys)


# Refused key sets


@pytest.mark.parametrize(
    ("keys", "sentence"),
    [
        ([], "1 to 64 keys"),
        ([make_public_jwk(EC, kid=None)], "has no kid"),
        ([make_public_jwk(EC, kid="a"), make_public_jwk(RSA, kid="a")], "appears twice"),
        ([make_public_jwk(EC, kid="a", d="AAAA")], "private key"),
        ([{"kty": "oct", "k": "AAAA", "kid": "s"}], "private key"),
        ([make_public_jwk(EC, kid="a", y=EC.as_dict()["x"])], "key 0"),
        ([make_public_jwk(EC, kid="a", x=None)], "key 0"),
        (
            [make_public_jwk(EC, kid="a", alg="ES384")],
            "no key that can verify tokens: key 0 uses the unsupported algorithm ES384",
        ),
        ([make_public_jwk(EC, kid="a", use="enc")], "not a signing key"),
        ([make_public_jwk(EC, kid="a", key_ops="verify")], "key_ops"),
        ([{}], "no key that can verify"),
        (["p"], "must be a JSON object"),
        ([make_public_jwk(EC, kid=f"k{n}") for n in range(65)], "1 to 64 keys"),
    ],
)
def test_invalid_jwks_gives_specific_error(keys: list[object], sentence: str) -> None:
    with pytest.raises(ValueError, match=sentence):
        load_jwks(encode_jwks(*keys))


def test_jwks_with_64_keys_is_accepted() -> None:
    assert (
        len(load_jwks(encode_jwks(*(make_public_jwk(EC, kid=f"k{index}") for index in range(64)))))
        == 64
    )


def test_rsa_key_below_minimum_size_is_refused() -> None:
    """A 2,047-bit modulus is just below the minimum. The tests above use keys of exactly the
    minimum size.
    """
    modulus = encode_base64url((2**2_046 + 1).to_bytes(256, "big").lstrip(b"\x00"))
    with pytest.raises(ValueError, match="2048 to 8192 bits, not 2047"):
        load_jwks(encode_jwks({"kty": "RSA", "kid": "r", "n": modulus, "e": "AQAB"}))
