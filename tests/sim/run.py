"""Runs one seed: a fault phase with client traffic, then a calm phase.

In the calm phase, all nodes must reach the same height and every admitted transaction must be
resolved (I14).
"""

import traceback
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import dataclass, field
from random import Random
from unittest.mock import patch

from msgspec.structs import replace

from tallystick.network.proofs import verifier
from tallystick.network.proofs.receipts import BUNDLE, Outcome, Receipt, receipt_of
from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.ids import BodyId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import RaiseLevel, Transaction
from tallystick.network.wire.transactions.codec import body_id, decode
from tallystick.node.core.effects import Answer
from tallystick.node.core.events import HandOver, Wait
from tallystick.node.core.ledger import accounts
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.observer_replica import Follower
from tallystick.node.core.replica import Replica
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tests.sim import scoring, waiting
from tests.sim.busy_day import BusyDay
from tests.sim.changing import Changing
from tests.sim.checkers import Violation, hold
from tests.sim.checkers.absences import check_absences
from tests.sim.checkers.ballots import Ballots
from tests.sim.checkers.controls import Controls
from tests.sim.checkers.epochs import BallotsByEpoch
from tests.sim.checkers.queues import Queues
from tests.sim.crypto import Purse
from tests.sim.disk import SimStore
from tests.sim.hostile import Hostile
from tests.sim.nemesis import Nemesis
from tests.sim.plan import (
    BUSY_FROM,
    EPOCH_MS,
    FAIR,
    QUEUEING_FROM,
    RAISING_FROM,
    SCORING_FROM,
    SET_BACK,
    SETTLING_FROM,
    STRICT_FROM,
    WAITING_FROM,
    Engine,
    Plan,
    plan_of,
)
from tests.sim.queueing import Queueing
from tests.sim.raising import Raising, RaisingInSteps
from tests.sim.settling import Settling
from tests.sim.strict_day import StrictDay
from tests.sim.tending import Tending
from tests.sim.workload import Attempt, Workload
from tests.sim.world import OBSERVER, Host, MakeReplica, World

CALM_MS = 2_500
"""How long the network must run without a view change after it has recovered."""

OPEN = "admitted transactions are open"

WORKLOADS = {
    SETTLING_FROM: Settling,
    QUEUEING_FROM: Queueing,
    BUSY_FROM: BusyDay,
    STRICT_FROM: StrictDay,
}
"""The workloads of protocol level 4 and later, by their first seed in ascending order."""

RECEIPTS_SAMPLED = 6
ABSENCES_ASKED = 12
"""The number of never-ordered payments for which non-inclusion proofs are requested."""


@dataclass(frozen=True, slots=True)
class Result:
    """The result of one seed. `violation` is None if every invariant held."""

    seed: int
    events: int
    digest: str
    height: int
    violation: Violation | None
    answers: dict[str, int]
    noted: dict[str, int]
    struck: dict[str, int]
    """How often the nemesis injected each fault."""
    virtual_ms: int
    epochs: int
    """The number of validator set changes."""
    story: tuple[str, ...] = ()
    cause: str = ""
    scored: dict[str, int] = field(default_factory=dict)
    """How often each fraud scoring case occurred."""
    outcomes: dict[str, int] = field(default_factory=dict)
    """From `SETTLING_FROM` on, how often each kind of transaction had each outcome."""


