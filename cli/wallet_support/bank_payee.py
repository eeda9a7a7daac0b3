"""Lets a bank's name or public file stand for its settlement account, so nobody types the id."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from tallystick.wallet.client import Wallet


def is_bank_name(text: str) -> bool:
    """Return whether `text` has the form `bank:NAME`."""
    return text.lower().startswith("bank:")


async def resolve_creditor(wallet: "Wallet", text: str) -> str:
    """Return the settlement account of `bank:NAME` or of a bank file, or else `text` itself."""
    if is_bank_name(text):
        return await _fetch_account(wallet, text.partition(":")[2].strip())
    if not text.lower().endswith(".json"):
        return text
    from tallystick.services.iso.interbank.bank_file import read_settlement_account

    return await read_settlement_account(wallet, text)


async def _fetch_account(wallet: "Wallet", name: str) -> str:
    from tallystick.wallet.errors import NotFound
    from tallystick.wallet.verification.settlement_accounts import fetch_settlement_account

    if (bank := await wallet.find_bank(name)) is None:
        raise NotFound(
            f"the network has no bank {name!r}", hint=f"It has {wallet.banks.describe()}."
        )
    timeout_s = wallet.endpoints.patience.unreachable_s
    account = await fetch_settlement_account(wallet.endpoints, wallet.checker, bank.id, timeout_s)
    return account.hex()
