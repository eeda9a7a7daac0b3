"""A payment history in memory, and limits to replay against it."""

from collections.abc import Iterator

from tallystick.network.proofs.governance_records import Limit, limits_in_force
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import NewLimit
from tallystick.services.compliance.limits.offline_replay.history_sources import ReplayHistory
from tallystick.services.database.blocks.certified_block import Block
from tests.books.ledgers import FakeLedger


def make_limits(cap: int, rolling: int) -> tuple[NewLimit, ...]:
    return tuple(
        NewLimit(rule, "USD", 2, limit_minor, 0, ZERO)
        for rule, limit_minor in ((1, cap), (4, rolling))
    )


class InMemoryHistory(ReplayHistory):
    """An in-memory replay history of a test ledger."""

    first = 1

    def __init__(self, fake_ledger: FakeLedger) -> None:
        self.fake_ledger, self.genesis, self.height = (
            fake_ledger,
            fake_ledger.genesis,
            len(fake_ledger.blocks),
        )

    def limits(self) -> tuple[Limit, ...]:
        return limits_in_force(self.fake_ledger.limits(), self.height + 1)

    def blocks(self, height: int) -> Iterator[Block]:
        yield from self.fake_ledger.blocks[height - 1 :]

    def tier(self, account: bytes) -> int:
        record = self.fake_ledger.ledger.account(account)
        assert record is not None
        return record.tier
