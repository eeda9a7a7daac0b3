"""Tests for replacing an account's keys while payments signed with the old keys are in flight
(known bug P20).

A block's validity depends only on its bytes, its header and the used ids. Authorization failures
produce receipts and never invalidate a block.
"""

import pytest
from msgspec.structs import replace

from tallystick.network.proofs.receipts import Outcome, Status
from tallystick.network.wire.reason_codes import BY_NUMBER, RejectReason
from tallystick.network.wire.transactions import ReplaceKeys
from tallystick.node.core.events import Submit, Wait
from tallystick.node.core.messages import BodiesRequest
from tests.sim.crypto import spend_public
from tests.unit.node.core.lab import STEADY, Lab

OLD, NEW = 0, 41
ONE_EACH = replace(STEADY, block_transactions_max=1)


@pytest.fixture
def lab() -> Lab:
    """Return a network with one transaction per block, in which bank 0 has funds."""
    lab = Lab(parameters=ONE_EACH)
    assert lab.answer(0, lab.issue()).state == "final"
    return lab


def rotation(lab: Lab) -> bytes:
    common = lab.transfer()
    return lab.sign(
        ReplaceKeys(
            common.chain,
            common.lane,
            common.account,
            common.id,
            common.valid_until_ms,
            common.payload_root,
            common.account,
            (spend_public(NEW),),
            1,
        ),
        OLD,
    )


def outcome(lab: Lab, node: int, token: int) -> Outcome:
    assert token in lab.told
    [answer] = lab.told[token]
    assert answer.state == "final"
    return lab.core(node).reader.receipt(answer.height, answer.index).outcome


def test_what_the_old_key_signed_stands_in_the_next_block_and_is_rejected_there(lab: Lab) -> None:
    """Both transactions are pending together, so the second block is proposed and validated before
    the first is final on any node.
    """
    before = lab.core(0).ledger.height
    old = lab.transfer()
    for token, raw in enumerate((rotation(lab), lab.sign(old, OLD)), start=1_000):
        lab.post(lab.box(0), Submit(token, (raw,), Wait.FINAL, None))
    lab.settle()
    lab.pass_time(200)
    assert outcome(lab, 0, 1_000).status == Status.SETTLED
    late = outcome(lab, 0, 1_001)
    assert (late.status, BY_NUMBER[late.reason]) == (Status.REJECTED, RejectReason.WRONG_KEYS)
    assert lab.heights() == [before + 2] * 4
    assert {box.core.status().view for box in lab.boxes.values()} == {0}
    # The id was not used, so the same payment settles when signed with the new key.
    assert outcome(lab, 2, lab.submit(2, lab.sign(old, NEW))).status == Status.SETTLED


def test_members_that_know_the_new_key_already_still_take_such_a_body_for_a_block(lab: Lab) -> None:
    """Two of the four validators are cut off from the payment's entry node and first see the
    payment in the proposal.
    """
    before = lab.core(3).ledger.height
    lab.cut |= {(1, 2), (1, 3)}
    old = lab.pay()
    lab.box(0).checks_held = []  # the leader receives the payment but verifies it later
    lab.submit(1, old, wait=Wait.ACCEPTED)
    settled = lab.submit(2, rotation(lab))
    lab.pass_time(20)
    lab.cut.clear()
    held = lab.box(0).checks_held
    assert held is not None
    lab._check(
        lab.box(0), held.pop()
    )  # the key rotation is final before the leader verifies the payment
    lab.settle()
    while lab.core(3).ledger.height < before + 1:
        lab.pass_time(5)
    lab.checks_go_on(0)
    lab.pass_time(1_000)
    assert outcome(lab, 3, settled).status == Status.SETTLED
    assert len(set(lab.heights())) == 1
    for asks in (2, 3):
        assert any(isinstance(said, BodiesRequest) for said in lab.said_bodies(asks))
    place = lab.answer(3, old)
    assert place.state == "final"
    assert lab.core(3).reader.receipt(place.height, place.index).outcome.status == Status.REJECTED
