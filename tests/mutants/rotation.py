"""Bugs around keys that are replaced, planted on purpose: what an account may do is its payment's fate, never the block's."""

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
    """A block replaces a key, the next is already proposed with a payment by the old one: honest leaders are refused in a loop (P20)."""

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
    """A member throws away what its own ledger would reject, and so never has the bodies of a valid block (P20)."""
    honest = Batches.add_stored

    def picky(batches: Batches, bodies: list[CheckedBody], entry: NodeId, digest: bytes) -> None:
        def may(body: CheckedBody) -> bool:
            account = batches.ledger.account(body.transaction.account)
            return account is not None and meets_threshold(account, body.transaction.witnesses)

        honest(batches, [body for body in bodies if may(body)], entry, digest)

    patch.setattr(Batches, "add_stored", picky)


ROTATION = {each.name for each in MUTANTS if each.plant.__module__ == __name__}
"""The names of what this module plants."""
