"""Text and JSON output of a bank's standing, and the argument that selects a bank."""

from typing import Annotated, Any

import typer

from tallystick.cli.wallet_support.output import show_pairs
from tallystick.wallet.core.bank_changes import BankStanding, describe_root_keys
from tallystick.wallet.core.display_text import format_timestamp
from tallystick.wallet.core.endorser_description import describe_endorser_change

BankName = Annotated[str, typer.Argument(metavar="BANK", help="The bank's name or id.")]


def build_bank_document(bank: BankStanding) -> dict[str, Any]:
    """Convert a bank's standing to a JSON object."""
    proposal = bank.proposal
    proposal_document = None
    if proposal is not None:
        proposal_document = {
            "keys": [key.hex() for key in proposal.keys],
            "threshold": proposal.threshold,
            "not_before_ms": proposal.not_before_ms,
            "expires_ms": proposal.expires_ms,
            "is_endorsed": proposal.is_endorsed,
        }
    return {
        "id": bank.id,
        "name": bank.name,
        "root_account": bank.root_account.hex(),
        "status": bank.status,
        "is_leaving": bank.is_leaving,
        "status_height": bank.status_height,
        "admitted_height": bank.admitted_height,
        "endorser": None if bank.endorser is None else bank.endorser.hex(),
        "next_endorser": None if bank.next_endorser is None else bank.next_endorser.hex(),
        "endorser_changes_ms": bank.endorser_changes_ms,
        "recovered_ms": bank.recovered_ms,
        "has_objected": bank.has_objected,
        "proposal": proposal_document,
    }


def summarize_recovery(bank: BankStanding) -> str:
    """Return the state of a bank's root key recovery in a word, or "" if none is proposed."""
    if bank.proposal is None:
        return ""
    if bank.proposal.is_endorsed:
        return "endorsed"
    return "objected" if bank.has_objected else "PENDING"


def show_bank(bank: BankStanding) -> None:
    """Print a bank's standing, and how to object if new root keys are proposed for it."""
    status: str = bank.status
    if bank.is_leaving and status != "leaving":
        status = "suspended and leaving"
    if bank.status_height:
        status = f"{status} since block {bank.status_height}"
    admission = f"in block {bank.admitted_height}" if bank.admitted_height else "at genesis"
    show_pairs(
        {
            "bank": f"{bank.name} (participant {bank.id})",
            "status": status,
            "admitted": admission,
            "root account": bank.root_account.hex(),
            "endorser": "none" if bank.endorser is None else bank.endorser.hex(),
            "objection": "the bank objects to any key recovery" if bank.has_objected else "none",
        }
    )
    if change := describe_endorser_change(bank):
        typer.secho(f"\nA change is pending: {change}.", fg="yellow", bold=True)
    if (proposal := bank.proposal) is None:
        return
    start = format_timestamp(proposal.not_before_ms)
    end = format_timestamp(proposal.expires_ms)
    if bank.has_objected and not proposal.is_endorsed:
        effect = f"The bank's objection blocks them. The proposal expires at {end}."
    else:
        effect = f"It can install them from {start} until {end}."
    typer.secho(f"\nThe governor has proposed new root keys. {effect}", fg="yellow", bold=True)
    typer.echo("\n".join(describe_root_keys(proposal.keys, proposal.threshold)))
    if proposal.is_endorsed:
        typer.echo("The bank's endorser has endorsed them, which overrides an objection.")
    elif not bank.has_objected:
        typer.echo("If the bank did not ask for this, it must run: tallystick bank recovery object")
