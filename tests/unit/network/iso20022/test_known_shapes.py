"""Reading with known shapes gives exactly the general reader's messages and errors."""

import random
import re
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from tallystick.network.iso20022 import bounds, known_shapes, xml_parser
from tallystick.network.iso20022.document_reader import DocumentReader
from tallystick.network.iso20022.errors import Unreadable
from tallystick.network.iso20022.known_shapes import ShapeCache
from tallystick.network.iso20022.messages import NAMESPACE, iter_messages, read
from tests.selection import mark_long_after
from tests.unit.network.iso20022.samples import BODIES, sample_document, sample_with_header

VALUES = [
    *("", " ", " x", "x ", "\t", "a\tb", "a\nb", "a\r\nb", "a\rb", "\xa0", "a\x85b", "a\u2028b"),
    *(
        "é",
        "😀",
        "%s",
        "%",
        "a>b",
        "]]",
        "]]>",
        "\0",
        "a\0b",
        "\x01",
        "\ufffe",
        "x" * 36,
        "x" * 141,
    ),
    *(
        "&amp;",
        "&lt;&gt;&quot;&apos;",
        "&amp;lt;",
        "&#65;",
        "&#x0000041;",
        "&#13;",
        "&#32;",
        "&#0;",
    ),
    *("&#xD800;", "&#x110000;", "&", "&amp", "&nbsp;", "<![CDATA[x]]>", "a<!-- </Document> -->b"),
    *("0", "1", "2", "001", "-1", "+20.5", "41.00", "1250.750", "1.234", "1E3", "true", "a//b"),
    *("2026-02-30", "2026-12-24+00:00", "2026-12-24T09:00:00.500+00:00", "4111111111111111"),
    *("BANKDEFF", "BANKFRPP", "BANKZZZZ", "DE89370400440532013001", "XX", "FR", "Bonn", "USD"),
    *("COVE", "CLRG", "CHK", "NOTPROVIDED", "pacs.008.001.08", "pacs.009.001.08COV", "pain.001"),
]
INSERTS = [
    *("x", " ", "\n", "\r", "&#32;", "<!-- c -->", "<?p?>", "<Nm>x</Nm>", "<Nm/>", "\0"),
    *("<!-- <Document> -->", "<![CDATA[<Document>]]>", "<CdtTrfTxInf>", "<Document/>"),
]
ATTRIBUTES = [' Ccy="USD"', ' xmlns="urn:other"', ' a=">"', " ", "\n", "/"]
LINE = "<AdrLine>Marktplatz 1</AdrLine></PstlAdr>"
EXTENSION = "<SplmtryData><Envlp><Nm>x</Nm></Envlp></SplmtryData></CdtTrfTxInf>"
OLD_ADDRESS = "<OrgnlTxRef><Dbtr><Pty><PstlAdr>" + LINE + "</Pty></Dbtr></OrgnlTxRef></TxInf>"


def indent(text, line_break="\n"):
    return text.replace("><", f">{line_break}  <").replace(" xmlns", f"{line_break}xmlns")


def add_prefix(text):
    return re.sub(r"<(/?)(?!Envelope)(?=\w)", r"<\1p:", text).replace("xmlns=", "xmlns:p=")


def nest(text, depth):
    return "<a>" * depth + text + "</a>" * depth


PAYMENT = sample_with_header()
FILES = [
    *map(sample_with_header, BODIES),
    sample_document(),
    sample_document() * 3,
    nest(indent(PAYMENT) * 3, 1),
    indent(PAYMENT, "\r\n"),
    add_prefix(indent(sample_with_header("pain.001.001.09"), "\r")),
    add_prefix(PAYMENT),
    PAYMENT.replace("pacs.008.001.08", "pacs.008.001.12").replace("</PstlAdr>", LINE),
    sample_document("pacs.004.001.09").replace("</TxInf>", OLD_ADDRESS),
]


def read_outcome(reader, text, shapes=None, size=10**6):
    data = text.encode()
    try:
        return list(reader((data[i : i + size] for i in range(0, len(data), size)), None, shapes))
    except Unreadable as error:
        return error.sentence


