"""Differential tests of the Python and JavaScript verifiers, which are separate implementations
with different cryptographic libraries.

Both get the published vectors and every one-byte mutation of small receipts. The tests compare the
refusal code, or the last check and its message, so a step that one verifier omits is detected even
if the final results agree.
"""

import copy
import json
import random
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.genesis import genesis_from_json
from tallystick.network.wire.keys import verify_spend_signature, verify_vote
from tallystick.network.wire.reason_codes import RejectReason
from tests.selection import mark_long_after
from tests.unit.network.wire.border_keys import BORDER_CASES
from tests.vectors.odd_signatures import vote_edge_cases
from tests.verifier.js_verifier import (
    JsVerifier,
    encode_base64,
    genesis_request,
    to_short_result,
    verify_in_python,
    verify_with_genesis,
)
from tests.verifier.published import (
    GENUINE,
    PUBLISHED,
    case_file_bytes,
    case_genesis_bytes,
    to_published_form,
)

pytestmark = pytest.mark.timeout(900)


def test_every_published_case_gives_expected_result(js_verifier: JsVerifier) -> None:
    cases, step_counts = PUBLISHED["receipts"], Counter[str]()
    requests: list[dict[str, Any]] = []
    for case in cases:
        requests += [
            genesis_request(case_genesis_bytes(case)),
            {"receipt": encode_base64(case_file_bytes(case))},
        ]
    for case, verdict in zip(cases, js_verifier.ask(requests)[1::2], strict=True):
        assert to_published_form(verdict) == case["expect"], case["name"]
        step_counts[case["expect"].get("step") or case["expect"].get("refused") or "VERIFIED"] += 1
    steps = {"members", "header", "link", "certificate", "transaction", "identity", "signatures"}
    steps |= {"ordered", "executed", "outcome", "VERIFIED", "MALFORMED", "NON_CANONICAL"}
    assert set(step_counts) == steps
    assert sum(step_counts.values()) > 140


def test_every_published_bit_flip_gives_expected_result(js_verifier: JsVerifier) -> None:
    flips = PUBLISHED["flips"]
    cases_by_name = {case["name"]: case for case in PUBLISHED["receipts"]}
    for name, runs in flips["runs"].items():
        file = case_file_bytes(cases_by_name[name])
        mutations = [(offset, byte ^ flips["xor"]) for offset, byte in enumerate(file)]
        results = js_verifier.verify_flips(case_genesis_bytes(cases_by_name[name]), file, mutations)
        expected = [result for count, result in runs for _ in range(count)]
        assert [item if isinstance(item, str) else item[1] for item in results] == expected, name
        assert not any(item[0] for item in results if isinstance(item, list)), name


def make_mutations(file: bytes, name: str, per_byte: int) -> list[tuple[int, int]]:
    """Return `per_byte` mutations per byte: case and space bit flips, JSON syntax characters and
    random bytes.
    """
    rng = random.Random(name)
    mutators: tuple[Callable[[int], int], ...] = (
        lambda byte: byte ^ 0x20,
        lambda _: rng.choice(b'0123456789abcdef",{}[]: \n\\'),
        lambda byte: byte ^ rng.randrange(1, 256),
    )
    candidates = [
        (offset, mutate(byte))
        for offset, byte in enumerate(file)
        for mutate in rng.sample(mutators, per_byte)
    ]
    return [(offset, byte) for offset, byte in candidates if file[offset] != byte]


@pytest.mark.parametrize(
    "case", mark_long_after(GENUINE, 1), ids=lambda case: case["name"].replace(" ", "-")
)
def test_both_verifiers_reject_any_changed_receipt_byte(
    js_verifier: JsVerifier, case: dict[str, Any]
) -> None:
    file, genesis = case_file_bytes(case), case_genesis_bytes(case)
    flips = make_mutations(file, case["name"], 3 if case is GENUINE[0] else 1)
    verifier = Verifier(genesis_from_json(genesis))
    differences = [
        (offset, byte, python_result, js_result)
        for (offset, byte), js_result in zip(
            flips, js_verifier.verify_flips(genesis, file, flips), strict=True
        )
        if (
            python_result := verify_in_python(
                file[:offset] + bytes([byte]) + file[offset + 1 :], verifier
            )
        )
        != js_result
        or js_result[0] is True
    ]
    assert differences == []
    assert len(flips) > 0.9 * len(file)


