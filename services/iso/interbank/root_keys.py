"""Which keys a bank's root account has today: only these say which hub is that bank's."""

import time
from collections.abc import Callable
from typing import Final, NamedTuple, Protocol

from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.ids import AccountId, ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.errors import WalletError
from tallystick.wallet.reads.node_reader import Balance

REMEMBERED_S: Final = 60.0
"""So long after its keys were replaced, a bank's earlier card may still count."""


class RootKeys(NamedTuple):
    """Who signs for a bank."""

    keys: tuple[bytes, ...]
    threshold: int


class Roots(Protocol):
    """Knows the keys of root accounts."""

    async def of(self, bank: int) -> RootKeys:
        """Today's. `Refused(BAD_FIELD)` if the network has no such bank, `OperationalError` if it cannot be asked now."""
        ...


class Reads(Protocol):
    """What a wallet is asked."""

    terms: Terms

    async def balance(self, account: AccountId) -> Balance: ...


class LedgerRoots:
    """Reads the root accounts from the ledger, each with its proof."""

    def __init__(
        self, wallet: Reads, banks: frozenset[int], clock_s: Callable[[], float] = time.monotonic
    ) -> None:
        """`banks`: those of the genesis document."""
        self._wallet = wallet
        self._banks = banks
        self._clock_s = clock_s
        self._known: dict[int, tuple[float, RootKeys]] = {}

    async def of(self, bank: int) -> RootKeys:
        if bank not in self._banks:
            raise Refused(RejectReason.BAD_FIELD, f"the network has no bank {bank}")
        read_s, keys = self._known.get(bank, (float("-inf"), None))
        if keys is not None and self._clock_s() - read_s < REMEMBERED_S:
            return keys
        root = self._wallet.terms.root_account(ParticipantId(bank))
        try:
            found = await self._wallet.balance(root)
        except WalletError as error:
            raise OperationalError(
                f"the keys of bank {bank} cannot be read from the ledger now: {error.sentence}"
            ) from None
        keys = RootKeys(found.keys, found.threshold)
        self._known[bank] = self._clock_s(), keys
        return keys
