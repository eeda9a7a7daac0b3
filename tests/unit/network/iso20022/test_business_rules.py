"""Tests for ISO 20022 business rules that schemas cannot express. Each error names the element, its
value and the rule.
"""

import re

import pytest

from tallystick.network.card_numbers import holds_card_number
from tallystick.network.iso20022 import bounds, identifier_codes
from tallystick.network.iso20022.messages import read
from tallystick.network.iso20022.values import BankTransfer, CustomerTransfer, Initiation
from tests.unit.network.iso20022.samples import (
    BODIES,
    IBAN,
    UETR,
    parse_single_message,
    sample_document,
    sample_with_header,
    validation_errors,
)

PAYMENT = "FIToFICstmrCdtTrf/CdtTrfTxInf[1]"


@pytest.mark.parametrize("name", BODIES)
def test_sample_is_valid_with_and_without_header(name: str) -> None:
    for text in (sample_document(name), sample_with_header(name)):
        assert validation_errors(text) == []
    assert (
        parse_single_message(sample_with_header(name)).content
        == parse_single_message(sample_document(name)).content
    )


def test_payment_fields_are_parsed() -> None:
    payment = parse_single_message(sample_with_header()).content
    assert isinstance(payment, CustomerTransfer)
    assert (payment.ids.uetr, payment.amount.currency, payment.amount.minor) == (
        UETR,
        "EUR",
        125_075,
    )
    assert (payment.instructing.bic, payment.debtor.name) == ("BANKDEFF", "Müller & Söhne")
    assert payment.debtor_account is not None
    assert payment.debtor_account.iban == IBAN
    cover = parse_single_message(sample_document("pacs.009.001.08")).content
    assert isinstance(cover, BankTransfer)
    assert cover.covers is not None
    assert cover.covers.creditor.town == "Paris"


@pytest.mark.parametrize(
    ("old", "new", "sentence"),
    [
        (UETR, UETR.upper(), f"{PAYMENT}/PmtId/UETR (line 1): '{UETR.upper()}' is not a UETR"),
        (f"<UETR>{UETR}</UETR>", "", f"{PAYMENT}/PmtId/UETR (line 1): is missing"),
        ("BANKDEFF", "BANKQQFF", "'BANKQQFF' is not a BIC: QQ is not a country code"),
        (
            IBAN,
            "DE88370400440532013000",
            "'DE88370400440532013000' is not an IBAN: its check digits are wrong (MOD 97)",
        ),
        (IBAN, IBAN[:-1], "it has 21 characters, but DE requires 22"),
        (IBAN, "DE89 3704 0044 0532 0130 00", "in electronic format (without spaces)"),
        ("FR1420041010050500013M02606", "FR14200410100505000X3M02606", "its check digits"),
        (
            "FR1420041010050500013M02606",
            "FR14A0041010050500013M02606",
            "do not match the format for FR",
        ),
        (IBAN, "US89370400440532013000", "US is not an IBAN country"),
        (
            'Ccy="EUR">1250.75',
            'Ccy="JPY">1250.75',
            "'1250.75' has too many decimal places: JPY allows 0",
        ),
        ('Ccy="EUR">1250.75', 'Ccy="EUR">1250.755', "too many decimal places: EUR allows 2"),
        ('Ccy="EUR"', 'Ccy="XAU"', "is in XAU, which is not an ISO 4217 currency"),
        ('Ccy="EUR"', 'Ccy="DEM"', "is in DEM, which is a withdrawn currency"),
        ('Ccy="EUR"', "", "requires a Ccy attribute"),
        ("1250.75", "1E3", "'1E3' is not a number"),
        ("1250.75", "1_000", "'1_000' is not a number"),
        ("1250.75", "١٢", "is not a number"),
        ("1250.75", "1250,75", "'1250,75' is not a number"),
        ("1250.75", "-5", "must not be negative"),
        ("1250.75", "0.00", "must be greater than zero"),
        ("1250.75", "99999999999999999.9", "exceeds the maximum amount"),
        ("<NbOfTxs>1<", "<NbOfTxs>2<", "'2' does not match the number of payments, which is 1"),
        (
            "<NbOfTxs>1</NbOfTxs>",
            "<NbOfTxs>1</NbOfTxs><CtrlSum>1250.7</CtrlSum>",
            "does not match the sum",
        ),
        (
            "<NbOfTxs>1</NbOfTxs>",
            '<NbOfTxs>1</NbOfTxs><TtlIntrBkSttlmAmt Ccy="EUR">9</TtlIntrBkSttlmAmt>',
            "does not match the sum",
        ),
        (">I-1<", ">/I-1<", "'/I-1' must not start or end with a slash"),
        (">I-1<", ">I-ü<", "contains 'ü', which is not allowed"),
        (
            "Invoice 2026-117",
            "Card 4111 1111 1111 1111",
            "'Card …1111' contains a payment card number",
        ),
        ("<ChrgBr>SHAR</ChrgBr>", "", "is missing"),
        (
            "<ChrgBr>SHAR</ChrgBr>",
            "<ChrgBr>SHAR</ChrgBr><Thing/>",
            "Thing (line 1): is not allowed here",
        ),
    ],
)
def test_errors_name_element_value_and_rule(old: str, new: str, sentence: str) -> None:
    text = sample_document().replace(old, new)
    assert text != sample_document()
    assert any(sentence in error for error in validation_errors(text)), validation_errors(text)
    assert parse_single_message(text).content is None


