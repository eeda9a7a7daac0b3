"""Estimates the work that transactions do not declare, which is known only after they have run.

Every validator learns the estimates from the final blocks, so a new leader already has them. They
affect only the order within a block, and fade with every block, so they hold nothing back for long.
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from tallystick.contracts.execution_cost import work_of
from tallystick.node.core.events import CheckedBody

RETAINED_PERCENT: Final = 90
"""How much of an estimate remains after a block. It halves in seven blocks."""


@dataclass(slots=True)
class WorkEstimates:
    _percents: dict[tuple[int, type], int] = field(default_factory=dict)
    """Metered work as a percentage of declared work, by bank and type of transaction. Accounts
    would not do as keys, because a customer can use a new one each time.
    """

    def estimate_work(self, bank: int, body: CheckedBody) -> int:
        percent = self._percents.get((bank, type(body.transaction)), 100)
        return work_of(body.transaction) * percent // 100

    def record_full_block(self, executed: Iterable[tuple[int, CheckedBody, int]]) -> None:
        """Record the bank and the metered work of each transaction in a block."""
        metered, declared = Counter[tuple[int, type]](), Counter[tuple[int, type]]()
        for bank, body, work in executed:
            key = bank, type(body.transaction)
            metered[key] += work
            declared[key] += work_of(body.transaction)
        for key, work in metered.items():
            self._percents[key] = max(self._percents.get(key, 100), 100 * work // declared[key])

    def fade(self) -> None:
        """Move the estimates towards the declared work. Called once per final block."""
        faded = {key: percent * RETAINED_PERCENT // 100 for key, percent in self._percents.items()}
        self._percents = {key: percent for key, percent in faded.items() if percent > 100}
