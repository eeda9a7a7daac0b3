"""The `tallystick change` command, which describes and then applies a change file for limits,
tiers, assets or roles.

The file format is defined in docs/guides/aml-controls.md and `wallet.core.change_file`.
`approvals` collects multiple signatures.
"""

import sys
from contextlib import suppress
from pathlib import Path
from typing import Annotated

import typer

from tallystick.cli.change.handover import apply_handover, plan_handover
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
from tallystick.network.proofs.governance_records import COMPLIANCE, GOVERNOR
from tallystick.network.wire import transactions as kinds
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet._api.governance import PlannedChange
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.display_text import escape_controls
from tallystick.wallet.core.outcomes import Outcome, Rejected
from tallystick.wallet.errors import BadFile, Denied, WalletError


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
        handover = None if needs_approvals else await plan_handover(wallet, plan)
        sentences = [*plan.sentences, *(handover.describe() if handover else ())]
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
        await _check_signer(wallet, plan)
        if not yes:
            confirm_signing()
        if handover is not None:
            return await apply_handover(
                wallet, handover, may_prompt=not yes, timeout_s=sender.timeout_s
            )
        outcome = await wallet.apply_change(plan, timeout_s=sender.timeout_s)
        if isinstance(outcome, Rejected):
            await _report_other_keys(wallet, file, plan, outcome, sender.json)
        return outcome

    sender.send(apply_change)


async def _report_other_keys(
    wallet: Wallet, file: Path, plan: PlannedChange, outcome: Rejected, json: bool
) -> None:
    """End the command if only the keys that the file names can have caused a rejection.

    The ledger reports them as STALE, like a value that was modified. No value was modified if
    planning the file again gives the same change.
    """
    roles = [role for role in plan.transaction.roles if role.holder != kinds.NO_ACCOUNT]
    names_all_keys = roles and all(role.role in plan.roles_with_keys for role in roles)
    if outcome.reason is not RejectReason.STALE or outcome.rejected_before or not names_all_keys:
        return
    current_items = None
    with suppress(WalletError):
        current_items = _list_items((await wallet.plan_change(file)).transaction)
    if current_items != _list_items(plan.transaction):
        return
    holders = " or ".join(dict.fromkeys(role.holder.hex() for role in roles))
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


def _list_items(change: kinds.Change | kinds.ChangePolicy) -> list[object]:
    limit_sets = change.limit_sets if isinstance(change, kinds.ChangePolicy) else ()
    return [*change.limits, *change.tiers, *change.assets, *change.roles, *limit_sets]


def _build_foreign_signer_error(
    wallet: Wallet, change: kinds.Change | kinds.ChangePolicy
) -> BadFile:
    """Return the error for a change whose signing account the access token cannot read."""
    account = change.account.hex()
    if change.account == wallet.own_account:
        return BadFile(
            f"your access token cannot act for account {account}; nothing was signed",
            hint="Use a token of that account's bank.",
        )
    needs_governor = change.roles or change.assets or not _list_items(change)
    role = GOVERNOR if needs_governor else COMPLIANCE
    default_holder = "the founding governor" if needs_governor else "the governor"
    return BadFile(
        f"this change needs the role {role}, which account {account} holds, and you are not "
        "acting as that account; nothing was signed",
        hint="Ask the holder to make the change, or use --approvals FILE to collect their "
        f"signature. `tallystick record show role/{role}` shows the holder; if the role is "
        f"unassigned, {default_holder} holds it.",
    )


async def _check_signer(wallet: Wallet, plan: PlannedChange) -> None:
    """Raise `BadFile` unless the wallet's key alone can sign for the account that holds the
    required role.
    """
    try:
        holder = await wallet.balance(plan.transaction.account)
    except Denied as error:
        if error.reason is not RejectReason.FOREIGN_ACCOUNT:
            raise
        raise _build_foreign_signer_error(wallet, plan.transaction) from None
    if holder.threshold > 1:
        raise BadFile(
            f"this change must be signed by account {holder.account.hex()}, which requires "
            f"{holder.threshold} signatures; nothing was signed",
            hint="Pass --approvals FILE, then have each signer run: tallystick approval sign FILE.",
        )
    if wallet.signer is None or wallet.signer.key not in holder.keys:
        raise BadFile(
            f"this change must be signed by account {holder.account.hex()}, and your key does "
            "not belong to it; nothing was signed",
            hint="Select that account's key with --as or --keystore, or pass --approvals FILE so "
            "that its owner can sign.",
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
