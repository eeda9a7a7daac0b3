"""The `tallystick evidence verify` command, which checks offline whether a file proves that a
validator signed two conflicting messages.
"""

from pathlib import Path
from typing import Annotated

import typer

from tallystick.cli.command_groups import top_level_group
from tallystick.cli.wallet_support.options import DEFAULT_GENESIS_FILE, GenesisFile, Json
from tallystick.cli.wallet_support.output import exit_with_error, show_json
from tallystick.cli.wallet_support.proof_files import read_proof
from tallystick.cli.wallet_support.wallet_factory import load_genesis_file
from tallystick.network.proofs.equivocation import Kind
from tallystick.network.proofs.equivocation_file import (
    evidence_from_bytes,
    get_signer_name,
    verify_evidence_file,
)
from tallystick.network.proofs.verification_result import EXIT_NOT_VERIFIED
from tallystick.network.wire.errors import Refused
from tallystick.wallet.core.display_text import escape_controls
from tallystick.wallet.errors import Untrusted

app = top_level_group("evidence")


@app.command()
def verify(
    file: Annotated[Path, typer.Argument(help="Evidence file.")],
    genesis: GenesisFile = DEFAULT_GENESIS_FILE,
    json: Json = False,
) -> None:
    """Verify evidence of double-signing, using only the genesis file.

    Verification works even if the validator set has changed, because the evidence file includes the
    validator set changes since genesis. After the 64th validator set change, the command also needs
    trust.json.

    Exit codes: 0 if the evidence is valid, 1 if it is not.
    """
    trusted_genesis = load_genesis_file(genesis)
    content = read_proof(file)
    problem = ""
    try:
        evidence_file = evidence_from_bytes(content)
        result = verify_evidence_file(evidence_file, trusted_genesis)
        if result.failed is not None:
            problem = f"{result.failed.name}: {result.failed.sentence}"
    except Refused as error:
        problem = error.detail
    if problem:
        hint = "The file does not prove misbehaviour by any validator."
        exit_with_error(
            Untrusted(f"{file} is not valid evidence: {problem}", hint=hint),
            json,
            EXIT_NOT_VERIFIED,
        )
    evidence = evidence_file.evidence
    name = get_signer_name(evidence_file, trusted_genesis)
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
        typer.secho(f"CONVICTED: {escape_controls(name)}: {evidence.sentence}", fg="red", bold=True)
