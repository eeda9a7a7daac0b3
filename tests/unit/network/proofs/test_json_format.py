"""Tests that a receipt's JSON file is human-readable, has one canonical form, and fails
verification if any byte changes.
"""

import json
import sys
from collections.abc import Callable
from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from tallystick.network.proofs.json_format import (
    OPENING_BRACKETS_MAX,
    block_proof_from_document,
    receipt_from_bytes,
    receipt_from_document,
    receipt_to_bytes,
    receipt_to_document,
    state_proof_from_document,
    to_document,
    transaction_from_document,
    transaction_to_document,
)
from tallystick.network.proofs.receipts import RECEIPT, Receipt
from tallystick.network.proofs.state_map import StateMap
from tallystick.network.proofs.verifier import Verifier, verify_receipt
from tallystick.network.wire.bounds import RECEIPT_BYTES_MAX
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import encode
from tests.unit.network.proofs.evidence import (
    GENESIS,
    make_payment,
    make_small_chain,
    sign_transaction,
)
from tests.unit.network.wire.examples import EVERY_KIND, opening

CHAIN = make_small_chain()
PLAIN = CHAIN.receipt(1, 1)
ANCHORED = CHAIN.receipt(2, 0, certified_height=3)


def all_receipts() -> list[Receipt]:
    first_block_receipts = [CHAIN.receipt(1, index) for index in range(5)]
    return [
        *first_block_receipts,
        CHAIN.receipt(2, 0),
        ANCHORED,
        CHAIN.receipt(1, 2, certified_height=3),
    ]


def test_receipts_round_trip_through_file_and_document() -> None:
    for receipt in all_receipts():
        data = receipt_to_bytes(receipt)
        assert len(data) < RECEIPT_BYTES_MAX
        assert receipt_from_bytes(data) == receipt
        assert receipt_from_document(receipt_to_document(receipt)) == receipt
        assert receipt_from_document(json.loads(data)) == receipt
        assert verify_receipt(receipt_from_bytes(data), GENESIS).ok


def test_document_uses_names_instead_of_numbers() -> None:
    document = receipt_to_document(PLAIN)
    assert list(document)[:3] == ["format", "version", "transaction"]
    assert document["format"] == "tallystick/receipt"
    assert document["transaction"]["kind"] == "TRANSFER"
    assert document["transaction"]["amount_minor"] == "12550"
    assert document["transaction"]["account"] == "11" * 20
    outcome = document["outcome"]
    assert outcome["kind"] == "TRANSFER"
    assert outcome["status"] == "REJECTED"
    assert outcome["reason"] == "ROLLING_TOTAL"
    assert outcome["cause"] == "TRANSACTION"
    assert outcome["findings"][1] == {
        "rule": "R04",
        "version": 1,
        "outcome": "REJECT",
        "observed_minor": "600000000",
        "threshold_minor": "500000000",
        "headroom_minor": "0",
    }
    assert receipt_to_document(CHAIN.receipt(1, 0))["outcome"]["reason"] is None
    assert document["block"]["certificate"]["phase"] == "COMMIT"
    assert document["block"]["anchor"] is None
    assert receipt_to_document(ANCHORED)["block"]["anchor"]["header"]["height"] == 3


def test_large_amounts_are_encoded_as_strings() -> None:
    transaction = sign_transaction(replace(make_payment(1), amount_minor=2**63 - 1))
    document = transaction_to_document(transaction)
    assert document["amount_minor"] == "9223372036854775807"
    assert transaction_from_document(document) == transaction


@pytest.mark.parametrize("draft", EVERY_KIND)
def test_every_transaction_type_round_trips(draft: Any) -> None:
    transaction = sign_transaction(draft, 2, 3)
    document = json.loads(json.dumps(transaction_to_document(transaction)))
    assert transaction_from_document(document) == transaction


def test_block_and_state_proofs_round_trip() -> None:
    for block in (CHAIN.build_proof(1), CHAIN.build_proof(1, 3)):
        assert block_proof_from_document(json.loads(json.dumps(to_document(block)))) == block
    state = StateMap()
    state.load((number.to_bytes(32, "big"), bytes(32)) for number in range(50))
    proof = state.prove((7).to_bytes(32, "big"))
    assert state_proof_from_document(json.loads(json.dumps(to_document(proof)))) == proof
    for malformed in ({**to_document(proof), "bucket": "AA" * 64}, {"bucket": ""}, None):
        with pytest.raises(Refused):
            state_proof_from_document(malformed)


# Canonical form.


