"""Which errors reject one payment, which refuse a file, and what SEPA messages may omit."""

import re

import pytest

from tallystick.network.iso20022.bounds import FAULTS_MAX, INVALID_TEXT_LENGTH_MAX
from tallystick.network.iso20022.status_writer import build_payment_status_report
from tallystick.services.iso.intake.duplicates import BadFile
from tallystick.services.iso.intake.instant_intake import InstantIntake, check_answers
from tallystick.services.iso.intake.validation import FileValidator
from tallystick.services.iso.messages.invalid_payments import build_invalid_status
from tallystick.services.iso.messages.message_ids import has_same_content
from tallystick.services.iso.screening.named_parties import extract_parties
from tests.unit.network.iso20022.samples import (
    DAY,
    IBAN,
    INTERBANK_AGENTS,
    UETR,
    agent_xml,
    parse_single_message,
    sample_document,
    to_batch,
)
from tests.unit.network.iso20022.status_samples import NOW, WRITER, find_texts, validate_xml
from tests.unit.services.iso.harness import make_uetrs, payment_xml, running_gateway
from tests.unit.services.iso.instant_samples import (
    INSTANT,
    build_answer,
    build_instant,
    build_investigation,
)

__all__ = ["validate_xml"]  # fixtures

CARD = "4111111111111111"
PAYMENTS = list(map(payment_xml, make_uetrs(3)))
BATCH = to_batch(*PAYMENTS)
WRONG_IBAN = IBAN.replace("DE89", "DE88")


async def validate(text, validator=None):
    validator = validator or FileValidator()
    return await validator.validate(list(validator.parse([text.encode()])), NOW)


def list_reasons(messages):
    return [build_invalid_status(item).reason if item.payment_faults else "" for item in messages]


def write_status(message):
    return build_payment_status_report(WRITER, message, 1, "RJCT", "FF01", None, NOW, "A-1")


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        (IBAN, WRONG_IBAN, "AC01"),
        (IBAN, "DE89 3704", "AC01"),
        ("BANKFRPPXXX", "bank", "RC01"),
        (">12.50<", ">12.505<", "AM12"),
        (">12.50<", ">twelve<", "AM12"),
        (DAY, "2099-01-01", "DT04"),
        ("2026-117", CARD, "FF01"),
        ("2026-117", f"{CARD} {'x' * INVALID_TEXT_LENGTH_MAX}", "FF01"),
        ("</RmtInf>", f"</RmtInf><SplmtryData><Envlp><A>{CARD}</A></Envlp></SplmtryData>", "FF01"),
        ("</PmtId>", f"</PmtId>{INSTANT}", "FF01"),
    ],
    ids=lambda text: text[:12],
)
async def test_wrong_value_rejects_only_its_payment(validate_xml, old, new, reason):
    text = BATCH.replace(old, new, 1)
    invalid, *others = await validate(text)
    assert list_reasons([invalid, *others]) == [reason, "", ""]
    assert others == (await validate(BATCH))[1:]
    assert CARD not in repr(invalid)
    assert "x" * INVALID_TEXT_LENGTH_MAX not in repr(invalid)
    assert "Boulangerie Petit" in [party.name for party in extract_parties(invalid.canonical)]
    validate_xml(write_status(invalid))


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("<UETR>0", "<UETR>X"),
        ("<UETR>", "<TxId>/</TxId><UETR>"),
        (agent_xml("DbtrAgt", "BANKDEFF"), agent_xml("DbtrAgt", "BANKQQFF")),
        ("<ChrgBr>SHAR</ChrgBr>", ""),
        (f"<IntrBkSttlmDt>{DAY}</IntrBkSttlmDt>", ""),
        (DAY, "today"),
        ("<NbOfTxs>3", "<NbOfTxs>4"),
    ],
)
async def test_error_in_an_id_or_in_the_structure_refuses_the_file(old, new):
    with pytest.raises(BadFile):
        await validate(BATCH.replace(old, new, 1))


@pytest.mark.parametrize("name", ["pacs.008.001.08", "pacs.009.001.08", "pain.001.001.09"])
async def test_no_invalid_value_passes_or_breaks_its_status(validate_xml, name):
    text, validator = sample_document(name), FileValidator()
    await validate(text, validator)  # its shape is known from here on
    rejected_count = 0
    for value in re.finditer("(?<=>)[^<]+", text):
        for wrong in "", "?" * 141:
            try:
                messages = await validate(
                    text[: value.start()] + wrong + text[value.end() :], validator
                )
            except BadFile:
                continue
            (invalid,) = (message for message in messages if message.payment_faults)
            validate_xml(write_status(invalid))
            assert extract_parties(invalid.canonical)
            rejected_count += 1
    assert rejected_count >= 20


async def test_invalid_return_keeps_its_id():
    for old, new in (DAY, "2099-01-01"), ("1250.75", "0"):
        with pytest.raises(BadFile):
            await validate(sample_document("pacs.004.001.09").replace(old, new))


