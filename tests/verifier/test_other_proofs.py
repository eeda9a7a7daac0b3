"""Tests that the JavaScript and Python verifiers agree on valid, forged and modified non-inclusion
proofs and state records.
"""

import random
import re
from collections.abc import Callable, Iterator
from hashlib import sha256
from typing import Any

import msgspec
import pytest

from tallystick.network.proofs.json_format import absence_from_bytes, absence_to_bytes
from tallystick.network.proofs.non_inclusion import ABSENCE, check_non_inclusion_proof
from tallystick.network.proofs.state_proof import (
    NO_BLIND,
    StateProof,
    Step,
    bucket_hash,
    get_nibble,
    inner_hash,
    leaf_hash,
)
from tallystick.network.proofs.state_records import (
    ProvenRecord,
    check_record,
    record_from_bytes,
    record_to_bytes,
)
from tallystick.network.proofs.verification_result import Verdict
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import genesis_from_json
from tests.vectors.independent_verifier import PUBLISHED
from tests.verifier.js_verifier import JsVerifier, ShortResult, to_short_result
from vectors.examples import ExampleNetwork
from vectors.instructions import ExampleTransactions
from vectors.non_inclusion import example_entries, make_block_proof, make_closed_window_state

GENESIS = PUBLISHED["genesis"]["file"].encode()
ABSENCES = PUBLISHED["absence"]
FILES = {
    "an-absence": ABSENCES["file"].encode(),
    "a-record": PUBLISHED["records"]["present"].encode(),
    "no-record": PUBLISHED["records"]["absent"].encode(),
    "a-signed-absence": PUBLISHED["signed"]["absence"]["verified"]["signed"].encode(),
    "a-signed-record": PUBLISHED["signed"]["record"]["verified"]["present"].encode(),
}


def check_proof_file(file: bytes, verifier: Verifier, is_absence: bool) -> Verdict:
    if is_absence:
        return check_non_inclusion_proof(verifier, absence_from_bytes(file))
    return check_record(verifier, record_from_bytes(file))


def python_short_result(file: bytes, verifier: Verifier, is_absence: bool) -> ShortResult:
    try:
        last_check = check_proof_file(file, verifier, is_absence).checks[-1]
    except Refused as refusal:
        return refusal.reason.code
    return [last_check.ok, last_check.name, last_check.sentence]


def published_absences() -> Iterator[bytes]:
    encoded = [*ABSENCES["verified"].values()]
    encoded += [case["absence"] for case in ABSENCES["refused"].values()]
    for encoded_hex in encoded:
        yield absence_to_bytes(ABSENCE.decode(bytes.fromhex(encoded_hex)))
    network = ExampleNetwork()
    window = make_closed_window_state(network, example_entries(network))
    later_absences = [
        window.prove_absence(transaction)
        for transaction in ExampleTransactions(network).list_one_per_kind()
    ]
    yield from map(absence_to_bytes, later_absences)
    for raw in (b"\x91\x0d", later_absences[0].transaction[:-1]):
        yield absence_to_bytes(msgspec.structs.replace(later_absences[0], transaction=raw))


def test_verifiers_agree_on_published_non_inclusion_proofs(js_verifier: JsVerifier) -> None:
    files, verifier = list(published_absences()), Verifier(genesis_from_json(GENESIS))
    seen_steps = set()
    for file, js_result in zip(files, js_verifier.verify_files(GENESIS, files), strict=True):
        python_result = check_proof_file(file, verifier, is_absence=True)
        assert [list(check.values()) for check in js_result["checks"]] == [
            [check.name, check.ok, check.sentence] for check in python_result.checks
        ]
        assert (js_result["ok"], js_result["exit_code"]) == (
            python_result.ok,
            python_result.exit_code,
        )
        seen_steps.add("VERIFIED" if python_result.ok else python_result.checks[-1].name)
    assert seen_steps == {"VERIFIED", "transaction", "identity", "closed", "window", "absent"}


@pytest.mark.parametrize("kind", ["record", "absence"])
def test_verifiers_agree_on_published_signed_reads(js_verifier: JsVerifier, kind: str) -> None:
    cases = PUBLISHED["signed"][kind]
    texts = [*cases["verified"].values(), *(case["file"] for case in cases["refused"].values())]
    files = [text.encode() for text in texts]
    js_results = js_verifier.verify_files(GENESIS, files)
    for file, js_result in zip(files, js_results, strict=True):
        verdict = check_proof_file(file, Verifier(genesis_from_json(GENESIS)), kind == "absence")
        assert [list(check.values()) for check in js_result["checks"]] == [
            [check.name, check.ok, check.sentence] for check in verdict.checks
        ]
    assert sum(js_result["ok"] for js_result in js_results) == len(cases["verified"])


