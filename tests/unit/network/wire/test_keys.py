"""Tests that signature verification is unambiguous, and that invalid keys are rejected before any
signature is checked.
"""

import pytest
from coincurve import PrivateKey
from hypothesis import given
from hypothesis import strategies as st

from tallystick.network.wire import bounds, keys
from tallystick.network.wire.keys import (
    SECP256K1_ORDER,
    is_low_s,
    is_valid_spend_key,
    is_valid_vote_key,
    verify_spend_signature,
    verify_vote,
)
from tests.unit.network.wire.border_keys import BORDER_CASES
from tests.unit.network.wire.examples import sign_digest, spend_key, vote_key

DIGEST = bytes(range(32))
WITNESS = sign_digest(spend_key(7), DIGEST)
R, S = WITNESS.signature[:32], WITNESS.signature[32:]


def to_scalar_bytes(value: int) -> bytes:
    return value.to_bytes(32, "big")


def test_valid_signature_verifies() -> None:
    assert is_low_s(WITNESS.signature)
    assert verify_spend_signature(WITNESS.key, DIGEST, WITNESS.signature)


def test_high_s_signature_is_refused() -> None:
    high_s_signature = R + to_scalar_bytes(SECP256K1_ORDER - int.from_bytes(S, "big"))
    assert not is_low_s(high_s_signature)
    assert not verify_spend_signature(WITNESS.key, DIGEST, high_s_signature)


def test_low_s_boundary_is_half_curve_order() -> None:
    half = SECP256K1_ORDER // 2
    assert is_low_s(R + to_scalar_bytes(half))
    assert not is_low_s(R + to_scalar_bytes(half + 1))
    assert not is_low_s(R + to_scalar_bytes(half)[:-1])


@pytest.mark.parametrize("bad", [0, SECP256K1_ORDER, SECP256K1_ORDER + 1, 2**256 - 1])
def test_r_or_s_out_of_range_is_refused(bad: int) -> None:
    assert not verify_spend_signature(WITNESS.key, DIGEST, to_scalar_bytes(bad) + S)
    assert not verify_spend_signature(WITNESS.key, DIGEST, R + to_scalar_bytes(bad))
    assert not verify_spend_signature(
        WITNESS.key, DIGEST, to_scalar_bytes(bad) + to_scalar_bytes(bad)
    )


def test_r_above_curve_order_is_not_reduced() -> None:
    """r + n fits in 256 bits only for a very small r. The library must not silently reduce it."""
    assert not verify_spend_signature(WITNESS.key, DIGEST, to_scalar_bytes(SECP256K1_ORDER + 1) + S)


@pytest.mark.parametrize("size", [0, 1, 32, 63, 65, 71, 128])
def test_signature_must_be_64_bytes(size: int) -> None:
    padded = (WITNESS.signature + bytes(64))[:size]
    assert not verify_spend_signature(WITNESS.key, DIGEST, padded)


@pytest.mark.parametrize("size", [0, 31, 33])
def test_digest_must_be_32_bytes(size: int) -> None:
    assert not verify_spend_signature(WITNESS.key, (DIGEST + b"\x00")[:size], WITNESS.signature)


def test_non_compressed_key_encodings_are_refused() -> None:
    public = PrivateKey(b"\x07" * 32).public_key
    uncompressed = public.format(compressed=False)
    hybrid = bytes([6 + uncompressed[-1] % 2]) + uncompressed[1:]
    for key in (uncompressed, hybrid, public.format()[1:], public.format() + b"\x00", b""):
        assert not is_valid_spend_key(key)
        assert not verify_spend_signature(key, DIGEST, WITNESS.signature)


@pytest.mark.parametrize(
    "key",
    [
        b"\x02" + to_scalar_bytes(5),  # x³ + 7 is not a square
        b"\x02" + to_scalar_bytes(2**256 - 2**32 - 977),  # x = p
        b"\x02" + b"\xff" * 32,
        b"\x04" + WITNESS.key[1:],
        b"\x00" + WITNESS.key[1:],
        bytes(33),
    ],
)
def test_off_curve_spend_key_is_refused(key: bytes) -> None:
    assert not is_valid_spend_key(key)
    assert not verify_spend_signature(key, DIGEST, WITNESS.signature)


def test_negated_point_is_different_key() -> None:
    mirrored = bytes([5 - WITNESS.key[0]]) + WITNESS.key[1:]
    assert is_valid_spend_key(mirrored)
    assert not verify_spend_signature(mirrored, DIGEST, WITNESS.signature)


