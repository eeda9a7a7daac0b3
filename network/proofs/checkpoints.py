"""Checkpoints: compact commitments to the block history, signed by a quorum of validators.

A checkpoint has a block hash, the Merkle root over all block hashes so far, and one aggregate
BLS12-381 signature. This module defines their content, quorum rule, file format and verification. A
checkpoint at height h covers a tree of h + 1 block hashes, including its own.

`tallystick.node.core.sync.checkpoints` decides when validators sign. The signature scheme is in
`tallystick.network.wire.bls`, and the text form for log witnesses is in
`tallystick.network.proofs.signed_notes`.
"""

from typing import Annotated, Final, Literal

from msgspec import Meta, Struct

from tallystick.network.proofs.quorum_certificates import CertVote
from tallystick.network.proofs.receipts import EpochStep
from tallystick.network.proofs.signed_notes import (
    LogHead,
    NoteKey,
    SignedNote,
    build_ed25519_line,
    verify_note_signatures,
)
from tallystick.network.proofs.trust import FILE_NAME
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.proofs.verification_result import Verdict, require_proof
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire import bls, bounds, json_codec
from tallystick.network.wire.blocks import U64, Hash
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis, Parameters, genesis_hash
from tallystick.network.wire.ids import Epoch, Height, Link, NodeId
from tallystick.network.wire.membership import BlsSignature
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.vote_signing import build_checkpoint_message

Bitmap = Annotated[bytes, Meta(min_length=8, max_length=8)]
FORMAT: Final = "tallystick/checkpoint"


