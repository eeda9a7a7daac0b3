"""Regression tests that a validator cannot use up another bank's share of a block with forged
transactions.
"""

from msgspec.structs import replace

from tallystick.node.core.messages import Forward
from tests.unit.node.core.lab import STEADY, Lab


def test_forged_payments_of_a_bank_wait_in_the_strangers_turn_not_in_the_banks() -> None:
    """Malicious validator 3 forwards payments from bank 0 signed with a wrong key. They may be
    ordered and rejected, but bank 0's real payment must be in the next block.
    """
    lab = Lab(parameters=replace(STEADY, block_transactions_max=10), running=(0, 1, 2))
    lab.answer(1, lab.issue(0))
    forged = [lab.sign(lab.transfer(0, 1), 99) for _ in range(200)]
    for node in (0, 1, 2):
        lab.cut = {(a, b) for a in range(3) for b in range(3)}
        for at in range(0, len(forged), 50):
            lab.say_bodies(3, node, Forward(tuple(forged[at : at + 50])))
    before = lab.core(0).ledger.height
    token = lab.submit(1, lab.pay(0, 1))
    lab.cut = set()
    lab.pass_time(6_000)
    (answer,) = lab.told[token]
    assert answer.height is not None
    waited = answer.height - before
    assert waited <= 3, waited
    lab.pass_time(3_000)
    record = lab.core(0).ledger.state.place_rejected_without_id(
        lab.bodies.check(forged[-1]).body_id
    )
    assert record is not None


def test_forged_copies_of_one_payment_do_not_hold_it_up() -> None:
    """A client submits to malicious validator 3, which broadcasts copies signed with other keys.
    The client then retries on another node.
    """
    lab = Lab(parameters=replace(STEADY, block_transactions_max=10), running=(0, 1, 2))
    lab.answer(1, lab.issue(0))
    draft = lab.transfer(0, 1)
    forged = [lab.sign(draft, key) for key in range(50, 200)]
    lab.cut = {(a, b) for a in range(3) for b in range(3)}
    for node in (0, 1, 2):
        for at in range(0, len(forged), 50):
            lab.say_bodies(3, node, Forward(tuple(forged[at : at + 50])))
    before = lab.core(0).ledger.height
    token = lab.submit(1, lab.sign(draft, 0))
    lab.cut = set()
    lab.pass_time(6_000)
    (answer,) = lab.told[token]
    assert answer.height is not None
    assert answer.height - before <= 3, answer.height - before
