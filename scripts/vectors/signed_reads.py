"""Test vectors for the signed records, non-inclusion proofs and statements of a confidential
network. Each forgery has one defect, and is signed with the validators' published keys.
"""

from collections.abc import Sequence
from typing import Any, Final

from msgspec.structs import replace

from tallystick.network.proofs.cosignatures import Cosignature, Cosignatures
from tallystick.network.proofs.json_format import absence_to_bytes
from tallystick.network.proofs.non_inclusion import (
    SignedNonInclusionProof,
    build_non_inclusion_statement,
    build_signed_absence_proof,
)
from tallystick.network.proofs.receipts import BlockProof
from tallystick.network.proofs.signed_reads import NO_STATE_PROOF
from tallystick.network.proofs.state_proof import EMPTY_ROOT, NO_BLIND
from tallystick.network.proofs.state_records import (
    FORMAT,
    ProvenRecord,
    SignedRecord,
    record_to_bytes,
    record_to_statement,
)
from tallystick.network.proofs.statement_file import ProvenStatement, statement_to_bytes
from tallystick.network.wire.ids import Epoch, NodeId
from tallystick.network.wire.transactions.codec import encode
from tallystick.network.wire.vote_signing import build_read_key_message
from vectors.examples import LANE, ExampleNetwork, make_vote_key
from vectors.non_inclusion import lost_transfer, make_block_proof
from vectors.receipts import QUORUM, ReceiptBuilder, make_epoch_1_receipt, make_epoch_step
from vectors.statements import ExampleStatement

EPOCH_1_QUORUM: Final = (0, 2, 101)
_READ_KEY_BYTE: Final = 0x80
"""Validator n's read key has the seed of 32 bytes `0x80 + n`."""


def cosign(
    network: ExampleNetwork, statement: bytes, signers: Sequence[int] = QUORUM, epoch: int = 0
) -> Cosignatures:
    """Return the signatures of `signers` on a statement."""
    signatures = []
    for signer in signers:
        read_key = make_vote_key(_READ_KEY_BYTE + signer)
        public_key = read_key.public_key().public_bytes_raw()
        key_message = build_read_key_message(network.chain, LANE, Epoch(epoch), public_key)
        key_signature = make_vote_key(0x10 + signer).sign(key_message)
        signature = read_key.sign(statement)
        signatures.append(
            Cosignature(NodeId(signer), Epoch(epoch), public_key, key_signature, signature)
        )
    return tuple(signatures)


def sign_record(
    network: ExampleNetwork, record: ProvenRecord, signers: Sequence[int] = QUORUM, epoch: int = 0
) -> SignedRecord:
    """Return a record as version 2, with the signatures of `signers`."""
    signatures = cosign(network, record_to_statement(record), signers, epoch)
    fields = record.key, record.value, NO_BLIND, NO_STATE_PROOF, record.block
    return SignedRecord(FORMAT, 2, *fields, None, signatures)


def build_records(
    network: ExampleNetwork,
) -> tuple[dict[str, SignedRecord], dict[str, SignedRecord]]:
    """Return valid and forged records. Each forgery fails at the check `signers`."""
    builder = ReceiptBuilder(network)
    step = make_epoch_step(builder)
    closing_block = BlockProof(step.header, step.result, step.certificate)
    opening, closing = ExampleStatement(network).records
    valid = sign_record(network, opening)
    first, second, third = valid.signatures
    at_epoch_end = replace(opening, block=closing_block)
    in_epoch_1 = replace(opening, block=make_epoch_1_receipt(builder).block)
    by_successors = replace(sign_record(network, at_epoch_end, EPOCH_1_QUORUM, 1), epoch_step=step)
    other_read_key = make_vote_key(0x44)
    uncertified = replace(
        third,
        read_key=other_read_key.public_key().public_bytes_raw(),
        signature=other_read_key.sign(record_to_statement(valid)),
    )
    other_members = replace(step.members, members=step.members.members[:3])
    verified = {
        "present": valid,
        "absent": sign_record(network, replace(opening, value=None)),
        "signed in the next epoch": by_successors,
        "a block of epoch 1": sign_record(network, in_epoch_1, EPOCH_1_QUORUM, 1),
    }
    return verified, {
        "another value": replace(valid, value=closing.value),
        "another key": replace(valid, key=b"rules"),
        "an empty value for a missing record": replace(verified["absent"], value=b""),
        "another height": replace(valid, block=closing.block),
        "another block at the same height": replace(valid, block=closing_block),
        "only f+1 signers": replace(valid, signatures=(first, second)),
        "no signers": replace(valid, signatures=()),
        "a signer twice": replace(valid, signatures=(first, second, second)),
        "signers in another order": replace(valid, signatures=(second, first, third)),
        "a signer that is not a validator": sign_record(network, opening, (0, 2, 9)),
        "an uncertified read key": replace(valid, signatures=(first, second, uncertified)),
        "read keys of an earlier epoch": sign_record(network, in_epoch_1, (0, 2, 3)),
        "a retired validator": sign_record(network, in_epoch_1, (0, 1, 2), 1),
        "the next epoch without its step": replace(by_successors, epoch_step=None),
        "a step to other validators": replace(
            by_successors, epoch_step=replace(step, members=other_members)
        ),
        "a block after the end of its epoch": replace(
            sign_record(network, closing, EPOCH_1_QUORUM, 1), epoch_step=step
        ),
    }


