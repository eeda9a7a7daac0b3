"""Tests that compare BLS12-381 signatures with py-ecc, and that cover inputs which the curve
library accepts but this project rejects.
"""

from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from py_ecc.bls.ciphersuites import G2ProofOfPossession
from py_ecc.optimized_bls12_381.optimized_curve import curve_order

from tallystick.network.wire import bls

Oracle: Any = G2ProofOfPossession
"""The py-ecc reference implementation, typed as `Any` because its arguments are `NewType` wrappers
of bytes and int.
"""

SECRETS = st.integers(1, curve_order - 1)
SLOW = settings(max_examples=3, deadline=None, suppress_health_check=[HealthCheck.too_slow])
KEYS = [bls.SecretKey(number.to_bytes(32, "big")) for number in (1, 2, 3, 5, 8, 13, 21)]
INFINITY_KEY = b"\xc0" + bytes(47)
INFINITY_SIGNATURE = b"\xc0" + bytes(95)


@SLOW
@given(st.lists(SECRETS, min_size=1, max_size=3, unique=True), st.binary(max_size=80))
def test_bls_operations_match_reference_implementation(numbers: list[int], message: bytes) -> None:
    keys = [bls.SecretKey(number.to_bytes(32, "big")) for number in numbers]
    assert [key.public_key for key in keys] == [Oracle.SkToPk(number) for number in numbers]
    signatures = [key.sign(message) for key in keys]
    assert signatures == [Oracle.Sign(number, message) for number in numbers]
    assert keys[0].prove_possession() == Oracle.PopProve(numbers[0])
    aggregate_signature = bls.aggregate(signatures)
    assert aggregate_signature is not None
    assert aggregate_signature == Oracle.Aggregate(signatures)
    public_keys = [key.public_key for key in keys]
    assert bls.verify_aggregate(public_keys, message, aggregate_signature)
    assert Oracle.FastAggregateVerify(public_keys, message, aggregate_signature)
    assert not bls.verify_aggregate(public_keys, message + b"\0", aggregate_signature)


@SLOW
@given(st.binary(min_size=48, max_size=48), st.binary(min_size=96, max_size=96))
def test_key_validation_matches_reference_implementation(key: bytes, signature: bytes) -> None:
    assert bls.is_valid_key(key) is Oracle.KeyValidate(key)
    assert not bls.verify(KEYS[0].public_key, b"", signature)


@pytest.mark.parametrize("position", range(48))
def test_altered_key_fails_proof_of_possession(position: int) -> None:
    key = KEYS[4].public_key
    for mask in (1, 0x80, 0xFF):
        altered = key[:position] + bytes([key[position] ^ mask]) + key[position + 1 :]
        assert not bls.verify_possession(altered, KEYS[4].prove_possession())


def test_identity_point_is_rejected_in_every_encoding() -> None:
    # arkworks decodes each of these as the identity.
    for key in (INFINITY_KEY, b"\xff" * 48, b"\xc0" + bytes(46) + b"\1", b"\xe0" + bytes(47)):
        assert not bls.is_valid_key(key)
        assert not bls.verify(key, b"m", INFINITY_SIGNATURE)
        assert not bls.verify_possession(key, INFINITY_SIGNATURE)
        assert not bls.verify_aggregate((key,), b"m", INFINITY_SIGNATURE)
    for signature in (INFINITY_SIGNATURE, b"\xff" * 96, b"\xe0" + bytes(95)):
        assert not bls.is_valid_signature(signature)
        assert bls.aggregate([signature]) is None
        assert bls.aggregate([KEYS[0].sign(b"m"), signature]) is None


def test_cancelling_keys_and_signatures_do_not_verify() -> None:
    key = bls.SecretKey((5).to_bytes(32, "big"))
    negated = bls.SecretKey((curve_order - 5).to_bytes(32, "big"))
    assert bls.aggregate([key.sign(b"m"), negated.sign(b"m")]) is None
    pair = [key.public_key, negated.public_key]
    assert not bls.verify_aggregate(pair, b"m", INFINITY_SIGNATURE)
    assert not bls.verify_aggregate(pair, b"m", key.sign(b"m"))


def test_rogue_key_fails_proof_of_possession() -> None:
    """The rogue key attack, which is why a validator's key requires a proof of possession."""
    honest, attacker = KEYS[2], KEYS[5]
    from py_arkworks_bls12381 import G1Point

    rogue = (
        G1Point.from_compressed_bytes(attacker.public_key)
        - G1Point.from_compressed_bytes(honest.public_key)
    ).to_compressed_bytes()
    public_keys = [honest.public_key, rogue]
    assert bls.verify_aggregate(public_keys, b"stolen", attacker.sign(b"stolen"))
    assert not bls.verify_possession(rogue, attacker.prove_possession())
    assert not bls.verify_possession(rogue, honest.prove_possession())


def test_signature_and_possession_proof_are_not_interchangeable() -> None:
    key = KEYS[3]
    assert bls.verify_possession(key.public_key, key.prove_possession())
    assert not bls.verify_possession(key.public_key, key.sign(key.public_key))
    assert not bls.verify(key.public_key, key.public_key, key.prove_possession())
    assert not bls.verify_possession(KEYS[0].public_key, key.prove_possession())


def test_empty_or_mismatched_aggregate_is_rejected() -> None:
    signature = KEYS[0].sign(b"m")
    assert not bls.verify_aggregate((), b"m", signature)
    assert not bls.core_aggregate_verify((), (), signature, bls.SIGNATURE_DST)
    assert bls.aggregate([]) is None
    mismatched = ((KEYS[0].public_key,), (b"m", b"m"), signature, bls.SIGNATURE_DST)
    assert not bls.core_aggregate_verify(*mismatched)


@pytest.mark.parametrize(
    "secret", [bytes(32), b"\xff" * 32, curve_order.to_bytes(32, "big"), b"\1" * 31]
)
def test_out_of_range_secret_is_rejected(secret: bytes) -> None:
    with pytest.raises(ValueError):
        bls.SecretKey(secret)


def test_aggregate_fails_with_missing_or_extra_signer() -> None:
    aggregate_signature = bls.aggregate([key.sign(b"m") for key in KEYS[:4]])
    assert aggregate_signature is not None
    public_keys = [key.public_key for key in KEYS]
    assert bls.verify_aggregate(public_keys[:4], b"m", aggregate_signature)
    assert not bls.verify_aggregate(public_keys[:3], b"m", aggregate_signature)
    assert not bls.verify_aggregate(public_keys[:5], b"m", aggregate_signature)
    assert not bls.verify_aggregate([*public_keys[:3], public_keys[6]], b"m", aggregate_signature)
    assert not bls.verify_aggregate(public_keys[:4], b"n", aggregate_signature)
