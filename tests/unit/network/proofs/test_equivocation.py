"""Tests for third-party verification of equivocation evidence. Only two validly signed, conflicting
statements verify, and any changed byte fails.
"""

import json
from pathlib import Path

import pytest
from msgspec.structs import replace

from tallystick.network.proofs.equivocation import EVIDENCE, Evidence, Kind, verify_evidence
from tallystick.network.proofs.equivocation_file import (
    EvidenceFile,
    evidence_from_bytes,
    evidence_to_bytes,
    get_signer_name,
    verify_evidence_file,
)
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import chain_of, genesis_from_json, genesis_hash
from tallystick.network.wire.ids import Epoch, NodeId
from tallystick.network.wire.keys import verify_vote

VECTORS = json.loads((Path(__file__).parents[3] / "vectors" / "formats.json").read_text())
GENESIS = genesis_from_json(VECTORS["genesis"]["file"].encode())
CHAIN, MEMBERS = chain_of(genesis_hash(GENESIS)), MemberSet.from_genesis(GENESIS)
COMMITS = EVIDENCE.decode(bytes.fromhex(VECTORS["block"]["evidence"]["commits"]))
CHANGES = EVIDENCE.decode(bytes.fromhex(VECTORS["block"]["evidence"]["view_changes"]))


def is_valid_evidence(evidence: Evidence, members: MemberSet = MEMBERS, chain: int = CHAIN) -> bool:
    try:
        verify_evidence(evidence, members, chain, 0, verify_vote)
    except Refused:
        return False
    return True


@pytest.mark.parametrize("evidence", [COMMITS, CHANGES], ids=["commits", "view changes"])
def test_published_evidence_verifies(evidence: Evidence) -> None:
    assert is_valid_evidence(evidence)
    assert "validator 0 signed two different" in evidence.sentence


@pytest.mark.parametrize("evidence", [COMMITS, CHANGES], ids=["commits", "view changes"])
def test_evidence_with_any_changed_byte_fails(evidence: Evidence) -> None:
    encoded = EVIDENCE.encode(evidence)
    for offset in range(len(encoded)):
        tampered = encoded[:offset] + bytes([encoded[offset] ^ 1]) + encoded[offset + 1 :]
        try:
            decoded = EVIDENCE.decode(tampered)
        except Refused:
            continue
        assert not is_valid_evidence(decoded), offset


@pytest.mark.parametrize(
    "change",
    [
        {"signer": NodeId(1)},
        {"signer": NodeId(9)},
        {"epoch": Epoch(1)},
        {"kind": Kind.PREPARE},
        {"kind": Kind.NEW_VIEW},
        {"first": COMMITS.second, "second": COMMITS.first},
        {"second": COMMITS.first},
    ],
    ids=str,
)
def test_evidence_with_changed_field_fails(change: dict[str, object]) -> None:
    assert not is_valid_evidence(replace(COMMITS, **change))


def test_evidence_fails_on_other_chain_or_raft_network() -> None:
    assert not is_valid_evidence(COMMITS, chain=CHAIN + 1)
    assert not is_valid_evidence(COMMITS, MemberSet(Epoch(0), MEMBERS.vote_keys, "raft"))


def test_evidence_file_round_trips() -> None:
    text = VECTORS["block"]["evidence"]["commits_file"].encode()
    assert evidence_from_bytes(text) == EvidenceFile(COMMITS)
    assert evidence_to_bytes(EvidenceFile(COMMITS)) == text


def test_published_later_epoch_evidence_names_spare_validator() -> None:
    text = VECTORS["block"]["evidence_epoch_1_file"].encode()
    file = evidence_from_bytes(text)
    assert evidence_to_bytes(file) == text
    assert verify_evidence_file(file, GENESIS).ok
    assert (file.evidence.epoch, file.evidence.signer, len(file.epochs)) == (1, 101, 1)
    assert get_signer_name(file, GENESIS) == "node-1"


@pytest.mark.parametrize(
    "spoil",
    [
        lambda text: text.replace(b"tallystick/evidence", b"tallystick/receipt"),
        lambda text: text.replace(b"COMMIT", b"SHOUT"),
        lambda text: text.replace(b'"view"', b'"vue"'),
        lambda text: b"[" * 10_000,
        lambda text: b"{",
        lambda text: text + b" " * bounds.RECEIPT_BYTES_MAX,
    ],
)
def test_malformed_evidence_file_is_rejected(spoil: object) -> None:
    with pytest.raises(Refused):
        evidence_from_bytes(spoil(VECTORS["block"]["evidence"]["commits_file"].encode()))  # type: ignore[operator]
