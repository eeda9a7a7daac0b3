"""Tests what a node shows of queues, netted payments and calendars, on a real ledger."""

import json
from datetime import UTC, datetime
from typing import Any

import pytest
from prometheus_client import CollectorRegistry

from tallystick.network.proofs.json_format import receipt_from_document
from tallystick.network.proofs.queue_records import QUEUE_RECORD
from tallystick.network.proofs.receipts import Cause, Status
from tallystick.network.proofs.state_records import check_record, record_from_bytes
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import Instruction, Leg, SetCalendar
from tallystick.network.wire.transactions.codec import decode
from tallystick.network.wire.transactions.instructions import InstructionOption
from tallystick.network.wire.transactions.queues import BusinessDay, date_number
from tallystick.node.api.queue_metrics import QueueMetrics
from tests.unit.node.api.test_control_reads import Api
from tests.unit.node.core.controlled import SHOP
from tests.unit.node.core.waiting import BANK

AMOUNT = 700


@pytest.fixture
def api(monkeypatch: pytest.MonkeyPatch) -> Api:
    api = Api()
    api.lab.done(api.lab.raises(level=6, valid_for_ms=api.lab.valid_for_ms))
    monkeypatch.setattr("tallystick.network.proofs.verifier.verify_vote", api.lab.keys.verify)
    return api


def queued(api: Api, payer: int, payee: int, earliest_ms: int) -> bytes:
    lab = api.lab
    legs = (Leg(lab.root(payer), lab.root(payee), "USD", AMOUNT),)
    times = {"earliest_ms": earliest_ms, "settle_by_ms": earliest_ms + 60_000}
    raw = lab.signed(payer, Instruction, payer, legs=legs, options=InstructionOption.MAY_QUEUE.value, **times)  # fmt: skip
    assert lab.outcome(raw).status == Status.QUEUED
    return raw


def metric(api: Api, name: str) -> float | None:
    registry = CollectorRegistry()
    registry.register(QueueMetrics(lambda: api.reader, ("USD",)))
    return registry.get_sample_value(f"tallystick_{name}", {"asset": "USD"})


async def test_a_queue_is_confidential_and_a_netted_payment_has_its_own_receipt(api: Api) -> None:
    lab, at_ms = api.lab, api.lab.now_ms + 2_000
    id_, name = decode(queued(api, BANK, SHOP, at_ms)).id, f"queue/{BANK}/USD"
    queued(api, SHOP, BANK, at_ms)
    verifier, of = Verifier(lab.genesis), lab.root(BANK).hex()

    async def receipt(who: str) -> Any:
        found = receipt_from_document(await api.get("receipt", who, id_, of=of))
        assert verifier.receipt(found).ok
        return found.outcome

    assert await api.readers("record", name=name) == {"bank", "supervisor"}
    proof = record_from_bytes(json.dumps(await api.get("record", "bank", name=name)).encode())
    assert check_record(verifier, proof).ok
    assert [each.id for each in QUEUE_RECORD.decode(proof.value or b"").entries] == [id_]
    assert (await receipt("bank")).status == Status.QUEUED
    assert isinstance(await api.get("receipt", "shop's bank", id_, of=of), str)
    assert metric(api, "queued_payments") == 2

    lab.pass_time(5_000)
    for who in ("bank", "shop's bank"):
        outcome = await receipt(who)
        assert (outcome.cause, outcome.moved_minor) == (Cause.FUNDED, (AMOUNT,))
    assert metric(api, "queued_payments") == 0
    assert metric(api, "netting_settled_payments_total") == 2


async def test_every_bank_can_read_the_calendar_and_its_end_is_a_metric(api: Api) -> None:
    lab, now_ms = api.lab, api.lab.now_ms
    assert metric(api, "calendar_remaining_seconds") == float("inf")
    today = date_number(datetime.fromtimestamp(now_ms // 1_000, UTC).date())
    day = BusinessDay(today, now_ms, *[now_ms + 100_000] * 3)
    assert lab.ordered(0, SetCalendar, 0, asset="USD", days=(day,), replaces=ZERO).reason == 0
    assert await api.readers("record", name="calendar/USD") >= {"bank", "stranger", "supervisor"}
    assert metric(api, "calendar_remaining_seconds") == (day.close_ms - api.reader.time_ms) / 1_000
