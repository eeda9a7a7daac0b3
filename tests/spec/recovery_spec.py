"""An executable specification of disaster recovery, for both engines and any number of validators
(see "Safety of disaster recovery" in consensus/DESIGN.md).

`Rules` is the procedure, with one method or flag per rule. A weakened rule is a subclass, and
`search` must then find two final blocks at one height.

The model starts where `pbft_spec` and `raft_spec` end. One step is a whole view or term: a quorum
reports its locks, the leader builds on the highest, and a quorum locks the result. A lock is a
prepared certificate under PBFT, and the end of the log under Raft. The state space is small for
four reasons:

- No machine is ever destroyed, because a silent machine looks the same. Reviving a key adds a
  second machine, and the first may return at any moment.
- No validator learns that a block is final, so every final block may be known only to the lost.
- A leader may build on any lock at or above the quorum's highest. Lower locks therefore always
  allow more, so the model keeps only the lowest plan of each generation, and a block is locked
  either by a bare quorum or by no honest validator.
- A Byzantine validator has no state. It votes in every generation, and reports an empty lock
  without freezing.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import combinations, product
from string import ascii_lowercase
from typing import Literal, NamedTuple


class Lock(NamedTuple):
    """A certified block or log. Locks are ranked in the order of these fields."""

    epoch: int = 0
    generation: int = -1
    view: int = 0
    chain: str = ""
    """One letter per block, so that a chain's prefixes are its ancestors."""


NO_LOCK = Lock()


class Machine(NamedTuple):
    generation: int
    lock: Lock
    is_frozen: bool = False


class Validator(NamedTuple):
    """An honest operator's vote key."""

    epochs: tuple[int, ...]
    """The epochs whose validator set includes the key."""
    machines: tuple[Machine, ...] = (Machine(0, NO_LOCK),)
    """The machines that hold the key, at most one per generation."""

    def find_machine(self, generation: int) -> Machine | None:
        return next(
            (machine for machine in self.machines if machine.generation == generation), None
        )

    def without_machine(self, generation: int) -> "Validator":
        others = [machine for machine in self.machines if machine.generation != generation]
        return Validator(self.epochs, tuple(others))

    def with_machine(self, machine: Machine) -> "Validator":
        others = self.without_machine(machine.generation).machines
        return Validator(self.epochs, tuple(sorted([*others, machine])))


class State(NamedTuple):
    validators: tuple[Validator, ...]
    """The honest validators, sorted because they are interchangeable."""
    views: tuple[int, ...]
    """The number of views that each generation has used."""
    tips: tuple[Lock | None, ...]
    """The lowest tip of any plan for each generation."""
    locks: frozenset[Lock] = frozenset([NO_LOCK])
    final: frozenset[Lock] = frozenset()


class Rules:
    """The rules of recovery."""

    freezes = True
    """Whether a report stops its machine from signing in the old generation."""
    checks_next_set = True
    """Whether a tip that closes an epoch also requires reports from the next validator set."""
    halts_when_superseded = True
    """Whether a machine refuses to enter an epoch on a certificate of a later generation."""

    def count_required_reports(self, validators: int, quorum: int, faults: int) -> int:
        return validators - quorum + 1

    def count_false_reports(self, liars: int, required: int) -> int:
        """Return how many of a plan's reports the Byzantine validators can supply."""
        return liars

    def select_tip(self, reported: Sequence[Lock]) -> Lock:
        return max(reported, default=NO_LOCK)

    def list_voters(
        self, validator: Validator, epoch: int, generation: int, tip: Lock | None
    ) -> list[Machine]:
        """Return the machines that may sign for a key in a generation. A key enters a generation
        once: on its frozen machine, or on a machine that applies a plan.
        """
        machine = validator.find_machine(generation)
        if machine is not None:
            return [] if machine.is_frozen else [machine]
        voters = [] if tip is None else [Machine(generation, tip)]
        previous = validator.find_machine(generation - 1)
        if previous is not None and previous.is_frozen:
            voters.append(Machine(generation, previous.lock))
        return voters

    def list_reporters(
        self, validator: Validator, generation: int, previous_tip: Lock | None
    ) -> list[Machine]:
        """Return the machines that may report for a key: only that of the previous generation."""
        machine = validator.find_machine(generation - 1)
        if machine is not None:
            return [machine]
        return Rules.list_voters(self, validator, 0, generation - 1, previous_tip)