async def test_refusal_lists_the_errors_and_denies_no_earlier_payment():
    batch = to_batch(*map(payment_xml, make_uetrs(FAULTS_MAX))).replace(IBAN, WRONG_IBAN)
    early_return = sample_document("pacs.004.001.09").replace(DAY, "2099-01-01")
    with pytest.raises(BadFile, match=r"Further errors: 1\.$") as refusal:
        await validate(f"<All>{batch}{early_return}</All>")
    assert str(refusal.value).count("is not an IBAN") == FAULTS_MAX - 1
    assert "any payment that it repeats keeps its status" in str(refusal.value)


async def test_errors_and_copies_reach_the_worker_from_memory_and_from_the_store(
    tmp_path, database
):
    async with running_gateway(tmp_path, database) as gateway:
        gateway.payments.verdict = lambda _, message: build_invalid_status(message)
        small, large = (to_batch(text, text).replace(DAY, "2099-01-01") for text in PAYMENTS[:2])
        result = await gateway.intake.ingest_request(small.encode())
        assert list_reasons(message for _, message in result.messages) == ["DT04"]
        assert result.copies == result.numbers
        result = await gateway.intake.ingest_file([large.encode()], is_request=True)
        assert result.copies == result.numbers
        await gateway.process_due()
        first, second = await gateway.answers.read_contents(result.numbers + result.copies)
        assert first == second
        assert b"<Cd>DT04<" in first


async def test_refused_customer_file_gets_no_group_status(tmp_path, database, validate_xml):
    async with running_gateway(tmp_path, database) as gateway:
        result = await gateway.take(sample_document("pain.001.001.03").replace(">41<", ">42<"))
        response = await gateway.answers.reject_file(result.rejection, "orders.xml")
        assert list(validate_xml(response)) == ["admi.002.001.01"]


async def test_unusable_answer_to_an_offer_is_refused(tmp_path, database):
    group = (
        "<OrgnlGrpInfAndSts><OrgnlMsgId>M-0</OrgnlMsgId><OrgnlMsgNmId>pacs.008</OrgnlMsgNmId>"
        "<GrpSts>ACCP</GrpSts></OrgnlGrpInfAndSts>"
    )
    group_only = re.sub("<TxInfAndSts>.*</TxInfAndSts>", group, build_answer(UETR))
    validator = FileValidator(file_checks=[check_answers])
    assert await validate(build_answer(UETR), validator)
    async with running_gateway(tmp_path, database) as gateway:
        intake = InstantIntake(database, gateway.vault, int, gateway.zone, validator=validator)
        for text in build_answer(UETR, "ACSP"), group_only:
            assert "ACCP, ACTC" in (await intake.ingest_request(text.encode())).rejection.sentence


async def test_payment_is_forwarded_with_its_default_instructing_agent(validate_xml):
    instructed = agent_xml("InstdAgt", "BANKFRPP")
    text = PAYMENTS[0].replace(INTERBANK_AGENTS, "").replace("</GrpHdr>", f"{instructed}</GrpHdr>")
    (payment,) = await validate(text)
    validate_xml(payment.canonical)
    assert agent_xml("InstgAgt", "BANKDEFF").encode() in payment.canonical
    assert parse_single_message(payment.canonical) == payment


async def test_batched_return_without_agents_equals_the_same_return_sent_alone(validate_xml):
    agents = agent_xml("DbtrAgt", "BANKFRPP") + agent_xml("CdtrAgt", "BANKDEFF")
    text = sample_document("pacs.004.001.09").replace(INTERBANK_AGENTS, "")
    text = text.replace("</TxInf>", f"<OrgnlTxRef>{agents}</OrgnlTxRef></TxInf>")
    first = re.search("<TxInf>.*</TxInf>", text)[0]
    totals = '<NbOfTxs>2</NbOfTxs><TtlRtrdIntrBkSttlmAmt Ccy="EUR">2501.5</TtlRtrdIntrBkSttlmAmt>'
    batch = text.replace(first, first + first.replace(UETR, *make_uetrs(1)))
    returns = await validate(batch.replace("<NbOfTxs>1</NbOfTxs>", totals))
    (alone,) = await validate(text)
    assert [has_same_content(alone, message) for message in returns] == [True, False]
    for message in returns:
        (document,) = validate_xml(message.canonical).values()
        assert find_texts(document, "BICFI")[:2] == ["BANKDEFF", "BANKFRPP"]
        assert parse_single_message(message.canonical).canonical == message.canonical


def test_instant_status_has_the_fields_of_the_sepa_scheme(validate_xml):
    tags = "OrgnlGrpInfAndSts", "StsId", "AccptncDtTm", "OrgnlTxRef"

    def count_fields(text):
        (document,) = validate_xml(write_status(parse_single_message(text))).values()
        return {len(find_texts(document, tag)) for tag in tags}

    assert count_fields(build_instant(UETR, 1_000)) == {1}
    assert count_fields(build_investigation(UETR, 1_000)) == {1}
    assert count_fields(PAYMENTS[0]) == {0}