class Play:
    """One simulation run, with a world, clients and a nemesis."""

    def __init__(self, plan: Plan, make_replica: MakeReplica = Replica, told: bool = False) -> None:
        self.plan = plan
        self.world = World(plan, make_replica)
        if told:
            self.world.story = []
        self.purse = Purse(self.world.genesis)
        self.draw = Random(f"clients/{plan.seed}")
        self.clients = Workload(plan, self.draw, self.purse, self)
        self.nemesis = Nemesis(plan, Random(f"nemesis/{plan.seed}"), self.world)
        self.reads = Random(f"reads/{plan.seed}")
        self.asking = Random(f"asking/{plan.seed}")
        self.handed_over = 0
        self.changing = Changing(self.world, self.clients, self.purse, self.nemesis) if plan.changes else None  # fmt: skip
        self.raising = Raising(self.world, self.clients, self.purse) if plan.seed >= RAISING_FROM else None  # fmt: skip
        if plan.seed >= WAITING_FROM:
            self.raising = Raising(self.world, self.clients, self.purse, waiting.LEVEL + 1)
            draw = Random(f"waiting/{plan.engine}/{plan.seed}")
            self.clients.waiting = people = waiting.Waiting(self.clients, draw)
            if plan.seed >= SETTLING_FROM:
                self._add_settling(people)
            elif plan.seed >= SCORING_FROM:
                self.world.chain.scores = scores = scoring.first_scores(self.world.genesis)
                draw = Random(f"scores/{plan.engine}/{plan.seed}")
                self.clients.waiting = scoring.Scoring(self.world, people, scores, draw)
        self.tending = Tending(self.world, self.nemesis, plan.upkeep) if plan.upkeep else None
        self.world.chain.on_outcome = self._on_outcome
        for node, nature in plan.hostile.items():
            self.world.hostile[node] = Hostile(
                node,
                nature,
                Random(f"hostile/{plan.seed}/{node}"),
                self.world.keys,
                self.world.genesis,
                self._far_future,
            )

    def _add_settling(self, holds: waiting.Waiting) -> None:
        plan, kind = self.plan, settling_of(self.plan.seed)
        levels = kind.first_level(plan.seed) + 1, kind.last_level + 1
        self.raising = RaisingInSteps(self.world, self.clients, self.purse, *levels)
        self.world.chain.controls = controls = Controls(level=kind.first_level(plan.seed))
        self.world.chain.queues = Queues(controls)
        self.clients.waiting = kind(
            self.world, holds, Random(f"settling/{plan.engine}/{plan.seed}")
        )

    # -- what clients see --------------------------------------------------------------------------

    def _on_outcome(self, height: int, transaction: Transaction, outcome: Outcome) -> None:
        self.clients.on_outcome(height, transaction, outcome)
        self.world.history.on_outcome(height, transaction, outcome, self.world.next_count())

    def _read(self) -> None:
        """Read a balance from an honest node, about every 100 ms. Reads use a separate random
        stream so that they do not affect the run.
        """
        world, draw = self.world, self.reads
        hosts = [host for host in world.honest if host.up and world.now_ms >= host.paused_until_ms]
        known = world.history.known
        if hosts and known:
            host, (account, asset) = draw.choice(hosts), draw.choice(known)
            if host.core is not None:
                world.history.read(host.name, host.core.ledger, account, asset)
        world.at(1 + draw.randrange(200), self._read)

    def _ask(self) -> None:
        """Request a quorum read from an honest validator."""
        members = self._members_up()
        if members:
            self.world.read_at_quorum(self.asking.choice(members))
        self.world.at(1 + self.asking.randrange(2 * self.plan.quorum_read_every_ms), self._ask)

    def _hand_over(self) -> None:
        """Ask the leader to transfer leadership. This happens only during the fault phase."""
        world = self.world
        leading = [host for host in self._members_up() if isinstance(host.core, Replica) and host.core.leads]  # fmt: skip
        if leading and not world.healed:
            self.handed_over += 1
            world.tell(self.asking.choice(leading), 0, HandOver(None))
        world.at(1 + self.asking.randrange(2 * self.plan.hand_over_every_ms), self._hand_over)

    def _members_up(self) -> list[Host]:
        return [host for host in self.world.honest if isinstance(host.core, Replica)]

    def shown_ms(self) -> int:
        return EPOCH_MS + self.world.now_ms

    def submit(self, bodies: tuple[bytes, ...], wait: Wait, attempt: Attempt) -> None:
        members = [host for host in self.world.hosts if host.node != OBSERVER and host.up]
        if members:
            patience_ms = self.plan.retry_ms if self.draw.random() < 0.3 else None
            host = self.draw.choice(members)

            def told(answers: tuple[Answer, ...]) -> None:
                self.clients.told(attempt, answers)

            self.world.submit(host, bodies, wait, told, patience_ms)

    def after(self, delay_ms: int, attempt: Attempt) -> None:
        self.world.at(delay_ms, lambda: self.clients.try_(attempt))

    def _far_future(self) -> bytes:
        """Return a payment that is valid except that its deadline is ten years ahead."""
        raw = self.clients.pay()
        draft: Transaction = decode(raw)
        far = replace(draft, valid_until_ms=self.shown_ms() + 315_360_000_000, witnesses=())
        payer = self.clients.account_of(draft.account)
        return self.purse.sign(far, payer.key)

    # -- the two phases ----------------------------------------------------------------------------

    def chaos(self) -> None:
        """Run clients and inject faults until the end of the fault phase."""
        world, plan = self.world, self.plan
        if self.tending is not None:
            self.tending.begin()
        world.start_all()
        world.at(self.reads.randrange(200), self._read)
        if plan.quorum_read_every_ms:
            world.at(1 + self.asking.randrange(200), self._ask)
        if plan.hand_over_every_ms:
            world.at(1 + self.asking.randrange(1_000), self._hand_over)
        self._again(plan.submissions_every_ms, self.clients.send_some)
        if plan.quiet_ms:
            world.net.weather = FAIR
            world.at(min(plan.quiet_ms, plan.chaos_ms - 1), self._begin_faults)
        else:
            self._begin_faults()
        if "twins" in plan.hostile.values():
            self._again(400, world.shuffle_sides)
        if SET_BACK in plan.hostile.values() or plan.set_back is not None:
            self._again(1_000, world.set_machine_back)
        if self.changing is not None:
            self.changing.begin()
        if self.raising is not None:
            self.raising.begin()
        world.run(plan.chaos_ms)

    def _begin_faults(self) -> None:
        self.world.net.weather = self.plan.weather
        self._again(self.plan.fault_every_ms, self.nemesis.strike)

    def _again(self, every_ms: int, action: Callable[[], None]) -> None:
        """Run `action` at random intervals averaging `every_ms` during the fault phase."""

        def act() -> None:
            if self.world.now_ms < self.plan.chaos_ms:
                action()
                self.world.at(1 + self.draw.randrange(2 * every_ms), act)

        self.world.at(self.draw.randrange(2 * every_ms), act)

    def calm(self) -> None:
        """Stop all faults, and check that within a time limit all honest nodes reach one height and
        all admitted transactions are resolved.
        """
        world = self.world
        if self.raising is not None:
            self.raising.heal()
        world.heal()
        bound_ms = world.now_ms + self.bound_ms
        goal = max(world.chain.height, 0) + 3
        self.clients.plan = self.plan
        for _ in range(3):
            self.clients.send_some()
        settled_ms: int | None = None
        view_changes = world.votes.view_changes
        while settled_ms is None or world.now_ms < settled_ms + CALM_MS:
            world.run(world.now_ms + 100)
            if world.votes.view_changes != view_changes:
                view_changes, settled_ms = world.votes.view_changes, None
            missing = self._missing(goal)
            if missing:
                settled_ms = None
                if world.now_ms >= bound_ms and missing.endswith(OPEN):
                    bound_ms = max(bound_ms, self._overtaken_raises_end_ms())
                hold(world.now_ms < bound_ms, "I14", missing)
            elif settled_ms is None:
                settled_ms = world.now_ms
            hold(world.now_ms < bound_ms + 2 * CALM_MS, "I14", "view changes do not end")
        self._one_height()

    @property
    def bound_ms(self) -> int:
        parameters = self.plan.parameters
        views = 4 * self.plan.members * parameters.view_timeout_ms_max
        return 10_000 + views + 4 * parameters.idle_block_ms + self.plan.validity_ms[1]

    def _missing(self, goal: int) -> str:
        """Describe what has not recovered yet, or return an empty string if everything has."""
        world = self.world
        for host in world.honest:
            if host.core is None:
                return f"{host.name} is down"
            if host.core.ledger.height < goal:
                return f"{host.name} stands at {host.core.ledger.height}, not {goal}: {host.core.status()}"
            open_ = len(host.core.pool) if isinstance(host.core, Replica) else 0
            if open_:
                return f"{host.name} has {open_} transactions that are not final"
        if self.raising is not None and self.raising.missing:
            return self.raising.missing
        views = [core.status().view for core in self._voting()]
        together = max((views.count(view) for view in views), default=0)
        epochs = world.epochs
        arbitrary = len(self.plan.hostile.keys() & epochs.members.keys())
        if together + arbitrary < epochs.quorum(epochs.epoch):
            # A validator that left a view alone may wait for the others, which do not need it until
            # they leave too.
            return f"honest members are in views {sorted(views)}"
        left = self._open()
        return f"{len(left)} {OPEN}" if left else ""

    def _open(self) -> list[Transaction]:
        """Return the admitted transactions that are neither ordered nor expired at every honest
        node.
        """
        world = self.world
        times = [host.core.ledger.time_ms for host in world.honest if host.core is not None]
        return [decode(world.clients.raws[body]) for body in world.clients.unresolved(min(times))]

    def _overtaken_raises_end_ms(self) -> int:
        """Return the time by which the open transactions must expire if all are protocol upgrades,
        or 0 otherwise.

        Call this after the upgrade. No block may contain a second upgrade to the same level, so
        such a transaction can only expire. If all clocks were ahead, the ledger's time stops until
        they catch up with it.
        """
        left = self._open()
        if not all(isinstance(each, RaiseLevel) for each in left):
            return 0
        return max(each.valid_until_ms for each in left) - EPOCH_MS + self.bound_ms

    def _one_height(self) -> None:
        """Run until all honest nodes are at the same height. Their block hashes are compared after
        every step.
        """
        world = self.world
        for _ in range(2_000):
            heights = {core.ledger.height for core in self._voting()}
            heights |= {host.core.ledger.height for host in world.honest if isinstance(host.core, Follower)}  # fmt: skip
            if len(heights) == 1:
                return
            world.run(world.now_ms + 1)
        raise Violation("I14", "honest nodes never stand at one height")

    def _voting(self) -> list[Replica]:
        """Return the honest validators of the current epoch. Non-voters poll, so they catch up
        slightly later.
        """
        cores = [host.core for host in self.world.honest]
        return [core for core in cores if isinstance(core, Replica) and core.votes]

    # -- afterwards --------------------------------------------------------------------------------

    def afterwards(self) -> None:
        """Run the checks that apply to the completed run."""
        self.world.history.check()
        if isinstance(self.world.votes, Ballots | BallotsByEpoch):
            self.world.votes.nothing_lost(self.world.chain.links)
        self.durable()
        self.receipts()
        self.absences()
        if self.tending is not None:
            self.tending.afterwards()

    def durable(self) -> None:
        """Check that every honest node could restart from its disk and find the certified state."""
        for host in self.world.honest:
            try:
                Ledger(self.world.genesis, SimStore(host.disk.store.snapshot()))
            except OperationalError as error:
                raise Violation("I3", f"{host.name} could not start again: {error}") from error

    def receipts(self) -> None:
        """Check that sampled receipts verify with only the genesis document, and fail if a byte is
        changed.
        """
        world, model = self.world, self.world.chain.model
        places = sorted((*model.bodies.values(), *model.ended.values()))
        hosts = [host for host in world.honest if host.core is not None]
        with patch.object(verifier, "verify_vote", world.keys.verify):
            for _ in range(min(RECEIPTS_SAMPLED, len(places))):
                host, (height, index) = self.draw.choice(hosts), self.draw.choice(places)
                self._receipt_verifies(host, height, index)
            for epoch in range(world.epochs.epoch and world.epochs.epoch + 1):
                for height, index in self._places_of(epoch, places):
                    self._receipt_verifies(self.draw.choice(hosts), height, index)

    def absences(self) -> None:
        """Check that submitted transactions that were never ordered have non-inclusion proofs once
        their window closes, and that ordered ones never do.
        """
        world = self.world
        raws = [raw for _, raw in sorted(world.clients.raws.items())]
        lost = [raw for raw in raws if body_id(raw) not in world.chain.model.bodies]
        asked = lost[:ABSENCES_ASKED] + raws[:RECEIPTS_SAMPLED]
        with patch.object(verifier, "verify_vote", world.keys.verify):
            for host in world.honest:
                if host.core is not None:
                    check_absences(
                        host.name,
                        host.core.ledger,
                        host.core.reader,
                        world.chain.model,
                        world.clients.bodies,
                        asked,
                    )

    def _places_of(self, epoch: int, places: list[tuple[int, int]]) -> list[tuple[int, int]]:
        """Return the positions of three outcomes in an epoch, including the last one, which is in
        its closing block.
        """
        ends = self.world.epochs.closed_at
        first = ends[epoch - 1] + 1 if epoch else 0
        last = ends[epoch] if epoch < len(ends) else self.world.chain.height
        found = [place for place in places if first <= place[0] <= last]
        return found[-1:] + [self.draw.choice(found) for _ in range(2 if found else 0)]

    def _receipt_verifies(self, host: Host, height: int, index: int) -> None:
        if host.core is None or not self._is_level(host.core, height):
            return
        if height < host.core.ledger.first:
            with suppress(Refused):
                host.core.reader.receipt(height, index)
                raise Violation("I3", f"{host.name} shows block {height}, which it has not")
            return
        receipt = self._receipt_of(host.name, host.core.ledger, host.core.reader, height, index)
        verdict = verifier.verify_receipt(receipt, self.world.genesis)
        hold(verdict.ok, "I11", f"the receipt of {height}/{index} does not verify: {verdict}")
        outcome = replace(receipt.outcome, reason=receipt.outcome.reason ^ 1)
        forged = verifier.verify_receipt(replace(receipt, outcome=outcome), self.world.genesis)
        hold(not forged.ok, "I11", "a receipt with another reason verifies")

    def _is_level(self, core: Replica | Follower, height: int) -> bool:
        """Return whether the node can be asked about `height`. Voters and observers always can,
        but a former validator polls and may lag.
        """
        polls = isinstance(core, Replica) and not core.votes
        return not polls or core.ledger.height >= height

    def _receipt_of(self, name: str, ledger: Ledger, reader: LedgerReader, height: int, index: int) -> Receipt:  # fmt: skip
        """Return a receipt. If the node no longer stores the transaction, combine the client's copy
        with the node's proofs.
        """
        try:
            return reader.receipt(height, index)
        except Refused as refusal:
            # A held payment's bytes are in the block that ordered it.
            began = self.world.chain.model.began_at(height, index)
            kept = (began or height) >= ledger.blocks.whole_from
            if kept or refusal.reason is not RejectReason.BELOW_SNAPSHOT:
                raise Violation("I3", f"{name} has lost {height}/{index}: {refusal}") from refusal
        bundle = BUNDLE.decode(reader.bundle(height, [index]))
        (item,) = bundle.items
        return receipt_of(
            self.world.bodies.raw_of(BodyId(item.outcome.body_id)), bundle.block, item
        )


