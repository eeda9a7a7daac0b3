"""`tallystick checkpoint verify`: a checkpoint, as a document or as a signed note, against the genesis file and nothing else."""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from tallystick.wallet.cli.options import GENESIS_HERE, GenesisFile, Json
from tallystick.wallet.cli.output import fail, show_json, show_pairs, telling
from tallystick.wallet.cli.verification_output import check_documents, show_checks
from tallystick.wallet.cli.wallet_factory import genesis_at

if TYPE_CHECKING:
    from tallystick.network.proofs.checkpoints import CheckpointDocument
    from tallystick.network.proofs.receipts import EpochStep
    from tallystick.network.proofs.signed_notes import Note, NoteKey
    from tallystick.network.proofs.validator_set import MemberSet
    from tallystick.network.proofs.verification_result import Check
    from tallystick.network.wire.genesis import Genesis

app = typer.Typer(no_args_is_help=True, help="Checkpoints: what a quorum says of the whole history.")  # fmt: skip


@app.command()
def verify(
    file: Annotated[Path, typer.Argument(help="A document (JSON) or a signed note (text).")],
    genesis: GenesisFile = GENESIS_HERE,
    witness: Annotated[
        list[str] | None,
        typer.Option(
            help="A witness's verifier key (name+id+base64); its cosignature must stand in the note."
        ),
    ] = None,
    by: Annotated[
        Path | None,
        typer.Option(
            help="A document of the same epoch as the note: it leads from genesis's members to those that signed."
        ),
    ] = None,
    json: Json = False,
) -> None:
    """Check that a quorum signed it, and say of which height and link. A document leads through changes of members. A note names no
    link and no epoch: after a change of members, give the document beside it with --by.

    Exit codes: 0 genuine, 1 not genuine or not readable.
    """
    from tallystick.network.proofs import checkpoints
    from tallystick.network.proofs.signed_notes import parse_note, parse_vkey
    from tallystick.network.proofs.verification_result import EXIT_NOT_VERIFIED
    from tallystick.network.wire.errors import Refused
    from tallystick.network.wire.reason_codes import RejectReason
    from tallystick.wallet.cli.proof_files import read_proof
    from tallystick.wallet.errors import Untrusted

    with telling(json):
        trusted = genesis_at(genesis)
        content = read_proof(file)
        try:
            keys = [parse_vkey(each) for each in witness or ()]
            if content.lstrip()[:1] == b"{":
                if keys:
                    raise Refused(
                        RejectReason.BAD_CERTIFICATE,
                        "a document has no cosignatures; verify the note",
                    )
                document = checkpoints.document_from_bytes(content)
                verdict = checkpoints.verify_checkpoint(document, trusted)
                checks = list(verdict.checks)
                about = _place(document)
            else:
                note = parse_note(content)
                led = None if by is None else checkpoints.document_from_bytes(read_proof(by))
                checks = _of_note(note, trusted, keys, () if led is None else led.epochs)
                about = {"height": note.head.size - 1, "link": None, "history_root": note.head.root}
        except Refused as refused:
            hint = "It is what `tallystick checkpoint show --out` keeps, or a signed note; fetch it again."
            error = Untrusted(
                f"{file} is not a checkpoint that verifies: {refused.detail}", hint=hint
            )
            fail(error, json, EXIT_NOT_VERIFIED)
        _tell(checks, about, json)
    raise typer.Exit(0 if all(check.ok for check in checks) else EXIT_NOT_VERIFIED)


