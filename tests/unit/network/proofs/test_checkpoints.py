"""Tests for verifying a checkpoint's aggregate quorum signature with only the genesis document,
including each failure case.
"""

import dataclasses
import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from tallystick.network.proofs.checkpoints import (
    FORMAT,
    Checkpoint,
    CheckpointDocument,
    Statement,
    StoredCheckpoint,
    check_checkpoint,
    checkpoint_from_bytes,
    checkpoint_to_bytes,
    decode_signer_bitmap,
    encode_signer_bitmap,
    to_signed_note,
    verify_checkpoint,
    verify_signed_note,
)
from tallystick.network.proofs.merkle import Log, leaf_hash
from tallystick.network.proofs.quorum_certificates import CertVote
from tallystick.network.proofs.signed_notes import parse_note
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire import bls
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import chain_of, genesis_hash
from tallystick.network.wire.ids import NodeId
from vectors.examples import example_genesis, make_checkpoint_key, make_vote_key

GENESIS = example_genesis()
CHAIN = chain_of(genesis_hash(GENESIS))
MEMBERS = MemberSet.from_genesis(GENESIS)
LINKS = [bytes([height]) * 32 for height in range(101)]
STATEMENT = Statement(0, 100, LINKS[100], Log(map(leaf_hash, LINKS)).root())


def sign_checkpoint(
    *signers: int, statement: Statement = STATEMENT, claimed_signers: tuple[int, ...] = ()
) -> Checkpoint:
    message = statement.message(CHAIN, GENESIS.lane)
    aggregate = bls.aggregate([make_checkpoint_key(number).sign(message) for number in signers])
    assert aggregate is not None
    bitmap = encode_signer_bitmap(
        MEMBERS, {NodeId(number) for number in claimed_signers or signers}
    )
    return Checkpoint(statement, bitmap, aggregate)


VALID_CHECKPOINT = sign_checkpoint(0, 1, 3)
DOCUMENT = CheckpointDocument(FORMAT, 1, VALID_CHECKPOINT)
TEXT = checkpoint_to_bytes(DOCUMENT)


def get_verification_error(checkpoint: Checkpoint) -> str:
    with pytest.raises(Refused) as exc_info:
        check_checkpoint(checkpoint, CHAIN, GENESIS.lane, MEMBERS)
    verdict = verify_checkpoint(CheckpointDocument(FORMAT, 1, checkpoint), GENESIS)
    assert not verdict.ok
    assert verdict.height is None
    return exc_info.value.detail


def test_quorum_signature_verifies_and_lists_signers() -> None:
    assert check_checkpoint(VALID_CHECKPOINT, CHAIN, GENESIS.lane, MEMBERS) == [0, 1, 3]
    verdict = verify_checkpoint(DOCUMENT, GENESIS)
    assert (verdict.ok, verdict.height, verdict.assurance) == (True, 100, "BFT")
    assert checkpoint_from_bytes(TEXT) == DOCUMENT
    # The size does not depend on the number of signers.
    assert len(
        checkpoint_to_bytes(replace(DOCUMENT, checkpoint=sign_checkpoint(0, 1, 2, 3)))
    ) == len(TEXT)


def test_too_few_signers_or_wrong_bitmap_is_rejected() -> None:
    assert "fewer signers" in get_verification_error(sign_checkpoint(0, 1))
    assert "not genuine" in get_verification_error(sign_checkpoint(0, 1, claimed_signers=(0, 1, 2)))
    assert "not genuine" in get_verification_error(
        sign_checkpoint(0, 1, 2, claimed_signers=(0, 1, 3))
    )
    assert "not genuine" in get_verification_error(
        sign_checkpoint(0, 1, 2, 3, claimed_signers=(0, 1, 3))
    )


def test_duplicate_signer_does_not_count_twice() -> None:
    assert "not genuine" in get_verification_error(
        sign_checkpoint(0, 0, 1, claimed_signers=(0, 1, 3))
    )


def test_bitmap_bit_of_unknown_validator_is_rejected() -> None:
    assert "no member's" in get_verification_error(
        replace(VALID_CHECKPOINT, signers=bytes(7) + bytes([0b11011]))
    )
    assert "no member's" in get_verification_error(
        replace(VALID_CHECKPOINT, signers=b"\x80" + bytes(6) + bytes([0b1011]))
    )
    assert decode_signer_bitmap(MEMBERS, bytes(8)) == []


