"""Validates public keys and signatures: secp256k1 for transactions and Ed25519 for votes.

For secp256k1, keys are 33-byte compressed points and signatures are 64-byte r‖s with 0 < r < n and
0 < s ≤ n/2. For Ed25519, keys must be canonical and not of small order, and a signature is valid if
OpenSSL accepts it (RFC 8032, cofactorless, s < L). libsodium is tried first, because it is twice as
fast and slightly stricter.

`verify_spend_signature` is the hottest function in the system. It calls libsecp256k1 directly,
caches parsed keys and is thread-safe. Key ownership, thresholds and private keys are handled
elsewhere.
"""

from functools import lru_cache
from typing import Final

from coincurve._libsecp256k1 import ffi, lib  # type: ignore[import-not-found]  # a C module
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from tallystick.network.wire import bounds

SECP256K1_ORDER: Final = 0xFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFEBAAEDCE6AF48A03BBFD25E8CD0364141
_HALF_ORDER: Final = (SECP256K1_ORDER // 2).to_bytes(32, "big")

_context = lib.secp256k1_context_static
_parse_compact = lib.secp256k1_ecdsa_signature_parse_compact
_verify = lib.secp256k1_ecdsa_verify
_new = ffi.new
_SIGNATURE = ffi.typeof("secp256k1_ecdsa_signature *")
_POINT = ffi.typeof("secp256k1_pubkey *")


_parsed_keys: Final[dict[bytes, object]] = {}
"""A FIFO cache of parsed keys. With thousands of keys, LRU bookkeeping costs more than it saves."""


def _parse_spend_key(key33: bytes) -> object | None:
    """Parse and cache a compressed key, or return None if it is invalid. This takes about 5 µs."""
    if len(key33) != 33:
        return None
    point: object = _new(_POINT)
    if lib.secp256k1_ec_pubkey_parse(_context, point, key33, 33) != 1:
        return None
    if len(_parsed_keys) >= bounds.PARSED_KEYS_MAX:
        for oldest in list(_parsed_keys)[: 1 + bounds.PARSED_KEYS_MAX // 16]:
            _parsed_keys.pop(oldest, None)  # another thread may be evicting the same keys
    _parsed_keys[key33] = point
    return point


def verify_spend_signature(key33: bytes, digest32: bytes, signature64: bytes) -> bool:
    """Return whether `signature64` (r‖s, low s) is a valid signature of `digest32` by `key33`.

    Returns False for malformed input. libsecp256k1 rejects high s and any r or s that is zero or
    out of range. Lengths are checked here, because the C code would read past a short buffer.
    """
    point = _parsed_keys.get(key33) or _parse_spend_key(key33)
    if point is None or len(signature64) != 64 or len(digest32) != 32:
        return False
    signature = _new(_SIGNATURE)
    is_valid: bool = (
        _parse_compact(_context, signature, signature64) == 1
        and _verify(_context, signature, digest32, point) == 1
    )
    return is_valid


def is_low_s(signature64: bytes) -> bool:
    """Return whether s ≤ n/2. Requiring low s prevents third parties from altering a signature."""
    return len(signature64) == 64 and signature64[32:] <= _HALF_ORDER


def normalize_low_s(signature64: bytes) -> bytes:
    """Normalize an ECDSA signature to the low-s form that the ledger requires.

    Cloud key services and many HSMs return either form, and each can be computed from the other.
    Input that is not 64 bytes or has s out of range is returned unchanged.
    """
    s = int.from_bytes(signature64[32:], "big")
    if len(signature64) != 64 or is_low_s(signature64) or s >= SECP256K1_ORDER:
        return signature64
    return signature64[:32] + (SECP256K1_ORDER - s).to_bytes(32, "big")


def is_valid_spend_key(key33: bytes) -> bool:
    """Return whether `key33` is a valid compressed secp256k1 public key."""
    return key33 in _parsed_keys or _parse_spend_key(key33) is not None


_P: Final = 2**255 - 19
_D: Final = -121665 * pow(121666, -1, _P) % _P


def _is_small_order(y: int) -> bool:
    """Return whether the Ed25519 point with this y coordinate has an order that divides 8.

    y = ±1 has order 1 or 2, and y = 0 has order 4. A point of order 8 doubles to y = 0, so x² =
    -y², and the curve equation -x² + y² = 1 + dx²y² becomes dy⁴ + 2y² = 1.
    """
    return y in {0, 1, _P - 1} or (_D * pow(y, 4, _P) + 2 * y * y - 1) % _P == 0


@lru_cache(maxsize=bounds.PARSED_KEYS_MAX)
def _parse_vote_key(key32: bytes) -> Ed25519PublicKey | None:
    if len(key32) != 32:
        return None
    y = int.from_bytes(key32, "little") & (2**255 - 1)
    if y >= _P or _is_small_order(y):
        return None
    x_squared = (y * y - 1) * pow(_D * y * y + 1, -1, _P) % _P
    if pow(x_squared, (_P - 1) // 2, _P) != 1:  # x = 0 implies y = ±1, which was rejected above
        return None
    return Ed25519PublicKey.from_public_bytes(key32)


def is_valid_vote_key(key32: bytes) -> bool:
    """Return whether `key32` is a canonical Ed25519 public key that is not of small order."""
    return _parse_vote_key(key32) is not None


def verify_vote(key32: bytes, message: bytes, signature64: bytes) -> bool:
    """Return whether `signature64` is a valid Ed25519 signature of `message` by `key32`.

    Returns False for malformed input. OpenSSL accepts everything that libsodium accepts, and makes
    the final decision when libsodium rejects. libsodium also rejects an R of small order, which
    only the key holder can produce; without the fallback, validators with different libraries would
    disagree.
    """
    key = _parse_vote_key(key32)
    if key is None or len(signature64) != 64:
        return False
    # Imported here because PyNaCl adds about 20 modules to the start of every command.
    from nacl.bindings import crypto_sign_open
    from nacl.exceptions import BadSignatureError

    try:
        crypto_sign_open(signature64 + message, key32)
    except BadSignatureError:
        return _verify_with_openssl(key, message, signature64)
    return True


def _verify_with_openssl(key: Ed25519PublicKey, message: bytes, signature64: bytes) -> bool:
    try:
        key.verify(signature64, message)
    except InvalidSignature:
        return False
    return True