class NeedsFPlusOneReports(Rules):
    def count_required_reports(self, validators: int, quorum: int, faults: int) -> int:
        return faults + 1


class NeedsOneReportFewer(Rules):
    def count_required_reports(self, validators: int, quorum: int, faults: int) -> int:
        return validators - quorum


class OmitsPreparedCertificates(Rules):
    """The tip comes from commit certificates alone, and no survivor needs to have seen one."""

    def select_tip(self, reported: Sequence[Lock]) -> Lock:
        return NO_LOCK


class SkipsFreeze(Rules):
    freezes = False


class IgnoresNextSet(Rules):
    checks_next_set = False


class OldMachineEntersNextEpoch(Rules):
    halts_when_superseded = False


class CountsOneSignerRepeatedly(Rules):
    def count_false_reports(self, liars: int, required: int) -> int:
        return required if liars else 0


class OldMachineJoinsNewGeneration(Rules):
    def list_voters(self, validator, epoch, generation, tip):  # type: ignore[no-untyped-def]
        old_machines = [
            machine
            for machine in validator.machines
            if machine.generation < generation and tip is not None
        ]
        return old_machines + super().list_voters(validator, epoch, generation, tip)


class GenerationEndsWithEpoch(Rules):
    """Every guard starts a new epoch in generation 0, whether it was frozen or superseded."""

    halts_when_superseded = False

    def list_voters(self, validator, epoch, generation, tip):  # type: ignore[no-untyped-def]
        if epoch == 0:
            return super().list_voters(validator, epoch, generation, tip)
        return list(validator.machines) if generation == 0 else []


class RevivesKeyTwice(Rules):
    """An operator applies a plan on a second blank machine: in the other half of a partition, or
    after losing the disk again.
    """

    def list_voters(self, validator, epoch, generation, tip):  # type: ignore[no-untyped-def]
        blank_machines = [] if tip is None else [Machine(generation, tip)]
        return blank_machines + super().list_voters(validator, epoch, generation, tip)


class BlankMachineReports(Rules):
    def list_reporters(self, validator, generation, previous_tip):  # type: ignore[no-untyped-def]
        return [Machine(generation - 1, NO_LOCK)]


class SupersededMachineReports(Rules):
    def list_reporters(self, validator, generation, previous_tip):  # type: ignore[no-untyped-def]
        return [machine for machine in validator.machines if machine.generation < generation]


# -- the bounded search ----------------------------------------------------------------------------


