"""Shares a bank's quota of pending transactions between its accounts.

Any account may fill the quota. A reserve beyond it admits an account only while that account has
fewer pending transactions than the reserve has free places (a dynamic threshold). The account that
filled the quota thus gets none of them, and no other gets more than half.
"""

from collections import Counter
from typing import Final

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.transactions.codec import decode

BANK_WAITING_MAX = 1_200
"""One bank's part of `pool.OWN_WAITING_MAX`, so that capacity always remains for other banks."""

QUOTA_PER_RESERVED_PLACE: Final = 6
"""The reserve is a sixth of the quota."""

BANK_FULL_MESSAGE: Final = (
    f"This bank has reached the limit of {BANK_WAITING_MAX} pending transactions on this node. "
    "Submit the rest after some have been ordered."
)


class BankQuotas:
    """Counts the pending transactions of this node's own clients."""

    def __init__(self) -> None:
        self.count_by_bank: Counter[int] = Counter()
        self.count_by_account: dict[bytes, int] = {}

    def add(self, bank: int, account: bytes) -> None:
        self.count_by_bank[bank] += 1
        self.count_by_account[account] = self.count_by_account.get(account, 0) + 1

    def remove(self, bank: int, account: bytes) -> None:
        self.count_by_bank[bank] -= 1
        if count := self.count_by_account.pop(account) - 1:
            self.count_by_account[account] = count

    def count_free_places(self, bank: int) -> int:
        """Return what remains of a bank's quota. It is negative while the reserve is in use."""
        return BANK_WAITING_MAX - self.count_by_bank[bank]

    def count_reserved(self) -> int:
        """Return the reserved places in use. A node has capacity for only one bank's full quota."""
        return max(0, max(self.count_by_bank.values(), default=0) - BANK_WAITING_MAX)


class BankAllowance:
    """What one bank may add to the mempool in one step."""

    def __init__(self, quotas: BankQuotas, bank: int, unverified_count: int = 0) -> None:
        self._pending_counts = quotas.count_by_account
        self._new_counts: dict[bytes, int] = {}
        self._reserve = BANK_WAITING_MAX // QUOTA_PER_RESERVED_PLACE
        self._free_count = quotas.count_free_places(bank) + self._reserve - unverified_count

    def take_place(self, account: bytes) -> bool:
        """Count a transaction of this account, or return False if it must be refused."""
        new_count = self._new_counts.get(account, 0)
        is_full = self._free_count <= self._reserve
        if is_full and self._pending_counts.get(account, 0) + new_count >= self._free_count:
            return False
        self._new_counts[account] = new_count + 1
        self._free_count -= 1
        return True

    def take_unverified_place(self, raw: bytes) -> bool:
        """Like `take_place`, but only a candidate for the reserve is decoded. This can admit too
        much, so `take_place` decides again after the verification.
        """
        if self._free_count > self._reserve:
            self._free_count -= 1
            return True
        try:
            return self._free_count > 0 and self.take_place(decode(raw).account)
        except Refused:
            return False
