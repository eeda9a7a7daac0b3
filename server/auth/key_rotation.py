"""Rotation of a token issuer's key, for issuers whose keys are configured instead of discovered.

The old key signs the new one, and every later token carries these statements in its header. A
server thus follows a rotation when it first sees a new token. A statement changes only keys, never
what the issuer may grant. A replaced key verifies tokens until its `exp`, but cannot rotate again.
"""

import json
import math
from base64 import urlsafe_b64decode, urlsafe_b64encode
from contextlib import suppress
from typing import Final

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from joserfc.jwk import ECKey

from tallystick.server.auth.jwks import parse_published_keys

ROTATIONS_HEADER: Final = "rotations"
ROTATIONS_MAX: Final = 16
"""How many of the latest rotations a token carries. Each adds about 200 bytes."""

_KEY_END, _DEADLINE_END = 33, 41
"""A statement is the new compressed P-256 key, the old key's last second, and a DER signature."""


def sign_rotation(issuer_url: str, old_key: ECKey, new_key: ECKey, valid_until_s: int) -> str:
    """Return the statement that `new_key` replaces `old_key`, whose tokens end at that time."""
    content = _compress(new_key.public_key) + valid_until_s.to_bytes(_DEADLINE_END - _KEY_END)
    signature = old_key.raw_value.sign(_build_message(issuer_url, content), ec.ECDSA(SHA256()))  # type: ignore[union-attr]  # the key is private
    return urlsafe_b64encode(content + signature).decode()


def apply_rotations(jwks: str, issuer_url: str, rotations: object) -> str:
    """Return a key set after the rotations that follow from its current keys, if there are any.

    `rotations` is untrusted. An invalid statement ends the chain.
    """
    if not isinstance(rotations, list) or len(rotations) > ROTATIONS_MAX:
        return jwks
    signers = [
        entry.key.public_key
        for entry in parse_published_keys(jwks.encode()).values()
        if isinstance(entry.key, ECKey) and entry.expires_s == math.inf
    ]
    with suppress(ValueError, TypeError):
        statements = [urlsafe_b64decode(text) for text in rotations]
        points = [_compress(signer) for signer in signers]
        applied = [index for index, data in enumerate(statements) if data[:_KEY_END] in points]
        for statement in statements[max(applied, default=-1) + 1 :]:
            if not any(_is_signed(statement, issuer_url, signer) for signer in signers):
                break
            key = ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), statement[:_KEY_END])
            until_s = int.from_bytes(statement[_KEY_END:_DEADLINE_END])
            replaced = [
                entry | {"exp": min(entry.get("exp", until_s), until_s)}
                for entry in json.loads(jwks)["keys"][-ROTATIONS_MAX:]
            ]
            jwk = ECKey.import_key(key)
            new_entry = {**jwk.as_dict(), "kid": jwk.thumbprint(), "alg": "ES256", "use": "sig"}
            jwks, signers = json.dumps({"keys": [*replaced, new_entry]}), [key]
    return jwks


def _is_signed(statement: bytes, issuer_url: str, key: ec.EllipticCurvePublicKey) -> bool:
    message = _build_message(issuer_url, statement[:_DEADLINE_END])
    try:
        key.verify(statement[_DEADLINE_END:], message, ec.ECDSA(SHA256()))
    except InvalidSignature:
        return False
    return True


def _build_message(issuer_url: str, content: bytes) -> bytes:
    """The null byte cannot occur in the signed part of a token."""
    return b"tallystick/issuer-rotation\0" + content + issuer_url.encode()


def _compress(key: ec.EllipticCurvePublicKey) -> bytes:
    return key.public_bytes(Encoding.X962, PublicFormat.CompressedPoint)
