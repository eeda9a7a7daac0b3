"""The certificate of an erasure: what was destroyed, when and after which duty, signed by the books and without a word about who it was.

A file of JSON: `erased`, whose canonical form (keys sorted, no spaces) is signed, the books' certificate, and the signature. The SHA-256 of
the whole file is what the ledger keeps.
"""

import json
from base64 import b64decode, b64encode
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Any, Final

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from cryptography.x509 import load_pem_x509_certificate

from tallystick.network.wire.errors import OperationalError

FORMAT: Final = 1


@dataclass(frozen=True, slots=True)
class Erased:
    """What a certificate says."""

    books: str
    """Their name."""
    network: str
    """Hash of the genesis document, hex."""
    request: str
    """The bank's own number for the request; empty if it gave none."""
    erased_at: str
    """ISO 8601, UTC."""
    keep_years: int
    """The duty to keep, which was over."""
    keys: int
    """How many keys were destroyed."""
    records: dict[str, int]
    """Kind of record → how many were deleted."""
    format: int = FORMAT
    key_ids: Sequence[str] = ()
    """The random ids of the destroyed keys, in hex. `books restore` repeats the erasure by them."""


def signed(erased: Erased, key_pem: bytes, certificate_pem: bytes) -> bytes:
    """The file."""
    said = asdict(erased)
    key: Any = load_pem_private_key(key_pem, None)
    match key:
        case ed25519.Ed25519PrivateKey():
            signature = key.sign(_canonical(said))
        case ec.EllipticCurvePrivateKey():
            signature = key.sign(_canonical(said), ec.ECDSA(SHA256()))
        case rsa.RSAPrivateKey():
            signature = key.sign(_canonical(said), padding.PKCS1v15(), SHA256())
        case _:
            raise OperationalError(
                "the books' TLS key cannot sign: it is neither EC, Ed25519 nor RSA"
            )
    document = {
        "erased": said,
        "certificate": certificate_pem.decode("ascii"),
        "signature": b64encode(signature).decode("ascii"),
    }
    return json.dumps(document, indent=2).encode() + b"\n"


def read(file: bytes) -> Erased:
    """What a certificate says. `OperationalError` unless it was signed by the key of the X.509 certificate in it."""
    try:
        document = json.loads(file)
        said, signature = document["erased"], b64decode(document["signature"])
        key: Any = load_pem_x509_certificate(document["certificate"].encode()).public_key()
        match key:
            case ed25519.Ed25519PublicKey():
                key.verify(signature, _canonical(said))
            case ec.EllipticCurvePublicKey():
                key.verify(signature, _canonical(said), ec.ECDSA(SHA256()))
            case rsa.RSAPublicKey():
                key.verify(signature, _canonical(said), padding.PKCS1v15(), SHA256())
            case _:
                raise InvalidSignature
        return Erased(**said)
    except (InvalidSignature, ValueError, KeyError, TypeError, AttributeError):
        raise OperationalError("this is no certificate of an erasure, or it was changed") from None


def _canonical(said: dict[str, Any]) -> bytes:
    return json.dumps(said, sort_keys=True, separators=(",", ":")).encode()
