"""Mutants for held payments, which pay funds twice, never, or to a thief."""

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
    """Release a held payment even though the key that signed it has since been replaced."""
    patch.setattr(holds, "meets_threshold", lambda *_: True)


@mutant(play(test_holds.test_a_decision_counts_once_and_in_time, lab=test_holds.place))
def deleted_record_comes_back(patch: pytest.MonkeyPatch) -> None:
    """Read a record that the block deleted from the parent state, so that a payment can be both
    released and denied in one block.
    """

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
    """Close expiry windows in a protocol upgrade's block, which skips its level's processing, so
    that their held payments never end.
    """
    honest = state_machine.window_records
    patch.setattr(
        state_machine,
        "window_records",
        lambda state, block, consumed, most, lapsing: honest(
            state, block, consumed, most or 64, lapsing
        ),
    )


LIENS = {each.name for each in MUTANTS if each.plant.__module__ == __name__}
"""The names of this module's mutants."""
