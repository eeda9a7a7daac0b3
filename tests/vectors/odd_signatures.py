"""Edge-case signatures derived from the curve equations: SEC 1 for secp256k1 and RFC 8032 for
Ed25519.

Each case's expected result follows from its construction, not from a verifier. The arithmetic is
simple and slow, and shares no code with the libraries under test.
"""

import hashlib
from collections.abc import Iterator
from typing import NamedTuple

from coincurve import PrivateKey
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, utils


class SignatureCase(NamedTuple):
    """One signature verification case. For secp256k1, `message` is the 32-byte digest."""

    what: str
    key: bytes
    message: bytes
    signature: bytes
    is_valid: bool


Point = tuple[int, int]

# secp256k1: y² = x³ + 7

PRIME = 2**256 - 2**32 - 977
ORDER = 0xFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFEBAAEDCE6AF48A03BBFD25E8CD0364141
G = (
    0x79BE667EF9DCBBAC55A06295CE870B07029BFCDB2DCE28D959F2815B16F81798,
    0x483ADA7726A3C4655DA4FBFC0E1108A8FD17B448A68554199C47D08FFB10D4B8,
)


def add_points(first: Point | None, second: Point | None) -> Point | None:
    """Add two points on secp256k1. None is the point at infinity."""
    if first is None or second is None:
        return first or second
    if first[0] == second[0]:
        if (first[1] + second[1]) % PRIME == 0:
            return None
        slope = 3 * first[0] ** 2 * pow(2 * first[1], -1, PRIME)
    else:
        slope = (second[1] - first[1]) * pow(second[0] - first[0], -1, PRIME)
    x = (slope * slope - first[0] - second[0]) % PRIME
    return x, (slope * (first[0] - x) - first[1]) % PRIME


def multiply_point(scalar: int, point: Point | None) -> Point | None:
    total = None
    for bit in f"{scalar % ORDER:b}":
        total = add_points(total, total)
        if bit == "1":
            total = add_points(total, point)
    return total


