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


class Case(NamedTuple):
    """One signature verification case. For secp256k1, `message` is the 32-byte digest."""

    what: str
    key: bytes
    message: bytes
    signature: bytes
    genuine: bool


Point = tuple[int, int]

# secp256k1: y² = x³ + 7

PRIME = 2**256 - 2**32 - 977
ORDER = 0xFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFEBAAEDCE6AF48A03BBFD25E8CD0364141
G = (
    0x79BE667EF9DCBBAC55A06295CE870B07029BFCDB2DCE28D959F2815B16F81798,
    0x483ADA7726A3C4655DA4FBFC0E1108A8FD17B448A68554199C47D08FFB10D4B8,
)


def add(one: Point | None, two: Point | None) -> Point | None:
    """Add two points on secp256k1. None is the point at infinity."""
    if one is None or two is None:
        return one or two
    if one[0] == two[0]:
        if (one[1] + two[1]) % PRIME == 0:
            return None
        slope = 3 * one[0] ** 2 * pow(2 * one[1], -1, PRIME)
    else:
        slope = (two[1] - one[1]) * pow(two[0] - one[0], -1, PRIME)
    x = (slope * slope - one[0] - two[0]) % PRIME
    return x, (slope * (one[0] - x) - one[1]) % PRIME


def times(number: int, point: Point | None) -> Point | None:
    total = None
    for bit in f"{number % ORDER:b}":
        total = add(total, total)
        if bit == "1":
            total = add(total, point)
    return total


