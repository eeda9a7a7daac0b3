"""Bugs around payments that wait, planted on purpose: money that comes twice, never, or to a thief."""

import pytest

from tallystick.contracts import holds, state_machine
from tallystick.contracts.state import WorkingSet
from tests.mutants.killers import play
from tests.mutants.planted import MUTANTS, mutant
from tests.unit.contracts import test_holds


@mutant(
    play(
        test_holds.test_a_payment_does_not_outlive_the_key_that_signed_it,
        lab=test_holds.place,
    )
)
def payment_outlives_the_stolen_key(patch: pytest.MonkeyPatch) -> None:
    """A payment waits, the payer gets other keys, and what the old one signed is let go all the same."""
    patch.setattr(holds, "meets_threshold", lambda *_: True)


@mutant(play(test_holds.test_a_decision_counts_once_and_in_time, lab=test_holds.place))
def deleted_record_comes_back(patch: pytest.MonkeyPatch) -> None:
    """A record that the block deleted is read from the parent's state again: a payment is let go and denied in one block."""

    def record(working: WorkingSet, key: bytes) -> bytes | None:
        return working.written.get(key) or working.state.record(key)

    patch.setattr(WorkingSet, "record", record)


@mutant(
    play(
        test_holds.test_what_waits_lapses_though_the_level_is_raised_meanwhile,
        True,
        lab=test_holds.place,
    )
)
def raise_closes_the_window_of_what_waits(patch: pytest.MonkeyPatch) -> None:
    """The block of a raise runs nothing of its level, and closes windows all the same: what stands in them waits for ever."""
    honest = state_machine.window_records
    patch.setattr(
        state_machine,
        "window_records",
        lambda state, block, consumed, most, lapsing: honest(
            state, block, consumed, most or 64, lapsing
        ),
    )


LIENS = {each.name for each in MUTANTS if each.plant.__module__ == __name__}
"""The names of what this module plants."""
