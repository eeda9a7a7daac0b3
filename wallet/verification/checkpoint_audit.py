"""Verifies signed notes and exported histories, using only the genesis document."""

from collections.abc import Callable

from tallystick.network.proofs.checkpoints import (
    CheckpointDocument,
    checkpoint_from_bytes,
    verify_checkpoint,
    verify_signed_note,
)
from tallystick.network.proofs.log_tiles import fetch_verified_block_hash, verify_log_consistency
from tallystick.network.proofs.receipts import EpochStep
from tallystick.network.proofs.signed_notes import (
    COSIGNATURE_V1,
    NoteKey,
    SignedNote,
    find_cosignature_time_s,
    parse_note,
    verify_note_signatures,
)
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.proofs.verification_result import Check
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.reason_codes import RejectReason


def verify_checkpoint_file(
    content: bytes,
    genesis: Genesis,
    witness_keys: list[NoteKey],
    read_document: Callable[[], bytes] | None,
) -> tuple[list[Check], dict[str, int | bytes | None]]:
    """Verify a JSON checkpoint or a signed note, and return the checks and what the file claims.

    `read_document` returns a JSON checkpoint with the validator set changes that a note needs.
    Raises `Refused` if a file is malformed.
    """
    is_json_document = content.lstrip().startswith(b"{")
    if is_json_document:
        if witness_keys:
            raise Refused(
                RejectReason.BAD_CERTIFICATE,
                "a JSON checkpoint document has no cosignatures; to check witnesses, "
                "verify the note (the checkpoint's signed text form) instead",
            )
        document = checkpoint_from_bytes(content)
        result = verify_checkpoint(document, genesis)
        checks = list(result.checks)
        summary = _summarize_checkpoint(document)
    else:
        note = parse_note(content)
        epochs = () if read_document is None else checkpoint_from_bytes(read_document()).epochs
        checks = verify_checkpoint_signatures(note, genesis, witness_keys, epochs)
        summary = {
            "height": note.head.size - 1,
            "link": None,
            "history_root": note.head.root,
        }
    return checks, summary


def verify_checkpoint_signatures(
    note: SignedNote,
    genesis: Genesis,
    witnesses: list[NoteKey],
    epochs: tuple[EpochStep, ...],
) -> list[Check]:
    """Verify a note's validator signatures and then each witness's cosignature."""

    verifier = Verifier(genesis)
    height = note.head.size - 1

    def check_signatures(proven_members: MemberSet) -> str:
        # A note names no epoch, so its height selects the keys that may sign it.
        members = verifier.trust.find_later_members(proven_members, height) or proven_members
        signers = ", ".join(map(str, verify_signed_note(note, genesis, members)))
        return (
            f"validators {signers} signed tree size {note.head.size}; {members.quorum} of "
            f"{len(members)} are needed"
        )

    result = verifier.verify_signed_statement(epochs, height, check_signatures, "note")
    checks = list(result.checks)
    if not result.ok:
        return checks
    for key in witnesses:
        if key.type != COSIGNATURE_V1 or not verify_note_signatures(note, [key]):
            raise Refused(RejectReason.BAD_CERTIFICATE, f"{key.name} has not cosigned the note")
        message = f"{key.name} cosigned the note at {find_cosignature_time_s(note, key)} s"
        checks.append(Check("witness", True, message))
    return checks


def audit_history(
    fetch: Callable[[str], bytes],
    genesis: Genesis,
    height: int | None,
    read_earlier_note: Callable[[], bytes] | None,
) -> list[Check]:
    """Verify a history's checkpoint, its block hash at `height`, and that it extends a note's.

    Raises `Refused` if a file is missing or a proof is invalid.
    """
    document = checkpoint_from_bytes(fetch("checkpoint.json"))
    result = verify_checkpoint(document, genesis)
    checks = list(result.checks)
    if result.ok:
        head = document.checkpoint.statement.head(genesis)
        target_height = head.size - 1 if height is None else height
        block_hash = fetch_verified_block_hash(fetch, head, target_height)
        message = (
            f"block hash {block_hash.hex()} is included at height {target_height} "
            f"of {head.size - 1}"
        )
        checks.append(Check("tiles", True, message))
        if read_earlier_note is not None:
            old_head = parse_note(read_earlier_note()).head
            verify_log_consistency(fetch, old_head, head)
            message = f"the earlier history of {old_head.size} blocks is a prefix of this one"
            checks.append(Check("growth", True, message))
    return checks


def _summarize_checkpoint(document: CheckpointDocument) -> dict[str, int | bytes | None]:
    """Extract a checkpoint's height, block hash and history root (the Merkle root of the block
    hashes) for display. This does not verify the checkpoint.
    """
    statement = document.checkpoint.statement
    return {
        "height": statement.height,
        "link": statement.link,
        "history_root": statement.history_root,
    }
