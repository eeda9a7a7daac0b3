"""`Wallet` methods that list the network's banks, including those admitted after genesis."""

import asyncio
from contextlib import suppress
from typing import Final

from tallystick.network.wire.bank_directory import Bank, Banks
from tallystick.network.wire.ids import AccountId
from tallystick.wallet._api.base import WalletBase
from tallystick.wallet.errors import Denied, NotFound, Unreachable, WalletError

ACCOUNT_LOOKUPS_MAX: Final = 64
"""How many admitted banks are searched for the signer's key. With more, `account` is required."""


class BankQueriesMixin(WalletBase):
    """The `Wallet` methods for the directory of banks."""

    async def learn_banks(self) -> Banks:
        """Fetch the banks that were admitted since genesis, and every bank's current status.

        Returns:
            The updated list of banks, which is also available as `wallet.banks`.

        Raises:
            Denied: The access token is invalid or lacks permission to read this data.
            Untrusted: No node returned a response with a valid proof.
            Unreachable: No node responded.
        """
        self._check_open()
        return await self._bank_lookup.refresh()

    async def find_bank(self, name_or_id: str | int) -> Bank | None:
        """Look up a bank. The nodes are queried only if the wallet has not cached the bank yet.

        Args:
            name_or_id: The bank's participant id, or its name in any letter case.

        Returns:
            The bank, or None if the network has no such bank. To get the bank's current status,
            call `learn_banks` first.

        Raises:
            Denied: The access token is invalid or lacks permission to read this data.
            Untrusted: No node returned a response with a valid proof.
            Unreachable: No node responded.
        """
        self._check_open()
        return await self._bank_lookup.find(name_or_id)

    async def _check_network(self) -> None:
        """Check the nodes' network, and find out whether the wallet belongs to an admitted bank."""
        await self.reader.greet()
        await self._identify_admitted_bank()

    async def _identify_admitted_bank(self) -> None:
        """Learn the banks, and default to the root account of the admitted bank that has the key.

        This raises no error, because a method that needs the account reports that it is missing.
        """
        if self.signer is None or self._find_root_bank() is not None:
            return
        self._account_search_outage = None
        try:
            async with asyncio.timeout(self.endpoints.patience.unreachable_s):
                await self.learn_banks()
                if self.own_account is None and self.signer.key:
                    self.own_account = await self._find_admitted_root(self.signer.key)
        except Unreachable as error:
            self._account_search_outage = error
        except (WalletError, TimeoutError) as error:
            reason = error.message if isinstance(error, WalletError) else "timed out"
            self._account_search_note += f". The search of admitted banks failed: {reason}"

    async def _find_admitted_root(self, key: bytes) -> AccountId | None:
        """Return the only root account of an admitted bank that has this key and that the token
        may read. Any bank can list another party's key, so the key alone is not enough.
        """
        roots = [self.terms.root_account(bank.id) for bank in self.banks if not bank.is_founder]
        if len(roots) > ACCOUNT_LOOKUPS_MAX:
            return None
        matches = []
        for root in roots:
            with suppress(Denied, NotFound):
                if key in (await self.reader.balance(root, False, self.terms)).keys:
                    matches.append(root)
        return matches[0] if len(matches) == 1 else None
