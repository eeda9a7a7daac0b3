"""Tests BLS12-381 against the encodings and signatures published by noble-curves, and against
constructed valid and invalid cases.
"""

import json
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest
from py_arkworks_bls12381 import G1Point, G2Point, Scalar
from py_ecc.bls.g2_primitives import pubkey_to_G1, signature_to_G2
from py_ecc.bls.hash import expand_message_xmd
from py_ecc.bls.hash_to_curve import hash_to_G2
from py_ecc.bls.point_compression import compress_G1, compress_G2, modular_squareroot_in_FQ2
from py_ecc.optimized_bls12_381 import FQ, FQ2, add, b2, curve_order, field_modulus, multiply

from tallystick.network.wire import bls

NUL = b"BLS_SIG_BLS12381G2_XMD:SHA-256_SSWU_RO_NUL_"


def load(path: Path) -> Any:
    return json.loads(path.read_text())


def uncompressed(point: G1Point | G2Point, infinity: bool, size: int) -> bytes:
    """Encode a point uncompressed in zkcrypto's order, in which an extension field element's second
    coordinate comes first.
    """
    if infinity:
        return b"\x40" + bytes(size - 1)
    flat = point.to_xy_bytes_be()
    if size == 96:
        return flat
    parts = [flat[at : at + 48] for at in range(0, 192, 48)]
    return parts[1] + parts[0] + parts[3] + parts[2]


def test_every_published_multiple_of_the_generators_has_its_encodings(shared_vectors: Path) -> None:
    table = load(shared_vectors / "bls" / "generator_multiples.json")
    assert len(table["g1_compressed"]) == len(table["g2_uncompressed"]) == 600
    for k in table["g1_compressed"]:
        scalar = Scalar.from_be_bytes(int(k).to_bytes(32, "big"))
        one, two = G1Point() * scalar, G2Point() * scalar
        key, signature = one.to_compressed_bytes(), two.to_compressed_bytes()
        assert key.hex() == table["g1_compressed"][k]
        assert signature.hex() == table["g2_compressed"][k]
        zero = k == "0"
        assert uncompressed(one, zero, 96).hex() == table["g1_uncompressed"][k]
        assert uncompressed(two, zero, 192).hex() == table["g2_uncompressed"][k]
        # Every multiple except the identity is a valid key or signature, but only in its 48-byte or
        # 96-byte encoding.
        assert bls.check_key(key) is bls.check_signature(signature) is not zero
        assert not bls.check_key(bytes.fromhex(table["g1_uncompressed"][k]))
        assert not bls.check_signature(bytes.fromhex(table["g2_uncompressed"][k]))


def test_a_key_with_other_flag_bits_is_no_key(shared_vectors: Path) -> None:
    table = load(shared_vectors / "bls" / "generator_multiples.json")
    for k in ("1", "3", "5"):
        key = bytes.fromhex(table["g1_compressed"][k])
        signature = bytes.fromhex(table["g2_compressed"][k])
        for flags in range(8):
            first = flags << 5
            other_key = bytes([first | key[0] & 0x1F]) + key[1:]
            other_signature = bytes([first | signature[0] & 0x1F]) + signature[1:]
            # Only two of the eight flag combinations are valid: compressed and finite, with either
            # sign.
            assert bls.check_key(other_key) is (flags in (0b100, 0b101))
            assert bls.check_signature(other_signature) is (flags in (0b100, 0b101))


