"""Tests that the shortcuts for plain payments give the same blocks as the general checks."""

from random import Random

import pytest

from tallystick.contracts.aml.controls import Controls
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Instruction, Issue, Leg, Transfer
from tallystick.network.wire.transactions.controls import LimitRow, RestrictionFlag
from tests.sim.workload import CAP_MINOR
from tests.unit.node.core.controlled import SHOP, Controlled
from tests.unit.node.core.waiting import BANK, KEY


def play() -> tuple[bytes, set[int]]:
    """Return the last block hash and the reasons of a history in which a payer that only reserves
    funds meets a payee without controls, with rows, and with a restriction.
    """
    lab, draw, reasons = Controlled(), Random(1), set()
    shop, customer = lab.root(SHOP), lab.customer
    lab.ordered(0, Issue, 0, creditor=shop, asset="USD", amount_minor=7 * CAP_MINOR)
    for _ in range(6):
        legs, by_ms = (Leg(shop, lab.root(0), "USD", CAP_MINOR),), lab.now_ms + 3_600_000
        lab.ordered(SHOP, Instruction, SHOP, legs=legs, capturer=lab.root(0), settle_by_ms=by_ms)
    rows = LimitRow(3, 2, False, 30_000, 1), LimitRow(3, 1, False, 70_000, 3)
    steps = lambda: None, lambda: lab.set_rows(*rows), lambda: lab.restrict(RestrictionFlag.CLOSED)
    for step in steps:
        step()
        for _ in range(10):
            own = {"asset": "USD", "amount_minor": draw.choice((500, 5_000, 15_000, CAP_MINOR))}
            reasons.add(lab.ordered(SHOP, Transfer, SHOP, creditor=customer, **own).reason)
            lab.ordered(
                BANK,
                Transfer,
                KEY,
                account=customer,
                creditor=shop,
                asset="USD",
                amount_minor=2_000,
            )
    return lab.core(0).ledger.link, reasons


def test_the_shortcuts_change_no_result(monkeypatch: pytest.MonkeyPatch) -> None:
    link, reasons = play()
    assert reasons >= {0, RejectReason.DECLINED.number, RejectReason.INSUFFICIENT_FUNDS.number}
    monkeypatch.setattr(Controls, "_unchecked", lambda *_: None)
    monkeypatch.setattr(Controls, "count_if_clear", lambda *_: None)
    assert play() == (link, reasons)
