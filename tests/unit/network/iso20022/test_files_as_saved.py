"""Tests that files saved by banking software, Windows tools and archives either parse like the
clean file or fail with a specific error.
"""

import pytest

from tallystick.network.iso20022 import bounds, xml_parser
from tallystick.network.iso20022.errors import Unreadable
from tallystick.network.iso20022.messages import NAMESPACE, Message, read
from tests.unit.network.iso20022.samples import document, one, told, with_header

CLEAN = one(document())


def declared(encoding: str, text: str = "") -> str:
    return f'<?xml version="1.0" encoding="{encoding}"?>\n{text or document()}'


def refusal(content: str | bytes) -> str:
    """Return the error message with which the whole file is refused."""
    with pytest.raises(Unreadable) as caught:
        read([content.encode() if isinstance(content, str) else content])
    return caught.value.sentence


def in_small_pieces(content: bytes) -> tuple[Message, ...]:
    return read(content[at : at + 7] for at in range(0, len(content), 7))


@pytest.mark.parametrize(
    "content",
    [
        document().encode("utf-8-sig"),
        document().encode("utf-16"),
        declared("UTF-8").encode("utf-16"),  # Notepad keeps the declaration
        declared("UTF-16").encode("utf-16-be"),
        declared("UTF-16").encode(),  # re-encoded without updating the declaration
        declared("ISO-8859-1").encode("latin-1"),
        declared("windows-1252").encode("cp1252"),
        declared("ISO-8859-1").encode("utf-8-sig"),
        ("\n  " + declared("UTF-8")).encode(),
        declared("UTF-8").replace("\n", "\r\n").encode(),
        document().replace("><", ">\r\n\t<").encode(),
        document().encode() + b"\r\n\x1a",
        document().encode().ljust(8_000, b"\0"),
        document().replace("><", "><!-- a note --><?tool x?><").encode(),
        document().replace("1250.75", "12<!-- x -->50.75").encode(),
        document().replace("<", "<pay:").replace("<pay:/", "</pay:").replace(" xmlns=", " xmlns:pay=").encode(),
        document().replace("1250.75", "<![CDATA[1250.75]]>").encode(),
        document().replace("Müller", "M&#252;ller").encode(),
        document().replace("<Document", '<Document xmlns:i="http://www.w3.org/2001/XMLSchema-instance" i:schemaLocation="a b"').encode(),
        f"<s:Envelope xmlns:s='soap'><s:Body><Document><x/>{document()}</Document></s:Body></s:Envelope>".encode(),
    ],
)  # fmt: skip
def test_a_message_is_the_same_however_it_was_saved(content: bytes) -> None:
    for found in (read([content]), in_small_pieces(content)):
        [message] = found
        assert message.faults == ()
        assert message.content == CLEAN.content
        assert message.canonical == CLEAN.canonical


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (document().encode("latin-1"), "Line 1 contains the byte 0xFC, which is invalid in UTF-8"),
        (
            declared("UTF-8").encode("cp1252"),
            "Line 2 contains the byte 0xFC, which is invalid in UTF-8",
        ),
        (declared("ISO-8859-1").encode(), "declares ISO-8859-1 but is encoded in UTF-8"),
        (
            declared("ISO-8859-1", document().replace("Petit", "€")).encode("cp1252"),
            "probably saved as windows-1252",
        ),
        (
            declared("x-mac-roman").encode("latin-1"),
            "declares the unsupported encoding x-mac-roman",
        ),
        (document().encode("utf-32"), "UTF-32"),
        (declared("cp037").encode("cp037"), "EBCDIC"),
        (b"PK\x03\x04...", "ZIP"),
        (b"\x1f\x8b\x08...", "gzip"),
        (b"{1:F01BANKDEFFAXXX0000000000}", "SWIFT MT"),
        (b"", "empty"),
        (b"\xef\xbb\xbf \n", "contains no ISO 20022 message"),
        ("MsgId;Amount\n1;2", "not XML"),
        ("<html><body>Sign in</body></html>", "contains no ISO 20022 message"),
        (f"<Message><![CDATA[{document()}]]></Message>", "contains a message as escaped text"),
        (
            f"<Message>{document().replace('<', '&lt;')}</Message>",
            "contains a message as escaped text",
        ),
        (document().replace("&amp;", "&"), "write & as &amp;"),
        (document().replace("ü", "&uuml;"), "use the character itself"),
        (document().replace("<Document", "<p:Document"), "without its xmlns declarations"),
        ("<Document", "is truncated"),
        (document().replace("<Document", "<Document a=1"), "XML is not well-formed"),
        (document().replace("Petit", "\x01"), "Control characters are not allowed"),
        ("\0" + document(), "not XML"),
        (document() + "end of file", "non-XML content after the end of a document"),
    ],
)
def test_a_file_that_cannot_be_read_is_told_why(content: str | bytes, cause: str) -> None:
    assert cause in refusal(content)