def test_both_verifiers_reject_truncated_receipts(js_verifier: JsVerifier) -> None:
    case = GENUINE[0]
    file, genesis = case_file_bytes(case), case_genesis_bytes(case)
    prefixes = [file[:size] for size in range(0, len(file), 3)]
    verifier = Verifier(genesis_from_json(genesis))
    results = [to_short_result(verdict) for verdict in js_verifier.verify_files(genesis, prefixes)]
    assert results == [verify_in_python(prefix, verifier) for prefix in prefixes]
    assert not any(isinstance(result, list) for result in results)


def test_both_verifiers_reject_swapped_adjacent_bytes(js_verifier: JsVerifier) -> None:
    case = GENUINE[0]
    file, genesis = case_file_bytes(case), case_genesis_bytes(case)
    swapped = [
        file[:offset]
        + file[offset + 1 : offset + 2]
        + file[offset : offset + 1]
        + file[offset + 2 :]
        for offset in range(len(file) - 1)
        if file[offset] != file[offset + 1]
    ]
    verifier = Verifier(genesis_from_json(genesis))
    results = [to_short_result(verdict) for verdict in js_verifier.verify_files(genesis, swapped)]
    assert results == [verify_in_python(variant, verifier) for variant in swapped]
    assert not any(result[0] is True for result in results)


def iter_value_paths(
    document: Any, prefix: tuple[str | int, ...] = ()
) -> Iterator[tuple[str | int, ...]]:
    """Yield the path to every value in a JSON document, excluding the root."""
    items: Any = ()
    if isinstance(document, dict):
        items = document.items()
    elif isinstance(document, list):
        items = enumerate(document)
    for name, value in items:
        yield (*prefix, name)
        yield from iter_value_paths(value, (*prefix, name))


def get_at_path(document: Any, path: tuple[str | int, ...]) -> Any:
    for name in path:
        document = document[name]
    return document


