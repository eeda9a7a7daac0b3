"""Lets a bank's public file stand for its settlement account, so that nobody types the id."""

from pathlib import Path
from typing import TYPE_CHECKING

from tallystick.network.wire.errors import Refused
from tallystick.wallet.errors import BadFile

if TYPE_CHECKING:
    from tallystick.wallet.client import Wallet


async def resolve_creditor(wallet: "Wallet", text: str) -> str:
    """Return the settlement account in the bank file that `text` names, or else `text` itself."""
    if not text.lower().endswith(".json"):
        return text
    from tallystick.services.iso.interbank.bank_file import read_bank_file, verify_with_ledger

    try:
        file = read_bank_file(Path(text))
        await verify_with_ledger(file, wallet)
    except Refused as error:
        raise BadFile(f"{text}: {error.detail}", hint="Ask that bank for its file.") from None
    # Any member can save its own valid file under another bank's name.
    owner = wallet.banks.name_of(file.gateway.bank)
    if Path(text).name.casefold() != f"{owner}.bank.json".casefold():
        hint = f"If you mean to pay {owner}, name the file {owner}.bank.json."
        raise BadFile(f"{text} is the file of {owner}", hint=hint)
    return file.settlement_account.hex()