@dataclass(frozen=True)
class RecoveryModel:
    engine: Literal["pbft", "raft"]
    validators: int
    rules: Rules = field(default_factory=Rules)
    views: tuple[int, ...] = (2, 2)
    """The number of views in each generation. Each generation after the first is a recovery."""
    liars: int = 0
    extra_reports: int = 0
    """How many more reports than required every plan has."""
    replaced: int | None = None
    """If set, the first block closes the epoch and replaces this many honest validators."""

    @property
    def quorum(self) -> int:
        return -(-2 * self.validators // 3) if self.engine == "pbft" else self.validators // 2 + 1

    @property
    def faults(self) -> int:
        return (self.validators - 1) // (3 if self.engine == "pbft" else 2)

    def initial_state(self) -> State:
        replaced = self.replaced or 0
        staying = [Validator((0, 1))] * (self.validators - self.liars - replaced)
        validators = staying + [Validator((0,)), Validator((1,))] * replaced
        generations = len(self.views)
        return State(tuple(sorted(validators)), (0,) * generations, (None,) * generations)

    def canonicalize(self, state: State) -> State:
        """Sort the validators, and forget the last generation's machines once it has no views
        left.
        """
        last_generation = len(self.views) - 1
        validators = state.validators
        if state.views[last_generation] == self.views[last_generation]:
            validators = tuple(
                validator.without_machine(last_generation) for validator in validators
            )
        return state._replace(validators=tuple(sorted(validators)))

    def find_violation(self, state: State) -> str:
        for first, second in combinations(sorted(lock.chain for lock in state.final), 2):
            if not second.startswith(first):
                return f"{first} and {second} are final"
        return ""

    def iter_transitions(self, state: State) -> Iterator[tuple[str, State]]:
        for first_lock in self._list_first_locks(state):
            for generation, views_max in enumerate(self.views):
                if state.views[generation] < views_max:
                    yield from self._view_transitions(state, first_lock, generation)
                if generation:
                    yield from self._plan_transitions(state, first_lock, generation)

    def _list_first_locks(self, state: State) -> list[Lock]:
        """Return the lock from which each epoch that has begun starts."""
        if self.replaced is None or not state.final:
            return [NO_LOCK]
        return [NO_LOCK, Lock(epoch=1, chain=min(state.final).chain[0])]

    def _is_closing(self, lock: Lock) -> bool:
        return self.replaced is not None and lock.epoch == 0 and bool(lock.chain)

    # -- views -------------------------------------------------------------------------------------

    def _view_transitions(
        self, state: State, first_lock: Lock, generation: int
    ) -> Iterator[tuple[str, State]]:
        epoch, honest_votes = first_lock.epoch, self.quorum - self.liars
        voters = self._find_voters(state, epoch, generation)
        is_superseded = epoch > 0 and generation < min(state.final).generation
        if len(voters) < honest_votes or (is_superseded and self.rules.halts_when_superseded):
            return
        lowest_tip = sorted(machine.lock for machine in voters.values())[honest_votes - 1]
        view = state.views[generation] + 1
        views = (*state.views[:generation], view, *state.views[generation + 1 :])
        block = ascii_lowercase[sum(self.views[:generation]) + view - 1]
        chains = {
            chain
            for tip in {*state.locks, first_lock}
            if tip >= lowest_tip and tip.epoch == epoch and tip.generation <= generation
            for chain in self._list_proposals(tip, block)
        }
        for chain in sorted(chains):
            lock = Lock(epoch, generation, view, chain)
            proposed = state._replace(views=views, locks=state.locks | {lock})
            position = f"in epoch {epoch}, generation {generation}, view {view}"
            yield f"{chain} is prepared {position}", proposed
            for signers in _choose_validators(state, list(voters), honest_votes):
                machines = {index: voters[index]._replace(lock=lock) for index in signers}
                decided = _update_machines(proposed, machines)._replace(final=state.final | {lock})
                yield f"{chain} is final {position}", decided

    def _find_voters(self, state: State, epoch: int, generation: int) -> dict[int, Machine]:
        """Return, for each key that may sign, the machine that remembers least."""
        voters: dict[int, Machine] = {}
        for index, validator in enumerate(state.validators):
            machines = self.rules.list_voters(validator, epoch, generation, state.tips[generation])
            if self._is_newly_admitted(state, validator, generation):
                machines.append(Machine(generation, NO_LOCK))
            machines = [machine for machine in machines if machine.lock.epoch <= epoch]
            if machines and epoch in validator.epochs:
                voters[index] = min(machines, key=lambda machine: machine.lock)
        return voters

    def _is_newly_admitted(self, state: State, validator: Validator, generation: int) -> bool:
        """Return whether a key that has never signed may take its generation from a certificate of
        the closing block.
        """
        return validator == Validator((1,)) and any(
            self._is_closing(lock) and lock.generation == generation for lock in state.final
        )

    def _list_proposals(self, tip: Lock, block: str) -> list[str]:
        """Return the chains that a leader may propose. A Raft leader opens its term with a new
        block, unless its log ends with the closing block.
        """
        if self._is_closing(tip):
            return [tip.chain]
        if self.engine == "pbft" and tip.chain:
            return [tip.chain, tip.chain + block]
        return [tip.chain + block]

    # -- plans -------------------------------------------------------------------------------------

    def _plan_transitions(
        self, state: State, first_lock: Lock, generation: int
    ) -> Iterator[tuple[str, State]]:
        """Yield every way to freeze just enough validators for a plan with a lower tip than any
        earlier plan for this generation.
        """
        reporters = self._find_reporters(state, generation)
        counts_max = self.validators - self.quorum + 1 + self.extra_reports + (self.replaced or 0)
        for count in range(counts_max + 1):
            for chosen in _choose_validators(state, list(reporters), count):
                reports = {index: reporters[index] for index in chosen}
                tip = self._find_tip(state, first_lock, reports)
                earlier_tip = state.tips[generation]
                if tip is None or (earlier_tip is not None and earlier_tip <= tip):
                    continue
                if self._has_needless_report(state, first_lock, reports):
                    continue
                frozen = {
                    index: machine._replace(is_frozen=self.rules.freezes)
                    for index, machine in reports.items()
                }
                tips = (*state.tips[:generation], tip, *state.tips[generation + 1 :])
                yield (
                    f"{count} honest reports resume generation {generation} from '{tip.chain}'",
                    _update_machines(state, frozen)._replace(tips=tips),
                )

    def _find_reporters(self, state: State, generation: int) -> dict[int, Machine]:
        """Return, for each key that may report, the machine that remembers least."""
        reporters: dict[int, Machine] = {}
        for index, validator in enumerate(state.validators):
            machines = self.rules.list_reporters(validator, generation, state.tips[generation - 1])
            if machines:
                reporters[index] = min(machines, key=lambda machine: machine.lock)
        return reporters

    def _find_tip(self, state: State, first_lock: Lock, reports: dict[int, Machine]) -> Lock | None:
        """Return the tip of a plan with these honest reports, or None if they are too few."""
        rules = self.rules
        tip = max(first_lock, rules.select_tip([machine.lock for machine in reports.values()]))
        required = rules.count_required_reports(self.validators, self.quorum, self.faults)
        required += self.extra_reports
        required -= rules.count_false_reports(self.liars, required)
        epochs = (0, 1) if self._is_closing(tip) and rules.checks_next_set else (tip.epoch,)
        counts = Counter(epoch for index in reports for epoch in state.validators[index].epochs)
        return tip if all(counts[epoch] >= required for epoch in epochs) else None

    def _has_needless_report(
        self, state: State, first_lock: Lock, reports: dict[int, Machine]
    ) -> bool:
        """Return whether a plan needs only some of these reports, which would allow more."""
        return any(
            self._find_tip(state, first_lock, dict(fewer)) is not None
            for fewer in combinations(reports.items(), max(len(reports) - 1, 0))
            if reports
        )


def _choose_validators(state: State, indexes: list[int], count: int) -> Iterator[list[int]]:
    """Yield every choice of `count` of these validators, up to a swap of identical ones."""
    groups: dict[Validator, list[int]] = {}
    for index in indexes:
        groups.setdefault(state.validators[index], []).append(index)
    for sizes in product(*(range(len(group) + 1) for group in groups.values())):
        if sum(sizes) == count:
            prefixes = (group[:size] for group, size in zip(groups.values(), sizes, strict=True))
            yield [index for prefix in prefixes for index in prefix]


def _update_machines(state: State, machines: dict[int, Machine]) -> State:
    validators = tuple(
        validator.with_machine(machines[index]) if index in machines else validator
        for index, validator in enumerate(state.validators)
    )
    return state._replace(validators=validators)
