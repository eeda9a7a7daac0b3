"""Tests that state proofs show a key's value or its absence, and that malformed proofs are
rejected.

If a forged proof needs a root that no valid map has, the test computes that root. The verifier must
reject the proof's structure, not only a hash mismatch.
"""

from random import Random

import pytest
from msgspec.structs import replace

from tallystick.network.proofs.state_map import StateMap, verify_state_proof
from tallystick.network.proofs.state_proof import (
    BUCKET_KEYS_MAX,
    EMPTY_ROOT,
    STATE_PROOF,
    StateProof,
    Step,
    bucket_hash,
    get_nibble,
    inner_hash,
)
from tallystick.network.wire.errors import Refused

RNG = Random(7)
PAIRS = {RNG.randbytes(32): RNG.randbytes(32) for _ in range(700)}
KEY, LEAF = next(iter(PAIRS.items()))
ABSENT = KEY[:31] + bytes([KEY[31] ^ 1])


def load_state(pairs: dict[bytes, bytes]) -> StateMap:
    state = StateMap()
    state.load(sorted(pairs.items()))
    return state


STATE = load_state(PAIRS)


def compute_unchecked_root(key_hash: bytes, proof: StateProof) -> bytes:
    """Compute the root for a proof without validating its structure, as an attacker would."""
    hash_ = bucket_hash(proof.bucket)
    for depth in range(len(proof.steps) - 1, -1, -1):
        step, offset = proof.steps[depth], 32 * get_nibble(key_hash, depth)
        children = step.siblings[:offset] + hash_ + step.siblings[offset:]
        hash_ = inner_hash(step.count.to_bytes(8, "big") + children)
    return hash_


def pack_entries(*keys: bytes) -> bytes:
    return b"".join(key + bytes(32) for key in keys)


def test_present_and_absent_keys_are_proven() -> None:
    for key, leaf in PAIRS.items():
        proof = STATE.prove(key)
        assert compute_unchecked_root(key, proof) == STATE.root
        assert verify_state_proof(STATE.root, key, leaf, proof)
        assert not verify_state_proof(STATE.root, key, None, proof)
        assert not verify_state_proof(STATE.root, key, bytes(32), proof)
        absent_key = key[:31] + bytes([key[31] ^ 1])
        assert verify_state_proof(STATE.root, absent_key, None, STATE.prove(absent_key))
        assert not verify_state_proof(STATE.root, absent_key, leaf, STATE.prove(absent_key))


def test_empty_map_proves_any_key_absent() -> None:
    proof = StateMap().prove(KEY)
    assert proof == StateProof(b"", ())
    assert verify_state_proof(EMPTY_ROOT, KEY, None, proof)
    assert not verify_state_proof(EMPTY_ROOT, KEY, LEAF, proof)
    assert not verify_state_proof(STATE.root, KEY, None, proof)


def test_proof_is_bound_to_its_root_and_path() -> None:
    proof = STATE.prove(KEY)
    other_state = load_state({**PAIRS, KEY: bytes(32)})
    assert not verify_state_proof(other_state.root, KEY, LEAF, proof)
    distant_key = bytes([KEY[0] ^ 0x10]) + KEY[1:]
    assert not verify_state_proof(STATE.root, distant_key, None, proof)
    assert not verify_state_proof(STATE.root, KEY, None, STATE.prove(distant_key))


def test_absence_cannot_be_forged_by_hiding_or_truncating() -> None:
    proof = STATE.prove(KEY)
    offset = proof.bucket.index(KEY)
    hiding_proof = replace(proof, bucket=proof.bucket[:offset] + proof.bucket[offset + 64 :])
    assert not verify_state_proof(STATE.root, KEY, None, hiding_proof)
    truncated_proof = replace(proof, steps=proof.steps[:-1])
    assert not verify_state_proof(STATE.root, KEY, None, truncated_proof)
    assert not verify_state_proof(STATE.root, KEY, None, StateProof(b"", proof.steps))


def is_rejected_as_malformed(key_hash: bytes, leaf: bytes | None, proof: StateProof) -> bool:
    return not verify_state_proof(compute_unchecked_root(key_hash, proof), key_hash, leaf, proof)


def test_unsorted_or_duplicate_bucket_keys_are_rejected() -> None:
    low, high = b"\x01" * 32, b"\x02" * 32
    assert not is_rejected_as_malformed(low, bytes(32), StateProof(pack_entries(low, high), ()))
    assert is_rejected_as_malformed(low, bytes(32), StateProof(pack_entries(high, low), ()))
    assert is_rejected_as_malformed(low, bytes(32), StateProof(pack_entries(low, low, high), ()))


