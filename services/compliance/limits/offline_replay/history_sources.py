"""Read-only sources of past payments for a rules replay: the books database or a stopped node's
ledger.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Mapping

from tallystick.common.errors import OperationalError
from tallystick.network.proofs.governance_records import (
    RULES_KEY,
    Limit,
    decode_limits,
    limits_in_force,
)
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.ids import Link
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.services.database.blocks.certified_block import Block

PaymentKey = tuple[bytes, bytes]
"""A payment's account and id."""


class ReplayHistory(ABC):
    """Interface to the certified blocks and account tiers that a rules replay reads."""

    genesis: Genesis
    height: int
    """Height of the latest block."""
    first: int
    """Height of the earliest available block."""

    @abstractmethod
    def limits(self) -> tuple[Limit, ...]:
        """Return the limits currently in force."""

    @abstractmethod
    def blocks(self, height: int) -> Iterator[Block]:
        """Yield blocks in order, starting at `height`."""

    @abstractmethod
    def tier(self, account: bytes) -> int:
        """Return the account's current tier."""

    def references(self, payments: Iterable[PaymentKey]) -> Mapping[PaymentKey, str]:
        """Return the references that the payers' banks recorded for these payments, where
        available.
        """
        del payments
        return {}

    def time_ms(self, height: int) -> int:
        return next(self.blocks(height)).header.time_ms

    def find_height_at(self, time_ms: int) -> int:
        """Return the height of the first block with a time at or after `time_ms`."""
        low, high = self.first, self.height
        while low < high:
            middle = (low + high) // 2
            low, high = (low, middle) if self.time_ms(middle) >= time_ms else (middle + 1, high)
        return low


class LedgerHistory(ReplayHistory):
    """Replay history backed by a stopped node's ledger, limited to blocks that have not been
    pruned.
    """

    def __init__(self, ledger: Ledger) -> None:
        self._ledger, self.genesis, self.height = ledger, ledger.genesis, ledger.height
        self.first = max(1, ledger.first)

    def limits(self) -> tuple[Limit, ...]:
        return limits_in_force(decode_limits(self._ledger.state.record(RULES_KEY)), self.height + 1)

    def blocks(self, height: int) -> Iterator[Block]:
        for block_height in range(height, self.height + 1):
            record = self._ledger.block(block_height)
            if record is None:
                raise OperationalError(f"this ledger has no block {block_height}")
            yield Block(record.header, record.result, Link(b""), record.bodies, record.outcomes)

    def tier(self, account: bytes) -> int:
        record = self._ledger.account(account)
        return 0 if record is None else record.tier
