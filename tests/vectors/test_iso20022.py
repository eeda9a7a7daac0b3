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
from tests.unit.network.iso20022.samples import parse_single_message, sample_document

VECTORS = json.loads(Path(__file__).with_name("iso20022.json").read_text("utf-8"))


def test_every_supported_message_has_vector() -> None:
    assert {vector["name"] for vector in VECTORS} == DOCUMENTS.keys()


@pytest.mark.parametrize("vector", VECTORS, ids=lambda vector: vector["name"])
def test_vectors_match_canonical_form_and_hash(vector: dict[str, str]) -> None:
    [message] = read([vector["document"].encode()])
    assert message.faults == ()
    assert message.canonical.decode() == vector["canonical"]
    assert message.content_hash.hex() == vector["sha256"]
    assert sha256(vector["canonical"].encode()).hexdigest() == vector["sha256"]


@pytest.mark.parametrize("vector", VECTORS, ids=lambda vector: vector["name"])
def test_canonical_form_is_c14n_and_idempotent(
    vector: dict[str, str],
) -> None:
    canonical = vector["canonical"].encode()
    assert etree.tostring(etree.fromstring(canonical), method="c14n", exclusive=True) == canonical
    assert parse_single_message(canonical).canonical == canonical


def test_supplementary_data_is_canonicalized() -> None:
    extra = (
        '<SplmtryData><Envlp><x:A xmlns:x="urn:x" xmlns:y="urn:y" b="&lt;&quot;&#10;" y:c="1" a="2"><x:B> &gt; </x:B><C xmlns=""/></x:A>'
        "</Envlp></SplmtryData></FIToFICstmrCdtTrf>"
    )
    canonical = parse_single_message(
        sample_document().replace("</FIToFICstmrCdtTrf>", extra)
    ).canonical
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
def test_hash_is_equal_only_for_equivalent_values(old: str, new: str, same: bool) -> None:
    assert old in sample_document()
    variant = parse_single_message(sample_document().replace(old, new))
    assert variant.faults == ()
    assert (variant.content_hash == parse_single_message(sample_document()).content_hash) is same