def test_a_file_that_was_cut_short_is_refused_whole_wherever_it_ends() -> None:
    whole = (with_header() + "\n" + with_header()).encode()
    first = len(with_header().encode())
    for end in range(1, len(whole), 11):
        if end in (first, first + 1):
            continue  # indistinguishable from a file with one message
        with pytest.raises(Unreadable):
            read([whole[:end]])
    assert len(read([whole])) == 2


@pytest.mark.parametrize(
    "between",
    ["", "\n", "\r\n\r\n", "\ufeff", '\n<?xml version="1.0" encoding="UTF-8"?>\n', "<!-- next -->"],
)
def test_several_messages_of_a_file_are_all_judged(between: str) -> None:
    bad = with_header("pacs.002.001.10").replace("RJCT", "REJECTED")
    content = between.join([with_header(), bad, document("camt.060.001.05")]).encode()
    for found in (read([content]), in_small_pieces(content)):
        assert [each.name for each in found] == [
            "pacs.008.001.08",
            "pacs.002.001.10",
            "camt.060.001.05",
        ]
        assert [not each.faults for each in found] == [True, False, True]
    [first, second] = read([f"<All>{document()}{document()}</All>".encode()])
    assert first.content_hash == second.content_hash


@pytest.mark.parametrize("size", range(60, 1_400, 97))
def test_messages_are_found_wherever_a_piece_of_the_file_ends(
    monkeypatch: pytest.MonkeyPatch, size: int
) -> None:
    monkeypatch.setattr(xml_parser, "PIECE_BYTES", size)
    for between in ("", "\ufeff", '\n<?xml version="1.0" encoding="UTF-8"?>\n'):
        content = between.join(3 * [document()]).encode()
        found = read(content[at : at + size] for at in range(0, len(content), size))
        assert [each.canonical for each in found] == 3 * [CLEAN.canonical]


def test_an_archive_in_several_encodings_is_refused_before_a_name_changes() -> None:
    latin = declared("ISO-8859-1").encode("latin-1")
    assert len(read([latin + b"\n" + latin])) == 2
    for content in (latin + declared("UTF-8").encode(), latin + document().encode()):
        assert "a document in UTF-8, but the file started in a different encoding" in refusal(
            content
        )
    assert len(read([(declared("UTF-8") + declared("UTF-8")).encode("utf-16")])) == 2


def test_lines_are_counted_from_the_beginning_of_the_file() -> None:
    content = f"\n\n{document()}\n\n" + document().replace("SHAR", "\nNONE")
    [_, second] = read([content.encode()])
    assert second.line == 5
    assert "ChrgBr (line 5)" in str(second.faults[0])


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        ('<!DOCTYPE a [<!ENTITY b "c">]>' + document(), "DOCTYPE"),
        ('<!DOCTYPE a SYSTEM "file:///etc/hostname">' + document(), "DOCTYPE"),
        ('<a xmlns:i="http://www.w3.org/2001/XInclude"><i:include href="b.xml"/></a>', "XInclude"),
        ("<a>" * (bounds.DEPTH_MAX + 1), "more than 48 elements deep"),
    ],
)
def test_nothing_is_expanded_opened_or_nested_without_end(content: str, cause: str) -> None:
    assert cause in refusal(content)


def test_a_file_may_have_its_greatest_size_and_no_byte_more(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    content = document().encode()
    monkeypatch.setattr(bounds, "FILE_BYTES_MAX", len(content))
    assert in_small_pieces(content)[0].faults == ()
    assert "is larger than" in refusal(content + b" ")


def test_a_file_may_hold_so_many_messages_and_no_more(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bounds, "MESSAGES_MAX", 2)
    assert len(read([2 * document().encode()])) == 2
    assert "more than 2 messages" in refusal(f"<a>{3 * document()}</a>")
    assert "more than 2 documents" in refusal("<a/><b/><c/>")


def test_what_looks_like_a_message_is_never_passed_over() -> None:
    [first, second] = read([f"<a>{document()}<Document><b/></Document></a>".encode()])
    assert first.faults == ()
    assert "has no namespace" in str(second.faults[0])
    header, _, _ = with_header().removeprefix("<Envelope>").partition("<Document")
    [lonely] = read([header.encode()])
    assert "is not followed by a Document" in str(lonely.faults[0])


@pytest.mark.parametrize(
    ("name", "said"),
    [
        ("pacs.008.001.12", "not a supported version: use pacs.008.001.08"),
        ("camt.053.001.08", "not a supported message"),
        ("pacs.003.001.08", "not a supported message"),
    ],
)
def test_other_messages_and_versions_are_named(name: str, said: str) -> None:
    [fault] = told(
        f'<Document xmlns="{NAMESPACE}{name}"><Any><Thing a="1">text</Thing></Any></Document>'
    )
    assert name in fault
    assert said in fault


def test_a_document_within_supplementary_data_is_part_of_its_message() -> None:
    extra = f"<SplmtryData><Envlp>{document('pacs.002.001.10')}</Envlp></SplmtryData></FIToFICstmrCdtTrf>"
    [message] = read([document().replace("</FIToFICstmrCdtTrf>", extra).encode()])
    assert message.faults == ()
    assert message.content == CLEAN.content
    assert message.canonical != CLEAN.canonical