def test_bucket_is_limited_to_32_keys() -> None:
    keys = [bytes([number]) * 32 for number in range(BUCKET_KEYS_MAX + 1)]
    full_proof = StateProof(pack_entries(*keys[:BUCKET_KEYS_MAX]), ())
    assert not is_rejected_as_malformed(keys[0], bytes(32), full_proof)
    assert is_rejected_as_malformed(keys[0], bytes(32), StateProof(pack_entries(*keys), ()))


def test_bucket_with_partial_entry_is_rejected() -> None:
    assert is_rejected_as_malformed(KEY, None, StateProof(bytes(63), ()))
    assert is_rejected_as_malformed(KEY, None, StateProof(bytes(65), ()))


def make_step(count: int) -> Step:
    return Step(count, EMPTY_ROOT * 15)


def test_inner_node_requires_more_than_32_keys() -> None:
    too_few_proof = StateProof(pack_entries(b"\x01" * 32), (make_step(BUCKET_KEYS_MAX),))
    assert is_rejected_as_malformed(b"\x01" * 32, bytes(32), too_few_proof)
    valid_proof = StateProof(pack_entries(b"\x01" * 32), (make_step(BUCKET_KEYS_MAX + 1),))
    assert not is_rejected_as_malformed(b"\x01" * 32, bytes(32), valid_proof)


def test_inner_node_count_is_at_least_child_count() -> None:
    bucket = pack_entries(b"\x01" * 32)
    assert not is_rejected_as_malformed(
        b"\x01" * 32, bytes(32), StateProof(bucket, (make_step(50), make_step(50)))
    )
    assert is_rejected_as_malformed(
        b"\x01" * 32, bytes(32), StateProof(bucket, (make_step(50), make_step(51)))
    )


def test_wrong_count_changes_root() -> None:
    proof = STATE.prove(KEY)
    tampered_step = replace(proof.steps[0], count=proof.steps[0].count + 1)
    assert not verify_state_proof(
        STATE.root, KEY, LEAF, replace(proof, steps=(tampered_step, *proof.steps[1:]))
    )


@pytest.mark.parametrize("depth", [1, 2, 3, 64])
def test_bucket_keys_must_share_path_prefix(depth: int) -> None:
    key = b"\x11" * 32
    off_path_key = bytearray(key)
    off_path_key[(depth - 1) // 2] ^= 0x01 if depth % 2 == 0 else 0x10
    steps = tuple(make_step(40) for _ in range(depth))
    assert not is_rejected_as_malformed(key, bytes(32), StateProof(pack_entries(key), steps))
    invalid_proof = StateProof(pack_entries(*sorted([key, bytes(off_path_key)])), steps)
    assert is_rejected_as_malformed(key, bytes(32), invalid_proof)


def test_path_longer_than_key_is_rejected() -> None:
    steps = tuple(make_step(40) for _ in range(65))
    assert not verify_state_proof(bytes(32), KEY, None, StateProof(b"", steps))


def test_keys_and_siblings_of_wrong_length_are_rejected() -> None:
    proof = STATE.prove(KEY)
    for bad_key in (b"", KEY[:31], KEY + b"\0"):
        assert not verify_state_proof(STATE.root, bad_key, None, proof)
    for siblings in (b"", bytes(479), bytes(481)):
        malformed = replace(proof, steps=(Step(700, siblings), *proof.steps[1:]))
        assert not verify_state_proof(STATE.root, KEY, LEAF, malformed)


def test_encoding_rejects_proofs_above_size_limits() -> None:
    longest = StateProof(
        bytes(64 * BUCKET_KEYS_MAX), tuple(make_step(2**63 - 1) for _ in range(64))
    )
    assert STATE_PROOF.decode(STATE_PROOF.encode(longest)) == longest
    for proof in (
        replace(longest, bucket=bytes(64 * BUCKET_KEYS_MAX + 1)),
        replace(longest, steps=(*longest.steps, make_step(40))),
        replace(longest, steps=(Step(40, bytes(479)),)),
        replace(longest, steps=(Step(2**63, bytes(480)),)),
    ):
        with pytest.raises(Refused):
            STATE_PROOF.decode(STATE_PROOF.encode(proof))