@pytest.mark.parametrize(
    "changed",
    [
        replace(STATEMENT, height=99),
        replace(STATEMENT, link=LINKS[99]),
        replace(STATEMENT, history_root=bytes(32)),
    ],
)
def test_signature_fails_for_changed_statement(changed: Statement) -> None:
    assert "not genuine" in get_verification_error(replace(VALID_CHECKPOINT, statement=changed))


def test_checkpoint_is_bound_to_epoch_chain_and_lane() -> None:
    assert "another epoch" in get_verification_error(
        replace(VALID_CHECKPOINT, statement=replace(STATEMENT, epoch=1))
    )
    for chain, lane in ((CHAIN + 1, GENESIS.lane), (CHAIN, GENESIS.lane + 1)):
        with pytest.raises(Refused, match="not genuine"):
            check_checkpoint(VALID_CHECKPOINT, chain, lane, MEMBERS)
    other_genesis = replace(GENESIS, name="another")
    assert not verify_checkpoint(DOCUMENT, other_genesis).ok


def test_signer_without_checkpoint_key_is_rejected() -> None:
    keys = {member: key for member, key in MEMBERS.checkpoint_keys.items() if member != 3}
    members_without_key = dataclasses.replace(MEMBERS, checkpoint_keys=keys)
    with pytest.raises(Refused, match="validator 3 has no checkpoint key"):
        check_checkpoint(VALID_CHECKPOINT, CHAIN, GENESIS.lane, members_without_key)


def test_key_with_invalid_proof_of_possession_is_rejected() -> None:
    entries = GENESIS.checkpoint_keys
    bad_entry = replace(entries[0], possession=entries[1].possession)
    bad_genesis = replace(GENESIS, checkpoint_keys=(bad_entry, *entries[1:]))
    verdict = verify_checkpoint(DOCUMENT, bad_genesis)
    assert not verdict.ok
    assert verdict.failed is not None
    assert "invalid proof of possession" in verdict.failed.sentence


@settings(max_examples=60, deadline=None)
@given(st.integers(0, len(TEXT) - 1), st.integers(1, 255))
def test_document_with_any_changed_byte_is_rejected(position: int, change: int) -> None:
    """Only whitespace may vary. Everything else is signed or has a single valid spelling."""
    tampered = TEXT[:position] + bytes([TEXT[position] ^ change]) + TEXT[position + 1 :]
    try:
        document = checkpoint_from_bytes(tampered)
    except Refused:
        return
    if document == DOCUMENT:
        assert json.loads(tampered) == json.loads(TEXT)
    else:
        assert not verify_checkpoint(document, GENESIS).ok


@pytest.mark.parametrize("cut", range(0, len(TEXT) - 2, 17))
def test_truncated_document_is_rejected(cut: int) -> None:
    with pytest.raises(Refused):
        checkpoint_from_bytes(TEXT[:cut])


# -- signed note format --


def make_stored_checkpoint(*signers: int) -> StoredCheckpoint:
    text = STATEMENT.head(GENESIS).text().encode()
    lines = tuple(
        CertVote(NodeId(number), make_vote_key(0x10 + number).sign(text)) for number in signers
    )
    return StoredCheckpoint(VALID_CHECKPOINT, lines)


def test_note_signed_by_quorum_verifies_against_vote_keys() -> None:
    note = parse_note(
        to_signed_note(make_stored_checkpoint(0, 1, 3), GENESIS, MEMBERS).text().encode()
    )
    assert verify_signed_note(note, GENESIS, MEMBERS) == [0, 1, 3]
    assert (note.head.size, note.head.root) == (101, STATEMENT.history_root)
    assert {line.name for line in note.lines} == {note.head.origin}


def test_note_without_quorum_or_from_other_network_is_rejected() -> None:
    note = to_signed_note(make_stored_checkpoint(0, 1), GENESIS, MEMBERS)
    with pytest.raises(Refused, match="2 validators signed"):
        verify_signed_note(note, GENESIS, MEMBERS)
    other_genesis = replace(GENESIS, name="another")
    with pytest.raises(Refused, match="different log"):
        verify_signed_note(
            to_signed_note(make_stored_checkpoint(0, 1, 3), GENESIS, MEMBERS),
            other_genesis,
            MEMBERS,
        )


def test_note_text_cannot_be_confused_with_vote() -> None:
    """Votes and notes are both signed with the vote key. A vote has a zero byte after its tag, and
    a note contains no zero byte.
    """
    text = STATEMENT.head(GENESIS).text()
    assert text.startswith("tallystick/")
    assert "\0" not in text
