"""Checks the status of banks against a model that only reads outcomes (I7, I10).

- An id is admitted once, and a bank that has left never changes again.
- A suspended bank's accounts pay only by the capture of an authorization. The bank opens no
  account, replaces no customer's keys, and neither issues nor seizes.
- No money reaches a bank that is leaving or has left, and one that has left holds none.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.transactions import (
    ChangeBank,
    Instruction,
    Issue,
    OpenAccount,
    ReplaceKeys,
    Seize,
    Transaction,
)
from tallystick.network.wire.transactions.banks import BankAction
from tests.sim.checkers import require
from tests.sim.checkers.legs import list_movements


@dataclass(slots=True)
class BankChecker:
    """Tracks banks by their root accounts."""

    roots: Mapping[bytes, bytes]
    """Maps each customer account to its bank's root account."""
    admitted: set[bytes] = field(default_factory=set)
    suspended: set[bytes] = field(default_factory=set)
    leaving: set[bytes] = field(default_factory=set)
    """The banks that are leaving or have left."""
    left: set[bytes] = field(default_factory=set)
    changes: int = 0
    """The number of settled changes."""

    def is_suspended(self, account: bytes) -> bool:
        return self.roots.get(account, account) in self.suspended

    def check_transaction(self, transaction: Transaction) -> None:
        """Check that the banks' statuses allow a transaction that has settled."""
        is_capture = isinstance(transaction, Instruction) and transaction.is_authorization
        for movement in list_movements(transaction):
            is_exempt = is_capture or isinstance(transaction, Seize)
            require(
                is_exempt or not self.is_suspended(movement.debtor), "I10", "a suspended bank paid"
            )
            payee_root = self.roots.get(movement.creditor, movement.creditor)
            require(payee_root not in self.leaving, "I10", "a leaving bank was paid")
        is_administration = isinstance(transaction, OpenAccount | Issue | Seize) or (
            isinstance(transaction, ReplaceKeys) and transaction.holder != transaction.account
        )
        require(
            not (is_administration and self.is_suspended(transaction.account)),
            "I10",
            f"a suspended bank sent {type(transaction).__name__}",
        )

    def apply_change(self, change: ChangeBank) -> None:
        root = account_id(change.chain, ParticipantId(change.bank), 0)
        require(root not in self.left, "I10", "a bank changed after it had left")
        self.changes += 1
        match change.action:
            case BankAction.ADMIT:
                require(root not in self.admitted, "I10", "a bank was admitted twice")
                self.admitted.add(root)
            case BankAction.SUSPEND:
                self.suspended.add(root)
            case BankAction.REINSTATE:
                self.suspended.discard(root)
            case BankAction.START_LEAVING:
                self.leaving.add(root)
            case BankAction.CANCEL_LEAVING:
                self.leaving.discard(root)
            case BankAction.COMPLETE_LEAVING:
                require(root in self.leaving, "I10", "a bank left without notice")
                self.left.add(root)

    def check_departed(self, funded_accounts: Iterable[bytes]) -> None:
        """Check that no account with available or reserved funds is at a bank that has left."""
        if self.left:
            roots = {self.roots.get(account, account) for account in funded_accounts}
            require(self.left.isdisjoint(roots), "I7", "a bank that has left holds funds")