def run_seed(
    seed: int,
    make_replica: MakeReplica = Replica,
    told: bool = False,
    plan: Plan | None = None,
    engine: Engine = "pbft",
) -> Result:
    """Run one seed or a custom plan. Misbehaviour of the simulated nodes is reported in the result
    and never raised.
    """
    plan = plan or plan_of(seed, engine)
    with _network_of(plan.seed):
        return _played(Play(plan, make_replica, told), seed)


def settling_of(seed: int) -> type[Settling]:
    """Return the workload of a seed at or above `SETTLING_FROM`."""
    return next(kind for first, kind in reversed(WORKLOADS.items()) if seed >= first)


def _network_of(seed: int) -> AbstractContextManager[object]:
    """Return a context in which networks start at the seed's protocol level."""
    if seed >= SETTLING_FROM:
        return settling_of(seed).network(seed)
    if seed >= WAITING_FROM:
        return waiting.at_level(scoring.founded if seed >= SCORING_FROM else waiting.founded)
    return nullcontext()


def _played(play: Play, seed: int) -> Result:
    violation: Violation | None = None
    cause = ""
    pace = nullcontext() if play.plan.upkeep is None else play.plan.upkeep.pace.kept()
    # Odd seeds evict cached accounts immediately, like a node with millions of accounts. The
    # results must not change.
    memory = patch.multiple(accounts, BUSY_MAX=2, LATELY_MAX=2) if seed % 2 else nullcontext()
    try:
        with pace, memory:
            play.chaos()
            play.calm()
            play.afterwards()
    except Violation as found:
        violation = found
        if found.__cause__ is not None:
            cause = "".join(traceback.format_exception(found.__cause__))
    finally:
        play.world.stop()
    world = play.world
    return Result(
        seed,
        world.events,
        world.trace.hexdigest(),
        world.chain.height,
        violation,
        world.clients.answers,
        world.noted,
        play.nemesis.struck,
        world.now_ms,
        world.epochs.epoch,
        tuple(world.story or ()),
        cause,
        {} if world.chain.scores is None else dict(world.chain.scores.seen),
        {} if world.chain.controls is None else dict(world.chain.controls.seen),
    )
