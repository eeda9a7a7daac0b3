"""Checks that a wallet may sign payee credentials for its bank."""

from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import NotSent


async def find_delegating_bank(wallet: Wallet) -> int | None:
    """Return the bank whose credential signer the wallet is, or None if it signs as a root account.

    Raises `NotSent` if payers would refuse its signature. A root account needs no connection.
    """
    banks = wallet.banks
    account = wallet.own_account
    key = b"" if wallet.signer is None else wallet.signer.key
    if account is None or any(account == wallet.terms.root_account(bank.id) for bank in banks):
        return None
    if any(key in bank.keys for bank in banks):
        return None
    bank_id = (await wallet.balance()).participant
    await wallet.badges.require_bank(bank_id)
    if account == wallet.terms.root_account(ParticipantId(bank_id)):
        return None
    signer = (await wallet.badges.fetch_keys(bank_id)).credential_signer
    if signer is None or key not in signer.keys:
        raise NotSent(
            RejectReason.NOT_PERMITTED,
            "this key does not belong to the bank's credential signer, so payers would refuse the "
            "credential",
            hint="The bank's root account assigns the role `credential-signer` with `tallystick "
            "change`.",
        )
    return bank_id
