"""The `tallystick change` command, which describes and then applies a change file for limits,
tiers, assets or roles.

The file format is defined in docs/guides/aml-controls.md and `wallet.core.change_file`.
`approvals` collects multiple signatures.
"""

import sys
from pathlib import Path
from typing import Annotated

import typer

from tallystick.cli.change.replay import (
    DEFAULT_REPLAY_DAYS,
    Days,
    build_replay_document,
    format_replay_lines,
)
from tallystick.cli.wallet_support.outcome_output import show_rejection_cause
from tallystick.cli.wallet_support.output import EXIT_REJECTED, show_json
from tallystick.cli.wallet_support.sent_record import SENT_RECORD
from tallystick.cli.wallet_support.submission import Sending
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.display_text import escape_controls
from tallystick.wallet.core.outcomes import Outcome, Rejected
from tallystick.wallet.errors import BadFile
from tallystick.wallet.governance.change_checks import check_signer, find_holders_with_other_keys


def change(
    file: Annotated[
        Path,
        typer.Argument(help="Change file, in the format described in docs/guides/aml-controls.md."),
    ],
    dry_run: Annotated[
        bool,
        typer.Option(
            "--dry-run", help="Show what would change, without signing or sending anything."
        ),
    ] = False,
    replay: Annotated[
        bool, typer.Option("--replay", help="Also show what the rules would have done in the past.")
    ] = False,
    days: Days = DEFAULT_REPLAY_DAYS,
    yes: Annotated[bool, typer.Option("--yes", help="Skip the confirmation prompt.")] = False,
    *,
    sender: Sending,
) -> None:
    """Change AML limits, account tiers, assets or roles.

    Shows what would change and who is affected before you sign. The account that holds the relevant
    role must sign. If the signing account requires several signatures, pass `--approvals FILE` and
    have each signer run `approval sign FILE`. Each bank signs the changes to its own rules and
    roles.
    """

    async def apply_change(wallet: Wallet) -> Outcome:
        plan = await wallet.plan_change(file, id=sender.id)
        needs_approvals = sender.wallet_options.approvals is not None
        sentences = list(plan.sentences)
        replay_result = await build_replay_document(wallet, plan, days) if replay else {}
        if dry_run and sender.json:
            account = plan.transaction.account.hex()
            show_json(
                {"dry_run": True, "account": account, "sentences": sentences, **replay_result}
            )
            raise typer.Exit
        replay_lines = format_replay_lines(replay_result) if replay_result else ()
        for message in (*sentences, *replay_lines):
            typer.echo(escape_controls(message), err=sender.json)
        if dry_run:
            typer.echo("This was a dry run: nothing was signed or sent.")
            raise typer.Exit
        if needs_approvals:  # signing writes the approval file
            return await wallet.send(wallet.sign(plan.transaction))
        await check_signer(wallet, plan)
        if not yes:
            confirm_signing()
        outcome = await wallet.apply_change(plan, timeout_s=sender.timeout_s)
        if isinstance(outcome, Rejected):
            holders = await find_holders_with_other_keys(wallet, file, plan, outcome)
            if holders:
                _report_other_keys(wallet, " or ".join(holders), outcome, sender.json)
        return outcome

    sender.send(apply_change)


def _report_other_keys(wallet: Wallet, holders: str, outcome: Rejected, json: bool) -> None:
    """End the command with a rejection that the keys in the change file have caused."""
    SENT_RECORD.finish(EXIT_REJECTED)
    show_rejection_cause(
        outcome,
        wallet.terms,
        json,
        cause=f"Account {holders} has other keys or another threshold than the file names. "
        "Nothing was changed.",
        hint="Ask its holder to check them with `tallystick account show`. Correct the file only "
        "if they recognize every key, because their bank may have replaced the keys.",
    )


def confirm_signing() -> None:
    """Ask the user whether to sign what was shown, and end the command unless they agree."""
    if not sys.stdin.isatty():
        raise BadFile(
            "the change was not confirmed; nothing was signed",
            hint="Pass --yes to skip the confirmation prompt.",
        )
    if not typer.confirm("Sign and send this?", err=True):
        typer.echo("Nothing was signed or sent.", err=True)
        raise typer.Exit(1)
