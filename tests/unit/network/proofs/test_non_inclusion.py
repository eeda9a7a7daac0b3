"""Tests for non-inclusion proofs: each valid form verifies, and forged proofs do not."""

import json
from bisect import bisect_left

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from tallystick.network.proofs.expiry_windows import (
    BYTES_ONLY,
    CLOSED_WINDOW,
    ENTRY_BYTES,
    ENTRY_PREFIX_BYTES,
    ID_TAKEN,
    OPEN_WINDOW,
    TOOK_ID,
    OpenWindow,
    decode_window_record,
    window_key,
    window_start,
)
from tallystick.network.proofs.json_format import (
    absence_from_bytes,
    absence_from_document,
    absence_to_bytes,
    is_absence,
    receipt_from_bytes,
)
from tallystick.network.proofs.non_inclusion import (
    ABSENCE,
    NonInclusionProof,
    check_non_inclusion_proof,
    lowest_authorized_entry,
    verify_absence,
)
from tallystick.network.proofs.verification_result import EXIT_NOT_VERIFIED, EXIT_VERIFIED
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import GENESIS
from tallystick.network.wire.reason_codes import RejectReason
from vectors.examples import ExampleNetwork, example_genesis
from vectors.non_inclusion import (
    ClosedWindowState,
    build_invalid_absences,
    build_valid_absences,
    example_entries,
    lost_transfer,
    make_closed_window_state,
)

NETWORK = ExampleNetwork()
LOST = lost_transfer(NETWORK)
DIGEST = NETWORK.digester.digest(LOST)
VALID_PROOFS, FORGED_PROOFS = build_valid_absences(NETWORK), build_invalid_absences(NETWORK)


@pytest.mark.parametrize("name", VALID_PROOFS)
def test_every_valid_non_inclusion_proof_verifies(name: str) -> None:
    verdict = verify_absence(VALID_PROOFS[name], NETWORK.genesis)
    assert verdict.ok, verdict.failed
    assert (verdict.exit_code, verdict.assurance, verdict.status) == (EXIT_VERIFIED, "BFT", None)
    assert [check.name for check in verdict.checks] == [
        "form",
        "members",
        "header",
        "link",
        "certificate",
        "transaction",
        "identity",
        "closed",
        "window",
        "absent",
    ]


@pytest.mark.parametrize("name", FORGED_PROOFS)
def test_forged_proof_fails_at_expected_check(name: str) -> None:
    step, absence = FORGED_PROOFS[name]
    verdict = verify_absence(absence, NETWORK.genesis)
    assert not verdict.ok
    assert verdict.exit_code == EXIT_NOT_VERIFIED
    assert verdict.height is None
    assert verdict.failed is not None
    assert verdict.failed.name == step, verdict.failed


def test_non_adjacent_neighbors_are_rejected() -> None:
    """The skipped entry could be the one that is claimed to be absent."""
    _, absence = FORGED_PROOFS["a gap between the neighbours"]
    verdict = verify_absence(absence, NETWORK.genesis)
    assert verdict.failed is not None
    assert verdict.failed.sentence == "the two neighbouring entries are not adjacent"


def test_unauthorized_copies_do_not_affect_non_inclusion() -> None:
    prefix = LOST.account + LOST.id + DIGEST
    copies = [prefix + BYTES_ONLY + bytes([byte]) * 32 for byte in (0, 7, 255)]
    valid_proof = make_closed_window_state(NETWORK, copies).prove_absence(LOST)
    assert verify_absence(valid_proof, NETWORK.genesis).ok
    for flag in (TOOK_ID, ID_TAKEN):
        for body in (bytes(32), b"\xff" * 32):
            invalid_proof = make_closed_window_state(
                NETWORK, [*copies, prefix + flag + body]
            ).prove_absence(LOST)
            assert not verify_absence(invalid_proof, NETWORK.genesis).ok


def test_proof_fails_on_other_network() -> None:
    other_genesis = replace(example_genesis(), name="elsewhere")
    assert not verify_absence(VALID_PROOFS["between"], other_genesis).ok


def test_open_window_does_not_decode_as_closed() -> None:
    open_window = OpenWindow(1, 2, bytes(32))
    assert decode_window_record(OPEN_WINDOW.encode(open_window)) == open_window
    with pytest.raises(Refused):
        CLOSED_WINDOW.decode(OPEN_WINDOW.encode(open_window))


# -- file format --


@pytest.mark.parametrize("name", VALID_PROOFS)
def test_proof_round_trips_through_file(name: str) -> None:
    data = absence_to_bytes(VALID_PROOFS[name])
    assert absence_from_bytes(data) == VALID_PROOFS[name]
    assert is_absence(data)
    assert absence_from_document(json.loads(data)) == VALID_PROOFS[name]


def test_non_inclusion_proof_does_not_parse_as_receipt() -> None:
    with pytest.raises(Refused) as caught:
        receipt_from_bytes(absence_to_bytes(VALID_PROOFS["between"]))
    assert caught.value.reason is RejectReason.MALFORMED


