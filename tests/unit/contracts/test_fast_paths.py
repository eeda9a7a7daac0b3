"""Tests that the shortcuts for plain payments give the same blocks as the general checks."""

from random import Random

import pytest

from tallystick.contracts.aml.controls import Controls
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Instruction, Issue, Leg, Transfer
from tallystick.network.wire.transactions.controls import LimitRow, RestrictionFlag
from tests.sim.workload import CAP_MINOR
from tests.unit.node.core.controls_network import SHOP, ControlsNetwork
from tests.unit.node.core.review_network import BANK, KEY


def run_history() -> tuple[bytes, set[int]]:
    """Return the last block hash and the reasons of a history in which a payer that only reserves
    funds meets a payee without controls, with rows, and with a restriction.
    """
    cluster, rng, reasons = ControlsNetwork(), Random(1), set()
    shop, customer = cluster.root(SHOP), cluster.customer
    cluster.ordered(0, Issue, 0, creditor=shop, asset="USD", amount_minor=7 * CAP_MINOR)
    for _ in range(6):
        legs, settle_by_ms = (
            (Leg(shop, cluster.root(0), "USD", CAP_MINOR),),
            cluster.now_ms + 3_600_000,
        )
        cluster.ordered(
            SHOP, Instruction, SHOP, legs=legs, capturer=cluster.root(0), settle_by_ms=settle_by_ms
        )
    rows = LimitRow(3, 2, False, 30_000, 1), LimitRow(3, 1, False, 70_000, 3)
    steps = (
        lambda: None,
        lambda: cluster.set_rows(*rows),
        lambda: cluster.restrict(RestrictionFlag.CLOSED),
    )
    for step in steps:
        step()
        for _ in range(10):
            fields = {"asset": "USD", "amount_minor": rng.choice((500, 5_000, 15_000, CAP_MINOR))}
            reasons.add(cluster.ordered(SHOP, Transfer, SHOP, creditor=customer, **fields).reason)
            cluster.ordered(
                BANK,
                Transfer,
                KEY,
                account=customer,
                creditor=shop,
                asset="USD",
                amount_minor=2_000,
            )
    return cluster.get_replica(0).ledger.link, reasons


def test_fast_paths_match_general_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    link, reasons = run_history()
    assert reasons >= {0, RejectReason.DECLINED.number, RejectReason.INSUFFICIENT_FUNDS.number}
    monkeypatch.setattr(Controls, "_compute_unchecked_minor", lambda *_: None)
    monkeypatch.setattr(Controls, "count_if_clear", lambda *_: None)
    assert run_history() == (link, reasons)