def test_every_published_signature_in_g2_is_made_and_every_secret_above_the_order_is_refused(
    shared_vectors: Path,
) -> None:
    table = load(shared_vectors / "bls" / "sign_signature_in_g2.json")
    dst = table["dst"].encode()
    made = 0
    for secret, message, signature, below in table["vectors"]:
        raw, text = bytes.fromhex(secret), bytes.fromhex(message)
        if not below:
            with pytest.raises(ValueError):
                bls.SecretKey(raw)
            reduced = Scalar.from_be_bytes_mod_order(raw).to_be_bytes()
            assert bls.SecretKey(reduced).sign(text, dst).hex() == signature
            continue
        key = bls.SecretKey(raw)
        assert key.sign(text, dst).hex() == signature
        good = bytes.fromhex(signature)
        assert bls.core_aggregate_verify((key.public_key,), (text,), good, dst)
        if made % 16 == 0:
            flipped = good[:95] + bytes([good[95] ^ 1])
            assert not bls.core_aggregate_verify((key.public_key,), (text,), flipped, dst)
            assert not bls.core_aggregate_verify((key.public_key,), (text + b"!",), good, dst)
        made += 1
    assert (len(table["vectors"]), made) == (336, 159)


def test_every_published_signature_in_g1_is_what_the_curve_library_gives(
    shared_vectors: Path,
) -> None:
    """The project does not use signatures in G1. They share the same arithmetic, so this test would
    reveal a wrong map to G1.
    """
    table = load(shared_vectors / "bls" / "sign_signature_in_g1.json")
    dst = table["dst"].encode()
    for secret, message, signature, _ in table["vectors"]:
        scalar = Scalar.from_be_bytes_mod_order(bytes.fromhex(secret))
        point = G1Point.hash_to_curve(bytes.fromhex(message), dst) * scalar
        assert point.to_compressed_bytes().hex() == signature
    assert len(table["vectors"]) == 77


def test_the_maps_to_the_curve_and_to_scalars_are_the_published_ones(shared_vectors: Path) -> None:
    maps = load(shared_vectors / "bls" / "map_to_curve.json")
    for case in maps["G1"]:
        got = G1Point.map_from_fp_be(bytes.fromhex(case["input"])[16:]).to_xy_bytes_be()
        assert padded(got) == case["expected"]
    for case in maps["G2"]:
        raw = bytes.fromhex(case["input"])
        got = G2Point.map_from_fp2_be(raw[16:64] + raw[80:128]).to_xy_bytes_be()
        assert padded(got) == case["expected"]
    assert len(maps["G1"]) + len(maps["G2"]) == 6
    digest: Any = sha256
    scalars = load(shared_vectors / "bls" / "hash_to_scalar.json")
    for case in scalars["reduce_only"]:
        scalar = Scalar.from_be_bytes_mod_order(case["okm_ascii"].encode())
        assert scalar.to_be_bytes().hex() == case["scalar_hex"]
    dst = scalars["xmd_sha256"]["dst"].encode()
    for case in scalars["xmd_sha256"]["vectors"]:
        wide = expand_message_xmd(case["message_ascii"].encode(), dst, 48, digest)
        scalar = Scalar.from_be_bytes_mod_order(wide)
        assert scalar.to_be_bytes().hex() == case["scalar_hex"]
    assert len(scalars["reduce_only"]) + len(scalars["xmd_sha256"]["vectors"]) == 6


def padded(flat: bytes) -> str:
    """Pad each coordinate to 64 bytes, as in EIP-2537."""
    return "".join("0" * 32 + flat[at : at + 48].hex() for at in range(0, len(flat), 48))


SECRET = bls.SecretKey(bytes(range(1, 33)))
OTHER = bls.SecretKey(bytes(range(2, 34)))
SMALL_G1: Any = (FQ(0), FQ(2), FQ(1))
"""A point of order 3 on G1's curve y² = x³ + 4, outside the subgroup used for keys."""


def small_g2() -> Any:
    """Return a point on G2's curve with no component in the signature subgroup, by multiplying a
    point by that subgroup's order.
    """
    for x in range(1, 100):
        y = modular_squareroot_in_FQ2(FQ2((x, 0)) ** 3 + b2)
        if y is not None:
            return multiply((FQ2((x, 0)), y, FQ2.one()), curve_order)
    raise AssertionError("no small x is on the curve")


def g1_bytes(point: Any) -> bytes:
    return compress_G1(point).to_bytes(48, "big")


def g2_bytes(point: Any) -> bytes:
    return b"".join(half.to_bytes(48, "big") for half in compress_G2(point))


