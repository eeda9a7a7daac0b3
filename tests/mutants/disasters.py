"""Mutants for disaster recovery. The simulator must kill each with the harm that it causes, such as
a fork, and not merely by noticing a different plan.
"""

from collections.abc import Callable, Sequence

import pytest
from msgspec.structs import replace

from tallystick.consensus.accountability import rollback_detection
from tallystick.consensus.accountability.double_sign_guard import GUARD_RECORD, DoubleSignGuard
from tallystick.consensus.pbft import read_index
from tallystick.network.proofs.quorum_certificates import max_byzantine_faults
from tallystick.node.core import recovery
from tallystick.node.maintenance.disaster import freeze, plan, report_checks
from tallystick.node.maintenance.disaster.report import Report
from tests.mutants.planted import MUTANTS, Killer, mutant
from tests.sim import disaster_scenarios as scenarios
from tests.sim.checkers import Violation
from tests.sim.plan import Engine

FORK, TWO_MACHINES_SIGN, STALE_READ = "I2", "I5", "I9"


def make_disaster_killer(
    scenario: Callable[[Engine, int, int], object],
    engine: Engine,
    validators: int = 4,
    invariant: str = FORK,
) -> Killer:
    """Return a killer that runs a scenario, and counts only a violation of `invariant`."""

    def kill() -> None:
        try:
            scenario(engine, validators, 1)
        except Exception as error:
            if isinstance(error, Violation) and error.invariant == invariant:
                raise
            raise RuntimeError(f"expected a violation of {invariant}") from error

    # `tests/sim/test_disaster.py` runs the same seed without a mutant.
    kill.__name__ = f"seed {scenario.__name__} {engine} {validators}"
    return kill


@mutant(make_disaster_killer(scenarios.lose_hidden_block, "pbft", 6))
def plan_needs_f_plus_1_reports(patch: pytest.MonkeyPatch) -> None:
    """Require f + 1 reports, which miss a quorum if the number of validators divides by three."""
    patch.setattr(
        plan, "count_required_reports", lambda members: max_byzantine_faults(len(members)) + 1
    )


@mutant(
    make_disaster_killer(scenarios.lose_hidden_block, "pbft"),
    make_disaster_killer(scenarios.lose_hidden_block, "raft"),
)
def plan_needs_one_report_fewer(patch: pytest.MonkeyPatch) -> None:
    """Require n − q reports, so that the other validators may have decided a block alone."""
    patch.setattr(plan, "count_required_reports", lambda members: len(members) - members.quorum)


@mutant(make_disaster_killer(scenarios.lose_hidden_block, "pbft"))
def plan_omits_prepared_certificates(patch: pytest.MonkeyPatch) -> None:
    """Resume from the highest commit certificate, although the lost validators may know a higher
    one.
    """
    select_tip = plan.select_highest_certificate

    def select_final_tip(reports: Sequence[Report]) -> object:
        return select_tip([replace(report, high=None) for report in reports])

    patch.setattr(plan, "select_highest_certificate", select_final_tip)


@mutant(make_disaster_killer(scenarios.lose_hidden_block, "raft"))
def plan_omits_uncertified_log_entries(patch: pytest.MonkeyPatch) -> None:
    """Resume from the last certified block, although later log entries may be committed."""
    select_log = plan.select_longest_log

    def select_final_log(reports: Sequence[Report]) -> object:
        return select_log([replace(report, log=None) for report in reports])

    patch.setattr(plan, "select_longest_log", select_final_log)


@mutant(
    make_disaster_killer(scenarios.return_lost_machines, "pbft"),
    make_disaster_killer(scenarios.return_lost_machines, "raft"),
)
def report_skips_the_freeze(patch: pytest.MonkeyPatch) -> None:
    """Report without raising the guard, so that the survivor completes a quorum with the lost
    machines.
    """
    patch.setattr(freeze, "raise_generation", lambda *_: None)


@mutant(
    make_disaster_killer(scenarios.lose_next_epoch, "pbft"),
    make_disaster_killer(scenarios.lose_next_epoch, "raft"),
)
def plan_ignores_the_next_validator_set(patch: pytest.MonkeyPatch) -> None:
    """Resume from a closing block without proof that the next epoch has decided nothing."""
    patch.setattr(plan, "check_next_epoch_reports", lambda *_: None)


@mutant(make_disaster_killer(scenarios.falsify_reports, "pbft"))
def report_hides_a_validator_set_change(patch: pytest.MonkeyPatch) -> None:
    """Resume from the highest block that a report calls final, even if it closes the epoch."""
    collect_blocks = plan._collect_blocks

    def collect_later_blocks(reports, tip_hash, final_height, final_hash):
        blocks = collect_blocks(reports, tip_hash, final_height, final_hash)
        return tuple(block for block in blocks if block.data.header.height > final_height)

    patch.setattr(plan, "_collect_blocks", collect_later_blocks)
    patch.setattr(report_checks, "_check_no_change_is_hidden", lambda *_: None)


@mutant(make_disaster_killer(scenarios.return_lost_machines, "pbft", invariant=STALE_READ))
def reads_count_replies_of_other_generations(patch: pytest.MonkeyPatch) -> None:
    """Let the lost machines and one frozen survivor form a read quorum."""
    patch.setattr(read_index, "_mask_round", lambda _, round_: round_)


@mutant(
    make_disaster_killer(scenarios.lose_closing_block, "pbft", invariant=TWO_MACHINES_SIGN),
    make_disaster_killer(scenarios.lose_closing_block, "raft", invariant=TWO_MACHINES_SIGN),
)
def generation_ends_with_the_epoch(patch: pytest.MonkeyPatch) -> None:
    """Start each epoch in generation 0, where the old machine of a revived key can sign again."""
    load_guard = DoubleSignGuard.__init__

    def load_without_generation(guard: DoubleSignGuard, epoch: int, record: bytes | None) -> None:
        load_guard(guard, epoch, record)
        if record is not None and GUARD_RECORD.decode(record).epoch < epoch:
            guard._min_view = 0

    patch.setattr(DoubleSignGuard, "__init__", load_without_generation)


@mutant(
    make_disaster_killer(scenarios.shrink_to_lost_keys, "pbft", 6),
    make_disaster_killer(scenarios.shrink_to_lost_keys, "raft"),
)
def old_machine_votes_on_a_recovered_ledger(patch: pytest.MonkeyPatch) -> None:
    """Start an engine although a later generation certified the ledger's last block."""
    patch.setattr(recovery, "find_ledger_generation", lambda _: 0)


@mutant(make_disaster_killer(scenarios.replay_plan, "raft", 6, invariant=TWO_MACHINES_SIGN))
def restart_drops_peer_statements(patch: pytest.MonkeyPatch) -> None:
    """Lose the peers' stored statements in a restart, so that a replayed plan goes unnoticed."""
    patch.setattr(rollback_detection, "load_peer_statements", lambda *_: None)


DISASTERS = {entry.name for entry in MUTANTS if entry.apply.__module__ == __name__}
"""The names of this module's mutants."""
