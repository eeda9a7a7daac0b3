"""Reads the key set of a token issuer (RFC 7517), from its file or its address.

Decided here: which keys verify tokens, and that the key determines the algorithms, never the token. Keys of other types or for other uses are
passed over; in a file, one that would count and is private, short or broken is an error. Not here: where a key set comes from (`server.http.credential_store`,
`server.auth.oidc_discovery`), and when it is fetched anew (`server.auth.oidc_discovery`).
"""

import json
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, TypeAlias

from joserfc.errors import JoseError
from joserfc.jwk import ECKey, OKPKey, RSAKey

from tallystick.server import bounds

PublicKey: TypeAlias = ECKey | OKPKey | RSAKey

_ALGORITHMS_OF: Final[Mapping[tuple[object, object], tuple[str, ...]]] = {
    ("EC", "P-256"): ("ES256",),
    ("OKP", "Ed25519"): ("Ed25519", "EdDSA"),
    ("RSA", None): ("RS256", "PS256"),
}
"""For each key type (kty, crv) the algorithms that it verifies. The two names of Ed25519 (RFC 8037, RFC 9864) are
one algorithm."""

_PARAMETERS: Final = {"EC": ("crv", "x", "y"), "OKP": ("crv", "x"), "RSA": ("n", "e")}
"""The fields that make the public key; all others in an entry only describe it."""


_NO_SET: Final = f'a key set (JWKS) holds 1 to {bounds.JWKS_KEYS_MAX} keys under "keys"'


@dataclass(frozen=True, slots=True)
class IssuerKey:
    """One public key and the only algorithms that it verifies."""

    algorithms: tuple[str, ...]
    key: PublicKey


class _Foreign(Exception):
    """Raised for a valid key that is not meant for our tokens; the message says why."""


def load_jwks(document: bytes) -> dict[str, IssuerKey]:
    """Return the keys that verify tokens, by kid. Keys of other types or for other uses are ignored, as RFC 7517
    (section 5) asks.

    Raises `ValueError`, which says what is wrong: no key is left, or one that would count is private, too short,
    broken, or has no kid of its own.
    """
    keys = _entries(document)
    if not keys:
        raise ValueError(_NO_SET)
    found: dict[str, IssuerKey] = {}
    passed_over: list[str] = []
    for position, entry in enumerate(keys):
        where = f"key {position}"
        try:
            kid, key = _issuer_key(entry, where)
        except _Foreign as why:
            passed_over.append(f"{where} {why}")
            continue
        if kid in found:
            raise ValueError(f"{where}: the kid {kid!r} appears twice")
        found[kid] = key
    if not found:
        raise ValueError(f"no key in it verifies tokens: {'; '.join(passed_over)}")
    return found


def published_keys(document: bytes) -> dict[str, IssuerKey]:
    """Return the keys of an issuer's own answer that verify tokens, by kid; perhaps none. Whatever else it holds is passed over: an odd new
    key must not keep an old one alive that is withdrawn. Raises `ValueError` if it is no key set."""
    found: dict[str, IssuerKey] = {}
    for position, entry in enumerate(_entries(document)):
        with suppress(_Foreign, ValueError):
            kid, key = _issuer_key(entry, f"key {position}")
            found.setdefault(kid, key)
    return found


def _entries(document: bytes) -> list[object]:
    keys = json_object(document).get("keys")
    if not isinstance(keys, list) or len(keys) > bounds.JWKS_KEYS_MAX:
        raise ValueError(_NO_SET)
    return keys


def _issuer_key(entry: object, where: str) -> tuple[str, IssuerKey]:
    if not isinstance(entry, dict):
        raise ValueError(f"{where}: not an object")
    kind = entry.get("kty")
    if "d" in entry or kind == "oct":
        raise ValueError(f"{where}: is a private key; a node needs the public one only")
    algorithms = _algorithms(entry)
    kid = entry.get("kid")
    if not isinstance(kid, str) or not kid:
        raise ValueError(f"{where}: has no kid")
    try:
        bare = {"kty": kind, **{name: entry[name] for name in _PARAMETERS[str(kind)]}}
        return kid, IssuerKey(algorithms, _public_key(bare))
    except (JoseError, ValueError, KeyError, TypeError) as error:
        raise ValueError(f"{where}: {error}") from None


def _algorithms(entry: Mapping[str, object]) -> tuple[str, ...]:
    """Return the algorithms for which this key may be used. Raises `_Foreign` if there are none."""
    kind, curve = entry.get("kty"), entry.get("crv")
    algorithms = _ALGORITHMS_OF.get((str(kind), None if kind == "RSA" else str(curve)))
    if algorithms is None:
        raise _Foreign(f"is of the type {kind} {curve or ''}".rstrip())
    if entry.get("use", "sig") != "sig":
        raise _Foreign("is not for signatures")
    operations = entry.get("key_ops", ["verify"])
    if not isinstance(operations, list) or "verify" not in operations:
        raise _Foreign("has key_ops without verify")
    named = entry.get("alg")
    if named is None or (kind == "OKP" and named in algorithms):
        return algorithms
    if named not in algorithms:
        raise _Foreign(f"is for {named}")
    return (str(named),)


def _public_key(bare: dict[str, object]) -> PublicKey:
    match bare["kty"]:
        case "EC":
            ec = ECKey.import_key(bare)  # type: ignore[arg-type]  # a document, not its TypedDict
            _ = ec.public_key  # joserfc decodes lazily: a point off the curve shows here
            return ec
        case "OKP":
            okp = OKPKey.import_key(bare)  # type: ignore[arg-type]  # a document, not its TypedDict
            _ = okp.public_key
            return okp
    rsa = RSAKey.import_key(bare)  # type: ignore[arg-type]  # a document, not its TypedDict
    bits = rsa.public_key.key_size
    if not bounds.RSA_BITS_MIN <= bits <= bounds.RSA_BITS_MAX:
        raise ValueError(
            f"an RSA key has {bounds.RSA_BITS_MIN} to {bounds.RSA_BITS_MAX} bits, not {bits}"
        )
    return rsa


def json_object(data: bytes) -> dict[str, object]:
    """Return a JSON object. Raises `ValueError` if it is none, or if a name appears twice."""
    try:
        value = json.loads(data, object_pairs_hook=_distinct)
    except RecursionError:
        raise ValueError("nested too deeply") from None
    if not isinstance(value, dict):
        raise ValueError("not a JSON object")
    return value


def _distinct(pairs: list[tuple[str, object]]) -> dict[str, object]:
    found = dict(pairs)
    if len(found) != len(pairs):
        raise ValueError("a name appears twice")
    return found
