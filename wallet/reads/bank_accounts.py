"""Lists a small bank's accounts from the validators, for when no books service can search them."""

import asyncio
from typing import Final

from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.ids import AccountId, ParticipantId
from tallystick.wallet.errors import NotFound
from tallystick.wallet.reads.node_reader import Balance, Reader

ACCOUNTS_MAX: Final = 100
"""Maximum number of accounts that are listed. Each takes a request."""
CONCURRENT_READS_MAX: Final = 4


async def fetch_funded_accounts(reader: Reader, chain: int, bank: int) -> list[AccountId] | None:
    """Return the bank's accounts that have ever held funds, or None if it has too many accounts.

    Serial numbers are consecutive, and the ledger keeps a balance that has fallen to zero.

    Raises:
        WalletError: The nodes are unreachable, or the token may not read the accounts (`Denied`).
    """

    async def fetch_balance(serial: int) -> Balance | None:
        try:
            return await reader.balance(account_id(chain, ParticipantId(bank), serial))
        except NotFound:
            return None

    if await fetch_balance(ACCOUNTS_MAX):
        return None
    balances: list[Balance | None] = []
    while all(balances) and len(balances) < ACCOUNTS_MAX:
        serials = range(len(balances), len(balances) + CONCURRENT_READS_MAX)
        balances += await asyncio.gather(*map(fetch_balance, serials))
    return [balance.account for balance in balances if balance and len(balance.minor)]