def first_point_from(x: int) -> Point:
    """Return the curve point with the smallest x coordinate at or above `x`."""
    while pow(x**3 + 7, (PRIME - 1) // 2, PRIME) != 1:
        x += 1
    return x, pow(x**3 + 7, (PRIME + 1) // 4, PRIME)


def compress_point(point: Point | None) -> bytes:
    assert point is not None
    return bytes([2 + point[1] % 2]) + point[0].to_bytes(32, "big")


def encode_rs(r: int, s: int) -> bytes:
    return r.to_bytes(32, "big") + s.to_bytes(32, "big")


def encode_der(r: int, s: int) -> bytes:
    parts = b"".join(
        b"\x02" + bytes([len(raw)]) + raw
        for raw in (value.to_bytes(value.bit_length() // 8 + 1, "big") for value in (r, s))
    )
    return b"\x30" + bytes([len(parts)]) + parts


def recover_public_key(point: Point, s: int, z: int) -> Point | None:
    """Return the public key r⁻¹(sR − zG), under which x(point)‖s is a valid signature of z. Its
    private key is unknown.
    """
    inverse = pow(point[0], -1, ORDER)
    return multiply_point(inverse, add_points(multiply_point(s, point), multiply_point(-z, G)))


def spend_edge_cases() -> Iterator[SignatureCase]:
    """Yield cases for `verify_spend_signature`: r and s at their limits with malleated variants,
    then other encodings and algorithms.
    """
    points = {
        "r is tiny": first_point_from(1),
        "R's x is above the order, so r has wrapped": first_point_from(ORDER + 1),
        "r is just below the order": first_point_from(ORDER - 40),
    }
    digests = [0, 1, ORDER - 1, ORDER, ORDER + 1, 2**256 - 1, int.from_bytes(b"\xa5" * 32, "big")]
    for name, point in points.items():
        r = point[0] % ORDER
        for s in (1, 2, ORDER // 2):
            for z in digests:
                label, digest = f"{name}, s = {s}, digest {z:x}", z.to_bytes(32, "big")
                key = compress_point(recover_public_key(point, s, z))
                yield SignatureCase(label, key, digest, encode_rs(r, s), True)
                yield SignatureCase(f"high s: {label}", key, digest, encode_rs(r, ORDER - s), False)
            if s + ORDER < 2**256:
                yield SignatureCase(
                    f"s and the order: {label}", key, digest, encode_rs(r, s + ORDER), False
                )
            if r != s:
                yield SignatureCase(
                    f"r and s exchanged: {label}", key, digest, encode_rs(s, r), False
                )
            if r + ORDER < 2**256:
                yield SignatureCase(
                    f"r and the order: {label}", key, digest, encode_rs(r + ORDER, s), False
                )
            for invalid in (0, ORDER, PRIME, 2**256 - 1):
                yield SignatureCase(
                    f"r = {invalid:x}: {label}", key, digest, encode_rs(invalid, s), False
                )
                yield SignatureCase(
                    f"s = {invalid:x}: {label}", key, digest, encode_rs(r, invalid), False
                )
    yield from _coinciding_term_cases()
    yield from _spend_encoding_cases()
    yield from _foreign_spend_cases()


def _coinciding_term_cases() -> Iterator[SignatureCase]:
    """Yield cases in which the terms of u₁G + u₂Q are equal or cancel each other."""
    secret, nonce = 0xC0FFEE, 0xBEEF
    key, point = compress_point(multiply_point(secret, G)), multiply_point(nonce, G)
    assert point is not None
    r = point[0] % ORDER
    z = r * secret % ORDER
    s = 2 * z * pow(nonce, -1, ORDER) % ORDER
    yield SignatureCase(
        "a doubling", key, z.to_bytes(32, "big"), encode_rs(r, min(s, ORDER - s)), True
    )
    yield SignatureCase(
        "infinity", key, (ORDER - z).to_bytes(32, "big"), encode_rs(r, min(s, ORDER - s)), False
    )


def _spend_encoding_cases() -> Iterator[SignatureCase]:
    point, s, z = first_point_from(2**206), ORDER // 2 - 1, 7
    key_point, digest = recover_public_key(point, s, z), z.to_bytes(32, "big")
    assert key_point is not None
    key, valid_signature = compress_point(key_point), encode_rs(point[0], s)
    yield SignatureCase("r of 26 bytes", key, digest, valid_signature, True)
    as_der = encode_der(point[0], s)
    assert len(as_der) == 64, "the one length at which DER could pass for r‖s"
    yield SignatureCase("DER of 64 bytes", key, digest, as_der, False)
    yield SignatureCase(
        "little-endian", key, digest, valid_signature[31::-1] + valid_signature[:31:-1], False
    )
    for size in (0, 1, 32, 63):
        yield SignatureCase(f"{size} bytes", key, digest, valid_signature[:size], False)
    for suffix in (b"\0", b"\1", b"\x1b", bytes(64)):
        yield SignatureCase(
            f"{len(suffix)} bytes too many", key, digest, valid_signature + suffix, False
        )
    x, y = key[1:], key_point[1].to_bytes(32, "big")
    for name, other_key in {
        "uncompressed": b"\4" + x + y,
        "hybrid": bytes([6 + y[-1] % 2]) + x + y,
        "without a prefix": x,
        "x and y alone": x + y,
        "the other sign": bytes([5 - key[0]]) + x,
        "x above the prime": b"\2" + (PRIME + first_point_from(1)[0]).to_bytes(32, "big"),
        "no key": b"",
    }.items():
        yield SignatureCase(f"key: {name}", other_key, digest, valid_signature, False)
    for size in (0, 31, 33, 64):
        yield SignatureCase(
            f"a digest of {size} bytes", key, digest.ljust(64, b"\0")[:size], valid_signature, False
        )


def _foreign_spend_cases() -> Iterator[SignatureCase]:
    """Yield signatures of the same message with the same secret, made with other algorithms."""
    raw, message = bytes(range(1, 33)), b"pay 12.50 USD"
    secret, digest = PrivateKey(raw), hashlib.sha256(message).digest()
    key = secret.public_key.format()

    def sign_ecdsa(hashed: bytes) -> bytes:
        return secret.sign_recoverable(hashed, hasher=None)[:64]

    yield SignatureCase("ECDSA over SHA-256", key, digest, sign_ecdsa(digest), True)
    for name in ("sha512", "sha3_256", "blake2s"):
        other_digest = hashlib.new(name, message).digest()[:32]
        yield SignatureCase(f"ECDSA over {name}", key, digest, sign_ecdsa(other_digest), False)
    yield SignatureCase(
        "hashed twice", key, digest, sign_ecdsa(hashlib.sha256(digest).digest()), False
    )
    yield SignatureCase("BIP 340", key, digest, secret.sign_schnorr(digest), False)
    p256 = ec.derive_private_key(int.from_bytes(raw, "big"), ec.SECP256R1())
    prehashed = ec.ECDSA(utils.Prehashed(hashes.SHA256()))
    r, s = utils.decode_dss_signature(p256.sign(digest, prehashed))  # s is not normalized
    yield SignatureCase("P-256", key, digest, encode_rs(r, s), False)
    ed25519_key = ed25519.Ed25519PrivateKey.from_private_bytes(raw)
    yield SignatureCase("Ed25519", key, digest, ed25519_key.sign(digest), False)


# Ed25519: −x² + y² = 1 + dx²y²

FIELD = 2**255 - 19
D = -121665 * pow(121666, -1, FIELD) % FIELD
LARGE_ORDER = 2**252 + 27742317777372353535851937790883648493
"""L, the order of the base point."""


def edwards_add(first: Point, second: Point) -> Point:
    product = D * first[0] * second[0] * first[1] * second[1]
    x = (first[0] * second[1] + first[1] * second[0]) * pow(1 + product, -1, FIELD)
    y = (first[1] * second[1] + first[0] * second[0]) * pow(1 - product, -1, FIELD)
    return x % FIELD, y % FIELD


def edwards_multiply(scalar: int, point: Point) -> Point:
    total = (0, 1)
    for bit in f"{scalar:b}":
        total = edwards_add(total, total)
        if bit == "1":
            total = edwards_add(total, point)
    return total


def edwards_point(y: int) -> Point | None:
    """Return the point with this y and an even x, or None if there is none."""
    squared = (y * y - 1) * pow(D * y * y + 1, -1, FIELD) % FIELD
    x = pow(squared, (FIELD + 3) // 8, FIELD)
    if (x * x - squared) % FIELD:
        x = x * pow(2, (FIELD - 1) // 4, FIELD) % FIELD
    if (x * x - squared) % FIELD:
        return None
    return (FIELD - x if x % 2 else x), y


BASE = edwards_point(4 * pow(5, -1, FIELD) % FIELD) or (0, 1)


def encode_edwards_point(point: Point) -> bytes:
    return (point[1] | (point[0] % 2) << 255).to_bytes(32, "little")


def small_order_points() -> list[Point]:
    """Return the eight points whose order divides 8. Multiplying any curve point by L gives one of
    them.
    """
    for y in range(2, 100):
        point = edwards_point(y)
        if point is not None:
            generator = edwards_multiply(LARGE_ORDER, point)
            if edwards_multiply(4, generator) != (0, 1):
                return [edwards_multiply(number, generator) for number in range(8)]
    raise AssertionError("no point has a part of order 8")


def challenge(r: bytes, key: bytes, message: bytes, before: bytes = b"") -> int:
    digest = hashlib.sha512(before + r + key + message).digest()
    return int.from_bytes(digest, "little") % LARGE_ORDER


SECRET, NONCE = 0x7A11, 0x571C
MESSAGE = b"prepare height 7"


def sign_ed25519(
    key: bytes, message: bytes, r: bytes, nonce: int = NONCE, before: bytes = b""
) -> bytes:
    """Return the signature R‖s for the given encoding of R, with the matching s."""
    s = (nonce + challenge(r, key, message, before) * SECRET) % LARGE_ORDER
    return r + s.to_bytes(32, "little")


def vote_edge_cases() -> Iterator[SignatureCase]:
    """Yield cases for `verify_vote`: s at its limit, small-order points in the key and R, other
    encodings and other algorithms.
    """
    point, nonce = edwards_multiply(SECRET, BASE), edwards_multiply(NONCE, BASE)
    key, r = encode_edwards_point(point), encode_edwards_point(nonce)
    for size in (0, 1, 32, 63, 64, 127, 128, 1000):
        message = b"m" * size
        valid_signature = sign_ed25519(key, message, r)
        yield SignatureCase(f"a message of {size} bytes", key, message, valid_signature, True)
        yield SignatureCase(
            f"one byte more than {size}", key, message + b"\0", valid_signature, False
        )
    valid_signature = sign_ed25519(key, MESSAGE, r)
    s = int.from_bytes(valid_signature[32:], "little")
    for multiple in range(1, 16):
        unreduced_s = (s + multiple * LARGE_ORDER).to_bytes(32, "little")
        yield SignatureCase(
            f"s and {multiple} times the order", key, MESSAGE, r + unreduced_s, False
        )
    for label, signature in {
        "s negated": r + (LARGE_ORDER - s).to_bytes(32, "little"),
        "s = 0": r + bytes(32),
        "s = L": r + LARGE_ORDER.to_bytes(32, "little"),
        "s of ones": r + b"\xff" * 32,
        "R negated": r[:31] + bytes([r[31] ^ 0x80]) + valid_signature[32:],
        "R and s exchanged": valid_signature[32:] + r,
        "big-endian": valid_signature[31::-1] + valid_signature[:31:-1],
        "nothing but zeros": bytes(64),
        "too short": valid_signature[:63],
        "too long": valid_signature + b"\0",
        "empty": b"",
    }.items():
        yield SignatureCase(label, key, MESSAGE, signature, False)
    yield from _small_order_cases(point, nonce)
    yield from _non_canonical_cases(key, valid_signature)
    yield from _foreign_vote_cases(key, r)


def _small_order_cases(point: Point, nonce: Point) -> Iterator[SignatureCase]:
    """Yield cases that a cofactored verifier always accepts. This project's cofactorless verifier
    accepts only exact matches.
    """
    key = encode_edwards_point(point)
    for number, small_point in enumerate(small_order_points()):
        label = f"small point {number}"
        r = encode_edwards_point(edwards_add(nonce, small_point))
        yield SignatureCase(
            f"R and {label}", key, MESSAGE, sign_ed25519(key, MESSAGE, r), number == 0
        )
        r = encode_edwards_point(small_point)
        yield SignatureCase(
            f"R is {label}", key, MESSAGE, sign_ed25519(key, MESSAGE, r, 0), number == 0
        )
        small_key = encode_edwards_point(small_point)
        yield SignatureCase(
            f"the key is {label}",
            small_key,
            MESSAGE,
            encode_edwards_point((0, 1)) + bytes(32),
            False,
        )
        mixed_key, r = (
            encode_edwards_point(edwards_add(point, small_point)),
            encode_edwards_point(nonce),
        )
        for attempt in range(8):
            message = b"attempt %d" % attempt
            exact = challenge(r, mixed_key, message) * number % 8 == 0
            signature = sign_ed25519(mixed_key, message, r)
            yield SignatureCase(
                f"the key and {label}, {attempt}", mixed_key, message, signature, exact
            )


def _non_canonical_cases(key: bytes, valid_signature: bytes) -> Iterator[SignatureCase]:
    """Yield non-canonical encodings: values at or above 2²⁵⁵ − 19, and x = 0 with the sign bit
    set.
    """
    unreduced_one, signed_one = (
        (FIELD + 1).to_bytes(32, "little"),
        (1 | 1 << 255).to_bytes(32, "little"),
    )
    for r in (unreduced_one, signed_one):
        yield SignatureCase(
            "R = 1, spelled otherwise", key, MESSAGE, sign_ed25519(key, MESSAGE, r, 0), False
        )
    for y in range(FIELD, 2**255):
        other_key = y.to_bytes(32, "little")
        yield SignatureCase(
            f"the key's y is p + {y - FIELD}", other_key, MESSAGE, valid_signature, False
        )
    for label, other_key in {
        "negated": key[:31] + bytes([key[31] ^ 0x80]),
        "too short": key[:31],
        "too long": key + b"\0",
        "with a prefix": b"\xed\1" + key,
        "empty": b"",
    }.items():
        yield SignatureCase(f"the key {label}", other_key, MESSAGE, valid_signature, False)


def _foreign_vote_cases(key: bytes, r: bytes) -> Iterator[SignatureCase]:
    """Yield signatures made with Ed25519ph and Ed25519ctx (RFC 8032), over a prehashed message, and
    with ECDSA.
    """
    hashed, tag = hashlib.sha512(MESSAGE).digest(), b"SigEd25519 no Ed25519 collisions"
    yield SignatureCase(
        "Ed25519ph", key, MESSAGE, sign_ed25519(key, hashed, r, before=tag + b"\1\0"), False
    )
    yield SignatureCase(
        "Ed25519ctx", key, MESSAGE, sign_ed25519(key, MESSAGE, r, before=tag + b"\0\1a"), False
    )
    yield SignatureCase("hashed beforehand", key, MESSAGE, sign_ed25519(key, hashed, r), False)
    ecdsa = PrivateKey(SECRET.to_bytes(32, "big")).sign_recoverable(MESSAGE)[:64]
    yield SignatureCase("ECDSA", key, MESSAGE, ecdsa, False)
