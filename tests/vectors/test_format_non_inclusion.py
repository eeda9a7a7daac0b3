"""Tests the published non-inclusion proofs with the project's verifier and with an independent one
based only on the specification.
"""

import struct
from hashlib import sha256
from typing import Any

import msgspec
import pytest

from tallystick.network.proofs.json_format import absence_from_bytes
from tallystick.network.proofs.non_inclusion import ABSENCE, verify_absence
from tallystick.network.wire.genesis import genesis_from_json
from tests.vectors.independent_verifier import (
    PUBLISHED,
    IndependentVerifier,
    root_by_size,
    tagged_hash,
)

ABSENCES = PUBLISHED["absence"]
GENESIS = genesis_from_json(PUBLISHED["genesis"]["file"].encode())


@pytest.mark.parametrize("name", ABSENCES["verified"])
def test_verifier_accepts_published_non_inclusion_proofs(name: str) -> None:
    verification = verify_absence(
        ABSENCE.decode(bytes.fromhex(ABSENCES["verified"][name])), GENESIS
    )
    assert verification.ok, verification.failed


@pytest.mark.parametrize("name", ABSENCES["refused"])
def test_invalid_proof_fails_at_documented_verification_step(name: str) -> None:
    case = ABSENCES["refused"][name]
    verification = verify_absence(ABSENCE.decode(bytes.fromhex(case["absence"])), GENESIS)
    assert verification.failed is not None
    assert verification.failed.name == case["step"]


def test_published_non_inclusion_proof_file_matches_encoding() -> None:
    absence = absence_from_bytes(ABSENCES["file"].encode())
    assert ABSENCE.encode(absence).hex() == ABSENCES["verified"]["between"]


# -- independent implementation --


def compute_state_root(key: bytes, value: bytes | None, proof: list[Any]) -> bytes:
    """Compute the root from a state proof of an unblinded record."""
    bucket, steps = proof
    key_hash = sha256(key).digest()
    leaves = {
        bucket[offset : offset + 32]: bucket[offset + 32 : offset + 64]
        for offset in range(0, len(bucket), 64)
    }
    assert list(leaves) == sorted(leaves)
    assert len(leaves) * 64 == len(bucket) <= 64 * 32
    assert all(leaf_key.hex().startswith(key_hash.hex()[: len(steps)]) for leaf_key in leaves)
    if value is None:
        assert key_hash not in leaves
    else:
        assert leaves[key_hash] == tagged_hash(
            "leaf", bytes(32), struct.pack(">H", len(key)), key, value
        )
    node_hash, child_count = tagged_hash("bucket", bucket), len(leaves)
    for depth in reversed(range(len(steps))):
        count, siblings = steps[depth]
        assert count >= max(33, child_count)
        assert len(siblings) == 15 * 32
        offset = 32 * int(key_hash.hex()[depth], 16)
        node_hash = tagged_hash(
            "inner", struct.pack(">Q", count), siblings[:offset], node_hash, siblings[offset:]
        )
        child_count = count
    return node_hash


def verify_independently(absence: list[Any]) -> None:
    """Assert every check that the specification lists for a non-inclusion proof."""
    version, raw, digest, proof = absence
    mark, mark_proof, window, window_proof, before, after, block = proof
    reader = IndependentVerifier(PUBLISHED)
    header, result, certificate, anchor, epochs = block
    assert anchor is None
    reader.verify_epochs(epochs)
    reader.verify_certificate(certificate, header, reader.compute_link(header, result))
    transaction = msgspec.msgpack.decode(raw)
    assert (version, transaction[1], transaction[2]) == (1, reader.chain, 0)
    assert transaction[-1] == []
    assert reader.digest(transaction) == digest
    account, id_, until_ms = transaction[3:6]
    window_ms = reader.genesis[5][1]
    start_ms = until_ms // window_ms * window_ms
    assert compute_state_root(b"windows", msgspec.msgpack.encode(mark), mark_proof) == result[0]
    assert start_ms < mark[1]
    key = b"window/" + struct.pack(">Q", start_ms)
    record = None if window is None else msgspec.msgpack.encode(window)
    assert compute_state_root(key, record, window_proof) == result[0]
    if window is None:
        assert before is None
        assert after is None
        return
    count, root = window
    lower_bound = account + id_ + digest + b"\x01"
    assert (0 if before is None else before[0] + 1) == (count if after is None else after[0])
    for index, entry, path in filter(None, (before, after)):
        assert 0 <= index < count
        assert len(entry) == 117
        assert root_by_size(sha256(b"\x00" + entry).digest(), index, count, path) == root
    assert before is None or before[1] < lower_bound
    assert after is None or after[1][:84] > lower_bound[:84]


@pytest.mark.parametrize("name", ABSENCES["verified"])
def test_independent_verifier_accepts_published_non_inclusion_proofs(name: str) -> None:
    verify_independently(msgspec.msgpack.decode(bytes.fromhex(ABSENCES["verified"][name])))


@pytest.mark.parametrize("name", ABSENCES["refused"])
def test_independent_verifier_rejects_invalid_non_inclusion_proofs(name: str) -> None:
    absence = msgspec.msgpack.decode(bytes.fromhex(ABSENCES["refused"][name]["absence"]))
    with pytest.raises((AssertionError, ValueError, LookupError)):
        verify_independently(absence)


def test_window_root_is_independently_reproducible() -> None:
    entries = [bytes.fromhex(entry) for entry in ABSENCES["entries"]]
    assert entries == sorted(entries)
    count, root = msgspec.msgpack.decode(bytes.fromhex(ABSENCES["window"]))
    leaves = [sha256(b"\x00" + entry).digest() for entry in entries]
    while len(leaves) > 1:
        pairs = [leaves[offset : offset + 2] for offset in range(0, len(leaves), 2)]
        leaves = [
            sha256(b"\x01" + pair[0] + pair[1]).digest() if len(pair) == 2 else pair[0]
            for pair in pairs
        ]
    assert (count, leaves[0]) == (len(entries), root)
