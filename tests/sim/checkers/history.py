"""Checks that the history observed by clients is strictly serialisable (I9).

The ledger's order (height, index) must explain every response. It must never place a payment before
another whose final response arrived before the payment was sent. Because the order is known, one
pass is enough; `tests.sim.histories` searches when it is not. `chain` checks that the outcomes
follow from this order.

Reads are certified prefixes. Each read reflects the payments up to the height that it reports, and
a node never serves a lower height than it has already reported to a client.
"""

from dataclasses import dataclass, field

from tallystick.network.proofs.receipts import Outcome, Status
from tallystick.network.wire.ids import BodyId
from tallystick.network.wire.reason_codes import BY_NUMBER
from tallystick.network.wire.transactions import Issue, Payment, Transaction, Transfer
from tallystick.node.core.effects import Answer
from tallystick.node.core.ledger.ledger import Ledger
from tests.sim.checkers import require
from tests.sim.checkers.chain import BalanceModel
from tests.sim.checkers.legs import list_affected_balances
from tests.sim.histories import REFUSED, Operation

Place = tuple[int, int]
"""A position in the ledger: (height, index)."""


@dataclass(slots=True)
class HistoryChecker:
    model: BalanceModel
    asked: dict[BodyId, int] = field(default_factory=dict)
    """When a client first sent each transaction, measured by the run's event counter."""
    answered: dict[BodyId, int] = field(default_factory=dict)
    """When an honest node first reported each transaction to a client as final."""
    told: dict[str, int] = field(default_factory=dict)
    """The highest height that each host has reported to a client."""
    calls: dict[Place, tuple[tuple[object, ...], str]] = field(default_factory=dict)
    """The operation and the outcome at each position."""
    final_at: dict[Place, int] = field(default_factory=dict)
    """When each position first became final at an honest node, which could report it from then
    on.
    """
    reads: int = 0
    confirmed: int = 0
    """The number of reads confirmed by a quorum."""
    max_reported_height: int = 0
    """The highest height that any honest host has reported to a client."""
    _balance_history: dict[tuple[bytes, str], list[tuple[int, int]]] = field(default_factory=dict)
    """Maps (account, asset) to its balance after each height that changed it."""

    # -- during the run ----------------------------------------------------------------------------

    def on_sent(self, bodies: tuple[BodyId, ...], moment: int) -> None:
        for body in bodies:
            self.asked.setdefault(body, moment)

    def on_answers(self, host: str, answers: tuple[Answer, ...], moment: int) -> None:
        """Record an honest host's responses."""
        for answer in answers:
            if answer.state == "final":
                self.answered.setdefault(answer.body_id, moment)
                self.told[host] = max(self.told.get(host, 0), answer.height)
                self.max_reported_height = max(self.max_reported_height, answer.height)

    def on_outcome(
        self, height: int, transaction: Transaction, outcome: Outcome, moment: int
    ) -> None:
        """Record a transaction that the model has just applied."""
        self.final_at[height, outcome.index] = moment
        self.calls[height, outcome.index] = (_to_operation(transaction), _to_result(outcome))
        for key in list_affected_balances(transaction):
            timeline = self._balance_history.setdefault(key, [])
            if timeline and timeline[-1][0] == height:
                timeline.pop()
            timeline.append((height, self.model.balances.get(key, 0)))

    @property
    def known_balances(self) -> list[tuple[bytes, str]]:
        """Return the (account, asset) pairs whose balance has ever changed."""
        return list(self._balance_history)

    def read(self, host: str, ledger: Ledger, account: bytes, asset: str) -> None:
        """Read a balance from a node as a client would, and check it against the height that the
        node reports.
        """
        self.reads += 1
        record = ledger.account(account)
        amount = 0 if record is None else record.balance(asset)
        timeline = self._balance_history.get((account, asset), ())
        expected = next(
            (balance for height, balance in reversed(timeline) if height <= ledger.height), 0
        )
        require(
            amount == expected,
            "I9",
            f"{host} shows {amount} at {ledger.height}, the payments make {expected}",
        )
        min_height = self.told.get(host, 0)
        require(
            ledger.height >= min_height,
            "I9",
            f"{host} shows {ledger.height}, having told of {min_height}",
        )

    def check_quorum_read(self, host: str, height: int, min_height: int) -> None:
        """Check that a quorum read is not stale. `min_height` is the value of `max_reported_height`
        when the read was requested.
        """
        self.confirmed += 1
        require(
            height >= min_height,
            "I9",
            f"{host} serves a confirmed read at {height}, after clients knew of {min_height}",
        )

    # -- final checks ------------------------------------------------------------------------------

    def check(self) -> None:
        """Check in one pass that no transaction is ordered after another that was sent only after
        it had finished.
        """
        latest_sent_at, latest_position = -1, (0, 0)
        for position, body in self._list_in_ledger_order():
            answered_at = self.answered.get(body)
            require(
                answered_at is None or answered_at >= latest_sent_at,
                "I9",
                f"{position} was final for its client before {latest_position} was sent, and stands behind it",
            )
            if self.asked[body] > latest_sent_at:
                latest_sent_at, latest_position = self.asked[body], position

    def _list_in_ledger_order(self) -> list[tuple[Place, BodyId]]:
        """Return the clients' transactions in ledger order."""
        bodies = self.model.bodies
        return sorted((bodies[body], body) for body in self.asked if body in bodies)

    def list_operations(self, asset: str) -> list[Operation]:
        """Return one asset's operations as input for the general search, which does not know their
        order.

        An operation ends when the first honest node could have reported it.
        """
        return [
            Operation(self.asked[body], self.final_at[position], *self.calls[position])
            for position, body in self._list_in_ledger_order()
            if asset in self.calls[position][0]
        ]


def _to_operation(transaction: Transaction) -> tuple[object, ...]:
    match transaction:
        case Issue():
            return ("issue", transaction.creditor, transaction.asset, transaction.amount_minor)
        case Transfer() | Payment():
            parties = (transaction.account, transaction.creditor)
            return ("transfer", *parties, transaction.asset, transaction.amount_minor)
        case _:
            return ("other",)


def _to_result(outcome: Outcome) -> str:
    if outcome.status == Status.SETTLED:
        return "settled"
    code = BY_NUMBER[outcome.reason].code if outcome.reason else ""
    return REFUSED if code == "INSUFFICIENT_FUNDS" else code
