"""Tests that every code path applies the same Ed25519 rule: reject small-order and non-canonical
keys, then use OpenSSL's result.
"""

import json
from pathlib import Path

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from tallystick.network.wire.keys import is_valid_vote_key, verify_vote
from tests.vectors.odd_signatures import encode_edwards_point, small_order_points, vote_edge_cases

P = 2**255 - 19
D = -121665 * pow(121666, -1, P) % P


def verify_with_openssl(key: bytes, message: bytes, signature: bytes) -> bool:
    try:
        Ed25519PublicKey.from_public_bytes(key).verify(signature, message)
    except (InvalidSignature, ValueError):
        return False
    return True


def has_small_order(key: bytes) -> bool:
    """Check for small order by doubling the y coordinate three times, independently of the
    production code's table.
    """
    y = int.from_bytes(key, "little") % 2**255 % P
    for _ in range(3):
        xx = (y * y - 1) * pow(D * y * y + 1, -1, P) % P
        y = (y * y + xx) * pow(2 + xx - y * y, -1, P) % P
    return y == 1


def test_small_order_and_non_canonical_keys_are_rejected(shared_vectors: Path) -> None:
    cases = json.loads((shared_vectors / "ed25519" / "small_order.json").read_text())["cases"]
    assert len(cases) == 119
    refused_keys, accepted_by_openssl = 0, 0
    for case in cases:
        key, message, signature = (
            bytes.fromhex(case[name]) for name in ("public_key", "message", "signature")
        )
        canonical = int.from_bytes(key, "little") % 2**255 < P
        bad_key = has_small_order(key) or not canonical
        assert is_valid_vote_key(key) is not bad_key, case["index"]
        refused_keys += bad_key
        assert verify_with_openssl(key, message, signature) is case["accepted_by_openssl"]
        accepted_by_openssl += case["accepted_by_openssl"]
        expected = not bad_key and case["accepted_by_openssl"]
        assert verify_vote(key, message, signature) is expected, case["index"]
    # Every case has a small-order or non-canonical key. The key check rejects all 8 that OpenSSL
    # accepts.
    assert (refused_keys, accepted_by_openssl) == (119, 8)


def test_edge_case_votes_verify_as_expected() -> None:
    cases = list(vote_edge_cases())
    mismatches = [
        case.what
        for case in cases
        if verify_vote(case.key, case.message, case.signature) is not case.is_valid
    ]
    assert mismatches == []
    genuine = [case for case in cases if case.is_valid]
    assert (len(genuine), len(cases)) == (31, 160)
    assert all(is_valid_vote_key(case.key) for case in genuine)


def test_small_order_or_unreduced_vote_key_is_invalid() -> None:
    small_order_keys = [encode_edwards_point(point) for point in small_order_points()]
    assert len(set(small_order_keys)) == 8
    assert not any(map(is_valid_vote_key, small_order_keys))
    assert not any(is_valid_vote_key(y.to_bytes(32, "little")) for y in range(P, 2**255))
