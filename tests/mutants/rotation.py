"""Mutants for key rotation. An account's keys must determine a payment's outcome, never a block's
validity.
"""

import pytest

from tallystick.contracts.authorization import meets_threshold
from tallystick.contracts.state import BlockInput, StateReader
from tallystick.contracts.state_machine import check_block
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger import ledger
from tallystick.node.core.mempool.durable_batches import Batches
from tests.mutants.killers import make_test_killer
from tests.mutants.planted import MUTANTS, mutant
from tests.unit.node.core import test_key_rotation


@mutant(
    make_test_killer(
        test_key_rotation.test_payment_signed_with_old_key_is_ordered_and_rejected,
        fixture=test_key_rotation.replicas,
    )
)
def state_decides_whether_a_block_is_valid(patch: pytest.MonkeyPatch) -> None:
    """Invalidate a block that has a payment signed with a key replaced in the previous block, so
    that honest leaders are rejected repeatedly (P20).
    """

    def check_block_with_keys(state: StateReader, block: BlockInput) -> RejectReason | None:
        for checked in block.transactions:
            payer = state.account(checked.transaction.account)
            if payer is not None and not meets_threshold(payer, checked.transaction.witnesses):
                return RejectReason.WRONG_KEYS
        return check_block(state, block)

    patch.setattr(ledger, "check_block", check_block_with_keys)


@mutant(
    make_test_killer(
        test_key_rotation.test_validators_accept_block_with_transaction_signed_by_old_key,
        fixture=test_key_rotation.replicas,
    )
)
def state_decides_which_bodies_are_taken(patch: pytest.MonkeyPatch) -> None:
    """Discard transactions that the local ledger would reject, so that a validator never has all
    the bodies of a valid block (P20).
    """
    original = Batches.add_stored

    def add_only_authorized(
        batches: Batches, bodies: list[CheckedBody], entry: NodeId, digest: bytes
    ) -> None:
        def is_authorized(body: CheckedBody) -> bool:
            account = batches.ledger.account(body.transaction.account)
            return account is not None and meets_threshold(account, body.transaction.witnesses)

        original(batches, [body for body in bodies if is_authorized(body)], entry, digest)

    patch.setattr(Batches, "add_stored", add_only_authorized)


ROTATION = {each.name for each in MUTANTS if each.apply.__module__ == __name__}
"""The names of this module's mutants."""
