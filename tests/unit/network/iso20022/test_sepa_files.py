"""Batched pacs.008 and addresses in free-text lines."""

import re

import pytest

from tallystick.network.iso20022.known_shapes import ShapeCache
from tallystick.network.iso20022.messages import iter_messages, read, salvage_messages
from tallystick.network.iso20022.postal_addresses import find_address_fault
from tests.unit.network.iso20022.samples import (
    parse_single_message,
    sample_document,
    sample_with_header,
    to_batch,
    to_sepa,
    validation_errors,
)

PAYMENTS = [
    to_sepa(sample_document(), f"T-{amount}").replace("1250.75", amount)
    for amount in ("10.00", "0.50", "7.25")
]
BATCH = to_batch(*PAYMENTS)
INSTANT = "<PmtTpInf><LclInstrm><Cd>INST</Cd></LclInstrm></PmtTpInf>"
ADDRESS = "<TwnNm>Bonn</TwnNm><Ctry>DE</Ctry>"


def test_batched_payment_equals_the_same_payment_sent_alone():
    alone, shapes = [parse_single_message(to_batch(text)) for text in PAYMENTS], ShapeCache()
    for chunks in [BATCH.encode()], [BATCH.encode()], re.findall(b"(?s).{1,7}", BATCH.encode()):
        *payments, whole = iter_messages(chunks, shapes=shapes)
        assert whole.faults == ()
        assert [(item.canonical, item.content, item.order) for item in payments] == [
            (item.canonical, item.content, 0) for item in alone
        ]
    assert list(read([BATCH.encode()], shapes=shapes)) == payments


@pytest.mark.parametrize(
    ("old", "new", "error", "readable"),
    [
        ("<NbOfTxs>3", "<NbOfTxs>2", "number of payments, which is 3", 3),
        ('"EUR">17.75', '"EUR">17.76', "does not match the sum", 3),
        ("</PmtId>", f"</PmtId>{INSTANT}", "CdtTrfTxInf[1] (line 1): is an instant payment", 3),
        ("</SttlmInf>", f"</SttlmInf>{INSTANT}", "is an instant payment", 3),
        ("</FIToFI", "<SplmtryData><Envlp><A/></Envlp></SplmtryData></FIToFI", "for a batch", 3),
        ("<ChrgBr>SHAR</ChrgBr>", "", "ChrgBr", 2),
        ("<MsgId>M-1</MsgId>", "", "MsgId", 0),
        ("BANKDEFF", "BANKDEBB", "AppHdr/Fr", 3),
    ],
)
def test_invalid_batch_is_refused_and_its_other_payments_can_be_screened(old, new, error, readable):
    text = sample_with_header().replace(sample_document(), BATCH.replace(old, new, 1))
    *payments, whole = salvage_messages([text.encode()])
    assert error in str(whole.faults[0])
    assert len(payments) == readable
    assert read([text.encode()]) == (whole,)


def test_cleared_payment_needs_no_instructed_agent():
    text = re.sub("<InstdAgt>.*?</InstdAgt>", "", PAYMENTS[0])
    assert "InstdAgt" in validation_errors(text)[0]
    assert parse_single_message(text.replace("INDA", "CLRG")).content.instructed.bic == "BANKFRPP"


@pytest.mark.parametrize(
    ("address", "error"),
    [
        ("<Ctry>DE</Ctry><AdrLine>53111 Bonn</AdrLine>", "needs the town"),
        (ADDRESS + "<AdrLine>a</AdrLine>" * 3, "has 3 lines"),
        (ADDRESS + "<AdrLine>Markt 1, 53111 BONN</AdrLine>", "repeats the town"),
        (ADDRESS + "<AdrLine>Bonner Weg 1</AdrLine>", None),
    ],
)
def test_only_the_strict_check_refuses_address_lines(address, error):
    for name in ("pacs.008.001.08", "pain.001.001.09", "pain.001.001.03"):
        message = parse_single_message(sample_document(name).replace(ADDRESS, address))
        fault = find_address_fault(message)
        assert message.faults == ()
        assert error in str(fault) if error and not name.endswith("03") else fault is None
