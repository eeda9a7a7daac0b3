"""Mutants for held payments, which pay funds twice, never, or to a thief."""

import pytest

from tallystick.contracts import holds, state_machine
from tallystick.contracts.state import WorkingSet
from tests.mutants.killers import make_test_killer
from tests.mutants.planted import MUTANTS, mutant
from tests.unit.contracts import test_holds


@mutant(
    make_test_killer(
        test_holds.test_release_fails_after_payer_keys_are_replaced,
        fixture=test_holds.funded_ledger,
    )
)
def payment_outlives_the_stolen_key(patch: pytest.MonkeyPatch) -> None:
    """Release a held payment even though the key that signed it has since been replaced."""
    patch.setattr(holds, "is_authorized", lambda *_: True)


@mutant(
    make_test_killer(
        test_holds.test_decision_applies_once_and_before_deadline, fixture=test_holds.funded_ledger
    )
)
def deleted_record_comes_back(patch: pytest.MonkeyPatch) -> None:
    """Read a record that the block deleted from the parent state, so that a payment can be both
    released and denied in one block.
    """

    def record(working: WorkingSet, key: bytes) -> bytes | None:
        return working.written_records.get(key) or working.state.record(key)

    patch.setattr(WorkingSet, "record", record)


@mutant(
    make_test_killer(
        test_holds.test_held_payment_expires_across_upgrade,
        True,
        fixture=test_holds.funded_ledger,
    )
)
def raise_closes_the_window_of_what_waits(patch: pytest.MonkeyPatch) -> None:
    """Close expiry windows in a protocol upgrade's block, which skips its level's processing, so
    that their held payments never end.
    """
    original = state_machine.update_window_records
    patch.setattr(
        state_machine,
        "update_window_records",
        lambda state, block, consumed, limit, expiring: original(
            state, block, consumed, limit or 64, expiring
        ),
    )


HELD_PAYMENTS = {each.name for each in MUTANTS if each.apply.__module__ == __name__}
"""The names of this module's mutants."""
