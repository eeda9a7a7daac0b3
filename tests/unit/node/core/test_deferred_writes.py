"""Tests which write batches the runtime may delay: only those that nothing waits for."""

import pytest

from tallystick.node.core.effects import DiskBatch, Effects
from tallystick.node.core.events import Event, Wait
from tallystick.node.core.replica import Replica
from tests.unit.node.core.lab import Lab

ENTRY, OTHER = 1, 2


def batches_of_a_payment(wait: Wait) -> dict[int, list[DiskBatch]]:
    """Settle one payment through `ENTRY`, and return each node's write batches in order."""
    batches: dict[int, list[DiskBatch]] = {node: [] for node in range(4)}

    class Recording(Replica):
        def handle(self, event: Event, now_ms: int) -> Effects:
            effects = super().handle(event, now_ms)
            if effects.persist is not None:
                assert effects.persist.awaited or not effects.after_persist
                batches[self.me].append(effects.persist)
            return effects

    lab = Lab(make=Recording)
    lab.answer(ENTRY, lab.issue())
    for each in batches.values():
        each.clear()
    lab.answer(ENTRY, lab.pay(), wait)
    return batches


def test_only_votes_and_the_reply_need_a_sync_when_the_client_waits_for_the_receipt() -> None:
    batches = batches_of_a_payment(Wait.FINAL)
    # the payment, PREPARE, COMMIT and the final block
    assert [each.awaited for each in batches[ENTRY]] == [False, True, True, True]
    assert [each.awaited for each in batches[OTHER]] == [True, True, False]


@pytest.mark.parametrize("wait", [Wait.RECEIVED, Wait.ACCEPTED])
def test_a_payment_is_written_at_once_when_its_client_waits_for_that(wait: Wait) -> None:
    assert batches_of_a_payment(wait)[ENTRY][0].awaited
