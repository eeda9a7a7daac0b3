"""Tests that the published receipt vectors match their generator and the Python verifier's
results.
"""

from collections import Counter
from typing import Any

import msgspec

import receipt_vectors
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.genesis import genesis_from_json

PUBLISHED: dict[str, Any] = msgspec.json.decode(receipt_vectors.VECTORS.read_bytes())


def test_generated_receipts_match_published_file() -> None:
    """After an intentional change, run `.venv/bin/python scripts/receipt_vectors.py`."""
    generated = receipt_vectors.build_vectors() | {"flips": receipt_vectors.build_flip_vectors()}
    assert receipt_vectors.encode_vectors(generated) == receipt_vectors.VECTORS.read_bytes()


def test_published_cases_give_expected_results() -> None:
    """Use only the vector file: apply each edit as the specification describes, and parse the
    genesis document from its text.
    """
    verifiers = {
        name: Verifier(genesis_from_json(text.encode()))
        for name, text in PUBLISHED["genesis"].items()
    }
    base_file = PUBLISHED["receipts"][0]["file"].encode()
    step_counts = Counter[str]()
    for case in PUBLISHED["receipts"]:
        file = case["file"].encode() if "file" in case else apply_edit(base_file, case["edit"])
        verification = receipt_vectors.verify_file(file, verifiers[case["genesis"]])
        assert receipt_vectors.to_expectation(verification) == case["expect"], case["name"]
        step_counts[receipt_vectors.summarize_verdict(verification)] += 1
    assert len({case["name"] for case in PUBLISHED["receipts"]}) == step_counts.total()
    # Every verification step has a receipt that only that step rejects. "form" is the parsing step.
    steps = ["members", "header", "link", "certificate", "transaction", "identity", "signatures"]
    steps += ["ordered", "executed", "outcome"]
    assert all(
        step_counts[step] >= 2 for step in [*steps, "VERIFIED", "MALFORMED", "NON_CANONICAL"]
    )


def apply_edit(file: bytes, edit: dict[str, Any]) -> bytes:
    offset = edit["at"]
    return file[:offset] + bytes.fromhex(edit["insert"]) + file[offset + edit["remove"] :]


def test_published_bit_flips_cover_every_byte_and_fail_verification() -> None:
    files = {case["name"]: case.get("file") for case in PUBLISHED["receipts"]}
    assert len(PUBLISHED["flips"]["runs"]) == 4
    for name, runs in PUBLISHED["flips"]["runs"].items():
        assert sum(count for count, _ in runs) == len(files[name].encode())
        assert "VERIFIED" not in {result for _, result in runs}
