"""The `tallystick approval` commands for approvals that the books service lists.

The words that they print are derived here from the transaction's bytes.
"""

from contextlib import suppress
from typing import Annotated

import typer

from tallystick.cli.wallet_support.approval_output import (
    build_approval_document,
    describe_approval,
    show_approval,
)
from tallystick.cli.wallet_support.options import TIMEOUT_S, Holder, Json, Reader, Timeout
from tallystick.cli.wallet_support.output import (
    EXIT_NOT_FINAL,
    EXIT_USAGE,
    exit_with_error,
    format_timestamp,
    is_interactive,
    show_json,
    show_table,
)
from tallystick.cli.wallet_support.submission import send_and_report
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import Outcome
from tallystick.wallet.errors import DecisionUnknown, WalletError

ApprovalId = Annotated[
    str, typer.Argument(metavar="ID", help="The approval's id, from `tallystick approval list`.")
]


def list_approvals(
    *,
    includes_ended: Annotated[
        bool, typer.Option("--all", help="Include decided and expired approvals.")
    ] = False,
    limit: Annotated[int, typer.Option(min=1, max=10_000, help="Maximum number to list.")] = 100,
    reader: Reader,
    json: Json = False,
) -> None:
    """List the transactions that await approval, newest first."""

    async def print_approvals(wallet: Wallet) -> None:
        # Fetch one extra approval to detect whether there are more.
        approvals = await wallet.list_approvals(limit=limit + 1)
        if includes_ended and len(approvals) <= limit:
            approvals += await wallet.list_approvals(ended=True, limit=limit + 1 - len(approvals))
        has_more = len(approvals) > limit
        approvals = approvals[:limit]
        with suppress(WalletError):  # without the names, the accounts appear as ids
            await wallet.learn_banks()
        if json:
            documents = [build_approval_document(approval, wallet) for approval in approvals]
            show_json({"approvals": documents, "more": has_more})
        elif not approvals:
            typer.echo("no approvals" if includes_ended else "nothing awaits approval")
        else:
            rows = [
                [
                    approval.id[:16],
                    approval.state,
                    describe_approval(approval, wallet).title,
                    ", ".join(dict.fromkeys(step.user for step in approval.history)),
                    format_timestamp(approval.transaction.valid_until_ms)[:16],
                ]
                for approval in approvals
            ]
            show_table(("approval", "state", "transaction", "users", "valid until"), rows)
            if has_more:
                typer.echo(f"There are more than {limit:,} approvals. Raise --limit to see them.")

    reader.run(print_approvals, key=False)


def show_status(approval_id: ApprovalId, *, reader: Reader, json: Json = False) -> None:
    """Show a listed approval's terms, state and history."""

    async def call(wallet: Wallet) -> None:
        show_approval(await wallet.fetch_approval(approval_id), wallet, json)

    reader.run(call, key=False)


def approve(
    approval_id: ApprovalId,
    *,
    yes: Annotated[bool, typer.Option("--yes", help="Sign without asking.")] = False,
    holder: Holder,
    timeout: Timeout = TIMEOUT_S,
    json: Json = False,
) -> None:
    """Sign a listed approval with your own key, and send it if yours is the last signature.

    The preparer cannot approve. Repeating the command never pays twice. The exit codes are those
    of `pay`; 3 also means that more signatures are required.
    """

    async def call(wallet: Wallet) -> Outcome:
        approval = await wallet.fetch_approval(approval_id)
        if not json:
            show_approval(approval, wallet, json)
            should_ask = approval.state == "waiting" and not yes and is_interactive()
            if should_ask and not typer.confirm("Approve?", err=True):
                typer.echo("Nothing was signed or sent.", err=True)
                raise typer.Exit(EXIT_USAGE)
            typer.echo()
        return await wallet.approve(approval, timeout_s=timeout)

    send_and_report(holder, call, json)


def decline(
    approval_id: ApprovalId,
    *,
    reason: Annotated[str, typer.Option("--reason", help="Why, for the preparer to read.")],
    reader: Reader,
    json: Json = False,
) -> None:
    """Decline a listed approval, or withdraw your own. It needs no key."""

    async def call(wallet: Wallet) -> None:
        approval = await wallet.fetch_approval(approval_id)
        declined_approval = await wallet.decline_approval(approval, reason)
        show_approval(declined_approval, wallet, json)

    try:
        reader.run(call, key=False)
    except DecisionUnknown as error:
        exit_with_error(error, json, EXIT_NOT_FINAL)