KEY, OTHER, VALUE = b"rules", b"members", b"\x01"


def bucket_entry(key: bytes) -> bytes:
    return sha256(key).digest() + leaf_hash(key, VALUE)


def proof_with_inner_node(bucket: bytes, count: int) -> tuple[StateProof, bytes]:
    """Return a proof with one inner node above the bucket for `KEY`, and its root."""
    siblings = bytes(15 * 32)
    offset = 32 * get_nibble(sha256(KEY).digest(), 0)
    children = siblings[:offset] + bucket_hash(bucket) + siblings[offset:]
    proof = StateProof(bucket, (Step(count, siblings),))
    return proof, inner_hash(count.to_bytes(8, "big") + children)


def signed_records() -> Iterator[tuple[str, ProvenRecord]]:
    """Yield records from quorum-signed states, with both canonical and non-canonical proofs."""
    ascending = b"".join(sorted((bucket_entry(KEY), bucket_entry(OTHER))))
    descending = ascending[64:] + ascending[:64]
    duplicated = bucket_entry(KEY) + bucket_entry(KEY)[:32] + bytes(32)
    buckets = [
        ("two", ascending),
        ("falling", descending),
        ("twice", duplicated),
        ("half", ascending[:96]),
    ]
    states = [(name, StateProof(bucket, ()), bucket_hash(bucket)) for name, bucket in buckets]
    states += [
        (name, *proof_with_inner_node(bucket, count))
        for name, bucket, count in (
            ("deep", bucket_entry(KEY), 33),
            ("few", bucket_entry(KEY), 32),
            ("astray", ascending, 40),
            ("nothing", b"", 33),
        )
    ]
    network = ExampleNetwork()
    for name, proof, root in states:
        block = make_block_proof(network, root, 1_700_000_001_000)
        for value in (VALUE, None, b"\x02"):
            yield name, ProvenRecord("tallystick/record", 1, KEY, value, NO_BLIND, proof, block)
    blinded_absence = ProvenRecord("tallystick/record", 1, KEY, None, b"\x01" * 32, proof, block)
    yield "a blind of nothing", blinded_absence


def test_verifiers_accept_only_canonical_state_proofs(js_verifier: JsVerifier) -> None:
    records = list(signed_records())
    files, verifier = (
        [record_to_bytes(record) for _, record in records],
        Verifier(genesis_from_json(GENESIS)),
    )
    python_results = [python_short_result(file, verifier, is_absence=False) for file in files]
    assert [
        to_short_result(js_result) for js_result in js_verifier.verify_files(GENESIS, files)
    ] == python_results
    accepted = [
        (name, record.value)
        for (name, record), result in zip(records, python_results, strict=True)
        if result[0] is True
    ]
    assert accepted == [("two", VALUE), ("deep", VALUE), ("nothing", None)]


@pytest.mark.long(after=1)
@pytest.mark.parametrize("name", FILES)
@pytest.mark.parametrize("rotation", range(3))
def test_verifiers_agree_on_every_changed_byte(
    js_verifier: JsVerifier, name: str, rotation: int
) -> None:
    """Only whitespace in a record file may change without invalidating it. So may the key of an
    absent record, because its proof also holds for other absent keys in the same bucket.

    Each rotation changes every byte once. Together they apply every mutation to every byte.
    """
    file, rng = FILES[name], random.Random(name)
    mutations: tuple[Callable[[int], int], ...] = (
        lambda byte: byte ^ 0x20,
        lambda _: rng.choice(b'0123456789abcdef",{}[]: \n\\'),
        lambda byte: byte ^ rng.randrange(1, 256),
    )
    flips = [
        (offset, mutations[(offset + rotation) % len(mutations)](byte))
        for offset, byte in enumerate(file)
    ]
    flips = [(offset, byte) for offset, byte in flips if file[offset] != byte]
    verifier, is_absence = Verifier(genesis_from_json(GENESIS)), name.endswith("absence")
    key = re.search(rb'"key": "(\w+)"', file)
    key_offsets = range(*key.span(1)) if key else range(0)
    mismatches: list[Any] = []
    for (offset, byte), js_result in zip(
        flips, js_verifier.verify_flips(GENESIS, file, flips), strict=True
    ):
        mutated = file[:offset] + bytes([byte]) + file[offset + 1 :]
        python_result = python_short_result(mutated, verifier, is_absence)
        only_whitespace = (
            not is_absence
            and python_result[0] is True
            and msgspec.json.format(mutated, indent=2) + b"\n" == file
        )
        is_harmless = only_whitespace or (name == "no-record" and offset in key_offsets)
        if python_result != js_result or (python_result[0] is True and not is_harmless):
            mismatches.append((offset, byte, python_result, js_result))
    assert mismatches == []
    assert len(flips) > 0.9 * len(file)
