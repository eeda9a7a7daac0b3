"""The `tallystick bank` commands that show, reinstate or retire a bank, or change an asset."""

from typing import Annotated

import typer

from tallystick.cli.bank import recovery
from tallystick.cli.bank.output import BankName, build_bank_document, show_bank
from tallystick.cli.wallet_support.options import Asset, Json, LedgerReader
from tallystick.cli.wallet_support.output import show_json
from tallystick.cli.wallet_support.submission import Sending
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import Outcome


def show(bank: BankName, *, reader: LedgerReader, json: Json = False) -> None:
    """Show a bank's status, any pending recovery of its root keys, and its recovery endorser."""
    standing = reader.run(lambda wallet: wallet.bank_standing(bank), key=False)
    if json:
        show_json(build_bank_document(standing))
    else:
        show_bank(standing)


def reinstate(
    bank: BankName,
    yes: Annotated[bool, typer.Option("--yes", help="Skip the confirmation prompt.")] = False,
    *,
    sender: Sending,
) -> None:
    """End a bank's suspension. The network's governor must sign.

    If the bank's root keys were recovered, the command warns that previously appointed role holders
    and reviewers may still be active. In a terminal, you must confirm this warning to continue.
    """

    async def reinstate_bank(wallet: Wallet) -> Outcome:
        may_prompt = not (yes or sender.wallet_options.approvals)
        await recovery.check_grants_before_reinstating(wallet, bank, may_prompt)
        return await wallet.reinstate_bank(bank, id=sender.id, timeout_s=sender.timeout_s)

    sender.send(reinstate_bank)


def leave(
    bank: BankName,
    final: Annotated[
        bool, typer.Option("--final", help="Complete the departure. This cannot be undone.")
    ] = False,
    *,
    sender: Sending,
) -> None:
    """Start or complete a bank's exit from the network. The network's governor must sign.

    The accounts of a departing bank can send payments but cannot receive them. To complete the
    exit, run the command again with --final. By then, the bank's accounts must be empty, and it
    must have no validator, network role or asset.
    """
    sender.call(Wallet.retire_bank, bank, final=final)


def cancel_leave(bank: BankName, *, sender: Sending) -> None:
    """Cancel a bank's departure before it is complete. The network's governor must sign."""
    sender.call(Wallet.cancel_bank_departure, bank)


def change_asset(
    asset: Asset,
    issuer: Annotated[
        str | None, typer.Option(metavar="BANK", help="Name or id of the new issuing bank.")
    ] = None,
    supply_cap: Annotated[
        str | None, typer.Option(metavar="AMOUNT", help="New supply cap, such as 5000000.00.")
    ] = None,
    *,
    sender: Sending,
) -> None:
    """Change an asset's issuer or supply cap. The network's governor must sign."""
    sender.call(Wallet.change_asset, asset, issuer=issuer, supply_cap=supply_cap)
