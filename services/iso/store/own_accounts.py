"""Tells the accounts whose credits the payment hub books from its customers' ledger accounts."""

from collections.abc import Iterable
from dataclasses import dataclass

from tallystick.services.database.queries.bank_accounts import list_past_pooled_accounts
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.iso.store.store_ownership import read_former_accounts


@dataclass(frozen=True, slots=True)
class OwnAccounts:
    """A bank's root, settlement and gateway accounts.

    Former ones count too, because a message or a return can arrive after a change of account.
    """

    bank: int
    configured: frozenset[bytes]
    """The gateway's account, and the former ones that its settings name."""

    def select_others(self, snapshot: ReadSnapshot, accounts: Iterable[bytes]) -> set[bytes]:
        """Return those of these accounts that are not the bank's own."""
        if not (others := set(accounts) - self.configured):
            return others
        former = read_former_accounts(snapshot.connection)
        return others.difference(former, list_past_pooled_accounts(snapshot, self.bank))
