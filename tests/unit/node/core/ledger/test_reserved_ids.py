"""Tests for reusing an expired idempotency key, on validators that process the two payments
separately and on one that catches up on both together.
"""

from msgspec.structs import replace

from tallystick.contracts import id_reserved_ms
from tallystick.network.proofs.receipts import OUTCOME
from tallystick.network.wire.reason_codes import BY_NUMBER
from tallystick.network.wire.transactions import Transfer
from tallystick.node.maintenance.verify.findings import Depth
from tests.unit.node.core.lab import STEADY, Lab
from tests.unit.node.maintenance.stage import looked, stored

SHORT = replace(STEADY, max_validity_ms=70_000)


def paid(lab: Lab, payment: Transfer) -> str:
    """Submit the payment and return its reason code, or an empty string if it settles."""
    answer = lab.answer(0, lab.sign(payment, 0))
    assert answer.state == "final"
    record = lab.core(0).ledger.block(answer.height)
    assert record is not None
    reason = OUTCOME.decode(record.outcomes[answer.index]).reason
    return BY_NUMBER[reason].code if reason else ""


def test_the_network_agrees_on_when_an_id_is_free_and_a_late_member_too() -> None:
    lab = Lab(parameters=SHORT)
    lab.answer(0, lab.issue())
    lab.cut = {pair for other in (0, 1, 2) for pair in ((3, other), (other, 3))}
    first = lab.transfer()
    assert paid(lab, first) == ""
    taken_ms = lab.core(0).ledger.time_ms
    lab.pass_time(id_reserved_ms(SHORT) - (lab.now_ms - taken_ms) - 30_000)
    soon = replace(first, valid_until_ms=lab.now_ms + 5_000)
    assert paid(lab, soon) == "ID_TAKEN"
    lab.pass_time(60_000)
    later = replace(first, valid_until_ms=lab.now_ms + 5_000)
    assert paid(lab, later) == ""
    assert lab.core(0).ledger.time_ms > taken_ms + id_reserved_ms(SHORT)
    assert lab.answer(0, lab.sign(first, 0)).state == "refused"
    lab.cut = set()
    lab.pass_time(120_000)
    assert len(set(lab.heights())) == 1
    assert not any(box.halted for box in lab.boxes.values())
    assert lab.balance(3, 1) == 2 * first.amount_minor
    for node in (0, 3):
        assert looked(lab, stored(lab, node), Depth.EXECUTE).findings == ()
