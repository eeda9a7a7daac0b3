"""Mutants for snapshot transfer, which trust data that no certified value covers."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from tallystick.network.proofs.receipts import OUTCOME, Outcome
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.ids import Epoch, NodeId
from tallystick.network.wire.membership import EpochMembers
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.messages import BlockOutline, CatchUpMessage
from tallystick.node.core.sync.snapshot_server import STATE_TABLES, Snapshots
from tallystick.node.maintenance.atomic_swap import StagingFolder
from tallystick.node.maintenance.join import snapshot_import
from tallystick.node.maintenance.ports import WritableStore
from tallystick.node.maintenance.verify.validator_sets import Epochs
from tests.mutants.killers import play
from tests.mutants.planted import MUTANTS, Killer, mutant
from tests.sim import test_upkeep
from tests.unit.node.maintenance.join import test_joined, test_joining_lies, test_procedure


def lying(lie: str) -> Killer:
    """Return a killer that runs the join test in which a validator tells this lie."""
    test = test_joining_lies.test_a_lying_member_is_named_and_another_one_is_asked
    killer = found(play(test, lie, lab=test_joining_lies.lab))
    killer.__name__ = lie
    return killer


def found(killer: Killer) -> Killer:
    """Wrap a killer so that a failure to join also counts as killing the mutant."""

    def kill() -> None:
        try:
            killer()
        except OperationalError as error:
            pytest.fail(f"nobody is left to join from: {error}")

    kill.__name__ = killer.__name__
    return kill


@mutant(lying("an outcome is left out"), lying("what took no id is left out"))
def outlines_are_taken_as_they_come(patch: pytest.MonkeyPatch) -> None:
    """Skip verifying an outline's outcomes against their root, so that a used id can be omitted and
    used again.
    """

    def check_outline(outline: BlockOutline) -> list[Outcome]:
        outcomes = [OUTCOME.decode(encoded) for encoded in outline.outcomes]
        return [each for each in outcomes if outline.alone or each.reason not in (100, 101, 102)]

    patch.setattr(snapshot_import, "check_outline", check_outline)


@mutant(lying("a row is left out"), lying("two rows are swapped"))
def state_is_not_held_against_its_root(patch: pytest.MonkeyPatch) -> None:
    """Trust any snapshot rows that decode, so that money appears or disappears on the joining
    node.
    """
    patch.setattr(snapshot_import, "check_state", lambda *given: b"")


@mutant(found(test_procedure.test_the_state_stands_still_while_payments_settle))
def state_is_read_table_by_table(patch: pytest.MonkeyPatch) -> None:
    """Scan each table at a different time, so that a snapshot mixes accounts and records from
    different heights.
    """
    honest: Callable[..., CatchUpMessage] = Snapshots._begin

    def begin(self: Snapshots, peer: NodeId, ledger: Ledger, now_ms: int) -> CatchUpMessage:
        first = honest(self, peer, ledger, now_ms)

        def late() -> Iterator[tuple[bytes, bytes]]:
            for table in STATE_TABLES:
                yield from ledger.store.scan(table)

        state: Any = self._states.get(peer)
        if state is not None:
            state.rows = late()
        return first

    patch.setattr(Snapshots, "_begin", begin)


@mutant(found(test_joined.test_a_false_set_of_members_is_refused_and_its_giver_named))
def members_of_an_epoch_are_taken_as_they_come(patch: pytest.MonkeyPatch) -> None:
    """Trust any claimed validator set, so that the snapshot's provider can certify later blocks
    with its own keys.
    """

    def learn(self: Epochs, members: EpochMembers, next_epoch: bytes) -> None:
        self._sets[Epoch(members.epoch)] = MemberSet.of(members, self._genesis.engine)

    patch.setattr(Epochs, "learn", learn)


def an_observer_joins_in_chaos() -> None:
    test_upkeep.test_a_liar_is_named_and_the_observer_joins()


@mutant(an_observer_joins_in_chaos)
def a_torn_join_is_taken_for_a_whole_one(patch: pytest.MonkeyPatch) -> None:
    """Mark the new ledger as ready before writing its rows, so that a power failure installs an
    incomplete ledger.
    """
    honest = StagingFolder.open

    def begin(self: StagingFolder, *, from_scratch: bool = False) -> WritableStore:
        made = honest(self, from_scratch=from_scratch)
        self.set_ready()
        return made

    patch.setattr(StagingFolder, "open", begin)


JOINING = {each.name for each in MUTANTS if each.plant.__module__ == __name__}
"""The names of this module's mutants."""
