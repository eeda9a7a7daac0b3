"""Tests that the message versions and spellings used by other systems are accepted."""

import pytest

from tallystick.network.iso20022.errors import Unreadable
from tallystick.network.iso20022.messages import NAMESPACE, read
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


def test_only_version_03_allows_unstructured_address() -> None:
    lines = "<TwnNm>Bonn</TwnNm><Ctry>DE</Ctry>", "<Ctry>DE</Ctry><AdrLine>53111 Bonn</AdrLine>"
    assert validation_errors(sample_document("pain.001.001.03").replace(*lines)) == []
    assert validation_errors(sample_document(NAME).replace(*lines))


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
