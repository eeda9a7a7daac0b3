"""The `tallystick checkpoint verify` and `audit` commands, which verify checkpoints using only the
genesis file.
"""

from pathlib import Path
from typing import Annotated, Any

import typer

from tallystick.cli.command_groups import top_level_group
from tallystick.cli.wallet_support.options import DEFAULT_GENESIS_FILE, GenesisFile, Json
from tallystick.cli.wallet_support.output import (
    Finished,
    exit_with_error,
    show_json,
    show_pairs,
)
from tallystick.cli.wallet_support.proof_files import read_proof
from tallystick.cli.wallet_support.verification_output import build_check_documents, show_checks
from tallystick.cli.wallet_support.wallet_factory import load_genesis_file
from tallystick.network.proofs import checkpoints
from tallystick.network.proofs.checkpoints import (
    CheckpointDocument,
    checkpoint_from_bytes,
    transparency_log_origin,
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
    parse_vkey,
    verify_note_signatures,
)
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.proofs.verification_result import EXIT_NOT_VERIFIED, Check
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.errors import Untrusted

app = top_level_group("checkpoint")


@app.command()
def verify(
    file: Annotated[Path, typer.Argument(help="Checkpoint document (JSON) or signed note (text).")],
    genesis: GenesisFile = DEFAULT_GENESIS_FILE,
    witness: Annotated[
        list[str] | None,
        typer.Option(
            help="Verifier key (name+id+base64) of a log witness whose cosignature the note must "
            "contain."
        ),
    ] = None,
    by: Annotated[
        Path | None,
        typer.Option(
            help="Checkpoint document from the same epoch as the note. It proves the validator set "
            "changes since genesis."
        ),
    ] = None,
    json: Json = False,
) -> None:
    """Verify that a quorum signed a checkpoint, and show its height and block hash.

    A checkpoint document includes the proof of any validator set changes. A checkpoint in text
    format (a signed note) contains no block hash and does not identify the validator set. To verify
    a signed note after the validator set has changed, also pass a checkpoint document (JSON) with
    `--by`.

    Exit codes: 0 if valid, 1 if invalid or unreadable.
    """
    trusted_genesis = load_genesis_file(genesis)
    content = read_proof(file)
    try:
        witness_keys = [parse_vkey(vkey) for vkey in witness or ()]
        is_json_document = content.lstrip().startswith(b"{")
        if is_json_document:
            if witness_keys:
                raise Refused(
                    RejectReason.BAD_CERTIFICATE,
                    "a JSON checkpoint document has no cosignatures; to check witnesses, "
                    "verify the note (the checkpoint's signed text form) instead",
                )
            document = checkpoints.checkpoint_from_bytes(content)
            result = checkpoints.verify_checkpoint(document, trusted_genesis)
            checks = list(result.checks)
            summary = _summarize_checkpoint(document)
        else:
            note = parse_note(content)
            epochs = () if by is None else checkpoints.checkpoint_from_bytes(read_proof(by)).epochs
            checks = _verify_checkpoint_signatures(note, trusted_genesis, witness_keys, epochs)
            summary = {
                "height": note.head.size - 1,
                "link": None,
                "history_root": note.head.root,
            }
    except Refused as refusal:
        hint = (
            "Expected a signed note or a file written by `tallystick checkpoint show --out`. "
            "Download it again."
        )
        error = Untrusted(f"{file} is not a valid checkpoint: {refusal.detail}", hint=hint)
        exit_with_error(error, json, EXIT_NOT_VERIFIED)
    _print_verification(checks, summary, json)
    raise Finished(0 if all(check.ok for check in checks) else EXIT_NOT_VERIFIED)


@app.command()
def audit(
    tiles: Annotated[str, typer.Argument(help="Directory of tiles, or its http(s) URL.")],
    genesis: GenesisFile = DEFAULT_GENESIS_FILE,
    height: Annotated[
        int | None,
        typer.Option(min=0, help="Height of the block hash to prove. Defaults to the latest."),
    ] = None,
    since: Annotated[
        Path | None, typer.Option(help="Earlier signed note. The current history must extend it.")
    ] = None,
    json: Json = False,
) -> None:
    """Audit an exported ledger history from an untrusted source.

    Verifies that a quorum of validators signed the checkpoint, and that the history includes the
    block hash at `--height`. With `--since`, also verifies that earlier history was not rewritten.

    Exit codes: 0 if valid, 1 if invalid or unreadable.
    """
    from tallystick.cli.checkpoint.tile_source import make_tile_fetcher

    trusted_genesis = load_genesis_file(genesis)
    fetch = make_tile_fetcher(tiles)
    try:
        document = checkpoint_from_bytes(fetch("checkpoint.json"))
        result = verify_checkpoint(document, trusted_genesis)
        checks = list(result.checks)
        if result.ok:
            head = document.checkpoint.statement.head(trusted_genesis)
            target_height = head.size - 1 if height is None else height
            block_hash = fetch_verified_block_hash(fetch, head, target_height)
            message = (
                f"block hash {block_hash.hex()} is included at height {target_height} "
                f"of {head.size - 1}"
            )
            checks.append(Check("tiles", True, message))
            if since is not None:
                old_head = parse_note(read_proof(since)).head
                verify_log_consistency(fetch, old_head, head)
                message = f"the earlier history of {old_head.size} blocks is a prefix of this one"
                checks.append(Check("growth", True, message))
    except Refused as refusal:
        hint = "Do not trust these files. Try another source for the same network."
        error = Untrusted(
            f"{tiles} of {transparency_log_origin(trusted_genesis)} does not verify: {refusal.detail}",
            hint=hint,
        )
        exit_with_error(error, json, EXIT_NOT_VERIFIED)
    _print_verification(checks, {}, json)
    raise Finished(0 if all(check.ok for check in checks) else EXIT_NOT_VERIFIED)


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


def _verify_checkpoint_signatures(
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


def _print_verification(
    checks: list[Check], summary: dict[str, int | bytes | None], json: bool
) -> None:
    """Print whether a checkpoint passed verification. Its contents are printed only if every check
    passed.
    """
    is_verified = all(check.ok for check in checks)
    fields = {
        name: value.hex() if isinstance(value, bytes) else value
        for name, value in summary.items()
        if is_verified
    }
    if json:
        output: dict[str, Any] = {
            "verified": is_verified,
            "checks": build_check_documents(checks),
            **fields,
        }
        show_json(output)
        return
    show_checks(checks)
    typer.echo("VERIFIED" if is_verified else "NOT VERIFIED: this checkpoint proves nothing.")
    show_pairs({name.replace("_", " "): value for name, value in fields.items()})
