"""Divides the steps of a level 7 netting pass. A step takes about a microsecond.

A group's allowance depends only on the group and on the network's parameters. Other banks' queues
can therefore delay its turn, but cannot change what the turn settles.
"""

from typing import Final, NamedTuple

from tallystick.contracts.execution_cost import transaction_budget
from tallystick.network.wire import bounds
from tallystick.network.wire.genesis import Parameters

PASS_STEPS_MIN: Final = 57_000
"""The least budget of a block's passes, which lets a pass read three full queues."""

ACCOUNT_STEPS: Final = 40
"""Loading a debtor and its controls."""
READ_STEPS: Final = 3
"""Decoding one queued payment, and sorting it into its group."""
REWRITE_STEPS: Final = 4
"""One payment's share of rewriting, summarizing and checking its queue."""
OUTCOME_STEPS: Final = 150
"""Ending one payment: its records, its funds and its outcome."""
PAYEE_STEPS: Final = 8
"""Testing one credit against its payee's rows."""
RULE_WORK: Final = 2
"""The metered work, at four steps per unit, that each row of a payee adds to a credit."""

FULL_QUEUE_STEPS: Final = (
    READ_STEPS * bounds.QUEUE_PAYMENTS_MAX + ACCOUNT_STEPS * bounds.QUEUE_ACCOUNTS_MAX
)
"""The most that reading one bank's queue takes."""

_CANDIDATE_STEPS: Final = 25
"""The least that `netting.choose_payments` gets for each candidate."""
_SCAN_STEPS: Final = 6_000
"""What a small group gets for searching the cycles of several debtors in one turn."""


class Allowance(NamedTuple):
    """What one group's turn can use."""

    outcomes: int
    choosing_steps: int
    searching_steps: int
    rewriting_steps: int

    @property
    def steps(self) -> int:
        outcome_steps = OUTCOME_STEPS * self.outcomes
        return outcome_steps + self.choosing_steps + self.searching_steps + self.rewriting_steps


class PassBudget(NamedTuple):
    """The steps of all of a block's passes."""

    steps: int

    @classmethod
    def from_parameters(cls, parameters: Parameters) -> "PassBudget":
        """Return seven eighths of the transactions' budget, at four steps per unit."""
        return cls(max(PASS_STEPS_MIN, 7 * transaction_budget(parameters) // 2))

    @property
    def queue_read_steps(self) -> int:
        return self.steps // 6

    @property
    def recheck_steps(self) -> int:
        """The steps that are set aside for overdue and re-keyed payments."""
        return REWRITE_STEPS * bounds.QUEUE_PAYMENTS_MAX + self.steps // 60

    @property
    def payee_work(self) -> int:
        """The metered work that a turn can spend on the controls of payees outside its group."""
        return self.steps // 40

    def compute_allowance(
        self, payments: int, queued: int, searching_steps: int, payee_rules: int
    ) -> Allowance:
        """Return the allowance of a group with `payments`, whose banks have `queued` in all.

        `searching_steps` is the most that the search for one debtor's cycles takes.
        `payee_rules` is the most rules that one of the debtors applies to a credit.
        """
        searching_steps = max(searching_steps, min(_SCAN_STEPS, searching_steps * payments))
        rewriting_steps = REWRITE_STEPS * queued
        group_steps = self.steps - self.queue_read_steps - self.recheck_steps
        spare_steps = group_steps - rewriting_steps - searching_steps
        # With payees' rules, the candidates may have to be chosen twice.
        selection_runs = 2 if payee_rules else 1
        rule_steps = 4 * RULE_WORK * payee_rules  # four steps per unit of work
        candidate_steps = _CANDIDATE_STEPS * selection_runs + rule_steps
        outcomes = min(payments, spare_steps // (OUTCOME_STEPS + candidate_steps))
        choosing_steps = min(self.steps // 4, spare_steps - OUTCOME_STEPS * outcomes)
        return Allowance(outcomes, choosing_steps, searching_steps, rewriting_steps)