def mutate(text, rng, markup_share):
    if rng.random() >= markup_share:
        values = list(re.finditer(r"(?<=>)[^<>\s][^<>]*(?=</)", text))
        value = rng.choice(values)
        replacement = rng.choice(VALUES) if rng.random() < 0.8 else rng.choice(values)[0]
        return text[: value.start()] + replacement + text[value.end() :]
    tag = rng.choice(list(re.finditer(r"<[^<>]*>", text)))
    leaf = rng.choice(list(re.finditer(r"<[^<>/]*>[^<>]*</[^<>]*>", text)))
    return rng.choice(
        [
            text[: tag.end()] + rng.choice(INSERTS) + text[tag.end() :],
            text[: tag.end() - 1] + rng.choice(ATTRIBUTES) + text[tag.end() - 1 :],
            text[: leaf.start()] + leaf[0] * rng.choice([0, 2]) + text[leaf.end() :],
            text.replace('"EUR"', rng.choice(['"JPY"', '"XXX"', "'EUR'"]), 1),
            text[: rng.randrange(len(text) // 2, len(text))],
        ]
    )


@pytest.fixture
def start_tags(monkeypatch):
    """The names of the elements that the general reader has validated."""
    names, start = [], DocumentReader.start

    def record(reader, name, *arguments):
        names.append(name.rpartition(" ")[2])
        start(reader, name, *arguments)

    monkeypatch.setattr(DocumentReader, "start", record)
    return names


@pytest.mark.parametrize("seed", mark_long_after(range(8), 1))
def test_both_readers_agree_on_mutated_files(seed, start_tags, monkeypatch):
    rng, shapes, fast_count = random.Random(seed), ShapeCache(), 0
    monkeypatch.setattr(xml_parser, "CHUNK_BYTES", 1_024)
    for _ in range(400):
        text, reader = rng.choice(FILES), rng.choice([read, iter_messages])
        size = rng.choice([10**6, 10**6, 10**6, rng.randrange(1_024, 3_000)])
        read_outcome(reader, text, shapes)
        for markup_share in (0.4, 0):  # the second file may have a shape that the first has added
            text = mutate(text, rng, markup_share)
            expected = read_outcome(reader, text, None, size)
            start_tags.clear()
            assert read_outcome(reader, text, shapes, size) == expected, text
            fast_count += not start_tags and not isinstance(expected, str)
    assert fast_count > 30


@pytest.mark.parametrize("text", FILES, ids=range(len(FILES)))
def test_known_shape_skips_the_general_reader(text, start_tags):
    shapes, expected = ShapeCache(), read_outcome(read, text)
    assert not any(message.faults for message in expected)
    assert read_outcome(read, text, shapes) == expected
    start_tags.clear()
    assert read_outcome(read, text, shapes) == expected
    assert start_tags == []


def test_streamed_orders_share_a_shape(start_tags):
    text = sample_document("pain.001.001.09")
    messages = read_outcome(iter_messages, text, ShapeCache())
    assert start_tags.count("Cdtr") == 1
    assert messages == read_outcome(iter_messages, text)


def bind_outside(version):
    document = add_prefix(sample_document()).replace(f' xmlns:p="{NAMESPACE}pacs.008.001.08"', "")
    return f'<Envelope xmlns:p="{NAMESPACE}{version}">{document}</Envelope>'


def bind_child(namespace):
    document = sample_document().replace("MsgId>", "q:MsgId>")
    return f'<Envelope xmlns:q="{namespace}">{document}</Envelope>'


@pytest.mark.parametrize(
    ("valid", "invalid"),
    [
        (PAYMENT, nest(PAYMENT, bounds.DEPTH_MAX - 4)),
        (bind_outside("pacs.008.001.08"), bind_outside("pacs.009.001.08")),
        (bind_child(f"{NAMESPACE}pacs.008.001.08"), bind_child("urn:other")),
        (indent(PAYMENT, "\r\n"), indent(PAYMENT, "\r\n").replace("BANKFRPP<", "BANKITMM<", 1)),
        tuple(PAYMENT.replace("</GrpHdr>", f"{gap}</GrpHdr>") for gap in ("&#32;", "x")),
        tuple(
            PAYMENT.replace("</CdtTrfTxInf>", EXTENSION.replace(">x<", f">{value}<"))
            for value in ("x", "4111111111111111")
        ),
    ],
    ids=["depth", "namespace", "prefix", "header line", "text between elements", "extension"],
)
def test_similar_valid_file_does_not_change_an_error(valid, invalid):
    shapes = ShapeCache()
    assert not read_outcome(read, valid, shapes)[0].faults
    expected = read_outcome(read, invalid)
    assert isinstance(expected, str) or expected[0].faults
    assert read_outcome(read, invalid, shapes) == expected


def test_cache_is_bounded_and_keeps_the_shape_in_use(monkeypatch, start_tags):
    monkeypatch.setattr(bounds, "CACHED_MARKUP_MAX", 5_000)
    shapes, admitted = ShapeCache(), set()
    read_outcome(read, sample_document(), shapes)
    for count in range(1, 4 * known_shapes.MISSES_PER_REPLACEMENT):
        read_outcome(read, sample_document().replace("<GrpHdr>", " " * count + "<GrpHdr>"), shapes)
        admitted.update(shapes._shapes)
        assert sum(len(key[2]) for key in shapes._shapes) <= 5_000
        start_tags.clear()
        read_outcome(read, sample_document(), shapes)
        assert start_tags == []
    assert len(shapes._shapes) < len(admitted) < 10


def test_threads_share_a_cache_that_retains_no_values():
    shapes = ShapeCache()
    texts = [PAYMENT.replace("Boulangerie", f"Boulangerie {number}") for number in range(200)]
    interval_s = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    try:
        with ThreadPoolExecutor(4) as pool:
            results = list(pool.map(lambda text: read_outcome(read, text, shapes), texts))
    finally:
        sys.setswitchinterval(interval_s)
    assert results == [read_outcome(read, text) for text in texts]
    assert len(shapes._shapes) == 2
    for key, shape in shapes._shapes.items():
        assert "BANKDEFF" not in key[2] + shape._template
        assert not any(leaf.text or leaf.amount for leaf, _ in shape._leaves)
        assert not any(group.value for group, _ in shape._groups)