def first_point(x: int) -> Point:
    """Return the curve point with the smallest x coordinate at or above `x`."""
    while pow(x**3 + 7, (PRIME - 1) // 2, PRIME) != 1:
        x += 1
    return x, pow(x**3 + 7, (PRIME + 1) // 4, PRIME)


def compressed(point: Point | None) -> bytes:
    assert point is not None
    return bytes([2 + point[1] % 2]) + point[0].to_bytes(32, "big")


def rs(r: int, s: int) -> bytes:
    return r.to_bytes(32, "big") + s.to_bytes(32, "big")


def der(r: int, s: int) -> bytes:
    parts = b"".join(
        b"\x02" + bytes([len(raw)]) + raw
        for raw in (each.to_bytes(each.bit_length() // 8 + 1, "big") for each in (r, s))
    )
    return b"\x30" + bytes([len(parts)]) + parts


def key_for(point: Point, s: int, z: int) -> Point | None:
    """Return the public key r⁻¹(sR − zG), under which x(point)‖s is a valid signature of z. Its
    private key is unknown.
    """
    inverse = pow(point[0], -1, ORDER)
    return times(inverse, add(times(s, point), times(-z, G)))


def odd_spends() -> Iterator[Case]:
    """Yield cases for `verify_spend`: r and s at their limits with malleated variants, then other
    encodings and algorithms.
    """
    points = {
        "r is tiny": first_point(1),
        "R's x is above the order, so r has wrapped": first_point(ORDER + 1),
        "r is just below the order": first_point(ORDER - 40),
    }
    digests = [0, 1, ORDER - 1, ORDER, ORDER + 1, 2**256 - 1, int.from_bytes(b"\xa5" * 32, "big")]
    for name, point in points.items():
        r = point[0] % ORDER
        for s in (1, 2, ORDER // 2):
            for z in digests:
                what, digest = f"{name}, s = {s}, digest {z:x}", z.to_bytes(32, "big")
                key = compressed(key_for(point, s, z))
                yield Case(what, key, digest, rs(r, s), True)
                yield Case(f"high s: {what}", key, digest, rs(r, ORDER - s), False)
            if s + ORDER < 2**256:
                yield Case(f"s and the order: {what}", key, digest, rs(r, s + ORDER), False)
            if r != s:
                yield Case(f"r and s exchanged: {what}", key, digest, rs(s, r), False)
            if r + ORDER < 2**256:
                yield Case(f"r and the order: {what}", key, digest, rs(r + ORDER, s), False)
            for bad in (0, ORDER, PRIME, 2**256 - 1):
                yield Case(f"r = {bad:x}: {what}", key, digest, rs(bad, s), False)
                yield Case(f"s = {bad:x}: {what}", key, digest, rs(r, bad), False)
    yield from _sums_that_meet()
    yield from _other_encodings()
    yield from _foreign_spends()


def _sums_that_meet() -> Iterator[Case]:
    """Yield cases in which the terms of u₁G + u₂Q are equal or cancel each other."""
    secret, nonce = 0xC0FFEE, 0xBEEF
    key, point = compressed(times(secret, G)), times(nonce, G)
    assert point is not None
    r = point[0] % ORDER
    z = r * secret % ORDER
    s = 2 * z * pow(nonce, -1, ORDER) % ORDER
    yield Case("a doubling", key, z.to_bytes(32, "big"), rs(r, min(s, ORDER - s)), True)
    yield Case("infinity", key, (ORDER - z).to_bytes(32, "big"), rs(r, min(s, ORDER - s)), False)


def _other_encodings() -> Iterator[Case]:
    point, s, z = first_point(2**206), ORDER // 2 - 1, 7
    found, digest = key_for(point, s, z), z.to_bytes(32, "big")
    assert found is not None
    key, good = compressed(found), rs(point[0], s)
    yield Case("r of 26 bytes", key, digest, good, True)
    as_der = der(point[0], s)
    assert len(as_der) == 64, "the one length at which DER could pass for r‖s"
    yield Case("DER of 64 bytes", key, digest, as_der, False)
    yield Case("little-endian", key, digest, good[31::-1] + good[:31:-1], False)
    for size in (0, 1, 32, 63):
        yield Case(f"{size} bytes", key, digest, good[:size], False)
    for more in (b"\0", b"\1", b"\x1b", bytes(64)):
        yield Case(f"{len(more)} bytes too many", key, digest, good + more, False)
    x, y = key[1:], found[1].to_bytes(32, "big")
    for name, other in {
        "uncompressed": b"\4" + x + y,
        "hybrid": bytes([6 + y[-1] % 2]) + x + y,
        "without a prefix": x,
        "x and y alone": x + y,
        "the other sign": bytes([5 - key[0]]) + x,
        "x above the prime": b"\2" + (PRIME + first_point(1)[0]).to_bytes(32, "big"),
        "no key": b"",
    }.items():
        yield Case(f"key: {name}", other, digest, good, False)
    for size in (0, 31, 33, 64):
        yield Case(f"a digest of {size} bytes", key, digest.ljust(64, b"\0")[:size], good, False)


def _foreign_spends() -> Iterator[Case]:
    """Yield signatures of the same message with the same secret, made with other algorithms."""
    raw, message = bytes(range(1, 33)), b"pay 12.50 USD"
    secret, digest = PrivateKey(raw), hashlib.sha256(message).digest()
    key = secret.public_key.format()

    def ecdsa(hashed: bytes) -> bytes:
        return secret.sign_recoverable(hashed, hasher=None)[:64]

    yield Case("ECDSA over SHA-256", key, digest, ecdsa(digest), True)
    for name in ("sha512", "sha3_256", "blake2s"):
        other = hashlib.new(name, message).digest()[:32]
        yield Case(f"ECDSA over {name}", key, digest, ecdsa(other), False)
    yield Case("hashed twice", key, digest, ecdsa(hashlib.sha256(digest).digest()), False)
    yield Case("BIP 340", key, digest, secret.sign_schnorr(digest), False)
    p256 = ec.derive_private_key(int.from_bytes(raw, "big"), ec.SECP256R1())
    prehashed = ec.ECDSA(utils.Prehashed(hashes.SHA256()))
    r, s = utils.decode_dss_signature(p256.sign(digest, prehashed))  # s is not normalized
    yield Case("P-256", key, digest, rs(r, s), False)
    votes = ed25519.Ed25519PrivateKey.from_private_bytes(raw)
    yield Case("Ed25519", key, digest, votes.sign(digest), False)


# Ed25519: −x² + y² = 1 + dx²y²

FIELD = 2**255 - 19
D = -121665 * pow(121666, -1, FIELD) % FIELD
LARGE_ORDER = 2**252 + 27742317777372353535851937790883648493
"""L, the order of the base point."""


def edwards_add(one: Point, two: Point) -> Point:
    product = D * one[0] * two[0] * one[1] * two[1]
    x = (one[0] * two[1] + one[1] * two[0]) * pow(1 + product, -1, FIELD)
    y = (one[1] * two[1] + one[0] * two[0]) * pow(1 - product, -1, FIELD)
    return x % FIELD, y % FIELD


def edwards_times(number: int, point: Point) -> Point:
    total = (0, 1)
    for bit in f"{number:b}":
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


def encoded(point: Point) -> bytes:
    return (point[1] | (point[0] % 2) << 255).to_bytes(32, "little")


def small_orders() -> list[Point]:
    """Return the eight points whose order divides 8. Multiplying any curve point by L gives one of
    them.
    """
    for y in range(2, 100):
        point = edwards_point(y)
        if point is not None:
            eighth = edwards_times(LARGE_ORDER, point)
            if edwards_times(4, eighth) != (0, 1):
                return [edwards_times(number, eighth) for number in range(8)]
    raise AssertionError("no point has a part of order 8")


def challenge(r: bytes, key: bytes, message: bytes, before: bytes = b"") -> int:
    digest = hashlib.sha512(before + r + key + message).digest()
    return int.from_bytes(digest, "little") % LARGE_ORDER


SECRET, NONCE = 0x7A11, 0x571C
MESSAGE = b"prepare height 7"


def signed(key: bytes, message: bytes, r: bytes, nonce: int = NONCE, before: bytes = b"") -> bytes:
    """Return the signature R‖s for the given encoding of R, with the matching s."""
    s = (nonce + challenge(r, key, message, before) * SECRET) % LARGE_ORDER
    return r + s.to_bytes(32, "little")


def odd_votes() -> Iterator[Case]:
    """Yield cases for `verify_vote`: s at its limit, small-order points in the key and R, other
    encodings and other algorithms.
    """
    point, nonce = edwards_times(SECRET, BASE), edwards_times(NONCE, BASE)
    key, r = encoded(point), encoded(nonce)
    for size in (0, 1, 32, 63, 64, 127, 128, 1000):
        message = b"m" * size
        good = signed(key, message, r)
        yield Case(f"a message of {size} bytes", key, message, good, True)
        yield Case(f"one byte more than {size}", key, message + b"\0", good, False)
    good = signed(key, MESSAGE, r)
    s = int.from_bytes(good[32:], "little")
    for many in range(1, 16):
        grown = (s + many * LARGE_ORDER).to_bytes(32, "little")
        yield Case(f"s and {many} times the order", key, MESSAGE, r + grown, False)
    for what, other in {
        "s negated": r + (LARGE_ORDER - s).to_bytes(32, "little"),
        "s = 0": r + bytes(32),
        "s = L": r + LARGE_ORDER.to_bytes(32, "little"),
        "s of ones": r + b"\xff" * 32,
        "R negated": r[:31] + bytes([r[31] ^ 0x80]) + good[32:],
        "R and s exchanged": good[32:] + r,
        "big-endian": good[31::-1] + good[:31:-1],
        "nothing but zeros": bytes(64),
        "too short": good[:63],
        "too long": good + b"\0",
        "empty": b"",
    }.items():
        yield Case(what, key, MESSAGE, other, False)
    yield from _points_of_small_order(point, nonce)
    yield from _other_spellings(key, good)
    yield from _foreign_votes(key, r)


def _points_of_small_order(point: Point, nonce: Point) -> Iterator[Case]:
    """Yield cases that a cofactored verifier always accepts. This project's cofactorless verifier
    accepts only exact matches.
    """
    key = encoded(point)
    for number, small in enumerate(small_orders()):
        what = f"small point {number}"
        r = encoded(edwards_add(nonce, small))
        yield Case(f"R and {what}", key, MESSAGE, signed(key, MESSAGE, r), number == 0)
        r = encoded(small)
        yield Case(f"R is {what}", key, MESSAGE, signed(key, MESSAGE, r, 0), number == 0)
        for_all = encoded(small)
        yield Case(f"the key is {what}", for_all, MESSAGE, encoded((0, 1)) + bytes(32), False)
        mixed, r = encoded(edwards_add(point, small)), encoded(nonce)
        for attempt in range(8):
            message = b"attempt %d" % attempt
            exact = challenge(r, mixed, message) * number % 8 == 0
            made = signed(mixed, message, r)
            yield Case(f"the key and {what}, {attempt}", mixed, message, made, exact)


def _other_spellings(key: bytes, good: bytes) -> Iterator[Case]:
    """Yield non-canonical encodings: values at or above 2²⁵⁵ − 19, and x = 0 with the sign bit
    set.
    """
    one, odd = (FIELD + 1).to_bytes(32, "little"), (1 | 1 << 255).to_bytes(32, "little")
    for r in (one, odd):
        yield Case("R = 1, spelled otherwise", key, MESSAGE, signed(key, MESSAGE, r, 0), False)
    for y in range(FIELD, 2**255):
        other = y.to_bytes(32, "little")
        yield Case(f"the key's y is p + {y - FIELD}", other, MESSAGE, good, False)
    for what, other in {
        "negated": key[:31] + bytes([key[31] ^ 0x80]),
        "too short": key[:31],
        "too long": key + b"\0",
        "with a prefix": b"\xed\1" + key,
        "empty": b"",
    }.items():
        yield Case(f"the key {what}", other, MESSAGE, good, False)


def _foreign_votes(key: bytes, r: bytes) -> Iterator[Case]:
    """Yield signatures made with Ed25519ph and Ed25519ctx (RFC 8032), over a prehashed message, and
    with ECDSA.
    """
    hashed, tag = hashlib.sha512(MESSAGE).digest(), b"SigEd25519 no Ed25519 collisions"
    yield Case("Ed25519ph", key, MESSAGE, signed(key, hashed, r, before=tag + b"\1\0"), False)
    yield Case("Ed25519ctx", key, MESSAGE, signed(key, MESSAGE, r, before=tag + b"\0\1a"), False)
    yield Case("hashed beforehand", key, MESSAGE, signed(key, hashed, r), False)
    ecdsa = PrivateKey(SECRET.to_bytes(32, "big")).sign_recoverable(MESSAGE)[:64]
    yield Case("ECDSA", key, MESSAGE, ecdsa, False)
