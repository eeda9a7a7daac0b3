"""Tests that every code path applies the same Ed25519 rule: reject small-order and non-canonical
keys, then use OpenSSL's result.
"""

import json
from pathlib import Path

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from tallystick.network.wire.keys import check_vote_key, verify_vote
from tests.vectors.odd_signatures import encoded, odd_votes, small_orders

P = 2**255 - 19
D = -121665 * pow(121666, -1, P) % P


def openssl(key: bytes, message: bytes, signature: bytes) -> bool:
    try:
        Ed25519PublicKey.from_public_bytes(key).verify(signature, message)
    except (InvalidSignature, ValueError):
        return False
    return True


def times_eight_is_identity(key: bytes) -> bool:
    """Check for small order by doubling the y coordinate three times, independently of the
    production code's table.
    """
    y = int.from_bytes(key, "little") % 2**255 % P
    for _ in range(3):
        xx = (y * y - 1) * pow(D * y * y + 1, -1, P) % P
        y = (y * y + xx) * pow(2 + xx - y * y, -1, P) % P
    return y == 1


def test_small_order_and_odd_spellings_follow_the_rule(shared_vectors: Path) -> None:
    found = json.loads((shared_vectors / "ed25519" / "small_order.json").read_text())["cases"]
    assert len(found) == 119
    refused_keys, accepted_by_openssl = 0, 0
    for case in found:
        key, message, signature = (
            bytes.fromhex(case[name]) for name in ("public_key", "message", "signature")
        )
        canonical = int.from_bytes(key, "little") % 2**255 < P
        bad_key = times_eight_is_identity(key) or not canonical
        assert check_vote_key(key) is not bad_key, case["index"]
        refused_keys += bad_key
        assert openssl(key, message, signature) is case["accepted_by_openssl"]
        accepted_by_openssl += case["accepted_by_openssl"]
        expected = not bad_key and case["accepted_by_openssl"]
        assert verify_vote(key, message, signature) is expected, case["index"]
    # Every case has a small-order or non-canonical key. The key check rejects all 8 that OpenSSL
    # accepts.
    assert (refused_keys, accepted_by_openssl) == (119, 8)


def test_every_odd_vote_gets_the_verdict_that_it_was_made_for() -> None:
    cases = list(odd_votes())
    wrong = [
        case.what
        for case in cases
        if verify_vote(case.key, case.message, case.signature) is not case.genuine
    ]
    assert wrong == []
    genuine = [case for case in cases if case.genuine]
    assert (len(genuine), len(cases)) == (31, 160)
    assert all(check_vote_key(case.key) for case in genuine)


def test_a_key_of_small_order_or_in_another_spelling_is_no_key() -> None:
    small = [encoded(point) for point in small_orders()]
    assert len(set(small)) == 8
    assert not any(map(check_vote_key, small))
    assert not any(check_vote_key(y.to_bytes(32, "little")) for y in range(P, 2**255))
