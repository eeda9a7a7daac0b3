"""Test vectors for the messages that a vote key signs, and for evidence of equivocation."""

from hashlib import sha256
from typing import Any

from msgspec.structs import replace

from tallystick.network.proofs.equivocation import (
    EVIDENCE,
    Evidence,
    Kind,
    SignedMessage,
    build_block_statement,
    build_view_change_statement,
    encode_evidence_statement,
    sort_statements,
)
from tallystick.network.proofs.equivocation_file import EvidenceFile, evidence_to_bytes
from tallystick.network.wire import vote_signing
from tallystick.network.wire.ids import Epoch, Height, Link, NodeId, View
from tallystick.network.wire.vote_signing import Phase
from vectors.examples import (
    CREATED_MS,
    EPOCH,
    HEIGHT,
    LANE,
    VIEW,
    ExampleNetwork,
    make_vote_key,
)


def build_signature_vectors(network: ExampleNetwork, link: Link, parent: Link) -> dict[str, Any]:
    """Return every kind of message that a vote key signs, signed by validator 0 (seed: byte 0x10
    repeated 32 times).
    """
    domain = network.chain, LANE, EPOCH
    other_link = Link(sha256(b"other").digest())
    messages = {
        "prepare": vote_signing.vote_message(*domain, VIEW, HEIGHT, Phase.PREPARE, link, parent),
        "commit": vote_signing.vote_message(*domain, VIEW, HEIGHT, Phase.COMMIT, link, parent),
        "proposal": vote_signing.build_proposal_message(*domain, VIEW, HEIGHT, link, parent),
        "view_change": vote_signing.build_view_change_message(
            *domain, View(1), 2, VIEW, HEIGHT, link
        ),
        "view_change_without_certificate": vote_signing.build_view_change_message(
            *domain, View(1), 0, View(0), Height(0), Link(bytes(32))
        ),
        "new_view": vote_signing.build_new_view_message(*domain, View(1), other_link),
        "held": vote_signing.build_batch_ack_message(network.chain, LANE, other_link),
        "ready": vote_signing.ready_message(network.chain, LANE, 2, other_link, CREATED_MS),
        "disagree": vote_signing.build_disagree_message(*domain, VIEW, HEIGHT, link, other_link),
    }
    key = make_vote_key(0x10)
    return {
        name: {"message": message, "signature": key.sign(message)}
        for name, message in messages.items()
    }


def build_evidence(
    network: ExampleNetwork,
    epoch: int,
    signer: int,
    position: tuple[Kind, View, Height],
    *statements: SignedMessage,
) -> Evidence:
    """Return equivocation evidence: two conflicting statements signed by one validator for the same
    position.
    """
    kind, view, height = position
    key = make_vote_key(0x10 + signer)
    domain = (network.chain, LANE, Epoch(epoch))
    draft = Evidence(1, *domain, NodeId(signer), kind, view, height, *sort_statements(*statements))
    first, second = (
        replace(statement, signature=key.sign(encode_evidence_statement(draft, statement)))
        for statement in (draft.first, draft.second)
    )
    return replace(draft, first=first, second=second)


def build_evidence_vectors(network: ExampleNetwork, link: Link, parent: Link) -> dict[str, Any]:
    """Return evidence vectors in which validator 0 sends COMMIT for two blocks, and a view change
    for view 1 both with and without a certificate.
    """
    blank_signature = bytes(64)
    other_link = Link(sha256(b"other").digest())
    blocks = [
        build_block_statement(block_link, parent, blank_signature)
        for block_link in (link, other_link)
    ]
    with_certificate = build_view_change_statement(
        Phase.COMMIT, VIEW, HEIGHT, link, blank_signature
    )
    without_certificate = build_view_change_statement(0, 0, 0, bytes(32), blank_signature)
    commits = build_evidence(network, 0, 0, (Kind.COMMIT, VIEW, HEIGHT), *blocks)
    view_change_position = Kind.VIEW_CHANGE, View(1), Height(0)
    return {
        "commits": EVIDENCE.encode(commits),
        "view_changes": EVIDENCE.encode(
            build_evidence(
                network, 0, 0, view_change_position, with_certificate, without_certificate
            )
        ),
        "commits_file": evidence_to_bytes(EvidenceFile(commits)).decode(),
    }
