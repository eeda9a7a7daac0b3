"""Determines the gateway's bank and account from the ledger, and checks its credentials there."""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import Final, NamedTuple

from tallystick.common.errors import OperationalError, require_present
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import Denied, NotFound, WalletError

LOOKUP_S: Final = 10.0
"""How long the gateway waits for the ledger at startup and in each check of its credentials."""


class Identity(NamedTuple):
    """The bank that a gateway works for, and the account that it pays from."""

    bank: int
    account: AccountId


async def resolve_identity(
    wallet: Wallet, configured: AccountId | None, stored: Identity | None
) -> Identity:
    """Return the identity of the gateway that signs with this wallet's key.

    The ledger is authoritative. If it is unreachable or does not list the key, the gateway falls
    back to the genesis document or the store (`stored`), so that it can start and accept messages
    in the meantime. `find_credential_error` then reports a key that cannot sign.

    Raises:
        OperationalError: No source identifies the gateway.
    """
    key = require_present(wallet.signer, "the gateway's wallet has no key").key
    key_bank = wallet.banks.find_by_key(key)
    reason = "the key is not a current key of any account that the token may read"
    try:
        async with asyncio.timeout(LOOKUP_S):
            accounts = [configured] if configured else await _list_root_accounts(wallet, key)
            if identity := await _find_key_holder(wallet, key, accounts):
                return identity
    except (WalletError, TimeoutError) as error:
        reason = f"cannot look up the key's account on the ledger ({str(error) or 'timed out'})"
        if stored is not None and configured is None and key_bank is None:
            return stored
    if stored is not None and configured == stored.account:
        return stored
    if key_bank is not None:
        roots = {wallet.terms.root_account(bank.id): bank for bank in wallet.banks}
        account = configured or wallet.terms.root_account(key_bank.id)
        return Identity(int(roots.get(account, key_bank).id), account)
    raise OperationalError(f"keystore: {reason}; check `keystore`, `account` and `token`")


async def _list_root_accounts(wallet: Wallet, key: bytes) -> list[AccountId]:
    """Return every bank's root account, starting with the bank that joined with this key."""
    with suppress(Denied):  # reading the accounts reports an invalid token
        await wallet.learn_banks()
    banks = sorted(wallet.banks, key=lambda bank: key not in bank.keys)
    return [wallet.terms.root_account(bank.id) for bank in banks]


async def _find_key_holder(
    wallet: Wallet, key: bytes, accounts: Iterable[AccountId]
) -> Identity | None:
    for account in accounts:
        try:
            balance = await wallet.balance(account)
        except (Denied, NotFound) as error:  # another bank's account, or a mistyped one
            if is_invalid_token(error):
                raise
            continue
        if key in balance.keys:
            return Identity(balance.participant, account)
    return None


async def find_credential_error(wallet: Wallet) -> str | None:
    """Return why the token or key is unusable, "" if both work, or None if no node responds."""
    key = require_present(wallet.signer, "the gateway's wallet has no key").key
    with suppress(TimeoutError):
        try:
            async with asyncio.timeout(LOOKUP_S):
                balance = await wallet.balance()
        except WalletError as error:
            if is_invalid_token(error):
                return (
                    f"the nodes rejected the token ({error.message}); renew the token in the "
                    "`token` file"
                )
            return None
        if key in balance.keys:
            return await _find_threshold_error(wallet, balance.threshold, key)
        return (
            f"the key in `keystore` is no longer a key of account {wallet.account.hex()}:"
            " configure the current key and restart the gateway"
        )
    return None


async def _find_threshold_error(wallet: Wallet, threshold: int, key: bytes) -> str | None:
    """Return why the gateway's one key cannot pay, "" if it can, or None if that is unknown."""
    if threshold == 1:
        return ""
    try:
        async with asyncio.timeout(LOOKUP_S):
            if (named_keys := await wallet.limit_signers()) and key not in named_keys:
                return (
                    f"the signing limits of account {wallet.account.hex()} do not name the gateway's "
                    "key: run `tallystick bank setup` or `tallystick account set-limit-signers`"
                )
            if await wallet.signing_limits():
                return ""
    except (WalletError, TimeoutError):
        return None
    return (
        f"account {wallet.account.hex()} requires {threshold} signatures, but the gateway has one "
        "key: give the account signing limits (`tallystick account set-signing-limits`), or set "
        "`account` to one with a threshold of 1"
    )


def is_invalid_token(error: WalletError) -> bool:
    """Return whether the nodes reject the token itself, rather than a request outside its scope."""
    return isinstance(error, Denied) and error.reason is RejectReason.UNAUTHENTICATED
