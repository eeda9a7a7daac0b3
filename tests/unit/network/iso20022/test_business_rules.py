"""Tests for ISO 20022 business rules that schemas cannot express. Each error names the element, its
value and the rule.
"""

import re

import pytest

from tallystick.network.iso20022 import bounds, identifier_codes
from tallystick.network.iso20022.messages import read
from tallystick.network.iso20022.values import BankTransfer, CustomerTransfer, Initiation
from tests.unit.network.iso20022.samples import BODIES, IBAN, UETR, document, one, told, with_header

PAYMENT = "FIToFICstmrCdtTrf/CdtTrfTxInf[1]"


@pytest.mark.parametrize("name", BODIES)
def test_one_message_of_each_kind_is_taken_with_and_without_its_header(name: str) -> None:
    for text in (document(name), with_header(name)):
        assert told(text) == []
    assert one(with_header(name)).content == one(document(name)).content


def test_a_payment_is_given_as_settlement_needs_it() -> None:
    paid = one(with_header()).content
    assert isinstance(paid, CustomerTransfer)
    assert (paid.ids.uetr, paid.amount.currency, paid.amount.minor) == (UETR, "EUR", 125_075)
    assert (paid.instructing.bic, paid.debtor.name) == ("BANKDEFF", "Müller & Söhne")
    assert paid.debtor_account is not None
    assert paid.debtor_account.iban == IBAN
    cover = one(document("pacs.009.001.08")).content
    assert isinstance(cover, BankTransfer)
    assert cover.covers is not None
    assert cover.covers.creditor.town == "Paris"


@pytest.mark.parametrize(
    ("old", "new", "sentence"),
    [
        (UETR, UETR.upper(), f"{PAYMENT}/PmtId/UETR (line 1): '{UETR.upper()}' is not a UETR"),
        (f"<UETR>{UETR}</UETR>", "", f"{PAYMENT}/PmtId/UETR (line 1): is missing"),
        ("BANKDEFF", "BANKQQFF", "'BANKQQFF' is not a BIC: QQ is not a country code"),
        (IBAN, "DE88370400440532013000", "'DE88370400440532013000' is not an IBAN: its check digits are wrong (MOD 97)"),
        (IBAN, IBAN[:-1], "it has 21 characters, but DE requires 22"),
        (IBAN, "DE89 3704 0044 0532 0130 00", "in electronic format (without spaces)"),
        ("FR1420041010050500013M02606", "FR14200410100505000X3M02606", "its check digits"),
        ("FR1420041010050500013M02606", "FR14A0041010050500013M02606", "do not match the format for FR"),
        (IBAN, "US89370400440532013000", "US is not an IBAN country"),
        ('Ccy="EUR">1250.75', 'Ccy="JPY">1250.75', "'1250.75' has too many decimal places: JPY allows 0"),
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
        ("<TwnNm>Paris</TwnNm>", "", f"{PAYMENT}/Cdtr/PstlAdr/TwnNm (line 1): is missing"),
        ("</Ctry>", "</Ctry><AdrLine>a</AdrLine><AdrLine>b</AdrLine><AdrLine>c</AdrLine>", "occurs 3 times"),
        ("<Ctry>FR</Ctry>", "<Ctry>FR</Ctry><AdrLine>1 rue X, 75001 PARIS</AdrLine>", "repeats the town"),
        ("<NbOfTxs>1<", "<NbOfTxs>2<", "'2' does not match the number of payments, which is 1"),
        ("<NbOfTxs>1</NbOfTxs>", "<NbOfTxs>1</NbOfTxs><CtrlSum>1250.7</CtrlSum>", "does not match the sum"),
        ("<NbOfTxs>1</NbOfTxs>", '<NbOfTxs>1</NbOfTxs><TtlIntrBkSttlmAmt Ccy="EUR">9</TtlIntrBkSttlmAmt>', "does not match the sum"),
        (">I-1<", ">/I-1<", "'/I-1' must not start or end with a slash"),
        (">I-1<", ">I-ü<", "contains 'ü', which is not allowed"),
        ("Invoice 2026-117", "Card 4111 1111 1111 1111", "'Card …1111' contains a payment card number"),
        ("<ChrgBr>SHAR</ChrgBr>", "", "is missing"),
        ("<ChrgBr>SHAR</ChrgBr>", "<ChrgBr>SHAR</ChrgBr><Thing/>", "Thing (line 1): is not allowed here"),
    ],
)  # fmt: skip
def test_each_fault_names_the_element_the_value_and_the_rule(
    old: str, new: str, sentence: str
) -> None:
    text = document().replace(old, new)
    assert text != document()
    assert any(sentence in each for each in told(text)), told(text)
    assert one(text).content is None


