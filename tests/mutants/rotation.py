"""Mutants for key rotation. An account's keys must determine a payment's outcome, never a block's
validity.
"""

import pytest

from tallystick.contracts import check_block
from tallystick.contracts.authorization import meets_threshold
from tallystick.contracts.state import BlockInput, StateReader
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger import ledger
from tallystick.node.core.mempool.durable_batches import Batches
from tests.mutants.killers import play
from tests.mutants.planted import MUTANTS, mutant
from tests.unit.node.core import test_key_rotation


@mutant(
    play(
        test_key_rotation.test_what_the_old_key_signed_stands_in_the_next_block_and_is_rejected_there,
        lab=test_key_rotation.lab,
    )
)
def state_decides_whether_a_block_is_valid(patch: pytest.MonkeyPatch) -> None:
    """Invalidate a block that has a payment signed with a key replaced in the previous block, so
    that honest leaders are rejected repeatedly (P20).
    """

    def strict(state: StateReader, block: BlockInput) -> RejectReason | None:
        for checked in block.transactions:
            payer = state.account(checked.transaction.account)
            if payer is not None and not meets_threshold(payer, checked.transaction.witnesses):
                return RejectReason.WRONG_KEYS
        return check_block(state, block)

    patch.setattr(ledger, "check_block", strict)


@mutant(
    play(
        test_key_rotation.test_members_that_know_the_new_key_already_still_take_such_a_body_for_a_block,
        lab=test_key_rotation.lab,
    )
)
def state_decides_which_bodies_are_taken(patch: pytest.MonkeyPatch) -> None:
    """Discard transactions that the local ledger would reject, so that a validator never has all
    the bodies of a valid block (P20).
    """
    honest = Batches.add_stored

    def picky(batches: Batches, bodies: list[CheckedBody], entry: NodeId, digest: bytes) -> None:
        def may(body: CheckedBody) -> bool:
            account = batches.ledger.account(body.transaction.account)
            return account is not None and meets_threshold(account, body.transaction.witnesses)

        honest(batches, [body for body in bodies if may(body)], entry, digest)

    patch.setattr(Batches, "add_stored", picky)


ROTATION = {each.name for each in MUTANTS if each.plant.__module__ == __name__}
"""The names of this module's mutants."""