class Statement(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The signed content of a checkpoint."""

    epoch: U64
    height: U64
    link: Hash
    history_root: Hash
    """The RFC 6962 root over the block hashes at heights 0 to `height` inclusive."""

    def message(self, chain: int, lane: int) -> bytes:
        """Return the exact bytes that validators sign."""
        return build_checkpoint_message(
            chain, lane, Epoch(self.epoch), Height(self.height), Link(self.link), self.history_root
        )

    def head(self, genesis: Genesis) -> LogHead:
        """Return this statement as a transparency log checkpoint (origin, size, root)."""
        return LogHead(transparency_log_origin(genesis), self.height + 1, self.history_root)


class Checkpoint(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A checkpoint of the block history, with the aggregate signature of a quorum of validators.

    Its size is 190 bytes, regardless of the number of validators.
    """

    statement: Statement
    signers: Bitmap
    """The signers. Bit i, from the lowest bit of the last byte, is the epoch's i-th validator by
    id.
    """
    signature: BlsSignature


class StoredCheckpoint(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A checkpoint as a node stores and serves it, with the signatures for its text form.

    The text form is a transparency log signed note, which each validator signs with Ed25519.
    """

    checkpoint: Checkpoint
    lines: Annotated[tuple[CertVote, ...], Meta(max_length=bounds.MEMBERS_MAX)]
    """The signatures over the note, sorted by signer."""


STORED_CHECKPOINT: Final = Codec(StoredCheckpoint, bytes_max=16 * 1024)


class CheckpointDocument(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The contents of a checkpoint file, which can be verified with only the genesis document."""

    format: Literal["tallystick/checkpoint"]
    version: Literal[1]
    checkpoint: Checkpoint
    epochs: Annotated[tuple[EpochStep, ...], Meta(max_length=bounds.EPOCHS_PROVEN_MAX)] = ()
    """The validator set changes up to the checkpoint's epoch, as in a receipt."""


def is_checkpoint_due(
    parameters: Parameters, height: int, time_ms: int, parent_time_ms: int
) -> bool:
    """Return whether a checkpoint is due at this height. All validators get the same answer."""
    if height % parameters.checkpoint_blocks == 0:
        return True
    interval_ms = parameters.checkpoint_ms
    return time_ms // interval_ms != parent_time_ms // interval_ms


def transparency_log_origin(genesis: Genesis) -> str:
    """Return the globally unique name (origin) of this ledger's transparency log.

    It identifies the network and lane in signed notes.
    """
    return f"tallystick/{genesis_hash(genesis).hex()}/{genesis.lane}"


def encode_signer_bitmap(members: MemberSet, signers: set[NodeId]) -> bytes:
    """Encode a set of signers, which must all be validators, as a bitmap."""
    bits = sum(1 << index for index, member in enumerate(members.ids) if member in signers)
    return bits.to_bytes(8, "big")


def decode_signer_bitmap(members: MemberSet, bitmap: bytes) -> list[NodeId]:
    """Decode a signer bitmap into sorted ids. Raises `Refused(BAD_CERTIFICATE)` for an unknown
    bit.
    """
    bits = int.from_bytes(bitmap, "big")
    if bits >> len(members.ids):
        raise Refused(RejectReason.BAD_CERTIFICATE, "a signer's bit is no member's")
    return [member for index, member in enumerate(members.ids) if bits >> index & 1]


def check_checkpoint(
    checkpoint: Checkpoint, chain: int, lane: int, members: MemberSet
) -> list[NodeId]:
    """Verify a checkpoint's aggregate signature and return its signers.

    Raises `Refused(BAD_CERTIFICATE)` unless a quorum of the checkpoint's epoch signed it.
    """
    statement = checkpoint.statement
    if statement.epoch != members.epoch:
        raise Refused(RejectReason.BAD_CERTIFICATE, "the checkpoint is of another epoch")
    signers = decode_signer_bitmap(members, checkpoint.signers)
    if len(signers) < members.quorum:
        raise Refused(RejectReason.BAD_CERTIFICATE, "fewer signers than a quorum")
    keys = members.checkpoint_keys
    keyless_signers = [member for member in signers if member not in keys]
    if keyless_signers:
        raise Refused(
            RejectReason.BAD_CERTIFICATE, f"validator {keyless_signers[0]} has no checkpoint key"
        )
    signer_keys = [keys[member] for member in signers]
    if not bls.verify_aggregate(signer_keys, statement.message(chain, lane), checkpoint.signature):
        raise Refused(RejectReason.BAD_CERTIFICATE, "the aggregated signature is not genuine")
    return signers


def to_signed_note(stored: StoredCheckpoint, genesis: Genesis, members: MemberSet) -> SignedNote:
    """Convert a checkpoint to the text format of transparency logs (a signed note).

    The note has one signature line for each validator that signed.
    """
    origin = transparency_log_origin(genesis)
    lines = [
        build_ed25519_line(NoteKey(origin, members.vote_keys[line.signer]), line.signature)
        for line in stored.lines
        if line.signer in members
    ]
    return SignedNote(stored.checkpoint.statement.head(genesis), tuple(lines))


def verify_signed_note(note: SignedNote, genesis: Genesis, members: MemberSet) -> list[NodeId]:
    """Verify a signed note and return the validators that signed it.

    Raises `Refused(BAD_CERTIFICATE)` unless they form a quorum. A note has no epoch, so the caller
    chooses the validator set.
    """
    origin = transparency_log_origin(genesis)
    if note.head.origin != origin:
        raise Refused(
            RejectReason.BAD_CERTIFICATE,
            "the signed checkpoint note belongs to a different log than this network's",
        )
    members_by_key = {NoteKey(origin, key): member for member, key in members.vote_keys.items()}
    signers = sorted(members_by_key[key] for key in verify_note_signatures(note, members_by_key))
    if len(signers) < members.quorum:
        raise Refused(
            RejectReason.BAD_CERTIFICATE,
            f"only {len(signers)} validators signed the note, which is not a quorum",
        )
    return signers


def checkpoint_to_bytes(document: CheckpointDocument) -> bytes:
    """Serialize a checkpoint as a JSON file with named fields and lowercase hex."""
    return json_codec.to_json(document)


def checkpoint_from_bytes(data: bytes) -> CheckpointDocument:
    """Parse a checkpoint file, or raise `Refused` with OVERSIZED, MALFORMED or NON_CANONICAL."""
    return json_codec.from_json(data, CheckpointDocument, bounds.RECEIPT_BYTES_MAX)


def verify_checkpoint(document: CheckpointDocument, genesis: Genesis) -> Verdict:
    """Verify a checkpoint offline, trusting only the genesis document.

    If the `trust.json` beside that document has the end of the checkpoint's epoch, a checkpoint for
    a later height is refused.
    """
    verifier = Verifier(genesis)
    statement = document.checkpoint.statement

    def check_signatures(members: MemberSet) -> str:
        _check_key_possession(genesis, members)
        signers = check_checkpoint(document.checkpoint, verifier.chain, genesis.lane, members)
        require_proof(
            verifier.trust.find_later_members(members, statement.height) is None,
            f"the checkpoint is later than the end of epoch {members.epoch} in {FILE_NAME}, so the "
            "keys of that epoch's validators may be compromised",
        )
        names = ", ".join(map(str, signers))
        return (
            f"validators {names} signed with one aggregate signature; {members.quorum} of "
            f"{len(members)} are needed"
        )

    return verifier.verify_signed_statement(document.epochs, statement.height, check_signatures)


def _check_key_possession(genesis: Genesis, members: MemberSet) -> None:
    """Check that each genesis validator proved possession of its BLS key, and that no key is
    shared.

    Raises `Refused(BAD_CERTIFICATE)` otherwise. A quorum verified the proofs of later validators
    when they joined.
    """
    keys = members.checkpoint_keys
    for entry in genesis.checkpoint_keys:
        if entry.member in keys and not bls.verify_possession(entry.key, entry.possession):
            raise Refused(
                RejectReason.BAD_CERTIFICATE,
                f"the checkpoint key of validator {entry.member} has an invalid proof of possession",
            )
    if len(set(keys.values())) < len(keys):
        raise Refused(RejectReason.BAD_CERTIFICATE, "two validators have the same checkpoint key")
