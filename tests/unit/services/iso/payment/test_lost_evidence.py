"""Lost evidence leads neither to a second payment nor to the refund of a paid one."""

from datetime import date
from unittest.mock import AsyncMock, MagicMock

import pytest

from tallystick.network.proofs.uetr_ids import (
    derive_attempt_id,
    derive_payment_id,
    list_attempt_ids,
)
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.database.tables.gateway import State
from tallystick.services.iso.messages.message_ids import derive_message_key
from tallystick.services.iso.messages.payment_status import Verdict, ledger_rejection_status
from tallystick.services.iso.messages.transaction_ids import derive_transaction_uetr
from tallystick.services.iso.payment.payment_attempts import PaymentAttempts
from tallystick.services.iso.status.comparison import (
    Evidence,
    Match,
    Referral,
    compare_message,
)
from tallystick.services.iso.status.lookups import (
    Foreign,
    MarkerUse,
    PaymentUse,
    Remembered,
    Settlement,
    Unavailable,
    Unused,
)
from tallystick.services.iso.status.markers import MissedDate, Refusal
from tallystick.services.iso.status.next_step import Facts, Refuse, decide_next_step
from tallystick.services.iso.status.other_form import find_resolution_obstacle
from tallystick.services.iso.store.message_store import MessageRow
from tests.unit.network.iso20022.samples import parse_single_message, sample_document

MESSAGE = parse_single_message(
    sample_document("pacs.008.001.08").replace("<UETR>", "<TxId>T-1</TxId><UETR>")
)
KEY = derive_message_key(MESSAGE)
DERIVED_ID = derive_payment_id(MESSAGE.name, derive_transaction_uetr(MESSAGE.content))
LOST, MISSED_DATE = Remembered(False, ""), Verdict("RJCT", "ED05")


def build_row(key: bytes, is_paid: bool | None) -> MessageRow:
    return MessageRow(1, key, MESSAGE.name, State.ENDED, b"", b"", None, 0, 0, is_paid)


@pytest.mark.parametrize(("is_paid", "reason"), [(True, "AM05"), (False, "MS03")])
def test_resolved_message_is_not_paid_when_its_lost_block_becomes_readable(is_paid, reason):
    step = decide_next_step(Facts(Evidence(Unused(), is_resolved_as_paid=is_paid)))
    assert isinstance(step, Refuse)
    assert step.verdict.reason == reason


@pytest.mark.parametrize(
    ("date_marker", "is_paid", "reasons"),
    [
        (MarkerUse(MissedDate(KEY, date(2099, 1, 1)).note), None, ["ED05"]),
        (LOST, None, []),
        (LOST, False, ["ED05"]),
        (LOST, True, ["AM05"]),
    ],
)
async def test_missed_attempt_after_a_lost_one_is_rejected_or_listed(date_marker, is_paid, reasons):
    row = build_row(derive_attempt_id(KEY, 2), is_paid)
    ledger, refusals, database = AsyncMock(), AsyncMock(), AsyncMock()
    ledger.look_up.return_value = {KEY: LOST, row.key: PaymentUse(MISSED_DATE)}
    refusals.reserve_unused_ids.return_value = {MissedDate.derive_id(row.key): date_marker}
    database.read.return_value = {}
    attempts = PaymentAttempts(ledger, refusals, database, MagicMock(), AsyncMock())
    result = await attempts.assign([(row, MESSAGE)], {row.number: MISSED_DATE})
    assert [status.reason for status in result.rejections.values()] == reasons
    assert result.unproven == ([] if reasons else [(row, MESSAGE)])


@pytest.mark.parametrize(
    ("evidence", "match", "status", "reason"),
    [
        (Referral(Remembered(True, ""), False), Match.SAME, "ACSC", None),
        (Referral(LOST, None), Match.UNPROVEN, "PDNG", None),
        (Referral(LOST, False), Match.SAME, "RJCT", "MS03"),
        (Referral(Unavailable(""), True), Match.UNPROVEN, "PDNG", None),
        (Referral(None, None), Match.UNPROVEN, "PDNG", None),
        (Referral(None, True), Match.SAME, "ACSC", None),
        (Referral(None, False), Match.SAME, "RJCT", "MS03"),
    ],
)
def test_status_request_for_a_duplicate_is_final_only_with_evidence(
    evidence, match, status, reason
):
    result = compare_message(evidence)
    assert (result.match, result.verdict.status, result.verdict.reason) == (match, status, reason)


def resolve_as_unpaid(*attempts):
    """Apply the resolution to the form without a UETR. Its further attempts are unused."""
    ids = list_attempt_ids(DERIVED_ID)
    lookups = dict.fromkeys(ids, Unused()) | dict(zip(ids, attempts, strict=False))
    return find_resolution_obstacle(DERIVED_ID, lookups)


@pytest.mark.parametrize(
    ("attempts", "number"),
    [([], 1), ([Foreign(b"", (LOST,))], 1), ([LOST], 2), ([PaymentUse(MISSED_DATE), LOST], 3)],
)
def test_resolution_uses_up_the_attempt_that_can_still_be_paid(attempts, number):
    assert resolve_as_unpaid(*attempts) == Refusal(derive_attempt_id(DERIVED_ID, number), "MS03")


@pytest.mark.parametrize("derived", [Unavailable("timed out"), PaymentUse(Verdict("PDNG"))])
def test_resolution_waits_while_the_form_without_a_uetr_may_settle(derived):
    status = resolve_as_unpaid(derived)
    assert (status.status, status.is_unverifiable) == ("PDNG", False)


def test_resolution_does_not_hide_that_the_form_without_a_uetr_has_settled():
    assert resolve_as_unpaid(LOST, PaymentUse(Settlement(1, ""))).reason == "AM05"


def test_taken_id_alone_is_no_rejection():
    assert not ledger_rejection_status(RejectReason.ID_TAKEN).is_final
