"""Tests for what the command line says about payments that a sanctions hit has paused."""

import json
from decimal import Decimal
from types import SimpleNamespace

from typer.testing import CliRunner

from tallystick.cli.queue.commands import app
from tallystick.cli.wallet_support.wallet_factory import WalletOptions
from tallystick.network.proofs.queue_records import NEVER_MS
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Priority, Ruling
from tallystick.wallet.core.advice import get_advice
from tallystick.wallet.core.payment_queue import QueuedPayment
from tests.vectors.levels.instructions import CANCEL, CAPTURE, MAY_HOLD, RELEASE
from tests.vectors.levels.scenario import Scenario


def test_queue_show_marks_paused_payment(monkeypatch):
    terms = bytes(20), bytes(32), bytes(20), Decimal("5.00"), "USD", Priority.NORMAL
    payments = [QueuedPayment(*terms, from_ms, 86_400_000) for from_ms in (NEVER_MS, 0)]
    queue = SimpleNamespace(
        bank=2, asset="USD", height=9, time_ms=0, total=Decimal("10.00"), payments=payments
    )
    monkeypatch.setattr(WalletOptions, "run", lambda *args, **kwargs: queue)
    table = CliRunner().invoke(app, ["show", "USD"], catch_exceptions=False)
    assert table.output.count("paused") == 1
    document = json.loads(CliRunner().invoke(app, ["show", "USD", "--json"]).output)
    assert [payment["paused"] for payment in document["payments"]] == [True, False]


def test_declined_decision_does_not_advise_paying_again():
    s = Scenario(7)
    payment = s.payment(s.alice, s.bob, 10)
    split = s.split(s.alice, (s.bob, 20), options=MAY_HOLD)
    for decision in (
        s.decide(s.reviewer, payment, Ruling.LET_GO),
        s.decide(s.alice, payment, Ruling.CANCEL),
        s.resolve(s.reviewer, split, RELEASE),
        s.resolve(s.alice, split, CANCEL),
    ):
        advice = get_advice(RejectReason.DECLINED, decision)
        assert "still held" in advice
        assert "Do not pay again" in advice
    capture = s.resolve(s.bob, s.authorize(s.alice, s.bob, 10), CAPTURE)
    assert "authorization is still open" in get_advice(RejectReason.DECLINED, capture)
