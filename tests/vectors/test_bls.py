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

BASIC_SUITE_DST = b"BLS_SIG_BLS12381G2_XMD:SHA-256_SSWU_RO_NUL_"


def load_json(path: Path) -> Any:
    return json.loads(path.read_text())


def encode_uncompressed(point: G1Point | G2Point, infinity: bool, size: int) -> bytes:
    """Encode a point uncompressed in zkcrypto's order, in which an extension field element's second
    coordinate comes first.
    """
    if infinity:
        return b"\x40" + bytes(size - 1)
    coordinates = point.to_xy_bytes_be()
    if size == 96:
        return coordinates
    parts = [coordinates[offset : offset + 48] for offset in range(0, 192, 48)]
    return parts[1] + parts[0] + parts[3] + parts[2]


def test_generator_multiples_match_published_encodings(shared_vectors: Path) -> None:
    table = load_json(shared_vectors / "bls" / "generator_multiples.json")
    assert len(table["g1_compressed"]) == len(table["g2_uncompressed"]) == 600
    for k in table["g1_compressed"]:
        scalar = Scalar.from_be_bytes(int(k).to_bytes(32, "big"))
        g1_point, g2_point = G1Point() * scalar, G2Point() * scalar
        key, signature = g1_point.to_compressed_bytes(), g2_point.to_compressed_bytes()
        assert key.hex() == table["g1_compressed"][k]
        assert signature.hex() == table["g2_compressed"][k]
        is_identity = k == "0"
        assert encode_uncompressed(g1_point, is_identity, 96).hex() == table["g1_uncompressed"][k]
        assert encode_uncompressed(g2_point, is_identity, 192).hex() == table["g2_uncompressed"][k]
        # Every multiple except the identity is a valid key or signature, but only in its 48-byte or
        # 96-byte encoding.
        assert bls.is_valid_key(key) is bls.is_valid_signature(signature) is not is_identity
        assert not bls.is_valid_key(bytes.fromhex(table["g1_uncompressed"][k]))
        assert not bls.is_valid_signature(bytes.fromhex(table["g2_uncompressed"][k]))


def test_only_flag_bits_for_compressed_finite_points_are_valid(shared_vectors: Path) -> None:
    table = load_json(shared_vectors / "bls" / "generator_multiples.json")
    for k in ("1", "3", "5"):
        key = bytes.fromhex(table["g1_compressed"][k])
        signature = bytes.fromhex(table["g2_compressed"][k])
        for flags in range(8):
            flag_bits = flags << 5
            other_key = bytes([flag_bits | key[0] & 0x1F]) + key[1:]
            other_signature = bytes([flag_bits | signature[0] & 0x1F]) + signature[1:]
            # Only two of the eight flag combinations are valid: compressed and finite, with either
            # sign.
            assert bls.is_valid_key(other_key) is (flags in (0b100, 0b101))
            assert bls.is_valid_signature(other_signature) is (flags in (0b100, 0b101))


def test_g2_signatures_match_published_vectors(
    shared_vectors: Path,
) -> None:
    table = load_json(shared_vectors / "bls" / "sign_signature_in_g2.json")
    dst = table["dst"].encode()
    verified_count = 0
    for secret, message, signature, is_below_order in table["vectors"]:
        raw, message_bytes = bytes.fromhex(secret), bytes.fromhex(message)
        if not is_below_order:
            with pytest.raises(ValueError):
                bls.SecretKey(raw)
            reduced = Scalar.from_be_bytes_mod_order(raw).to_be_bytes()
            assert bls.SecretKey(reduced).sign(message_bytes, dst).hex() == signature
            continue
        key = bls.SecretKey(raw)
        assert key.sign(message_bytes, dst).hex() == signature
        valid_signature = bytes.fromhex(signature)
        assert bls.core_aggregate_verify((key.public_key,), (message_bytes,), valid_signature, dst)
        if verified_count % 16 == 0:
            flipped = valid_signature[:95] + bytes([valid_signature[95] ^ 1])
            assert not bls.core_aggregate_verify((key.public_key,), (message_bytes,), flipped, dst)
            assert not bls.core_aggregate_verify(
                (key.public_key,), (message_bytes + b"!",), valid_signature, dst
            )
        verified_count += 1
    assert (len(table["vectors"]), verified_count) == (336, 159)