def build_absences(
    network: ExampleNetwork,
) -> tuple[SignedNonInclusionProof, dict[str, tuple[str, SignedNonInclusionProof]]]:
    """Return a valid non-inclusion proof, and forgeries with the check that each must fail."""
    transfer = replace(lost_transfer(network), witnesses=())
    digest = network.digester.digest(transfer)
    statement = build_non_inclusion_statement(transfer, digest)

    def build_absence(time_ms: int, signatures: Cosignatures) -> SignedNonInclusionProof:
        block = make_block_proof(network, EMPTY_ROOT, time_ms)
        proof = build_signed_absence_proof(block, None, signatures)
        return SignedNonInclusionProof(2, encode(transfer), digest, proof)

    later_ms = transfer.valid_until_ms + 1
    valid = build_absence(later_ms, cosign(network, statement))
    other = replace(transfer, id=b"\x77" * 32)
    other_digest = network.digester.digest(other)
    return valid, {
        "version 1 with signatures": ("transaction", replace(valid, version=1)),
        "another transaction": ("identity", replace(valid, transaction=encode(other))),
        "signatures for another transaction": (
            "signers",
            replace(valid, transaction=encode(other), digest=other_digest),
        ),
        "only f+1 signers": ("signers", build_absence(later_ms, valid.proof.signatures[:2])),
        "a block at the deadline": ("signers", build_absence(later_ms - 1, valid.proof.signatures)),
    }


def build_statements(
    network: ExampleNetwork,
) -> tuple[dict[str, ProvenStatement], dict[str, tuple[str, ProvenStatement]]]:
    """Return valid statements, and forgeries with the check that each must fail."""
    example = ExampleStatement(network)
    opening, closing = (sign_record(network, record) for record in example.records)

    def build(*records: ProvenRecord) -> ProvenStatement:
        return example.make_statement(example.receipts, records)

    verified = {
        "signed": build(opening, closing),
        "a Merkle proof and a signed record": build(example.records[0], closing),
    }
    return verified, {
        "only f+1 signers": (
            "records",
            build(opening, replace(closing, signatures=closing.signatures[:2])),
        ),
        "no signers": ("records", build(opening, replace(closing, signatures=()))),
        "a signed record with a blind": (
            "records",
            build(opening, replace(closing, blind=b"\x01" * 32)),
        ),
        "another account": ("records", replace(verified["signed"], account=network.account(3))),
        "payments left out": ("hours", example.make_statement([], [opening, closing])),
    }


def build_signed_read_vectors(network: ExampleNetwork) -> dict[str, Any]:
    """Return the signed messages, and each proof as the contents of its file."""
    records, forged_records = build_records(network)
    absence, forged_absences = build_absences(network)
    statements, forged_statements = build_statements(network)
    signature = records["present"].signatures[0]
    files = {
        "record": (records, {name: ("signers", record) for name, record in forged_records.items()}),
        "absence": ({"signed": absence}, forged_absences),
        "statement": (statements, forged_statements),
    }
    return {
        "read_key_message": build_read_key_message(
            network.chain, LANE, Epoch(0), signature.read_key
        ),
        "record_message": record_to_statement(records["present"]),
        "absent_message": build_non_inclusion_statement(lost_transfer(network), absence.digest),
        "key_signature": signature.key_signature,
        "record_signature": signature.signature,
        **{kind: _list_files(kind, *proofs) for kind, proofs in files.items()},
    }


def _list_files(kind: str, verified: Any, forged: Any) -> dict[str, Any]:
    serializers: dict[str, Any] = {
        "record": record_to_bytes,
        "absence": absence_to_bytes,
        "statement": statement_to_bytes,
    }
    serialize = serializers[kind]
    return {
        "verified": {name: serialize(proof).decode() for name, proof in verified.items()},
        "refused": {
            name: {"step": step, "file": serialize(proof).decode()}
            for name, (step, proof) in forged.items()
        },
    }
