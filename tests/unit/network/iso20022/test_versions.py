"""Tests that the message versions and spellings used by other systems are accepted."""

import pytest

from tallystick.network.iso20022.errors import Unreadable
from tallystick.network.iso20022.messages import NAMESPACE, read
from tallystick.network.iso20022.xsd_validation import Schemas
from tests.unit.network.iso20022.samples import HEADER, document, one, told

NAME = "pain.001.001.09"
SCHEMA = f"""<schema xmlns="http://www.w3.org/2001/XMLSchema" targetNamespace="{NAMESPACE}{NAME}"
  xmlns:m="{NAMESPACE}{NAME}" elementFormDefault="qualified">
<element name="Document" type="m:Document"/>
<complexType name="Document"><sequence><element name="CstmrCdtTrfInitn"><complexType><sequence>
  <element name="GrpHdr"/><element name="BATCH"/>
</sequence></complexType></element></sequence></complexType></schema>"""


def schemas(batch: str = "PmtInf") -> Schemas:
    return Schemas([("pain.xsd", SCHEMA.replace("BATCH", batch).encode())])


@pytest.mark.parametrize(
    ("other", "usual"), [("pain.001.001.03", NAME), ("pacs.004.001.10", "pacs.004.001.09")]
)
def test_both_versions_of_a_message_have_the_same_content(other: str, usual: str) -> None:
    assert one(document(other)).content == one(document(usual)).content is not None


def test_only_version_03_may_have_an_unstructured_address() -> None:
    lines = "<TwnNm>Bonn</TwnNm><Ctry>DE</Ctry>", "<Ctry>DE</Ctry><AdrLine>53111 Bonn</AdrLine>"
    assert told(document("pain.001.001.03").replace(*lines)) == []
    assert told(document(NAME).replace(*lines))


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
def test_a_t2_header_names_the_variant_of_its_pacs_009(suffix, is_cover, accepted) -> None:
    text = document("pacs.009.001.08")
    if not is_cover:
        before, _, rest = text.partition("<UndrlygCstmrCdtTrf>")
        text = before + rest.partition("</UndrlygCstmrCdtTrf>")[2]
    header = HEADER.replace("NAME", f"pacs.009.001.08{suffix}")
    assert (told(f"<E>{header}{text}</E>") == []) is accepted


@pytest.mark.parametrize("declared", ["ISO-8859-1", "ISO-8859-15", "ISO-8859-2"])
@pytest.mark.parametrize("name", ["L\u2019Atelier", "Petit\u2026"])
def test_windows_text_declared_as_iso_8859_is_refused(declared: str, name: str) -> None:
    text = f'<?xml version="1.0" encoding="{declared}"?>{document().replace("Petit", name)}'
    with pytest.raises(Unreadable, match="probably saved as windows-125"):
        read([text.encode("cp1252")])


def test_a_schema_accepts_the_type_attribute_that_java_writes() -> None:
    typed = '<Document xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type="Document" '
    [message] = read([document(NAME).replace("<Document ", typed).encode()], schemas())
    assert message.faults == ()


def test_a_schema_reports_lines_beyond_65535() -> None:
    text = document(NAME).replace("<PmtInf>", "\n" * 70_000 + "<PmtInf>").encode()
    assert read([text], schemas())[0].faults == ()
    [fault] = read([text], schemas("Other"))[0].faults
    assert (fault.element, fault.line) == ("PmtInf", 70_001)
