"""A recall does not report a rejection that screening withholds from the payment hub."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from tallystick.network.proofs.uetr_ids import derive_payment_id, next_attempt_id
from tallystick.services.iso.inquiries.payment_finder import FoundPayment
from tallystick.services.iso.inquiries.responder import InquiryHandler
from tallystick.services.iso.messages.payment_status import HELD, UNSETTLED_AT_CLOSE, Verdict
from tallystick.services.iso.status.lookups import PaymentUse
from tests.unit.network.iso20022.samples import UETR


@pytest.mark.parametrize(("status", "expected"), [(HELD, "PDCR"), (Verdict("PDNG"), "CNCL")])
def test_recall_after_the_close_waits_for_the_decision_on_a_hit(status, expected):
    key = derive_payment_id("pacs.008", UETR)
    verdicts = {key: Verdict("RJCT", UNSETTLED_AT_CLOSE), next_attempt_id(key): Verdict("RJCT")}
    ledger, finder = AsyncMock(), AsyncMock()
    ledger.wallet.now_ms = lambda: 0
    ledger.refusals.cancel.side_effect = lambda id_: PaymentUse(verdicts.pop(id_))
    finder.find.return_value = FoundPayment(key, status, SimpleNamespace(key=key, number=1))
    finder.current_status.return_value = status
    finder.reads.messages.get.return_value = None
    handler = InquiryHandler(None, finder, AsyncMock(), ledger, None, None, b"", None, None, None)
    original = SimpleNamespace(ids=SimpleNamespace(uetr=UETR), message_name="pacs.008.001.08")
    recall = handler._resolve_recall(None, None, None, SimpleNamespace(original=original))
    assert (asyncio.run(recall).status, verdicts) == (expected, {})
