"""The `tallystick change` command, which describes and then applies a change file for limits,
tiers, assets or roles.

The file format is defined in docs/guides/change-limits.md and `wallet.core.change_file`.
`approvals` collects multiple signatures.
"""

import sys
from collections.abc import Iterator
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
from tallystick.cli.wallet_support.control_output import describe_control
from tallystick.cli.wallet_support.output import escape_controls, show_json
from tallystick.cli.wallet_support.queue_output import describe_queue_change
from tallystick.cli.wallet_support.submission import Sending
from tallystick.network.wire import transactions as kinds
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Transaction
from tallystick.wallet._api.governance import PlannedChange
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.bank_changes import describe_bank_change
from tallystick.wallet.core.change_description import NameFormatter, describe_change
from tallystick.wallet.core.outcomes import Outcome
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.core.validator_changes import describe_validator_change
from tallystick.wallet.errors import BadFile, Denied


def change(
    file: Annotated[
        Path,
        typer.Argument(
            help="Change file, in the format described in docs/guides/change-limits.md."
        ),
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

    Shows what would change, and for whom, before signing. The account that holds the relevant role
    must sign. If that account requires several signatures, pass `--approvals FILE` and have each
    signer run `approval sign FILE`. A bank's rules and roles are signed by the bank.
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
        return await wallet.apply_change(plan, timeout_s=sender.timeout_s)

    sender.send(apply_change)


async def _check_signer(wallet: Wallet, plan: PlannedChange) -> None:
    """Raise `BadFile` unless the wallet's key alone can sign for the account that holds the
    required role.
    """
    try:
        holder = await wallet.balance(plan.transaction.account)
    except Denied as error:
        if error.reason is not RejectReason.FOREIGN_ACCOUNT:
            raise
        raise BadFile(
            f"only account {plan.transaction.account.hex()} holds the role required for "
            "this change, and your access token cannot act for that account: nothing was "
            "signed",
            hint="Ask the holder of the role to make the change, or use --approvals FILE to "
            "collect their signature. `tallystick record show role/compliance` shows the "
            "holder; if the role is unassigned, the network's governor account must sign.",
        ) from None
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


def describe_transaction_change(
    transaction: Transaction, terms: Terms, genesis: Genesis
) -> Iterator[str]:
    """Yield sentences that describe a governance change or a control. Yield nothing for other
    transaction types.
    """
    if isinstance(transaction, kinds.Change | kinds.ChangePolicy):
        yield from describe_change(transaction, terms, NameFormatter(genesis))
    elif isinstance(transaction, kinds.ChangeBank | kinds.ChangeAsset):
        yield from describe_bank_change(transaction, terms, NameFormatter(genesis))
    elif isinstance(transaction, kinds.ChangeMembers | kinds.ActivateSpare | kinds.LiftEpochLimit):
        yield from describe_validator_change(transaction, NameFormatter(genesis))
    elif isinstance(
        transaction,
        kinds.LinkCustomer
        | kinds.ReplaceSeed
        | kinds.Restrict
        | kinds.Seize
        | kinds.SetSigningLimits,
    ):
        yield from describe_control(transaction, terms)
    elif isinstance(transaction, kinds.ManageQueue | kinds.SetCalendar | kinds.ExtendDay):
        yield from describe_queue_change(transaction)
