"""Tests the canonical form of ISO 20022 messages against its vectors and the W3C canonicalization
algorithm.
"""

import json
from hashlib import sha256
from pathlib import Path

import pytest
from lxml import etree

from tallystick.network.iso20022.message_definitions import DOCUMENTS
from tallystick.network.iso20022.messages import read
from tests.unit.network.iso20022.samples import document, one

VECTORS = json.loads(Path(__file__).with_name("iso20022.json").read_text("utf-8"))


def test_there_is_a_vector_for_each_message_that_is_taken() -> None:
    assert {each["name"] for each in VECTORS} == DOCUMENTS.keys()


@pytest.mark.parametrize("vector", VECTORS, ids=lambda vector: vector["name"])
def test_each_vector_has_its_canonical_form_and_hash(vector: dict[str, str]) -> None:
    [message] = read([vector["document"].encode()])
    assert message.faults == ()
    assert message.canonical.decode() == vector["canonical"]
    assert message.content_hash.hex() == vector["sha256"]
    assert sha256(vector["canonical"].encode()).hexdigest() == vector["sha256"]


@pytest.mark.parametrize("vector", VECTORS, ids=lambda vector: vector["name"])
def test_the_canonical_form_is_canonical_xml_and_its_own_canonical_form(
    vector: dict[str, str],
) -> None:
    canonical = vector["canonical"].encode()
    assert etree.tostring(etree.fromstring(canonical), method="c14n", exclusive=True) == canonical
    assert one(canonical).canonical == canonical


def test_what_others_add_to_a_message_is_written_canonically_too() -> None:
    extra = (
        '<SplmtryData><Envlp><x:A xmlns:x="urn:x" xmlns:y="urn:y" b="&lt;&quot;&#10;" y:c="1" a="2"><x:B> &gt; </x:B><C xmlns=""/></x:A>'
        "</Envlp></SplmtryData></FIToFICstmrCdtTrf>"
    )
    canonical = one(document().replace("</FIToFICstmrCdtTrf>", extra)).canonical
    assert b"&lt;&quot;&#xA;" in canonical
    assert b'<C xmlns=""></C>' in canonical
    assert etree.tostring(etree.fromstring(canonical), method="c14n", exclusive=True) == canonical


@pytest.mark.parametrize(
    ("old", "new", "same"),
    [
        ("1250.75", "+01250.7500", True),
        ("09:00:00Z", "09:00:00.000+00:00", True),
        ("<NbOfTxs>1<", "<NbOfTxs>001<", True),
        ("<CreDtTm>", "<CreDtTm>\n  ", True),
        ("1250.75", "1250.76", False),
        ("09:00:00Z", "10:00:00+01:00", False),
        ("Invoice", "Invoice ", False),
        ("Müller", "Muller", False),
    ],
)
def test_two_spellings_have_one_hash_exactly_if_they_say_the_same(
    old: str, new: str, same: bool
) -> None:
    assert old in document()
    other = one(document().replace(old, new))
    assert other.faults == ()
    assert (other.content_hash == one(document()).content_hash) is same
