"""Stops the payments of an ordering customer who is frozen, or whose account is restricted.

The gateway pays from the bank's account, so the ledger never sees the customer and cannot apply
their restrictions itself.
"""

import asyncio
from collections.abc import Collection, Iterable, Mapping
from typing import Final

from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.services.compliance.cases.customer_freezes import find_frozen_payments
from tallystick.services.compliance.restrictions import list_active_restrictions
from tallystick.services.database.queries.filters import LIMIT_MAX
from tallystick.services.database.queries.versions import ControlQuery
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.store.customer_payments import CustomerPayment
from tallystick.services.database.visibility import Viewer
from tallystick.services.iso.messages.message_ids import is_return_id
from tallystick.services.iso.messages.payment_status import (
    PENDING,
    RETURN_WITHDRAWN,
    Verdict,
    ledger_rejection_status,
)
from tallystick.services.iso.payment.duplicate_check import CONCURRENT_LOOKUPS_MAX
from tallystick.services.iso.payment.routing import BEHIND_MS_MAX
from tallystick.services.personal_data.person_keys import ID_BYTES
from tallystick.services.personal_data.vault import Vault
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import WalletError

_STOPPING_FLAGS: Final = RestrictionFlag.NO_DEBITS | RestrictionFlag.CLOSED | RestrictionFlag.REVIEW
"""The gateway cannot make the ledger hold a payment, so one that needs review is declined."""
_UNKNOWN: Final = Verdict(
    PENDING, None, "The debtor's account cannot be checked until the books service has caught up."
)


class CustomerRestrictions:
    """Reads the restrictions on one bank's accounts."""

    def __init__(self, wallet: Wallet, books: Books, vault: Vault, bank: int) -> None:
        self._wallet, self.books, self.vault, self.bank = wallet, books, vault, bank

    async def find_frozen(
        self, ids: Collection[bytes], unsaved: Collection[CustomerPayment] = ()
    ) -> dict[bytes, Verdict]:
        """Return the status of each stored or `unsaved` payment whose customer is frozen."""
        frozen = await self.books.run_query(
            find_frozen_payments, self.vault, self.bank, ids, None, unsaved
        )
        return await self.confirm_freezes(frozen)

    async def confirm_freezes(self, frozen: Mapping[bytes, set[bytes]]) -> dict[bytes, Verdict]:
        """Return these payments' statuses, unless the ledger has lifted their freezes since."""
        causes = {cause for group in frozen.values() for cause in group}
        declined = ledger_rejection_status(RejectReason.DECLINED)
        verdicts = {person: declined for person in causes if len(person) == ID_BYTES}
        accounts = set(map(AccountId, causes - verdicts.keys()))
        verdicts.update((await self.find_restricted_payers(accounts)).items())
        # A return cannot take a new UETR, so its rejection must allow another attempt.
        return {
            id_: RETURN_WITHDRAWN
            if is_return_id(id_) and verdicts[cause].is_final
            else verdicts[cause]
            for id_ in frozen
            for cause in frozen[id_] & verdicts.keys()
        }

    async def find_restricted_payers(
        self, accounts: Collection[AccountId]
    ) -> dict[AccountId, Verdict]:
        """Return the status of a payment for each of these accounts that may not pay now."""
        slots = asyncio.Semaphore(CONCURRENT_LOOKUPS_MAX)

        async def check_account(account: AccountId) -> Verdict | None:
            async with slots:
                try:
                    controls = await self._wallet.controls(account)
                except WalletError:  # for example, the token may only submit
                    return await self.books.run_query(self._check_indexed_restrictions, account)
            return _status_for_flags(restriction.flags for restriction in controls.restrictions)

        verdicts = await asyncio.gather(*map(check_account, accounts))
        return {
            account: verdict for account, verdict in zip(accounts, verdicts, strict=True) if verdict
        }

    def _check_indexed_restrictions(
        self, snapshot: ReadSnapshot, account: AccountId
    ) -> Verdict | None:
        if self._wallet.now_ms() - snapshot.as_of.time_ms > BEHIND_MS_MAX:
            return _UNKNOWN
        viewer = Viewer("gateway", participant=self.bank)
        page = list_active_restrictions(snapshot, viewer, ControlQuery(account, limit=LIMIT_MAX))
        return _status_for_flags(restriction.flags for restriction in page.lines)


def _status_for_flags(flag_sets: Iterable[int]) -> Verdict | None:
    """A stopped payment gets the ledger's own status, which does not tip off the customer."""
    is_stopped = any(flags & _STOPPING_FLAGS for flags in flag_sets)
    return ledger_rejection_status(RejectReason.DECLINED) if is_stopped else None
