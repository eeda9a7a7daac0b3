"""Mutants for deferred writes, which let a node send statements that are not backed by data on its
disk.
"""

from collections.abc import Sequence

import pytest

from tallystick.network.wire.ids import BodyId, NodeId
from tallystick.node.core.effect_collector import Step
from tallystick.node.core.mempool.durable_batches import Batches
from tallystick.node.core.mempool.peer_intake import MemberIntake
from tests.mutants.planted import mutant
from tests.unit.node.core import test_restart
from tests.unit.node.core.mempool import test_signing_on_demand as on_demand


@mutant(
    on_demand.test_a_vote_takes_along_the_bodies_that_it_is_for,
    on_demand.test_who_is_asked_to_sign_for_what_it_holds_in_memory_writes_it_first,
)
def rows_that_wait_are_left_behind(patch: pytest.MonkeyPatch) -> None:
    """Persist a vote or a storage acknowledgement without the transaction bodies that preceded
    it.
    """
    patch.setattr(Step, "take_along", lambda step: None)


@mutant(on_demand.test_nobody_signs_for_a_payment_whose_client_waits_for_its_receipt)
def everybody_signs_for_everything(patch: pytest.MonkeyPatch) -> None:
    """Acknowledge every batch, even when not asked. This is safe, but wastes a write, a signature
    and a frame.
    """
    honest = MemberIntake._begin_check

    def eager(
        intake: MemberIntake,
        sender: NodeId,
        bodies: Sequence[bytes],
        forwarded: tuple[BodyId, ...],
        step: Step,
        sign: bool,
    ) -> None:
        honest(intake, sender, tuple(bodies), forwarded, step, sign or bool(forwarded))

    patch.setattr(MemberIntake, "_begin_check", eager)


@mutant(
    test_restart.test_a_batch_that_is_read_back_after_its_client_came_again_keeps_a_row,
    test_restart.test_a_body_of_our_own_client_is_written_before_a_peer_is_told_that_we_hold_it,
)
def what_waits_for_company_counts_as_written(patch: pytest.MonkeyPatch) -> None:
    """Treat a batch that is only in memory as written, so that a payment's old row is deleted or
    its storage is acknowledged too early.
    """
    honest = Batches.flush

    def patient(batches: Batches, now_ms: int, step: Step, force: bool = False) -> None:
        honest(batches, now_ms, step, force and now_ms > 0)

    patch.setattr(Batches, "flush", patient)


HOLDING = {
    "rows_that_wait_are_left_behind",
    "everybody_signs_for_everything",
    "what_waits_for_company_counts_as_written",
}
