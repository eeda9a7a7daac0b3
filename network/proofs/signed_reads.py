"""The statements that validators sign in place of state proofs and non-inclusion proofs.

A Merkle path describes neighbouring records, so a confidential network gives paths only to
supervisors. Other callers get a certified block and the validators' signatures on what the ledger
held after it. The file formats are in `state_records`, `non_inclusion` and `statement_file`.
"""

from hashlib import sha256
from struct import Struct as Packing
from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

from tallystick.network.proofs.cosignatures import Cosignature, Cosignatures, check_cosignatures
from tallystick.network.proofs.receipts import EPOCH_STEP, BlockProof, EpochStep
from tallystick.network.proofs.state_proof import StateProof
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.codec import Codec

NO_STATE_PROOF: Final = StateProof(b"", ())
"""The value of a signed proof's fields that would hold a Merkle path."""

STATEMENTS_PER_READ_MAX: Final = 3
"""The largest read is that of an account, its controls and its customer's controls."""

_RECORD: Final = Packing(">18sQHQ32s32s")
_ABSENT: Final = Packing(">18sQH20s32s32sQ")


class SignedStatements(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """One validator's statements for a read, which it returns to a request with `?at=HEIGHT`."""

    statements: Annotated[
        tuple[Annotated[bytes, Meta(max_length=_ABSENT.size)], ...],
        Meta(min_length=1, max_length=STATEMENTS_PER_READ_MAX),
    ]
    epoch_step: EpochStep | None
    """The change that ended the block's epoch, if the validator signed in the next one."""
    signatures: Annotated[tuple[Cosignature, ...], Meta(max_length=STATEMENTS_PER_READ_MAX)]
    """One signature for each statement."""


SIGNED_STATEMENTS: Final = Codec(SignedStatements, bytes_max=EPOCH_STEP.bytes_max + 4_096)


def build_record_statement(
    chain: int, lane: int, height: int, link: bytes, key: bytes, value: bytes | None
) -> bytes:
    """Return the statement that `key` had `value` after a block. None means that it had none."""
    digest = sha256(msgspec.msgpack.encode((key, value))).digest()
    return _RECORD.pack(b"tallystick/record\0", chain, lane, height, link, digest)


def build_absence_statement(
    chain: int, lane: int, account: bytes, id_: bytes, digest: bytes, valid_until_ms: int
) -> bytes:
    """Return the statement that a transaction was never ordered, and never can be."""
    return _ABSENT.pack(b"tallystick/absent\0", chain, lane, account, id_, digest, valid_until_ms)


def check_quorum_statement(
    verifier: Verifier,
    block: BlockProof,
    epoch_step: EpochStep | None,
    signatures: Cosignatures,
    statement: bytes,
) -> str:
    """Raise `Refused(BAD_PROOF)` unless a quorum signed a statement about a verified block."""
    members = verifier.verify_signer_set(block, epoch_step)
    lane = verifier.genesis.lane
    check_cosignatures(signatures, statement, verifier.chain, lane, members, members.quorum)
    signers = ", ".join(str(signature.signer) for signature in signatures)
    return f"validators {signers} of epoch {members.epoch} signed"
