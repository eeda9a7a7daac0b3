"""The ids of payments without a UETR. They are on the ledger, so they must not change."""

import re
from datetime import UTC, date, datetime

import pytest

from tallystick.network.iso20022.header_writer import RespondingBank
from tallystick.network.iso20022.status_writer import build_recall_resolution
from tallystick.network.proofs.uetr_ids import derive_payment_id
from tallystick.services.iso.intake.ordered_returns import build_return
from tallystick.services.iso.messages.data_subjects import referenced_uetrs
from tallystick.services.iso.messages.message_ids import derive_message_key, has_same_content
from tallystick.services.iso.messages.transaction_ids import remove_uetr_element
from tests.unit.network.iso20022.samples import (
    DAY,
    UETR,
    parse_single_message,
    sample_document,
    to_sepa,
    validation_errors,
)

PAYMENT = to_sepa(sample_document(), "T-1")
COVER = to_sepa(sample_document("pacs.009.001.08"), "T-1")
BANK_TRANSFER = re.sub("<UndrlygCstmrCdtTrf>.*</UndrlygCstmrCdtTrf>", "", COVER)
DERIVED_UETR = "62852fda-653f-45d3-b412-e7254e55113a"
BANK, NOW = RespondingBank("BANKFRPP", None, None, None), datetime(2026, 12, 24, tzinfo=UTC)


def derive_key(text: str) -> bytes:
    return derive_message_key(parse_single_message(text))


def test_id_depends_only_on_type_debtor_agent_and_transaction_id():
    key = derive_payment_id("pacs.008", DERIVED_UETR)
    for old, new in [("M-1", "M-2"), (DAY, "2021-01-04"), ("BANKDEFF", "BANKDEFFXXX")]:
        assert derive_key(PAYMENT.replace(old, new)) == key
    others = [PAYMENT.replace("T-1", "T-2"), PAYMENT.replace("BANKDEFF", "BANKDEBB"), BANK_TRANSFER]
    assert len({key[16:], *(derive_key(text)[16:] for text in others)}) == 4


def test_both_forms_have_the_same_content_without_the_uetr():
    resend = to_sepa(sample_document(), "T-1", UETR).replace("M-1", "M-2").replace(".08", ".12")
    forms = [parse_single_message(text) for text in (PAYMENT, resend)]
    assert not has_same_content(*forms)
    assert has_same_content(*map(remove_uetr_element, forms))


@pytest.mark.parametrize(
    "name", ["pacs.004.001.09", "pacs.028.001.03", "camt.056.001.08", "camt.029.001.09"]
)
def test_reference_needs_transaction_id_and_debtor_agent(name):
    text = to_sepa(sample_document(name), "T-1")
    assert referenced_uetrs(parse_single_message(text).content) == [DERIVED_UETR]
    message = parse_single_message(re.sub("<OrgnlTxRef>.*</OrgnlTxRef>", "", text))
    if name.startswith("pacs.028"):  # its instructing agent is the default
        assert referenced_uetrs(message.content) == [DERIVED_UETR]
    else:
        assert message.faults[0].element.endswith("OrgnlTxRef/DbtrAgt")


@pytest.mark.parametrize(
    ("text", "error"),
    [
        (PAYMENT.replace("T-1", "NOTPROVIDED"), "by it or by PmtId/TxId"),
        (re.sub("(<DbtrAgt><FinInstnId>).*?</BICFI>", r"\1<Nm>A</Nm>", PAYMENT), "needs a BIC"),
        (PAYMENT.replace("INDA", "COVE"), "link a payment and its cover"),
        (COVER, "link a payment and its cover"),
    ],
    ids=["placeholder", "unidentified agent", "covered", "cover"],
)
def test_payment_that_transaction_id_cannot_identify_is_refused(text, error):
    (message,) = validation_errors(text)
    assert error in message


def test_messages_that_the_gateway_writes_refer_to_the_payment():
    for text in (PAYMENT, BANK_TRANSFER):
        document = build_return(parse_single_message(text), BANK, "R-1", NOW, date(2026, 12, 24))
        assert derive_key(document) == b"pacs.004" + derive_key(text)[8:]
    recall = parse_single_message(to_sepa(sample_document("camt.056.001.08"), "T-1"))
    response = build_recall_resolution(BANK, recall, 1, "CNCL", None, None, NOW, "R-1")
    assert referenced_uetrs(parse_single_message(response).content) == [DERIVED_UETR]