def get_refusal_reason(data: bytes) -> RejectReason:
    with pytest.raises(Refused) as caught:
        receipt_from_bytes(data)
    return caught.value.reason


def test_non_canonical_json_is_refused() -> None:
    data = receipt_to_bytes(PLAIN)
    document = json.loads(data)
    assert data == json.dumps(document, indent=2).encode() + b"\n"
    for variant in (
        json.dumps(document).encode(),
        json.dumps(document, indent=4).encode() + b"\n",
        json.dumps(document, indent=2, sort_keys=True).encode() + b"\n",
        data[:-1],
        data + b"\n",
        b"\xef\xbb\xbf" + data,
        data.replace(b'"version": 1,', b'"version": 1, "version": 1,', 1),
        data.replace(b'"account"', b'"\\u0061ccount"', 1),
    ):
        assert variant != data
        assert get_refusal_reason(variant) in {RejectReason.NON_CANONICAL, RejectReason.MALFORMED}


Change = Callable[[dict[str, Any]], object]


@pytest.mark.parametrize(
    "change",
    [
        lambda document: document.pop("format"),
        lambda document: document.update(format="tallystick/bundle"),
        lambda document: document.update(comment="unknown"),
        lambda document: document.pop("outcome_path"),
        lambda document: document.update(version=1.0),
        lambda document: document.update(version=True),
        lambda document: document.update(version="1"),
        lambda document: document.update(version=2**70),
        lambda document: document.update(transaction=None),
        lambda document: document.update(transaction="00"),
        lambda document: document["transaction"].update(kind="PAYMENT"),
        lambda document: document["transaction"].update(kind=3),
        lambda document: document["transaction"].update(kind="ISSUE"),
        lambda document: document["transaction"].update(amount_minor=12550),
        lambda document: document["transaction"].update(amount_minor="012550"),
        lambda document: document["transaction"].update(amount_minor="+12550"),
        lambda document: document["transaction"].update(amount_minor="12_550"),
        lambda document: document["transaction"].update(amount_minor="١٢"),
        lambda document: document["transaction"].update(amount_minor="9" * 20),
        lambda document: document["transaction"].update(amount_minor="9223372036854775808"),
        lambda document: document["transaction"].update(amount_minor="0"),
        lambda document: document["transaction"].update(asset="usd"),
        lambda document: document["transaction"].update(asset="\ud800"),
        lambda document: document["transaction"].update(account="0x" + "11" * 20),
        lambda document: document["transaction"].update(account="11 " * 20),
        lambda document: document["transaction"].update(account="1" * 39),
        lambda document: document["transaction"].update(account="zz" * 20),
        lambda document: document["transaction"].update(account="11" * 19),
        lambda document: document["outcome"].update(status="DONE"),
        lambda document: document["outcome"].update(status=2),
        lambda document: document["outcome"].update(status="rejected"),
        lambda document: document["outcome"].update(reason=121),
        lambda document: document["outcome"].update(reason=""),
        lambda document: document["outcome"].update(reason=["ROLLING_TOTAL"]),
        lambda document: document["outcome"].update(final=1),
        lambda document: document["outcome"].update(final=None),
        lambda document: document["outcome"].update(digest=document["outcome"]["digest"].upper()),
        lambda document: document["outcome"]["findings"][0].update(rule="R1"),
        lambda document: document["outcome"]["findings"][0].update(rule="R31"),
        lambda document: document["outcome"].update(findings={}),
        lambda document: document["outcome"].update(findings=document["outcome"]["findings"] * 33),
        lambda document: document.update(outcome_path=["00" * 32] * 65),
        lambda document: document.update(outcome_path="00" * 32),
        lambda document: document["block"].update(anchor={}),
        lambda document: document["block"].update(transactions=5),
        lambda document: document["block"]["certificate"].update(votes=[]),
        lambda document: document["block"]["certificate"].update(phase=2),
    ],
)
def test_unknown_missing_or_invalid_fields_are_refused(change: Change) -> None:
    document = json.loads(receipt_to_bytes(PLAIN))
    change(document)
    with pytest.raises(Refused):
        receipt_from_document(document)


@pytest.mark.parametrize(
    "data",
    [b"", b"null", b"[]", b"{}", b"1", b'"', b"\xff", b"[" * 100_000, b'{"a":' * 5_000, b"NaN"],
)
def test_non_document_input_is_refused_as_malformed(data: bytes) -> None:
    assert get_refusal_reason(data) is RejectReason.MALFORMED