@pytest.mark.parametrize("seed", mark_long_after(range(7, 15), 1))
def test_verifiers_agree_on_mixed_receipts(js_verifier: JsVerifier, seed: int) -> None:
    """Any mix that still verifies must take both its transaction and its outcome from the same
    receipt.
    """
    rng = random.Random(seed)
    cases = [case for case in GENUINE if case["genesis"] == "pbft"]
    documents = [msgspec.json.decode(case_file_bytes(case)) for case in cases]
    files: list[bytes] = []
    for base in documents:
        for donor in rng.sample(documents, 500 // (15 * len(documents)) + 1):
            common_paths = sorted(
                set(iter_value_paths(base)) & set(iter_value_paths(donor)), key=str
            )
            for path in rng.sample(common_paths, 15):
                mixed = copy.deepcopy(base)
                get_at_path(mixed, path[:-1])[path[-1]] = get_at_path(donor, path)
                files.append(msgspec.json.format(msgspec.json.encode(mixed), indent=2) + b"\n")
    genesis = case_genesis_bytes(cases[0])
    verifier = Verifier(genesis_from_json(genesis))
    results = [to_short_result(verdict) for verdict in js_verifier.verify_files(genesis, files)]
    assert results == [verify_in_python(content, verifier) for content in files]
    genuine_pairs = [(document["transaction"], document["outcome"]) for document in documents]
    for file, result in zip(files, results, strict=True):
        if result[0] is True:
            mixed = msgspec.json.decode(file)
            assert (mixed["transaction"], mixed["outcome"]) in genuine_pairs
    assert {result[1] for result in results if result[0] is False} >= {"link", "identity"}
    assert len(files) > 500


def iter_changed_geneses(genesis: bytes) -> Iterator[bytes]:
    for offset, byte in enumerate(genesis):
        yield genesis[:offset] + bytes([byte ^ 0x01]) + genesis[offset + 1 :]
    for original, replacement in (
        (b'"lane": 0', b'"lane":0'),
        (b'"lane": 0', b'"lane": -0'),
        (b'"lane": 0', b'"lane": 0.0'),
        (b'"lane": 0', b'"lane": 0, "lane": 0'),
        (b'"name": "formats"', b'"name": "form\\u0061ts"'),
        (b'"name": "formats"', b'"name": "form\\nats"'),
        (b'"name": "formats"', b'"name": "form\\u001fats"'),
        (b'"name": "formats"', '"name": "förmats \U0001f4b6"'.encode()),
        (b'"name": "formats"', b'"name": "%s"' % (b"x" * 65)),
        (b'"name": "formats"', b'"name": ""'),
        (b'"engine": "pbft"', b'"engine": "raft"'),
        (b'"version": 1', b'"version": 2'),
        (b'"exponent": 2', b'"exponent": 7'),
        (b'"supply_cap_minor": 1000000000000000', b'"supply_cap_minor": 9223372036854775807'),
        (b'"supply_cap_minor": 1000000000000000', b'"supply_cap_minor": 9223372036854775808'),
        (b'"supply_cap_minor": 1000000000000000', b'"supply_cap_minor": "1000000000000000"'),
    ):
        assert original in genesis
        yield genesis.replace(original, replacement, 1)


def test_verifiers_agree_on_any_changed_genesis_byte(js_verifier: JsVerifier) -> None:
    case = GENUINE[0]
    file = case_file_bytes(case)
    geneses = list(iter_changed_geneses(case_genesis_bytes(case)))
    requests: list[dict[str, Any]] = []
    for genesis in geneses:
        requests += [genesis_request(genesis), {"receipt": encode_base64(file)}]
    results = [to_short_result(verdict) for verdict in js_verifier.ask(requests)[1::2]]
    expected = [verify_with_genesis(file, genesis) for genesis in geneses]
    differences = [
        (index, python_result, js_result)
        for index, (python_result, js_result) in enumerate(zip(expected, results, strict=True))
        if python_result != js_result
    ]
    assert differences == []
    # Whitespace in a genesis file is ignored. Any other change makes it invalid or defines a
    # different network.
    assert {str(result[1]) for result in results if result[0] is False} == {"header"}


def iter_vote_cases(folder: Path) -> Iterator[tuple[str, list[str]]]:
    """Yield the published cases for both key types, and the cases on which libraries disagree."""
    for key, signature, _ in BORDER_CASES:
        yield "vote", [key, b"hello".hex(), signature]
    small_order_cases = json.loads((folder / "ed25519" / "small_order.json").read_text())["cases"]
    for case in small_order_cases:
        yield "vote", [case["public_key"], case["message"], case["signature"]]
    for vote in vote_edge_cases():
        yield "vote", [vote.key.hex(), vote.message.hex(), vote.signature.hex()]


def test_verifiers_agree_on_edge_case_votes(js_verifier: JsVerifier, shared_vectors: Path) -> None:
    cases = list(iter_vote_cases(shared_vectors))
    results = js_verifier.ask({kind: case} for kind, case in cases)
    expected = [verify_vote(*map(bytes.fromhex, case)) for _, case in cases]
    assert results == expected
    assert len(cases) == 284
    assert 0 < sum(results) < len(results)


def test_verifiers_agree_on_edge_case_payer_signatures(js_verifier: JsVerifier) -> None:
    """Try r, s and the key at and around their limits."""
    order = 0xFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFEBAAEDCE6AF48A03BBFD25E8CD0364141
    prime = 2**256 - 2**32 - 977
    case = next(case for case in PUBLISHED["receipts"] if case["name"] == "a payment settles")
    document = msgspec.json.decode(case_file_bytes(case))
    witness, digest = document["transaction"]["witnesses"][0], document["outcome"]["digest"]
    key, signature = witness["key"], bytes.fromhex(witness["signature"])
    r, s = (int.from_bytes(part, "big") for part in (signature[:32], signature[32:]))
    edge_values = (0, 1, order // 2, order // 2 + 1, order - 1, order, order + 1, prime, 2**256 - 1)
    pairs = [(r, s), (r, order - s), (order - r, s)]
    pairs += [(value, s) for value in edge_values] + [(r, value) for value in edge_values]
    cases = [[key, digest, (a.to_bytes(32, "big") + b.to_bytes(32, "big")).hex()] for a, b in pairs]
    valid_signature = signature.hex()
    keys = [bytes([head]) + bytes.fromhex(key)[1:] for head in (0, 1, 2, 3, 4, 5, 6, 7)]
    keys += [b"\x02" + x.to_bytes(32, "big") for x in (0, 1, 5, prime - 1, prime, prime + 1)]
    keys += [b"", bytes.fromhex(key)[:-1], bytes.fromhex(key) + b"\0"]
    cases += [[candidate.hex(), digest, valid_signature] for candidate in keys]
    cases += [
        [key, digest, valid_signature[:-2]],
        [key, digest, valid_signature + "00"],
        [key, digest[:-2], valid_signature],
    ]
    results = js_verifier.ask({"spend": case} for case in cases)
    assert results == [verify_spend_signature(*map(bytes.fromhex, case)) for case in cases]
    assert sum(results) == 2  # the original signature, which appears twice among the cases


def test_both_verifiers_have_same_reason_codes(js_verifier: JsVerifier) -> None:
    (table,) = js_verifier.ask([{"reasons": True}])
    expected = [
        (reason.number, reason.code, reason.on_ledger, reason.sentence) for reason in RejectReason
    ]
    actual = [
        (entry["number"], entry["code"], entry["onLedger"], entry["sentence"]) for entry in table
    ]
    assert sorted(actual) == sorted(expected)
