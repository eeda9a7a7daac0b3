"""`tallystick change`: changes limits, tiers, assets or roles as a file says, after telling in words what that does.

Not here: what the file may say (docs/guides/change-limits.md, `wallet.core.change_file`), how signatures of several people are collected (`approvals`).
"""

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.cli.option_groups import grouped
from tallystick.wallet.cli.output import harmless, show_json
from tallystick.wallet.cli.submission import Sending
from tallystick.wallet.errors import BadFile, Denied

if TYPE_CHECKING:
    from tallystick.network.wire.genesis import Genesis
    from tallystick.network.wire.transactions import Transaction
    from tallystick.wallet._api.governance import PlannedChange
    from tallystick.wallet.client import Wallet
    from tallystick.wallet.core.outcomes import Outcome
    from tallystick.wallet.core.tx_builder import Terms


@grouped
def change(
    file: Annotated[
        Path, typer.Argument(help="What is to change, as in docs/guides/change-limits.md.")
    ],
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Only say what would change: sign and send nothing.")
    ] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask before signing.")] = False,
    *,
    sender: Sending,
) -> None:
    """Change limits, tiers of accounts, assets or roles. Says first what would change for whom.

    Whoever holds the role signs. Where that takes several people, say --approvals FILE, and each signs with `approval sign FILE`.
    """

    async def call(wallet: "Wallet") -> "Outcome":
        planned = await wallet.plan_change(file, id=sender.id)
        if dry_run and sender.json:
            account = planned.transaction.account.hex()
            show_json({"dry_run": True, "account": account, "sentences": planned.sentences})
            raise typer.Exit
        for sentence in planned.sentences:
            typer.echo(harmless(sentence), err=sender.json)
        if dry_run:
            typer.echo("This was a dry run: nothing was signed or sent.")
            raise typer.Exit
        if sender.who.approvals is None:
            await _check_signer(wallet, planned)
            if not yes:
                _ask()
        return await wallet.change(planned, timeout_s=sender.timeout_s)

    sender.send(call)


async def _check_signer(wallet: "Wallet", planned: "PlannedChange") -> None:
    """`BadFile` if the wallet's key alone cannot sign for the account that holds the role."""
    try:
        account = await wallet.balance(planned.transaction.account)
    except Denied as denied:
        if denied.reason is not RejectReason.FOREIGN_ACCOUNT:
            raise
        raise BadFile(
            f"account {planned.transaction.account.hex()} holds the role that may make this change,"
            " and your token cannot act for it: nothing was signed",
            hint="Ask the holder of the role to make the change, or use --approvals FILE for them"
            " to sign. `tallystick record show role/compliance` shows the holder; without one, the"
            " governor decides.",
        ) from None
    if account.threshold > 1:
        raise BadFile(
            f"{account.threshold} people sign for account {account.account.hex()}, which decides this: nothing was signed",
            hint="Say --approvals FILE, and let each sign it: tallystick approval sign FILE.",
        )
    if wallet.signer is None or wallet.signer.key not in account.keys:
        raise BadFile(
            f"account {account.account.hex()} decides this, and the key is none of its own: nothing was signed",
            hint="Name its holder by --as or --keystore, or say --approvals FILE for somebody else to sign.",
        )


def _ask() -> None:
    if not sys.stdin.isatty():
        raise BadFile("nobody confirmed this: nothing was signed", hint="Say --yes to go on without a question.")  # fmt: skip
    if not typer.confirm("Sign and send this?", err=True):
        typer.echo("Nothing was signed or sent.", err=True)
        raise typer.Exit(1)


def words_of(transaction: "Transaction", terms: "Terms", genesis: "Genesis") -> Iterator[str]:
    """What a transaction changes, in sentences; none for a kind that changes no limits, tiers, assets or roles."""
    from tallystick.network.wire.transactions import Change
    from tallystick.wallet.core.change_description import Names, sentences_of

    if isinstance(transaction, Change):
        yield from sentences_of(transaction, terms, Names(genesis))
