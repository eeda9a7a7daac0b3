"""Where a `PaymentHistory` keeps each party's activity: in memory, or in `history_store`."""

from collections.abc import Collection, Iterable
from typing import Final, Protocol, TypeAlias

from tallystick.services.fraud.account_profile import AccountActivity
from tallystick.services.fraud.payment_record import ObservedPayment

HistoryEntry: TypeAlias = AccountActivity | int | None
"""A party's activity, the time of its last payment if that has expired, or None if it has none."""

BY_ACCOUNT_SUFFIX: Final = " by account"
"""Ends the keys of the history by ledger account, with which release 0.4.0 scored."""


class Activities(Protocol):
    """The activity of each party in each asset, by the party's key followed by the asset's code."""

    async def load(self, keys: Collection[bytes]) -> None:
        """Make these keys readable until the caller's next `await`."""

    def get(self, key: bytes, /) -> HistoryEntry: ...

    def __setitem__(self, key: bytes, activity: AccountActivity, /) -> None:
        """Add an activity, or mark it as changed."""

    def __len__(self) -> int:
        """Return the number of entries in memory."""


class MemoryActivities(dict[bytes, AccountActivity | int]):
    """Implements `Activities` for payments that are themselves all in memory."""

    async def load(self, keys: Collection[bytes]) -> None:
        """Do nothing, because every key is readable."""


def collect_party_keys(payments: Iterable[ObservedPayment]) -> set[bytes]:
    """Return the keys that models and rules read for these payments."""
    keys = set()
    for payment in payments:
        asset = payment.asset.encode()
        sides = (payment.payer, payment.payer_party), (payment.payee, payment.payee_party)
        for account, party in sides:
            for key in (party.key, *party.linked) if party else (account,):
                keys.add(key + asset)
    return keys
