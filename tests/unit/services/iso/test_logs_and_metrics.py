"""The gateway logs and counts each status and retry once, without the payment's content."""

import json
import re

import pytest

from tallystick.common.errors import OperationalError
from tallystick.services.iso import worker
from tallystick.services.iso.intake import inbox
from tallystick.services.iso.messages.payment_status import HELD, Verdict
from tallystick.services.sql.connections import open_database
from tests.unit.network.iso20022.samples import IBAN
from tests.unit.services.iso.harness import (
    SETTLED,
    make_uetrs,
    payment_xml,
    running_gateway,
    unreadable_payment_xml,
)

UETRS = make_uetrs(5)
CONTENT = f"Boulangerie Petit {IBAN} 4711.25"
REJECTIONS = "tallystick_iso_rejections_total"


@pytest.fixture
async def gateway(tmp_path, monkeypatch, log_output):
    monkeypatch.setattr(worker, "ERROR_PAUSE_S", 0)
    database = open_database(f"sqlite:///{tmp_path / 'books.sqlite'}")
    async with running_gateway(tmp_path, database) as harness:
        yield harness
    await database.close()
    assert not re.search(rf"Boulangerie|ller|{IBAN}|4711\.25", log_output.getvalue())


def read_events(log_output, uetr: str) -> list[tuple[str, str | None]]:
    lines = [json.loads(line) for line in log_output.getvalue().splitlines() if uetr in line]
    return [(line["event"], line.get("reason") or line.get("why")) for line in lines]


async def test_each_status_and_retry_is_logged_and_counted(gateway, log_output):
    verdicts = [
        SETTLED,
        Verdict("RJCT", "AC03", CONTENT),
        Verdict("RJCT", "ZZ99", CONTENT),
        Verdict("PDNG", None, f"The other bank is busy: {CONTENT}"),
        HELD,
    ]
    gateway.payments.verdict = lambda _, message: verdicts[UETRS.index(message.content.ids.uetr)]
    await gateway.take(*(payment_xml(uetr, "4711.25") for uetr in UETRS))
    for _ in range(2):
        gateway.now_ms += 7_000
        await gateway.process_due()
    assert [read_events(log_output, uetr) for uetr in UETRS] == [
        [("payment settled", None)],
        [("payment rejected", "AC03")],
        [("payment rejected", "ZZ99")],
        [("payment will be retried", "The other bank is busy")] * 2,
        [("payment pending", None)],
    ]
    counts = [gateway.sum_metric(REJECTIONS, reason=code) for code in ("AC03", "other", "ZZ99")]
    assert counts == [1, 1, 0]
    assert gateway.sum_metric("tallystick_iso_settlement_seconds_sum") == 7


@pytest.mark.parametrize("error", [OperationalError("the disk is full"), KeyError(CONTENT)])
async def test_failed_batch_is_logged_for_each_payment(gateway, log_output, error):
    def fail(*_):
        raise error

    gateway.payments.verdict = fail
    await gateway.take(*map(payment_xml, UETRS[:2]))
    await gateway.worker._process_batch(
        await gateway.worker._read_due_messages(gateway.worker._ordinary)
    )
    for uetr in UETRS[:2]:
        assert [event for event, _ in read_events(log_output, uetr)] == ["payment will be retried"]


async def test_corrupt_message_is_logged_with_its_id(gateway, log_output, monkeypatch):
    await gateway.take(payment_xml(UETRS[0]))
    monkeypatch.setattr(worker.message_store, "decrypt_intact_rows", lambda *_: [])
    await gateway.process_due()
    expected = "payment will be retried", "The stored message is corrupt."
    assert read_events(log_output, UETRS[0]) == [expected]


async def test_rejected_file_is_logged_with_its_uetrs(gateway, log_output, monkeypatch):
    monkeypatch.setattr(inbox, "TRUNCATED_WAIT_S", 0)
    (folder := gateway.folder / "in").mkdir(exist_ok=True)
    (folder / "Boulangerie.xml").write_text(unreadable_payment_xml(UETRS[0], "4711.255"))
    await gateway.look()
    assert read_events(log_output, UETRS[0]) == [("file rejected", "NOT_TAKEN")]