@app.command()
def audit(
    tiles: Annotated[str, typer.Argument(help="A folder of tiles, or the http(s) address of one.")],
    genesis: GenesisFile = GENESIS_HERE,
    height: Annotated[
        int | None, typer.Option(min=0, help="The link to prove; by default the newest.")
    ] = None,
    since: Annotated[
        Path | None, typer.Option(help="An older note, which the history must contain.")
    ] = None,
    json: Json = False,
) -> None:
    """Check static files that anybody may serve: a quorum's checkpoint, one link under it, and that nothing older was rewritten.

    Exit codes: 0 genuine, 1 not genuine or not readable.
    """
    from tallystick.network.proofs.checkpoints import (
        document_from_bytes,
        origin_of,
        verify_checkpoint,
    )
    from tallystick.network.proofs.log_tiles import prove_growth, prove_link
    from tallystick.network.proofs.signed_notes import parse_note
    from tallystick.network.proofs.verification_result import EXIT_NOT_VERIFIED, Check
    from tallystick.network.wire.errors import Refused
    from tallystick.wallet.cli.proof_files import read_proof
    from tallystick.wallet.cli.tile_source import fetch_from
    from tallystick.wallet.errors import Untrusted

    with telling(json):
        trusted, fetch = genesis_at(genesis), fetch_from(tiles)
        try:
            document = document_from_bytes(fetch("checkpoint.json"))
            verdict = verify_checkpoint(document, trusted)
            checks = list(verdict.checks)
            if verdict.ok:
                head = document.checkpoint.statement.head(trusted)
                at = head.size - 1 if height is None else height
                link = prove_link(fetch, head, at)
                said = f"link {link.hex()} stands at height {at} of {head.size - 1}"
                checks.append(Check("tiles", True, said))
                if since is not None:
                    older = parse_note(read_proof(since)).head
                    prove_growth(fetch, older, head)
                    said = f"the history of {older.size} links is the beginning of this one"
                    checks.append(Check("growth", True, said))
        except Refused as refused:
            hint = (
                "Believe nothing of these files. Others of the same network may serve whole ones."
            )
            error = Untrusted(f"{tiles} of {origin_of(trusted)} does not verify: {refused.detail}", hint=hint)  # fmt: skip
            fail(error, json, EXIT_NOT_VERIFIED)
        _tell(checks, {}, json)
    raise typer.Exit(0 if all(check.ok for check in checks) else EXIT_NOT_VERIFIED)


def _place(document: "CheckpointDocument") -> dict[str, int | bytes | None]:
    """What it says, for whoever has verified it."""
    statement = document.checkpoint.statement
    return {
        "height": statement.height,
        "link": statement.link,
        "history_root": statement.history_root,
    }


def _of_note(
    note: "Note", genesis: "Genesis", witnesses: "list[NoteKey]", epochs: "tuple[EpochStep, ...]"
) -> "list[Check]":
    from tallystick.network.proofs.checkpoints import check_note
    from tallystick.network.proofs.signed_notes import COSIGNATURE_V1, cosigned_at_s, verify_lines
    from tallystick.network.proofs.verification_result import Check
    from tallystick.network.proofs.verifier import Verifier
    from tallystick.network.wire.errors import Refused
    from tallystick.network.wire.reason_codes import RejectReason

    def signed(members: "MemberSet") -> str:
        names = ", ".join(map(str, check_note(note, genesis, members)))
        return f"members {names} signed tree size {note.head.size}; {members.quorum} of {len(members)} are needed"

    verdict = Verifier(genesis).signed_by_members(epochs, note.head.size - 1, signed, "note")
    checks = list(verdict.checks)
    if not verdict.ok:
        return checks
    for key in witnesses:
        if key.type != COSIGNATURE_V1 or not verify_lines(note, [key]):
            raise Refused(RejectReason.BAD_CERTIFICATE, f"{key.name} has not cosigned it")
        said = f"{key.name} cosigned it at {cosigned_at_s(note, key)} s"
        checks.append(Check("witness", True, said))
    return checks


def _tell(checks: "list[Check]", about: dict[str, int | bytes | None], json: bool) -> None:
    """`about`: what the checkpoint says; of one that does not verify, nothing is repeated."""
    verified = all(check.ok for check in checks)
    said = {
        name: value.hex() if isinstance(value, bytes) else value
        for name, value in about.items()
        if verified
    }
    if json:
        told: dict[str, Any] = {
            "verified": verified,
            "checks": check_documents(checks),
            **said,
        }
        show_json(told)
        return
    show_checks(checks)
    typer.echo("VERIFIED" if verified else "NOT VERIFIED: this checkpoint proves nothing.")
    show_pairs({name.replace("_", " "): value for name, value in said.items()})
