"""Measures the time to finality of a fault-free simulated network with a fixed round-trip time.

The nodes are the production cores with the default parameters, and the kernel checks its invariants
as in every run. Only messages, disk writes and the nodes' own timers take virtual time.
"""

from dataclasses import dataclass, replace
from random import Random

from tallystick.network.proofs.receipts import Outcome, Status
from tallystick.network.wire.genesis import Parameters
from tallystick.network.wire.transactions import Issue, Transaction
from tallystick.node.core.effects import Answer
from tallystick.node.core.events import Wait
from tests.sim.checkers import require
from tests.sim.net import SimulatedNetwork
from tests.sim.plan import IDEAL_CONDITIONS, Engine, Plan, build_plan
from tests.sim.run import Simulation

DISK_MS = 1
"""The duration of a synced write."""
PAYMENTS_PER_S = 100
WARM_UP_ROUND_TRIPS = 5
"""Payments are not measured for this many round trips, while the block pipeline fills."""
WAIT_MS_MAX = 30_000
"""A run fails if a payment is not final after this time."""


@dataclass(slots=True)
class UniformNet(SimulatedNetwork):
    """A network without loss or jitter, in which all pairs of nodes have the same round trip."""

    round_trip_ms: int = 0

    def arrival_times(self, sender: int, to: int, now_ms: int) -> list[int]:
        # Virtual time has whole milliseconds, so an odd one goes to one direction of each link.
        # Each node sends in the slower direction on about half of its links.
        is_slower = (sender < to) == bool((sender + to) % 2)
        return [now_ms + (self.round_trip_ms + is_slower) // 2]


def measure_latencies_ms(
    engine: Engine, validators: int, round_trip_ms: int, payment_count: int
) -> list[int]:
    """Return the time from submission to the final answer for each of `format_payment_count`
    transfers.

    The transfers arrive as a Poisson process and go to the validators in turn. Raises `Violation`
    if one does not settle, or if the leader changes.
    """
    network = _Network(_build_plan(engine, validators), round_trip_ms)
    rng, at_ms = Random("finality"), 0.0
    measured: list[_Payment] = []
    while len(measured) < payment_count:
        at_ms += rng.expovariate(PAYMENTS_PER_S / 1_000)
        payment = network.pay(round(at_ms))
        if at_ms > WARM_UP_ROUND_TRIPS * round_trip_ms:
            measured.append(payment)
    view_changes = network.world.votes.view_changes
    network.run_until_final(measured)
    require(network.world.votes.view_changes == view_changes, "finality", "the leader changed")
    return [measured_payment.latency_ms or 0 for measured_payment in measured]


@dataclass(slots=True)
class _Payment:
    latency_ms: int | None = None


class _Network:
    """A running network with one funded account."""

    def __init__(self, plan: Plan, round_trip_ms: int) -> None:
        simulation = Simulation(plan)
        self.world, self._clients, self._purse = (
            simulation.world,
            simulation.clients,
            simulation.purse,
        )
        self._payer, self._submitted = self._clients.payers[0], 0
        self.world.net = UniformNet(
            self.world.net.rng, IDEAL_CONDITIONS, round_trip_ms=round_trip_ms
        )
        self.world.chain.on_outcome = _expect_settled
        self.world.start_all()
        self.world.run(1_000 + 4 * round_trip_ms)  # The validators connect and choose a leader.
        funds = {"creditor": self._payer.account, "asset": "USD", "amount_minor": 40_000}
        issue = Issue(**self._clients.common_fields(self._payer, **funds))  # type: ignore[arg-type]  # untyped fields
        self.run_until_final([self._submit(issue, 0)])

    def pay(self, after_ms: int) -> _Payment:
        """Schedule a transfer of one cent."""
        return self._submit(self._clients.draft_transfer(self._payer, amount_minor=1), after_ms)

    def run_until_final(self, payments: list[_Payment]) -> None:
        until_ms = self.world.now_ms + WAIT_MS_MAX + 2 * len(payments) * 1_000 // PAYMENTS_PER_S
        while any(payment.latency_ms is None for payment in payments):
            require(self.world.now_ms < until_ms, "finality", "a payment did not become final")
            self.world.run(self.world.now_ms + 10)

    def _submit(self, transaction: Transaction, after_ms: int) -> _Payment:
        world, payment = self.world, _Payment()
        raw, at_ms = self._purse.sign(transaction, self._payer.key), world.now_ms + after_ms
        host = world.hosts[self._submitted % len(world.hosts)]
        self._submitted += 1

        def on_answers(answers: tuple[Answer, ...]) -> None:
            require(answers[0].state == "final", "finality", f"a payment was {answers[0].state}")
            payment.latency_ms = world.now_ms - at_ms

        world.schedule(after_ms, lambda: world.submit(host, (raw,), Wait.FINAL, on_answers))
        return payment


def _expect_settled(_height: int, _transaction: Transaction, outcome: Outcome) -> None:
    require(outcome.status == Status.SETTLED, "finality", f"rejected with reason {outcome.reason}")


def _build_plan(engine: Engine, validators: int) -> Plan:
    clocks = dict.fromkeys(range(validators), 0)
    return replace(
        build_plan(1, engine),
        members=validators,
        real_keys=False,
        observer=False,
        parameters=Parameters(),
        weather=IDEAL_CONDITIONS,
        disk_ms=(DISK_MS, DISK_MS),
        check_ms=(0, 0),
        clock_offset_ms=clocks,
        clock_drift_ppm=clocks,
        hostile={},
        faults=(),
        validity_ms=(3_600_000, 3_600_000),
    )
