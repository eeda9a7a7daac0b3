"""Determines the accounts from which the gateway has paid before.

The ledger reserves an id only within one account, so every lookup must cover those accounts too.
The store lists them, but may be restored. Before the gateway uses a new account, it therefore also
records each of them there, in a numbered sequence of markers. Restored settings can also name an
account that the gateway has left, which the markers of the bank's settlement account reveal.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from itertools import count

from tallystick.common.errors import OperationalError
from tallystick.network.wire.ids import AccountId
from tallystick.services.iso.payment.duplicate_check import DuplicateCheck
from tallystick.services.iso.payment.network_rules import NetworkRules
from tallystick.services.iso.payment.refusal_markers import RefusalRecorder
from tallystick.services.iso.status.lookups import Unknown, Unused, get_note
from tallystick.services.iso.status.markers import FormerAccount
from tallystick.services.iso.store import store_ownership
from tallystick.services.sql.connections import Database
from tallystick.wallet.core.marker_transactions import derive_former_account_id


@dataclass(frozen=True, slots=True)
class FormerAccounts:
    """Reads and records the former accounts of the gateway that pays from `account`."""

    account: AccountId
    database: Database
    duplicate_check: DuplicateCheck
    refusals: RefusalRecorder
    rules: NetworkRules

    async def synchronize(self) -> list[AccountId]:
        """Complete the lists in the store and on the ledger from each other, and return the result.

        Raises:
            OperationalError: The accounts cannot be determined now.
        """
        stored = await self.database.read(store_ownership.read_former_accounts)
        stored.pop(self.account, None)
        recorded = await self._extend_markers(self.account, stored)
        settlement = await self.rules.fetch_settlement_account()
        if settlement is not None and settlement != self.account:
            predecessors = await self._extend_markers(settlement, {})
            if self.account in predecessors:
                others = dict.fromkeys({settlement, *predecessors} - {self.account})
                recorded = await self._extend_markers(self.account, others | recorded)
        if recorded != stored:
            await self.database.write_durably(store_ownership.save_former_accounts, recorded)
        return list(recorded)

    async def _extend_markers(
        self, owner: AccountId, known: Mapping[AccountId, bytes | None]
    ) -> dict[AccountId, bytes]:
        """Add the `known` accounts to an account's markers, and return all with their markers' ids.

        A marker that is already known is not read again, because its block may have been pruned.
        """
        accounts_by_marker = {marker_id: former for former, marker_id in known.items()}
        recorded: dict[AccountId, bytes] = {}
        for number in count():
            marker_id: bytes = derive_former_account_id(owner, number)
            if marker_id in accounts_by_marker:
                recorded[accounts_by_marker[marker_id]] = marker_id
                continue
            if unrecorded := known.keys() - recorded.keys():
                marker = FormerAccount(owner, number, min(unrecorded))
                lookups = await self.refusals.reserve_unused_ids([marker], owner)
            else:
                lookups = await self.duplicate_check.look_up([marker_id], owner)
            if isinstance(lookup := lookups[marker_id], Unused):
                break
            if isinstance(lookup, Unknown):
                raise OperationalError(lookup.reason)
            if former := FormerAccount.decode_note(get_note(lookup)):
                recorded[former] = marker_id
        return recorded