def test_oversized_file_is_refused() -> None:
    with pytest.raises(Refused) as caught:
        absence_from_bytes(b" " * (bounds.RECEIPT_BYTES_MAX + 1))
    assert caught.value.reason is RejectReason.OVERSIZED


@pytest.mark.parametrize("held", [0, 2])
def test_changing_any_file_byte_fails_verification(held: int) -> None:
    """Change each byte of a small proof, both by flipping a bit and by substituting another
    digit.
    """
    proof = make_closed_window_state(
        NETWORK, example_entries(NETWORK)[:held], filler_count=0
    ).prove_absence(LOST)
    assert verify_absence(proof, NETWORK.genesis).ok
    data = absence_to_bytes(proof)
    verifier, rejected_count = Verifier(NETWORK.genesis), 0
    for offset, byte in enumerate(data):
        for new_byte in {byte ^ 1, ord("0")} - {byte}:
            tampered = data[:offset] + bytes([new_byte]) + data[offset + 1 :]
            try:
                absence = absence_from_bytes(tampered)
            except Refused:
                rejected_count += 1
                continue
            assert not check_non_inclusion_proof(verifier, absence).ok, (
                offset,
                chr(byte),
                chr(new_byte),
            )
            rejected_count += 1
    assert rejected_count >= len(data)


def test_inserting_or_deleting_byte_fails_verification() -> None:
    data = absence_to_bytes(VALID_PROOFS["alone"])
    for offset in range(0, len(data), 7):
        for tampered in (
            data[:offset] + data[offset + 1 :],
            data[:offset] + b"0" + data[offset:],
            data[:offset],
        ):
            if tampered == data:
                continue
            try:
                absence = absence_from_bytes(tampered)
            except Refused:
                continue
            assert not verify_absence(absence, NETWORK.genesis).ok


def test_flipping_encoded_bits_fails_verification() -> None:
    verifier = Verifier(NETWORK.genesis)
    for name in ("alone", "empty"):
        data = ABSENCE.encode(VALID_PROOFS[name])
        for offset in range(len(data)):
            tampered = (
                data[:offset] + bytes([data[offset] ^ (1 << (offset % 8))]) + data[offset + 1 :]
            )
            try:
                absence = ABSENCE.decode(tampered)
            except Refused:
                continue
            assert not check_non_inclusion_proof(verifier, absence).ok, offset


# -- comparison with a reference model --

_ENTRY = st.builds(
    lambda account, id_, digest, flag: (
        bytes([account]) * 20
        + bytes([id_]) * 32
        + bytes([digest]) * 32
        + flag
        + bytes([digest]) * 32
    ),
    st.integers(0, 3),
    st.integers(0, 3),
    st.integers(0, 3),
    st.sampled_from((BYTES_ONLY, TOOK_ID, ID_TAKEN)),
)


@settings(max_examples=60, deadline=None)
@given(st.sets(_ENTRY, max_size=40), st.booleans(), st.integers(0, 41), st.integers(0, 41))
def test_proof_verifies_only_if_entry_is_absent(
    others: set[bytes], ordered: bool, low: int, high: int
) -> None:
    """No choice of two neighbors can prove the absence of an entry that is present."""
    own_entry = LOST.account + LOST.id + DIGEST + TOOK_ID + bytes(32)
    window = make_closed_window_state(NETWORK, [*others, *([own_entry] if ordered else [])])
    honest_proof = window.prove_absence(LOST)
    assert verify_absence(honest_proof, NETWORK.genesis).ok is not ordered
    chosen_proof = replace(
        honest_proof.proof, before=window.get_neighbour(low - 1), after=window.get_neighbour(high)
    )
    position = bisect_left(window.entries, lowest_authorized_entry(LOST.account, LOST.id, DIGEST))
    should_verify = not ordered and (low, min(high, len(window.entries))) == (position, position)
    verdict = verify_absence(replace(honest_proof, proof=chosen_proof), NETWORK.genesis)
    if low <= len(window.entries):  # otherwise both are omitted, as at the end of the window
        assert verdict.ok is should_verify


def test_entry_layout_matches_format() -> None:
    entry = example_entries(NETWORK)[0]
    assert len(entry) == ENTRY_BYTES
    assert entry[:ENTRY_PREFIX_BYTES] == LOST.account + LOST.id + DIGEST
    assert window_key(60_000) == b"window/\0\0\0\0\0\0\xea\x60"
    assert [window_start(time_ms, 60_000) for time_ms in (0, 59_999, 60_000)] == [0, 0, 60_000]


def test_examples_use_example_genesis() -> None:
    assert isinstance(VALID_PROOFS["between"], NonInclusionProof)
    assert isinstance(make_closed_window_state(NETWORK, []), ClosedWindowState)
    assert GENESIS.encode(NETWORK.genesis) == GENESIS.encode(example_genesis())
