"""The `tallystick evidence verify` command, which checks offline whether a file proves that a
validator signed two conflicting messages.
"""

from pathlib import Path
from typing import Annotated

import typer

from tallystick.wallet.cli.options import GENESIS_HERE, GenesisFile, Json
from tallystick.wallet.cli.output import escape_controls, fail, reporting_errors, show_json
from tallystick.wallet.cli.wallet_factory import genesis_at

app = typer.Typer(
    no_args_is_help=True, help="List and verify evidence of double-signing by validators."
)


@app.callback()
def _evidence() -> None:
    """List and verify evidence of double-signing by validators."""


@app.command()
def verify(
    file: Annotated[Path, typer.Argument(help="Evidence file.")],
    genesis: GenesisFile = GENESIS_HERE,
    json: Json = False,
) -> None:
    """Verify evidence of double-signing, using only the genesis file.

    Works even if the validator set has changed, because the evidence file includes the validator
    set changes since genesis.

    Exit codes: 0 if the evidence is valid, 1 if it is not.
    """
    from tallystick.network.proofs.equivocation import Kind
    from tallystick.network.proofs.equivocation_file import (
        evidence_from_bytes,
        name_of,
        verify_evidence_file,
    )
    from tallystick.network.proofs.verification_result import EXIT_NOT_VERIFIED
    from tallystick.network.wire.errors import Refused
    from tallystick.wallet.cli.proof_files import read_proof
    from tallystick.wallet.errors import Untrusted

    with reporting_errors(json):
        document = genesis_at(genesis)
        content = read_proof(file)
        why = ""
        try:
            found = evidence_from_bytes(content)
            verdict = verify_evidence_file(found, document)
            if verdict.failed is not None:
                why = f"{verdict.failed.name}: {verdict.failed.sentence}"
        except Refused as refused:
            why = refused.detail
        if why:
            hint = "The file does not prove misbehaviour by any validator."
            fail(
                Untrusted(f"{file} is not valid evidence: {why}", hint=hint),
                json,
                EXIT_NOT_VERIFIED,
            )
        evidence, name = found.evidence, name_of(found, document)
        if json:
            show_json(
                {
                    "verified": True,
                    "member": evidence.signer,
                    "name": name,
                    "epoch": evidence.epoch,
                    "kind": Kind(evidence.kind).name,
                    "view": evidence.view,
                    "height": evidence.height,
                    "sentence": evidence.sentence,
                }
            )
        else:
            typer.secho(
                f"CONVICTED: {escape_controls(name)}: {evidence.sentence}", fg="red", bold=True
            )
