"""Lets a bank's public file stand for its settlement account, so that nobody types the id."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from tallystick.wallet.client import Wallet


async def resolve_creditor(wallet: "Wallet", text: str) -> str:
    """Return the settlement account in the bank file that `text` names, or else `text` itself."""
    if not text.lower().endswith(".json"):
        return text
    from tallystick.services.iso.interbank.bank_file import read_settlement_account

    return await read_settlement_account(wallet, text)