def test_deep_nesting_is_refused_at_any_recursion_limit() -> None:
    old_limit = sys.getrecursionlimit()
    sys.setrecursionlimit(1_000_000)
    try:
        for bracket in (b"[", b'{"a":'):
            max_depth = RECEIPT_BYTES_MAX // len(bracket)
            for depth in (OPENING_BRACKETS_MAX, OPENING_BRACKETS_MAX + 1, max_depth):
                assert get_refusal_reason(bracket * depth) is RejectReason.MALFORMED
    finally:
        sys.setrecursionlimit(old_limit)


def test_largest_receipt_fits_bracket_and_size_limits() -> None:
    """The largest receipt has 64 findings, 64 votes, ten signatures from ten keys, and three paths
    of 64 hashes.
    """
    transaction = sign_transaction(opening(), *range(1, 11))
    keys = tuple(witness.key for witness in transaction.witnesses)
    raw = encode(replace(transaction, keys=keys))
    block, vote = ANCHORED.block, ANCHORED.block.certificate.votes[0]
    path = (b"\xff" * 32,) * 64
    assert block.anchor is not None
    largest = Receipt(
        1,
        raw,
        replace(PLAIN.outcome, findings=PLAIN.outcome.findings[:1] * 64, opened=bytes(20)),
        path,
        path,
        replace(
            block,
            certificate=replace(block.certificate, votes=(vote,) * 64),
            anchor=replace(block.anchor, path=path),
        ),
    )
    data = receipt_to_bytes(largest)
    assert receipt_from_bytes(data) == largest
    assert data.count(b"[") + data.count(b"{") < OPENING_BRACKETS_MAX * 2 // 3
    assert len(data) < RECEIPT_BYTES_MAX // 2


def test_file_over_size_limit_is_refused_as_oversized() -> None:
    data = receipt_to_bytes(PLAIN)
    padded = data + b" " * (RECEIPT_BYTES_MAX - len(data))
    assert get_refusal_reason(padded) is RejectReason.NON_CANONICAL
    assert get_refusal_reason(padded + b" ") is RejectReason.OVERSIZED


def test_unknown_codes_and_bad_bytes_cannot_be_encoded() -> None:
    for receipt in (
        replace(PLAIN, outcome=replace(PLAIN.outcome, status=9)),
        replace(PLAIN, outcome=replace(PLAIN.outcome, reason=9_999)),
        replace(PLAIN, transaction=b"\xc0"),
    ):
        with pytest.raises(Refused):
            receipt_to_bytes(receipt)


# Any changed byte fails verification.


@pytest.mark.parametrize("receipt", [PLAIN, ANCHORED], ids=["own certificate", "anchored"])
def test_changing_any_file_byte_fails_verification(receipt: Receipt) -> None:
    data = receipt_to_bytes(receipt)
    verifier, rng, parsed_count = Verifier(GENESIS), Random(1), 0
    for offset in range(len(data)):
        for new_byte in {data[offset] ^ 1, data[offset] ^ 0x20, rng.randrange(256)} - {
            data[offset]
        }:
            tampered = data[:offset] + bytes([new_byte]) + data[offset + 1 :]
            try:
                decoded = receipt_from_bytes(tampered)
            except Refused:
                continue
            parsed_count += 1
            assert decoded != receipt
            verdict = verifier.receipt(decoded)
            assert not verdict.ok, (offset, data[offset - 20 : offset + 20], new_byte)
    assert (
        parsed_count > len(data) // 4
    )  # most changed hex digits still parse, so the verifier must catch them


def test_inserting_or_deleting_any_byte_fails_verification() -> None:
    data = receipt_to_bytes(PLAIN)
    verifier = Verifier(GENESIS)
    for offset in range(len(data)):
        for tampered in (data[:offset] + data[offset + 1 :], data[:offset] + b"0" + data[offset:]):
            try:
                decoded = receipt_from_bytes(tampered)
            except Refused:
                continue
            assert not verifier.receipt(decoded).ok, offset
        get_refusal_reason(data[:offset] + b" " + data[offset:])
        get_refusal_reason(data[:offset])


def test_flipping_any_encoded_bit_fails_verification() -> None:
    verifier = Verifier(GENESIS)
    for receipt in (PLAIN, ANCHORED):
        data = RECEIPT.encode(receipt)
        for bit in range(8 * len(data)):
            tampered = bytearray(data)
            tampered[bit // 8] ^= 1 << (bit % 8)
            try:
                decoded = RECEIPT.decode(bytes(tampered))
            except Refused:
                continue
            assert not verifier.receipt(decoded).ok, bit
