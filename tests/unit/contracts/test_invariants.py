"""Plants faults in holds, instructions and deals, and checks that an invariant halts the node."""

from typing import Any

import pytest

from tallystick.common.errors import InvariantError
from tallystick.contracts import deals, instructions, pending
from tallystick.contracts.aml.control_state import ControlState
from tallystick.contracts.aml.controls import Credit
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.contracts.state import WorkingSet
from tallystick.network.wire.transactions import Transaction
from tests.vectors.levels.controls import REVIEW
from tests.vectors.levels.instructions import AUTHORIZED, CAPTURE, COMMITTED
from tests.vectors.levels.scenario import DAY_MS, Scenario


def assert_halts(s: Scenario, message: str, *transactions: Transaction) -> None:
    with pytest.raises(InvariantError, match=message):
        s.run(*transactions)


@pytest.mark.parametrize("step", ["hold", "authorize", "capture", "both in one block"])
def test_wrong_reserved_total_halts_execution(monkeypatch: pytest.MonkeyPatch, step: str) -> None:
    s, reserve = Scenario(NEWEST), ControlState.reserve
    earlier, later = s.authorize(s.alice, s.bob, 5), s.authorize(s.alice, s.bob, 6)
    s.expect((earlier, AUTHORIZED), s.restrict(s.alder, s.savings, REVIEW))
    monkeypatch.setattr(
        ControlState, "reserve", lambda state, code, minor: reserve(state, code, minor + 1)
    )
    blocks: dict[str, list[Transaction]] = {
        "hold": [s.payment(s.savings, s.bob, 5)],
        "authorize": [later],
        "capture": [s.resolve(s.bob, earlier, CAPTURE)],
        "both in one block": [later, s.resolve(s.bob, later, CAPTURE)],
    }
    assert_halts(s, "reserved total", *blocks[step])


def test_lost_or_misdirected_payment_leg_halts_execution(monkeypatch: pytest.MonkeyPatch) -> None:
    s, deliver = Scenario(NEWEST), pending.deliver_credit

    def deliver_only_to_bob(working: WorkingSet, credit: Any) -> None:
        if credit.creditor == s.bob:
            deliver(working, credit)

    monkeypatch.setattr(instructions, "deliver_credit", deliver_only_to_bob)
    assert_halts(s, "supply is not conserved", s.split(s.alice, (s.bob, 9), (s.carol, 1)))
    monkeypatch.setattr(
        instructions,
        "deliver_credit",
        lambda working, credit: deliver(
            working, Credit(s.alice, s.bob, "EUR", credit.amount_minor)
        ),
    )
    assert_halts(s, "does not follow from the legs", s.split(s.alice, (s.bob, 9), (s.carol, 1)))


def test_settling_only_one_side_of_deal_halts_execution(monkeypatch: pytest.MonkeyPatch) -> None:
    s = Scenario(NEWEST)
    terms = 1, [s.leg(s.alice, s.bob, 100), s.leg(s.bob, s.alice, 1, "JPY")], s.now_ms + DAY_MS
    s.expect((s.commit(s.alice, *terms), COMMITTED))
    monkeypatch.setattr(deals, "settle_first_side", lambda *_: None)
    assert_halts(s, "one side of a deal", s.commit(s.bob, *terms))


@pytest.mark.parametrize("times", [0, 2])
def test_missing_or_duplicate_final_outcome_halts_execution(
    monkeypatch: pytest.MonkeyPatch, times: int
) -> None:
    s, settle = Scenario(NEWEST), pending.settle
    authorizations = [s.authorize(s.alice, s.bob, 5) for _ in range(2)]
    s.expect(*((authorization, AUTHORIZED) for authorization in authorizations))

    def miscount(working: WorkingSet, *arguments: Any) -> None:
        settle(working, *arguments)
        working.ended_payments *= times

    monkeypatch.setattr(pending, "settle", miscount)
    assert_halts(
        s, "resolved twice or without an outcome", s.resolve(s.bob, authorizations[0], CAPTURE)
    )


def test_debit_funded_only_later_in_block_halts_execution(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    s = Scenario(NEWEST)
    monkeypatch.setattr(instructions.Clearance, "get_reject_reason", lambda *_: None)
    assert_halts(s, "overdraws", s.split(s.carol, (s.alice, 5)), s.transfer(s.bob, s.carol, 5))
