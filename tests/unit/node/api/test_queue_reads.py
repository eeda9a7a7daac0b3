"""Tests what a node shows of queues, netted payments and calendars, on a real ledger."""

import json
from datetime import UTC, datetime
from typing import Any

import pytest
from prometheus_client import CollectorRegistry

from tallystick.network.proofs.business_calendar import END_DAY
from tallystick.network.proofs.json_format import receipt_from_document
from tallystick.network.proofs.queue_records import QUEUE_RECORD
from tallystick.network.proofs.receipts import Cause, Status
from tallystick.network.proofs.state_records import check_record, record_from_bytes
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import Instruction, Leg, SetCalendar
from tallystick.network.wire.transactions.codec import decode
from tallystick.network.wire.transactions.instructions import InstructionOption
from tallystick.network.wire.transactions.queues import BusinessDay, date_to_number
from tallystick.node.api.queue_metrics import QueueMetrics
from tests.unit.node.api.api_caller import ApiCaller
from tests.unit.node.core.controls_network import SHOP
from tests.unit.node.core.review_network import BANK

AMOUNT = 700


@pytest.fixture
def api(monkeypatch: pytest.MonkeyPatch) -> ApiCaller:
    api = ApiCaller()
    monkeypatch.setattr("tallystick.network.proofs.trust.verify_vote", api.harness.keys.verify)
    return api


def queue_payment(api: ApiCaller, payer: int, payee: int, earliest_ms: int) -> bytes:
    harness = api.harness
    legs = (Leg(harness.root(payer), harness.root(payee), "USD", AMOUNT),)
    times = {"earliest_ms": earliest_ms, "settle_by_ms": earliest_ms + 60_000}
    raw = harness.build_signed(
        payer, Instruction, payer, legs=legs, options=InstructionOption.MAY_QUEUE.value, **times
    )
    assert harness.outcome(raw).status == Status.QUEUED
    return raw


def read_metric(api: ApiCaller, name: str) -> float | None:
    registry = CollectorRegistry()
    registry.register(QueueMetrics(lambda: api.reader, ("USD",)))
    return registry.get_sample_value(f"tallystick_{name}", {"asset": "USD"})


async def test_queue_is_confidential_and_netted_payment_has_receipt(api: ApiCaller) -> None:
    harness, at_ms = api.harness, api.harness.now_ms + 2_000
    id_, name = decode(queue_payment(api, BANK, SHOP, at_ms)).id, f"queue/{BANK}/USD"
    queue_payment(api, SHOP, BANK, at_ms)
    verifier, account_hex = Verifier(harness.genesis), harness.root(BANK).hex()

    async def fetch_verified_outcome(caller: str) -> Any:
        fetched = receipt_from_document(await api.get("receipt", caller, id_, of=account_hex))
        assert verifier.receipt(fetched).ok
        return fetched.outcome

    assert await api.allowed_callers("record", name=name) == {"bank", "supervisor"}
    proof = record_from_bytes(json.dumps(await api.get("record", "bank", name=name)).encode())
    assert check_record(verifier, proof).ok
    assert [entry.id for entry in QUEUE_RECORD.decode(proof.value or b"").entries] == [id_]
    assert (await fetch_verified_outcome("bank")).status == Status.QUEUED
    assert isinstance(await api.get("receipt", "shop's bank", id_, of=account_hex), str)
    assert read_metric(api, "queued_payments") == 2

    harness.advance_time(5_000)
    for caller in ("bank", "shop's bank"):
        outcome = await fetch_verified_outcome(caller)
        assert (outcome.cause, outcome.moved_minor) == (Cause.FUNDED, (AMOUNT,))
    assert read_metric(api, "queued_payments") == 0
    assert read_metric(api, "netting_settled_payments_total") == 2


async def test_calendar_is_readable_by_all_banks_and_has_metric(api: ApiCaller) -> None:
    harness, now_ms = api.harness, api.harness.now_ms
    assert read_metric(api, "calendar_remaining_seconds") == float("inf")
    today = date_to_number(datetime.fromtimestamp(now_ms // 1_000, UTC).date())
    day = BusinessDay(today, now_ms, *[now_ms + 100_000] * 3)
    days = day, END_DAY
    assert harness.ordered(0, SetCalendar, 0, asset="USD", days=days, replaces=ZERO).reason == 0
    assert await api.allowed_callers("record", name="calendar/USD") >= {
        "bank",
        "stranger",
        "supervisor",
    }
    assert (
        read_metric(api, "calendar_remaining_seconds")
        == (day.close_ms - api.reader.time_ms) / 1_000
    )
