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
from tallystick.node.core.recovery import build_engine_setup
from tests.mutants.killers import make_test_killer
from tests.mutants.planted import MUTANTS, mutant
from tests.sim.single_change import plan_with_change, run_plan
from tests.unit.contracts import test_membership
from tests.unit.node.core import test_raft_epochs


def run_leader_removal() -> None:
    """Run the leader replacement from `test_validator_changes` with another seed, in which the
    removed leader has time to send a message.
    """
    plan = plan_with_change("pbft", "swap", leaver="leader", newcomer="wiped")
    run_plan(replace(plan, seed=plan.seed + 1))


@mutant(
    run_leader_removal,
    make_test_killer(
        test_raft_epochs.test_network_shrinks_to_one_validator_and_grows_again,
        fixture=test_raft_epochs.replicas,
    ),
)
def removed_validator_keeps_voting(patch: pytest.MonkeyPatch) -> None:
    """Include the genesis validators in the next epoch's set, so that a removed validator keeps
    leading and voting, and two majorities may not intersect.

    Under Raft the removed validator stays silent, because no peer answers its rollback check. It
    still counts towards the majority, so the bug appears once the network has shrunk and cannot
    reach a majority without it.
    """

    def setup_with_founders(ledger: Ledger, me: NodeId) -> Setup:
        setup = build_engine_setup(ledger, me)
        founders = {entry.id: entry.vote_key for entry in ledger.genesis.members}
        return replace(setup, vote_keys=founders | dict(setup.vote_keys))

    patch.setattr(replica.recovery, "build_engine_setup", setup_with_founders)


@mutant(make_test_killer(test_membership.test_second_change_in_block_is_refused))
def second_change_overwrites_first(patch: pytest.MonkeyPatch) -> None:
    """Apply two changes to the same validator set and keep only the later one, so that the
    resulting quorums may not intersect (R1; raft-dev, 2015).
    """
    for kind in (ChangeMembers, ActivateSpare):
        original = state_machine._CONTRACTS_BY_LEVEL[1][kind]

        def apply_change(
            working: WorkingSet, wish: Any, by: Account, original: Any = original
        ) -> Decision:
            first_change, working.membership = working.membership, None
            decision: Decision = original(working, wish, by)
            if decision is not outcomes.SETTLED:
                working.membership = first_change
            return decision

        patch.setitem(state_machine._CONTRACTS_BY_LEVEL[1], kind, apply_change)


EPOCHS = {each.name for each in MUTANTS if each.apply.__module__ == __name__}
"""The names of this module's mutants."""