def test_g1_signatures_match_published_vectors(
    shared_vectors: Path,
) -> None:
    """The project does not use signatures in G1. They share the same arithmetic, so this test would
    reveal a wrong map to G1.
    """
    table = load_json(shared_vectors / "bls" / "sign_signature_in_g1.json")
    dst = table["dst"].encode()
    for secret, message, signature, _ in table["vectors"]:
        scalar = Scalar.from_be_bytes_mod_order(bytes.fromhex(secret))
        point = G1Point.hash_to_curve(bytes.fromhex(message), dst) * scalar
        assert point.to_compressed_bytes().hex() == signature
    assert len(table["vectors"]) == 77


def test_map_to_curve_and_hash_to_scalar_match_vectors(shared_vectors: Path) -> None:
    maps = load_json(shared_vectors / "bls" / "map_to_curve.json")
    for case in maps["G1"]:
        actual = G1Point.map_from_fp_be(bytes.fromhex(case["input"])[16:]).to_xy_bytes_be()
        assert pad_coordinates(actual) == case["expected"]
    for case in maps["G2"]:
        raw = bytes.fromhex(case["input"])
        actual = G2Point.map_from_fp2_be(raw[16:64] + raw[80:128]).to_xy_bytes_be()
        assert pad_coordinates(actual) == case["expected"]
    assert len(maps["G1"]) + len(maps["G2"]) == 6
    digest: Any = sha256
    scalars = load_json(shared_vectors / "bls" / "hash_to_scalar.json")
    for case in scalars["reduce_only"]:
        scalar = Scalar.from_be_bytes_mod_order(case["okm_ascii"].encode())
        assert scalar.to_be_bytes().hex() == case["scalar_hex"]
    dst = scalars["xmd_sha256"]["dst"].encode()
    for case in scalars["xmd_sha256"]["vectors"]:
        expanded = expand_message_xmd(case["message_ascii"].encode(), dst, 48, digest)
        scalar = Scalar.from_be_bytes_mod_order(expanded)
        assert scalar.to_be_bytes().hex() == case["scalar_hex"]
    assert len(scalars["reduce_only"]) + len(scalars["xmd_sha256"]["vectors"]) == 6


def pad_coordinates(coordinates: bytes) -> str:
    """Pad each coordinate to 64 bytes, as in EIP-2537."""
    return "".join(
        "0" * 32 + coordinates[offset : offset + 48].hex()
        for offset in range(0, len(coordinates), 48)
    )


SECRET = bls.SecretKey(bytes(range(1, 33)))
OTHER = bls.SecretKey(bytes(range(2, 34)))
SMALL_G1: Any = (FQ(0), FQ(2), FQ(1))
"""A point of order 3 on G1's curve y² = x³ + 4, outside the subgroup used for keys."""


def small_order_g2_point() -> Any:
    """Return a point on G2's curve with no component in the signature subgroup, by multiplying a
    point by that subgroup's order.
    """
    for x in range(1, 100):
        y = modular_squareroot_in_FQ2(FQ2((x, 0)) ** 3 + b2)
        if y is not None:
            return multiply((FQ2((x, 0)), y, FQ2.one()), curve_order)
    raise AssertionError("no small x is on the curve")


def encode_g1(point: Any) -> bytes:
    return compress_G1(point).to_bytes(48, "big")


def encode_g2(point: Any) -> bytes:
    return b"".join(half.to_bytes(48, "big") for half in compress_G2(point))


def negate_point(encoded: bytes) -> bytes:
    return bytes([encoded[0] ^ 0x20]) + encoded[1:]


