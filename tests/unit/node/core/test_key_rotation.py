"""An account's keys are replaced while payments that the old ones signed are on their way (the bug is P20 of the famous ones).

Whether a block is valid depends on its bytes, its header and which ids are taken, never on what an account may do: that gives receipts.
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
    """Blocks of one transaction, bank 0 with money."""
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
    """Both wait at once, so the second block is proposed and judged while the first is not final anywhere."""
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
    # Its id is not taken: the same payment settles, signed with the new key.
    assert outcome(lab, 2, lab.submit(2, lab.sign(old, NEW))).status == Status.SETTLED


def test_members_that_know_the_new_key_already_still_take_such_a_body_for_a_block(lab: Lab) -> None:
    """Two of four were out of reach of the payment's entry node, and hear of the payment when it is proposed."""
    before = lab.core(3).ledger.height
    lab.cut |= {(1, 2), (1, 3)}
    old = lab.pay()
    lab.box(0).checks_held = []  # the leader has the payment, and looks at it later
    lab.submit(1, old, wait=Wait.ACCEPTED)
    settled = lab.submit(2, rotation(lab))
    lab.pass_time(20)
    lab.cut.clear()
    held = lab.box(0).checks_held
    assert held is not None
    lab._check(
        lab.box(0), held.pop()
    )  # the rotation is final before the leader looks at the payment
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
