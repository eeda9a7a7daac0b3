"""Runs one fault in a healthy simulated network, and measures recovery in virtual time.

The network has four validators and a steady load. The measure is what a client observes: the time
from submitting a payment to its final answer. The kernel checks its invariants as in every run.
"""

from dataclasses import dataclass, replace

from tallystick.network.wire.genesis import Parameters
from tallystick.node.core.effects import Answer
from tallystick.node.core.events import Wait
from tallystick.node.core.replica import Replica
from tests.sim.hosts import Host
from tests.sim.member_change_plan import MemberChange
from tests.sim.plan import IDEAL_CONDITIONS, Engine, build_plan
from tests.sim.run import Simulation

VALIDATORS = 4
SPARE = VALIDATORS
PAYMENT_EVERY_MS = 50
WAIT_MS_MAX = 30_000
"""A measurement gives up after this time."""


@dataclass(slots=True)
class Payment:
    submitted_ms: int
    final_ms: int | None = None


class Cluster:
    """A network that has been settling payments for some time."""

    def __init__(
        self,
        engine: Engine,
        seed: int,
        parameters: Parameters,
        changes: tuple[MemberChange, ...] = (),
        payment_every_ms: int = PAYMENT_EVERY_MS,
    ) -> None:
        self._payment_every_ms = payment_every_ms
        clocks = dict.fromkeys(range(SPARE + 1), 0)
        plan = replace(
            build_plan(seed, engine),
            members=VALIDATORS,
            real_keys=False,
            observer=False,
            parameters=parameters,
            weather=IDEAL_CONDITIONS,
            disk_ms=(1, 3),
            check_ms=(0, 1),
            clock_offset_ms=clocks,
            clock_drift_ppm=clocks,
            hostile={},
            faults=(),
            validity_ms=(2 * WAIT_MS_MAX, 2 * WAIT_MS_MAX),
            changes=changes,
        )
        self._simulation = Simulation(plan)
        self.world = self._simulation.world
        self.payments: list[Payment] = []
        self.avoided: set[str] = set()
        """Names of the validators to which clients send nothing."""
        self.world.start_all()
        if self._simulation.membership_changer is not None:
            self._simulation.membership_changer.begin()
        self._submit_payment()
        self.run(2_000 + self._simulation.rng.randrange(500))

    def run(self, for_ms: int) -> None:
        self.world.run(self.world.now_ms + for_ms)

    @property
    def validators(self) -> dict[str, Replica]:
        """The running validators that vote, by name."""
        cores = {host.name: host.core for host in self.world.hosts}
        return {
            name: core
            for name, core in cores.items()
            if isinstance(core, Replica) and core.is_voter
        }

    @property
    def leader(self) -> Host:
        (name,) = (name for name, core in self.validators.items() if core.is_leader)
        return self.world.get_host(name)

    @property
    def views(self) -> set[int]:
        return {core.status().view for core in self.validators.values()}

    def measure_max_latency_ms(self, during_ms: int) -> int:
        """Run for `during_ms`, and return the longest latency of a payment submitted meanwhile."""
        first = len(self.payments)
        self.run(during_ms)
        return self.wait_until_final(self.payments[first:])

    def wait_until_final(self, payments: list[Payment], since_ms: int = 0) -> int:
        """Return the longest latency of the payments, not counting the time before `since_ms`."""
        assert payments
        until_ms = self.world.now_ms + WAIT_MS_MAX
        while (
            any(payment.final_ms is None for payment in payments) and self.world.now_ms < until_ms
        ):
            self.run(10)
        return max(
            (payment.final_ms or self.world.now_ms) - max(payment.submitted_ms, since_ms)
            for payment in payments
        )

    def measure_rejoin_ms(self, host: Host) -> int:
        """Return how long `host` takes to reach the height that the others have at that moment."""
        started_ms = self.world.now_ms
        while self.world.now_ms < started_ms + WAIT_MS_MAX:
            if host.core is not None and host.core.ledger.height >= self.world.chain.height:
                break
            self.run(5)
        return self.world.now_ms - started_ms

    def _submit_payment(self) -> None:
        payment = Payment(self.world.now_ms)
        self.payments.append(payment)

        def on_reply(answers: tuple[Answer, ...]) -> None:
            if answers[0].state == "final":
                payment.final_ms = self.world.now_ms

        names = [name for name in self.validators if name not in self.avoided]
        host = self.world.get_host(names[len(self.payments) % len(names)])
        self.world.submit(host, (self._simulation.clients.make_issue(),), Wait.FINAL, on_reply)
        self.world.schedule(self._payment_every_ms, self._submit_payment)
