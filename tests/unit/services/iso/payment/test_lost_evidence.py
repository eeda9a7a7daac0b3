"""Lost evidence leads neither to a second payment nor to the refund of a paid one."""

from unittest.mock import AsyncMock

import pytest

from tallystick.network.proofs.uetr_ids import derive_attempt_id
from tallystick.services.database.tables.gateway import State
from tallystick.services.iso.inquiries.stored_statuses import StoredStatuses
from tallystick.services.iso.messages.message_ids import derive_message_key
from tallystick.services.iso.payment.payment_attempts import _hides_attempt
from tallystick.services.iso.status.comparison import NEITHER_PAID, Evidence
from tallystick.services.iso.status.lookups import MarkerUse, Remembered, Unavailable, Unused
from tallystick.services.iso.status.markers import Refusal
from tallystick.services.iso.status.next_step import Facts, Refuse, decide_next_step
from tallystick.services.iso.store.message_store import MessageRow
from tests.unit.network.iso20022.samples import parse_single_message, sample_document

MESSAGE = parse_single_message(
    sample_document("pacs.008.001.08").replace("<UETR>", "<TxId>T-1</TxId><UETR>")
)
KEY = derive_message_key(MESSAGE)
DUPLICATE = MarkerUse(Refusal(KEY, "AM05").note)


def build_row(key: bytes, is_paid: bool | None) -> MessageRow:
    return MessageRow(1, key, MESSAGE.name, State.ENDED, b"", b"", None, 0, 0, is_paid)


@pytest.mark.parametrize(
    ("other_form", "is_paid", "correction"),
    [
        (Unused(), None, NEITHER_PAID),
        (DUPLICATE, None, NEITHER_PAID),
        (Unused(), True, None),
        (Remembered(True, ""), None, None),
        (Unavailable(""), None, None),
        (MarkerUse(Refusal(KEY, "AC01").note), None, None),
        (Remembered(False, ""), False, NEITHER_PAID),
    ],
)
async def test_am05_allows_no_refund_if_another_id_may_have_been_used(
    other_form, is_paid, correction
):
    ledger, processor, books = AsyncMock(), AsyncMock(), AsyncMock()
    ledger.before.look_up.side_effect = lambda ids: dict.fromkeys(ids, other_form)
    processor.withhold.side_effect = lambda _, verdicts: verdicts
    books.run_query.return_value = False  # no account has paid the message's own id
    statuses = StoredStatuses(None, None, ledger, processor, books, 1)
    payment = build_row(KEY, is_paid), MESSAGE
    assert await statuses.correct_duplicate(payment, DUPLICATE) == correction


@pytest.mark.parametrize(("is_paid", "reason"), [(True, "AM05"), (False, "MS03")])
def test_resolved_message_is_not_paid_when_its_claim_becomes_readable(is_paid, reason):
    step = decide_next_step(Facts(Evidence(Unused(), is_resolved_as_paid=is_paid)))
    assert isinstance(step, Refuse)
    assert step.verdict.reason == reason


@pytest.mark.parametrize(
    ("stored_attempt", "is_paid", "must_wait"),
    [(1, None, False), (2, None, True), (2, True, False), (3, None, True)],
)
def test_message_reaches_a_lost_attempt_but_ends_there_only_if_resolved(
    stored_attempt, is_paid, must_wait
):
    row = build_row(derive_attempt_id(KEY, stored_attempt), is_paid)
    assert _hides_attempt(Remembered(False, ""), derive_attempt_id(KEY, 2), row) == must_wait
