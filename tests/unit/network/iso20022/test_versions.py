"""Tests that the message versions and spellings used by other systems are accepted."""

from datetime import datetime

import pytest

from tallystick.network.iso20022.errors import Unreadable
from tallystick.network.iso20022.header_writer import RespondingBank
from tallystick.network.iso20022.messages import NAMESPACE, convert_to_base_version, read
from tallystick.network.iso20022.status_writer import build_payment_status_report
from tallystick.network.iso20022.versions import BASE_VERSIONS
from tallystick.network.iso20022.xsd_validation import Schemas
from tests.unit.network.iso20022.samples import (
    HEADER,
    parse_single_message,
    sample_document,
    validation_errors,
)

NAME = "pain.001.001.09"
SCHEMA = f"""<schema xmlns="http://www.w3.org/2001/XMLSchema" targetNamespace="{NAMESPACE}{NAME}"
  xmlns:m="{NAMESPACE}{NAME}" elementFormDefault="qualified">
<element name="Document" type="m:Document"/>
<complexType name="Document"><sequence><element name="CstmrCdtTrfInitn"><complexType><sequence>
  <element name="GrpHdr"/><element name="BATCH"/>
</sequence></complexType></element></sequence></complexType></schema>"""


def make_schemas(batch: str = "PmtInf") -> Schemas:
    return Schemas([("pain.xsd", SCHEMA.replace("BATCH", batch).encode())])


@pytest.mark.parametrize(
    ("other", "usual"), [("pain.001.001.03", NAME), ("pacs.004.001.10", "pacs.004.001.09")]
)
def test_both_message_versions_have_same_content(other: str, usual: str) -> None:
    assert (
        parse_single_message(sample_document(other)).content
        == parse_single_message(sample_document(usual)).content
        is not None
    )


def make_later_document(name: str) -> str:
    return sample_document(BASE_VERSIONS[name]).replace(BASE_VERSIONS[name], name, 1)


def test_later_versions_convert_to_base_version_without_loss() -> None:
    for name, base in BASE_VERSIONS.items():
        message = parse_single_message(make_later_document(name))
        assert (message.name, message.faults) == (name, ())
        assert convert_to_base_version(message) == parse_single_message(sample_document(base))


@pytest.mark.parametrize(
    ("name", "before", "element", "path"),
    [
        ("pacs.008.001.12", "<TwnNm>", "<CareOf>Ivan Petrov</CareOf>", "Dbtr/PstlAdr/CareOf"),
        ("pacs.008.001.09", "<InstgAgt>", "<MndtRltdInf/>", "MndtRltdInf"),
        ("pacs.008.001.13", "<NbOfTxs>", "<XpryDtTm>2026-12-24T10:00:00Z</XpryDtTm>", "XpryDtTm"),
        ("pacs.009.001.12", "</CdtTrfTxInf>", "<UndrlygFICdtTrf/>", "UndrlygFICdtTrf"),
        (
            "pain.001.001.11",
            "</CdtTrfTxInf>",
            "<InstrForDbtrAgt><InstrInf>For Ivan Petrov</InstrInf></InstrForDbtrAgt>",
            "InstrForDbtrAgt/InstrInf",
        ),
    ],
)
def test_element_of_later_version_is_refused_by_name(name, before, element, path) -> None:
    error, *_ = validation_errors(make_later_document(name).replace(before, element + before, 1))
    assert f"/{path} (line 1)" in error
    assert f"only with the content that {BASE_VERSIONS[name]} allows" in error


def test_advice_is_refused_in_later_version() -> None:
    header = HEADER.replace("NAME", "pacs.009.001.12COV")
    text = f"<E>{header}{make_later_document('pacs.009.001.12')}</E>"
    assert validation_errors(text) == []
    advice = text.replace("<CreDt>", "<BizSvc>swift.cbprplus.adv.03</BizSvc><CreDt>")
    assert "indicates an advice" in validation_errors(advice)[0]


@pytest.mark.parametrize(("version", "created"), [("01", "09:00:00Z"), ("04", "10:00:00+01:00")])
def test_response_has_header_version_of_request(version: str, created: str) -> None:
    header = HEADER.replace("NAME", "pacs.008.001.10").replace("001.02", f"001.{version}")
    message = parse_single_message(f"<E>{header}{make_later_document('pacs.008.001.10')}</E>")
    bank, now = RespondingBank("BANKFRPP", None, None, None), "2026-12-24T10:00:00+01:00"
    file = build_payment_status_report(
        bank, message, None, "ACSC", None, None, datetime.fromisoformat(now), "R-1"
    )
    response = parse_single_message(file)
    assert (response.name, response.header.version[-2:]) == ("pacs.002.001.10", version)
    assert response.content.payments[0].original.message_name == "pacs.008.001.10"
    assert f"<CreDt>2026-12-24T{created}<".encode() in file


@pytest.mark.parametrize(
    ("suffix", "is_cover", "accepted"),
    [
        ("CORE", False, True),
        ("COV", True, True),
        ("CORE", True, False),
        ("COV", False, False),
        ("ADV", False, False),
    ],
)
def test_t2_header_must_match_pacs_009_variant(suffix, is_cover, accepted) -> None:
    text = sample_document("pacs.009.001.08")
    if not is_cover:
        before, _, rest = text.partition("<UndrlygCstmrCdtTrf>")
        text = before + rest.partition("</UndrlygCstmrCdtTrf>")[2]
    header = HEADER.replace("NAME", f"pacs.009.001.08{suffix}")
    assert (validation_errors(f"<E>{header}{text}</E>") == []) is accepted


@pytest.mark.parametrize("declared", ["ISO-8859-1", "ISO-8859-15", "ISO-8859-2"])
@pytest.mark.parametrize("name", ["L\u2019Atelier", "Petit\u2026"])
def test_windows_text_declared_as_iso_8859_is_refused(declared: str, name: str) -> None:
    text = f'<?xml version="1.0" encoding="{declared}"?>{sample_document().replace("Petit", name)}'
    with pytest.raises(Unreadable, match="probably saved as windows-125"):
        read([text.encode("cp1252")])


def test_schema_accepts_xsi_type_attribute() -> None:
    typed_tag = (
        '<Document xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type="Document" '
    )
    [message] = read(
        [sample_document(NAME).replace("<Document ", typed_tag).encode()], make_schemas()
    )
    assert message.faults == ()


def test_schema_errors_report_lines_beyond_65535() -> None:
    text = sample_document(NAME).replace("<PmtInf>", "\n" * 70_000 + "<PmtInf>").encode()
    assert read([text], make_schemas())[0].faults == ()
    [fault] = read([text], make_schemas("Other"))[0].faults
    assert (fault.element, fault.line) == ("PmtInf", 70_001)