def test_points_outside_subgroup_are_rejected() -> None:
    """A pairing check alone cannot distinguish the shifted key from the real one."""
    signature = SECRET.sign(b"m")
    shifted_key = encode_g1(add(pubkey_to_G1(SECRET.public_key), SMALL_G1))
    shifted_signature = encode_g2(add(signature_to_G2(signature), small_order_g2_point()))
    for key in (shifted_key, encode_g1(SMALL_G1)):
        assert not bls.is_valid_key(key)
        assert not bls.verify(key, b"m", signature)
        assert not bls.verify_aggregate((key, OTHER.public_key), b"m", signature)
    for invalid_signature in (shifted_signature, encode_g2(small_order_g2_point())):
        assert not bls.is_valid_signature(invalid_signature)
        assert not bls.verify(SECRET.public_key, b"m", invalid_signature)
        assert bls.aggregate((invalid_signature, signature)) is None
    assert bls.verify(SECRET.public_key, b"m", signature)


def test_signature_is_bound_to_message_key_suite_and_encoding() -> None:
    key, x = SECRET.public_key, int.from_bytes(SECRET.public_key, "big") % 2**381
    for message in (b"", b"m", b"m" * 64, b"m" * 1000):
        valid_signature = SECRET.sign(message)
        assert bls.verify(key, message, valid_signature)
        invalid_signatures = {
            "one byte more": SECRET.sign(message + b"\0"),
            "another key": OTHER.sign(message),
            "negated": negate_point(valid_signature),
            "the basic suite": SECRET.sign(message, BASIC_SUITE_DST),
            "message augmentation": SECRET.sign(
                key + message, BASIC_SUITE_DST.replace(b"_NUL_", b"_AUG_")
            ),
            "a proof of possession": SECRET.sign(message, bls.POSSESSION_DST),
            "halves exchanged": valid_signature[48:] + valid_signature[:48],
            "too short": valid_signature[:95],
            "too long": valid_signature + b"\0",
            "a key": key + bytes(48),
            "empty": b"",
        }
        assert [
            name
            for name, candidate in invalid_signatures.items()
            if bls.verify(key, message, candidate)
        ] == []
    unreduced_x = (x + field_modulus | 0b100 << 381) if x + field_modulus < 2**381 else None
    invalid_keys = [negate_point(key), key[:47], key + b"\0", b""]
    invalid_keys += [unreduced_x.to_bytes(48, "big")] if unreduced_x else []
    assert [
        candidate for candidate in invalid_keys if bls.verify(candidate, b"m", SECRET.sign(b"m"))
    ] == []


def test_aggregate_binds_each_key_to_its_message() -> None:
    keys = [bls.SecretKey(number.to_bytes(32, "big")) for number in (11, 12, 13)]
    messages = [b"a", b"b", b"a"]
    public_keys = [key.public_key for key in keys]
    aggregate_signature = bls.aggregate(
        [key.sign(message, BASIC_SUITE_DST) for key, message in zip(keys, messages, strict=True)]
    )
    assert aggregate_signature is not None

    def verifies(
        order: tuple[int, ...], signed_messages: list[bytes], signature: bytes = aggregate_signature
    ) -> bool:
        return bls.core_aggregate_verify(
            [public_keys[index] for index in order], signed_messages, signature, BASIC_SUITE_DST
        )

    assert verifies((0, 1, 2), messages)
    assert verifies((2, 1, 0), messages), "those who said the same may change places"
    assert not verifies((1, 0, 2), messages)
    assert not verifies((0, 1), messages[:2])
    assert not verifies((0, 1, 2, 2), [*messages, b"a"])
    assert not verifies((0, 1, 2), [b"a", b"b", b"c"])
    assert not verifies((0, 1, 2), messages, negate_point(aggregate_signature))
    assert not verifies((0, 1, 2), messages[:2]), "a key without a message"


@pytest.mark.parametrize("tag", [b"T", BASIC_SUITE_DST, b"T" * 255])
def test_hash_to_curve_matches_py_ecc(tag: bytes) -> None:
    digest: Any = sha256
    for size in (0, 64, 300):
        message = bytes(range(256)) * 2
        point = G2Point.hash_to_curve(message[:size], tag)
        assert point.to_compressed_bytes() == encode_g2(hash_to_G2(message[:size], tag, digest))
