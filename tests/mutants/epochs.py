"""Mutants for epoch changes, which the simulator kills in runs that change the validator set."""

from dataclasses import replace
from typing import Any

import pytest

from tallystick.consensus.engine_api import Setup
from tallystick.contracts import outcomes, state_machine
from tallystick.contracts.outcomes import Decision
from tallystick.contracts.state import Account, WorkingSet
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.transactions import ActivateSpare, ChangeMembers
from tallystick.node.core import replica
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.recovery import setup_of
from tests.mutants.killers import play
from tests.mutants.planted import MUTANTS, mutant
from tests.sim import test_changing
from tests.unit.contracts import test_membership
from tests.unit.node.core import test_raft_epochs


def a_leader_is_put_out() -> None:
    """Run the leader replacement from `test_changing` with another seed, in which the removed
    leader has time to send a message.
    """
    plan = test_changing.plan_with("pbft", "swap", leaver="leader", newcomer="wiped")
    test_changing.played(replace(plan, seed=plan.seed + 1))


@mutant(
    a_leader_is_put_out,
    play(test_raft_epochs.test_a_network_shrinks_to_one_member_and_grows_again, lab=test_raft_epochs.lab),
)  # fmt: skip
def who_was_put_out_counts_on(patch: pytest.MonkeyPatch) -> None:
    """Include the genesis validators in the next epoch's set, so that a removed validator keeps
    leading and voting, and two majorities may not intersect.

    Under Raft the removed validator stays silent, because no peer answers its rollback check. It
    still counts towards the majority, so the bug appears once the network has shrunk and cannot
    reach a majority without it.
    """

    def wider(ledger: Ledger, me: NodeId) -> Setup:
        setup = setup_of(ledger, me)
        founders = {entry.id: entry.vote_key for entry in ledger.genesis.members}
        return replace(setup, vote_keys=founders | dict(setup.vote_keys))

    patch.setattr(replica.recovery, "setup_of", wider)


@mutant(play(test_membership.test_one_change_closes_the_epoch_and_a_second_in_its_block_is_refused))  # fmt: skip
def second_change_before_the_first_counts(patch: pytest.MonkeyPatch) -> None:
    """Apply two changes to the same validator set and keep only the later one, so that the
    resulting quorums may not intersect (R1; raft-dev, 2015).
    """
    for kind in (ChangeMembers, ActivateSpare):
        honest = state_machine._EXECUTED_BY[1][kind]

        def change(working: WorkingSet, wish: Any, by: Account, honest: Any = honest) -> Decision:
            first, working.membership = working.membership, None
            decision: Decision = honest(working, wish, by)
            if decision is not outcomes.SETTLED:
                working.membership = first
            return decision

        patch.setitem(state_machine._EXECUTED_BY[1], kind, change)


EPOCHS = {each.name for each in MUTANTS if each.plant.__module__ == __name__}
"""The names of this module's mutants."""