def negated(encoded: bytes) -> bytes:
    return bytes([encoded[0] ^ 0x20]) + encoded[1:]


def test_a_point_outside_its_subgroup_is_no_key_and_no_signature() -> None:
    """A pairing check alone cannot distinguish the shifted key from the real one."""
    signature = SECRET.sign(b"m")
    shifted_key = g1_bytes(add(pubkey_to_G1(SECRET.public_key), SMALL_G1))
    shifted = g2_bytes(add(signature_to_G2(signature), small_g2()))
    for key in (shifted_key, g1_bytes(SMALL_G1)):
        assert not bls.check_key(key)
        assert not bls.verify(key, b"m", signature)
        assert not bls.verify_aggregate((key, OTHER.public_key), b"m", signature)
    for each in (shifted, g2_bytes(small_g2())):
        assert not bls.check_signature(each)
        assert not bls.verify(SECRET.public_key, b"m", each)
        assert bls.aggregate((each, signature)) is None
    assert bls.verify(SECRET.public_key, b"m", signature)


def test_a_signature_is_of_one_message_one_key_one_suite_and_one_encoding() -> None:
    key, x = SECRET.public_key, int.from_bytes(SECRET.public_key, "big") % 2**381
    for message in (b"", b"m", b"m" * 64, b"m" * 1000):
        good = SECRET.sign(message)
        assert bls.verify(key, message, good)
        foreign = {
            "one byte more": SECRET.sign(message + b"\0"),
            "another key": OTHER.sign(message),
            "negated": negated(good),
            "the basic suite": SECRET.sign(message, NUL),
            "message augmentation": SECRET.sign(key + message, NUL.replace(b"_NUL_", b"_AUG_")),
            "a proof of possession": SECRET.sign(message, bls.POSSESSION_DST),
            "halves exchanged": good[48:] + good[:48],
            "too short": good[:95],
            "too long": good + b"\0",
            "a key": key + bytes(48),
            "empty": b"",
        }
        assert [name for name, each in foreign.items() if bls.verify(key, message, each)] == []
    above = (x + field_modulus | 0b100 << 381) if x + field_modulus < 2**381 else None
    spellings = [negated(key), key[:47], key + b"\0", b""]
    spellings += [above.to_bytes(48, "big")] if above else []
    assert [each for each in spellings if bls.verify(each, b"m", SECRET.sign(b"m"))] == []


def test_an_aggregate_is_of_its_keys_each_with_its_message() -> None:
    keys = [bls.SecretKey(number.to_bytes(32, "big")) for number in (11, 12, 13)]
    messages = [b"a", b"b", b"a"]
    publics = [key.public_key for key in keys]
    total = bls.aggregate([key.sign(m, NUL) for key, m in zip(keys, messages, strict=True)])
    assert total is not None

    def genuine(order: tuple[int, ...], said: list[bytes], signature: bytes = total) -> bool:
        return bls.core_aggregate_verify([publics[at] for at in order], said, signature, NUL)

    assert genuine((0, 1, 2), messages)
    assert genuine((2, 1, 0), messages), "those who said the same may change places"
    assert not genuine((1, 0, 2), messages)
    assert not genuine((0, 1), messages[:2])
    assert not genuine((0, 1, 2, 2), [*messages, b"a"])
    assert not genuine((0, 1, 2), [b"a", b"b", b"c"])
    assert not genuine((0, 1, 2), messages, negated(total))
    assert not genuine((0, 1, 2), messages[:2]), "a key without a message"


@pytest.mark.parametrize("tag", [b"T", NUL, b"T" * 255])
def test_messages_of_any_length_are_hashed_to_the_points_of_the_second_library(tag: bytes) -> None:
    digest: Any = sha256
    for size in (0, 64, 300):
        message = bytes(range(256)) * 2
        point = G2Point.hash_to_curve(message[:size], tag)
        assert point.to_compressed_bytes() == g2_bytes(hash_to_G2(message[:size], tag, digest))