@pytest.mark.parametrize(
    ("old", "new", "sentence"),
    [
        ("<MsgDefIdr>pacs.008.001.08", "<MsgDefIdr>pacs.009.001.08", "does not match the document, which is a pacs.008.001.08"),
        ("<FIId><FinInstnId><BICFI>BANKDEFF", "<FIId><FinInstnId><BICFI>BANKITMM", "whose InstgAgt is BANKDEFF"),
        ("<FIId><FinInstnId><BICFI>BANKFRPP", "<FIId><FinInstnId><BICFI>BANKITMM", "whose InstdAgt is BANKFRPPXXX"),
    ],
)  # fmt: skip
def test_header_and_document_agree(old: str, new: str, sentence: str) -> None:
    assert sentence in told(with_header().replace(old, new))[0]


def test_an_advice_is_not_paid_and_a_cover_payment_names_what_it_covers() -> None:
    text = with_header("pacs.009.001.08")
    advice = text.replace("</MsgDefIdr>", "</MsgDefIdr><BizSvc>swift.cbprplus.adv.03</BizSvc>")
    assert "indicates an advice, which moves no funds" in told(advice)[0]
    cover = text.replace("</MsgDefIdr>", "</MsgDefIdr><BizSvc>swift.cbprplus.cov.03</BizSvc>")
    assert told(cover) == []
    bare = re.sub("<UndrlygCstmrCdtTrf>.*</UndrlygCstmrCdtTrf>", "", cover)
    assert "the document has no UndrlygCstmrCdtTrf" in told(bare)[0]


def test_a_batch_of_orders_has_the_count_and_the_sum_that_it_says() -> None:
    text = document("pain.001.001.09")
    found = one(text).content
    assert isinstance(found, Initiation)
    assert [order.amount.minor for order in found.batches[0].orders] == [2_050, 2_050]
    assert "does not match the sum" in told(text.replace("<CtrlSum>41<", "<CtrlSum>41.01<"))[0]
    assert "which is 2" in told(text.replace("<NbOfTxs>2<", "<NbOfTxs>3<"))[0]
    assert "only credit transfers are supported" in told(text.replace(">TRF<", ">CHK<"))[0]


def test_so_many_faults_are_listed_and_the_others_counted() -> None:
    [message] = read([document().replace("<ChrgBr>", "<X/>" * 30 + "<ChrgBr>").encode()])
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
def test_card_numbers_are_found_and_others_are_left_alone(text: str, holds: bool) -> None:
    assert identifier_codes.holds_card_number(text) is holds


@pytest.mark.parametrize(
    "iban",
    [
        "GB29NWBK60161331926819", "NL91ABNA0417164300", "CH9300762011623852957", "NO9386011117947", "MT84MALT011000012345MTLCAST001S",
        "BR1800360305000010009795493C1", "SA0380000000608010167519", "PL61109010140000071219812874", "SE4550000000058398257466",
        "ES9121000418450200051332", "IT60X0542811101000000123456", "BE68539007547034", "AT611904300234573201", "LU280019400644750000",
    ],
)  # fmt: skip
def test_the_examples_of_the_iban_registry_are_ibans(iban: str) -> None:
    assert identifier_codes.iban_fault(iban) is None
    assert identifier_codes.iban_fault(iban[:-1] + ("1" if iban[-1] != "1" else "2")) is not None


@pytest.mark.control(
    "PCI 3.4.1", "error messages show only the last four digits of a rejected card number"
)
def test_a_card_number_is_shown_in_no_fault_whatever_the_rule() -> None:
    number = "4111 1111 1111 1111"
    extra = f"<SplmtryData><Envlp><Note xmlns='urn:x'>{number}</Note></Envlp></SplmtryData></FIToFICstmrCdtTrf>"
    for text in (
        document().replace("Invoice 2026-117", f"{number} {'long ' * 40}"),
        document().replace("SHAR", number),
        document().replace("</FIToFICstmrCdtTrf>", extra),
    ):
        [fault] = told(text)
        assert "…1111" in fault
        assert "4111" not in fault


def test_an_lei_has_its_check_digits() -> None:
    assert identifier_codes.lei_fault("529900T8BM49AURSDO55") is None
    assert identifier_codes.lei_fault("529900T8BM49AURSDO56") is not None
