"""The `tallystick checkpoint verify` and `audit` commands, which verify checkpoints using only the
genesis file.
"""

from functools import partial
from pathlib import Path
from typing import Annotated, Any

import typer

from tallystick.cli.command_groups import top_level_group
from tallystick.cli.wallet_support.options import DEFAULT_GENESIS_FILE, GenesisFile, Json
from tallystick.cli.wallet_support.output import Finished, exit_with_error, show_json, show_pairs
from tallystick.cli.wallet_support.proof_files import read_proof
from tallystick.cli.wallet_support.verification_output import build_check_documents, show_checks
from tallystick.cli.wallet_support.wallet_factory import load_genesis_file
from tallystick.network.proofs.checkpoints import transparency_log_origin
from tallystick.network.proofs.signed_notes import parse_vkey
from tallystick.network.proofs.verification_result import EXIT_NOT_VERIFIED, Check
from tallystick.network.wire.errors import Refused
from tallystick.wallet.errors import Untrusted
from tallystick.wallet.verification.checkpoint_audit import audit_history, verify_checkpoint_file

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
        read_document = None if by is None else partial(read_proof, by)
        checks, summary = verify_checkpoint_file(
            content, trusted_genesis, witness_keys, read_document
        )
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
    from tallystick.wallet.transport.tile_source import make_tile_fetcher

    trusted_genesis = load_genesis_file(genesis)
    fetch = make_tile_fetcher(tiles)
    try:
        read_earlier_note = None if since is None else partial(read_proof, since)
        checks = audit_history(fetch, trusted_genesis, height, read_earlier_note)
    except Refused as refusal:
        hint = "Do not trust these files. Try another source for the same network."
        error = Untrusted(
            f"{tiles} of {transparency_log_origin(trusted_genesis)} does not verify: {refusal.detail}",
            hint=hint,
        )
        exit_with_error(error, json, EXIT_NOT_VERIFIED)
    _print_verification(checks, {}, json)
    raise Finished(0 if all(check.ok for check in checks) else EXIT_NOT_VERIFIED)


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