@pytest.mark.parametrize(
    ("old", "new", "sentence"),
    [
        (
            "<MsgDefIdr>pacs.008.001.08",
            "<MsgDefIdr>pacs.009.001.08",
            "does not match the document, which is a pacs.008.001.08",
        ),
        (
            "<FIId><FinInstnId><BICFI>BANKDEFF",
            "<FIId><FinInstnId><BICFI>BANKITMM",
            "whose InstgAgt is BANKDEFF",
        ),
        (
            "<FIId><FinInstnId><BICFI>BANKFRPP",
            "<FIId><FinInstnId><BICFI>BANKITMM",
            "whose InstdAgt is BANKFRPPXXX",
        ),
    ],
)
def test_header_must_match_document(old: str, new: str, sentence: str) -> None:
    assert sentence in validation_errors(sample_with_header().replace(old, new))[0]


def test_advice_is_rejected_and_cover_payment_requires_underlying_payment() -> None:
    text = sample_with_header("pacs.009.001.08")
    advice = text.replace("</MsgDefIdr>", "</MsgDefIdr><BizSvc>swift.cbprplus.adv.03</BizSvc>")
    assert "indicates an advice, which moves no funds" in validation_errors(advice)[0]
    cover = text.replace("</MsgDefIdr>", "</MsgDefIdr><BizSvc>swift.cbprplus.cov.03</BizSvc>")
    assert validation_errors(cover) == []
    without_underlying = re.sub("<UndrlygCstmrCdtTrf>.*</UndrlygCstmrCdtTrf>", "", cover)
    assert "the document has no UndrlygCstmrCdtTrf" in validation_errors(without_underlying)[0]


def test_order_batch_count_and_sum_are_checked() -> None:
    text = sample_document("pain.001.001.09")
    initiation = parse_single_message(text).content
    assert isinstance(initiation, Initiation)
    assert [order.amount.minor for order in initiation.batches[0].orders] == [2_050, 2_050]
    assert (
        "does not match the sum"
        in validation_errors(text.replace("<CtrlSum>41<", "<CtrlSum>41.01<"))[0]
    )
    assert "which is 2" in validation_errors(text.replace("<NbOfTxs>2<", "<NbOfTxs>3<"))[0]
    assert (
        "only credit transfers are supported"
        in validation_errors(text.replace(">TRF<", ">CHK<"))[0]
    )


def test_errors_beyond_limit_are_only_counted() -> None:
    [message] = read([sample_document().replace("<ChrgBr>", "<X/>" * 30 + "<ChrgBr>").encode()])
    assert len(message.faults) == bounds.FAULTS_MAX
    assert message.faults_more == 10


@pytest.mark.parametrize(
    ("text", "holds"),
    [
        ("4111111111111111", True),
        ("pay 5555-5555-5555-4444 please", True),
        ("3782 822463 10005", True),
        ("6011111111111117", True),
        ("4111111111111112", False),  # wrong Luhn check digit
        ("Invoice 2026122400000016", False),  # not a card number prefix
        ("DE89370400440532013000", False),
        ("41111111111111110000000000", False),
    ],
)
def test_card_numbers_are_detected_without_false_positives(text: str, holds: bool) -> None:
    assert holds_card_number(text) is holds


@pytest.mark.parametrize(
    "iban",
    [
        "GB29NWBK60161331926819",
        "NL91ABNA0417164300",
        "CH9300762011623852957",
        "NO9386011117947",
        "MT84MALT011000012345MTLCAST001S",
        "BR1800360305000010009795493C1",
        "SA0380000000608010167519",
        "PL61109010140000071219812874",
        "SE4550000000058398257466",
        "ES9121000418450200051332",
        "IT60X0542811101000000123456",
        "BE68539007547034",
        "AT611904300234573201",
        "LU280019400644750000",
    ],
)
def test_iban_registry_examples_are_valid(iban: str) -> None:
    assert identifier_codes.find_iban_error(iban) is None
    assert (
        identifier_codes.find_iban_error(iban[:-1] + ("1" if iban[-1] != "1" else "2")) is not None
    )


@pytest.mark.control(
    "PCI 3.4.1", "error messages show only the last four digits of a rejected card number"
)
def test_errors_never_show_full_card_number() -> None:
    number = "4111 1111 1111 1111"
    extra = f"<SplmtryData><Envlp><Note xmlns='urn:x'>{number}</Note></Envlp></SplmtryData></FIToFICstmrCdtTrf>"
    for text in (
        sample_document().replace("Invoice 2026-117", f"{number} {'long ' * 40}"),
        sample_document().replace("SHAR", number),
        sample_document().replace("</FIToFICstmrCdtTrf>", extra),
    ):
        [error] = validation_errors(text)
        assert "…1111" in error
        assert "4111" not in error


def test_lei_check_digits_are_validated() -> None:
    assert identifier_codes.find_lei_error("529900T8BM49AURSDO55") is None
    assert identifier_codes.find_lei_error("529900T8BM49AURSDO56") is not None