def test_parsed_key_cache_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bounds, "PARSED_KEYS_MAX", 4)
    monkeypatch.setattr(keys, "_parsed_keys", {})
    witnesses = [sign_digest(spend_key(number), DIGEST) for number in range(1, 8)]
    for count, witness in enumerate(witnesses, start=1):
        assert verify_spend_signature(witness.key, DIGEST, witness.signature)
        assert len(keys._parsed_keys) == min(count, 4)
    assert list(keys._parsed_keys) == [recent.key for recent in witnesses[-4:]], (
        "the oldest are forgotten"
    )
    assert verify_spend_signature(witnesses[0].key, DIGEST, witnesses[0].signature)


@given(st.binary(max_size=40), st.binary(max_size=40), st.binary(max_size=70))
def test_arbitrary_bytes_fail_verification_without_raising(
    key: bytes, digest: bytes, signature: bytes
) -> None:
    assert not verify_spend_signature(key, digest, signature)
    assert not verify_vote(key, digest, signature)


@given(st.integers(0, 64 * 8 - 1))
def test_flipped_bit_invalidates_spend_and_vote_signatures(bit: int) -> None:
    mask = (1 << bit).to_bytes(64, "little")
    corrupted = bytes(a ^ b for a, b in zip(WITNESS.signature, mask, strict=True))
    assert not verify_spend_signature(WITNESS.key, DIGEST, corrupted)
    key = vote_key(3)
    signature = key.sign(DIGEST)
    public = key.public_key().public_bytes_raw()
    assert verify_vote(public, DIGEST, signature)
    corrupted = bytes(a ^ b for a, b in zip(signature, mask, strict=True))
    assert not verify_vote(public, DIGEST, corrupted)


ED25519_ORDER = 2**252 + 27742317777372353535851937790883648493


def test_vote_signature_with_unreduced_s_is_refused() -> None:
    key = vote_key(3)
    signature = key.sign(DIGEST)
    unreduced_s = int.from_bytes(signature[32:], "little") + ED25519_ORDER
    malleated = signature[:32] + unreduced_s.to_bytes(32, "little")
    assert not verify_vote(key.public_key().public_bytes_raw(), DIGEST, malleated)


def test_identity_vote_key_is_refused() -> None:
    identity = b"\x01" + bytes(31)
    universal_signature = identity + bytes(32)  # R = identity, s = 0
    assert not is_valid_vote_key(identity)
    assert not verify_vote(identity, b"any message", universal_signature)


SMALL_ORDER_Y = (
    "0000000000000000000000000000000000000000000000000000000000000000",
    "0100000000000000000000000000000000000000000000000000000000000000",
    "ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
    "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05",
    "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a",
)
"""Published y coordinates of the small-order points. The production code derives them from the
curve instead.
"""


@pytest.mark.parametrize("y", SMALL_ORDER_Y)
@pytest.mark.parametrize("sign", [0, 0x80])
def test_small_order_keys_are_refused_with_either_sign(y: str, sign: int) -> None:
    key = bytes.fromhex(y)
    assert not is_valid_vote_key(key[:31] + bytes([key[31] | sign]))


@pytest.mark.parametrize(("key", "signature", "genuine"), BORDER_CASES)
def test_ed25519_edge_cases_follow_protocol_rule(key: str, signature: str, genuine: bool) -> None:
    assert verify_vote(bytes.fromhex(key), b"hello", bytes.fromhex(signature)) is genuine


def test_generated_vote_keys_are_valid() -> None:
    assert all(
        is_valid_vote_key(vote_key(number).public_key().public_bytes_raw())
        for number in range(1, 100)
    )


@pytest.mark.parametrize(
    "key",
    [
        (2**255 - 19).to_bytes(32, "little"),  # y = p, a non-canonical encoding of 0
        (2**255 - 18).to_bytes(32, "little"),  # y = p + 1, a non-canonical encoding of 1
        b"\xff" * 32,
        (2).to_bytes(32, "little"),  # not on the curve
        bytes(31),
        bytes(33),
        b"",
    ],
)
def test_non_canonical_vote_key_is_refused(key: bytes) -> None:
    assert not is_valid_vote_key(key)
    assert not verify_vote(key, DIGEST, bytes(64))


@pytest.mark.parametrize("size", [0, 63, 65])
def test_vote_signature_must_be_64_bytes(size: int) -> None:
    key = vote_key(3)
    signature = (key.sign(DIGEST) + b"\x00")[:size]
    assert not verify_vote(key.public_key().public_bytes_raw(), DIGEST, signature)
