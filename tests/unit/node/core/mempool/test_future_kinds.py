"""Tests that a transaction type that the current protocol level does not support is refused before
ordering, with an explanation.
"""

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Payment
from tests.unit.node.core.lab import Lab


def test_a_payment_that_may_wait_is_refused_until_a_level_has_it() -> None:
    lab = Lab()
    like = lab.transfer(1)
    payment = Payment(
        like.chain, like.lane, like.account, like.id, like.valid_until_ms, like.payload_root,
        like.creditor, like.asset, like.amount_minor, 0, bytes(32),
    )  # fmt: skip
    answer = lab.answer(0, lab.sign(payment, 1))
    assert (answer.state, answer.reason) == ("refused", RejectReason.NOT_AT_THIS_LEVEL)
    assert "does not support this transaction type yet" in RejectReason.NOT_AT_THIS_LEVEL.sentence
    assert lab.answer(0, lab.sign(like, 1)).state == "final", "its id is still free"
