"""Tests that the message definitions match the published schemas element by element, and that the
published samples get the expected results.
"""

import json
from dataclasses import fields
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Any, get_args, get_origin, get_type_hints

import pytest
from lxml import etree

from tallystick.network.iso20022.errors import Unreadable
from tallystick.network.iso20022.field_formats import Format
from tallystick.network.iso20022.message_definitions import DOCUMENTS, HEADERS
from tallystick.network.iso20022.messages import read
from tallystick.network.iso20022.structure_notation import UNBOUNDED, Group
from tallystick.network.iso20022.xsd_validation import Schemas
from tests.unit.network.iso20022.samples import BODIES, WITHOUT_SCHEMA, with_header

XS = "{http://www.w3.org/2001/XMLSchema}"

# No probe has whitespace around a date, because the standard strips it and libxml2 does not.
PROBES = [
    "", " ", "a", "é", "/", "AB", "EUR", "eur", "DE", "ABCD", "abcd", "A1b2", "12", "123", "1234", "00012", "-5", "+5", "5.", ".5", "1E3",
    "1_000", "NaN", "٣", "0", "-0", "1.12345", "1.123450", "1.123456", "12345678901", "0.12345678901", "123456789012345678",
    "1234567890123456789", "12345678901234.12345", "0.12345678901234567", "true", "1", "TRUE", "false", "2026-12-24", "2026-02-30", "2026-12-24Z", "2026-12-24+14:00", "2026-12-24+15:00", "24.12.2026", "2026-12-24T09:00:00", "2026-12-24T09:00:00.123Z",
    "2026-12-24T25:00:00", "2026-12-24T09:00", "2026-12-24 09:00:00", "09:00:00", "24:00:00", "9:00:00", "09:00:00.5+01:00", "BANKDEFF",
    "BANKDEFFXXX", "BANKDEFFXX", "bankdeff", "B4NKDEFF", "DE89370400440532013000", "DE89 3704", "de89370400440532013000",
    "529900T8BM49AURSDO55", "529900T8BM49AURSDO5X", "3f2c8a14-7d5b-4c1e-9a60-5b8e2f7c9d01", "3F2C8A14-7D5B-4C1E-9A60-5B8E2F7C9D01",
    "3f2c8a14-7d5b-1c1e-9a60-5b8e2f7c9d01", "+49-301234567", "+49301234567", "BANKDEFF\n",
]  # fmt: skip


@pytest.fixture(scope="module")
def published(shared_vectors: Path) -> Path:
    folder = shared_vectors / "iso20022"
    if not folder.is_dir():
        pytest.skip(f"no published schemas at {folder}")
    return folder


class Schema:
    """A published XML schema with a validator for each of its simple types."""

    def __init__(self, path: Path) -> None:
        root = etree.parse(path).getroot()
        self.types = {each.get("name"): each for each in root if each.tag != f"{XS}element"}
        self.roots = {each.get("name"): each.get("type") for each in root.iter(f"{XS}element")}

    @cache  # noqa: B019  # a handful of schemas, for one test
    def allowed(self, name: str) -> list[bool]:
        """Return whether the simple type `name` accepts each probe value."""
        text = etree.tostring(self.types[name]).decode()
        namespace = f'xmlns:xs="{XS[1:-1]}"'
        schema = etree.XMLSchema(
            etree.fromstring(
                f'<xs:schema {namespace}><xs:element name="x" type="{name}"/>{text}</xs:schema>'
            )
        )
        found = []
        for probe in [*PROBES, *longer(self.types[name])]:
            element = etree.Element("x")
            element.text = probe
            found.append(schema.validate(element))
        return found


def longer(simple_type: Any) -> list[str]:
    """Return strings at and just above the type's maximum length, plus its enumerated codes."""
    lengths = [int(each.get("value")) for each in simple_type.iter(f"{XS}maxLength")]
    codes = [each.get("value") for each in simple_type.iter(f"{XS}enumeration")]
    return [*("x" * (length + more) for length in lengths for more in (0, 1)), *codes]


def compare(
    schema: Schema, type_name: str, ours: Group | Format, path: str, seen: set[tuple[str, int]]
) -> None:
    """Recursively compare a published type with this project's definition of it."""
    if (type_name, id(ours)) in seen:
        return
    seen.add((type_name, id(ours)))
    theirs = schema.types[type_name]
    simple = theirs.find(f"{XS}simpleContent/{XS}extension")
    if simple is not None:
        assert isinstance(ours, Format)
        assert ours.is_amount, path
        type_name, theirs = simple.get("base"), schema.types[simple.get("base")]
    if theirs.tag == f"{XS}simpleType":
        assert isinstance(ours, Format), path
        probes = [*PROBES, *longer(theirs)]
        said = [ours.misfit(probe) is None for probe in probes]
        different = [
            probe
            for probe, a, b in zip(probes, said, schema.allowed(type_name), strict=True)
            if a != b
        ]
        assert different == [], f"{path}: {type_name}"
        return
    assert isinstance(ours, Group), path
    [content] = theirs
    if content.find(f"{XS}any") is not None:
        assert ours.free, path
        return
    assert ours.choice is (content.tag == f"{XS}choice"), path
    parts = [
        (
            each.get("name"),
            int(each.get("minOccurs", "1")),
            UNBOUNDED if each.get("maxOccurs") == "unbounded" else int(each.get("maxOccurs", "1")),
        )
        for each in content
    ]
    assert [(each.tag, each.least, each.most) for each in ours.parts.values()] == parts, (
        f"{path}: {type_name}"
    )
    for each in content:
        name = each.get("name")
        compare(schema, each.get("type"), ours.parts[name].content, f"{path}/{name}", seen)


@pytest.mark.parametrize("name", WITHOUT_SCHEMA)
def test_other_versions_have_the_elements_of_their_generated_bindings(name: str) -> None:
    module = name.replace(".", "_")
    pending = [
        (import_module(f"pyiso20022.{name[:4]}.{module}.{module}").Document, DOCUMENTS[name])
    ]
    seen = set()
    while pending:
        theirs, ours = pending.pop()
        if isinstance(ours, Format) or ours.free or (theirs, id(ours)) in seen:
            continue
        seen.add((theirs, id(ours)))
        assert [each.metadata["name"] for each in fields(theirs)] == list(ours.parts), ours.name
        hints = get_type_hints(theirs)
        for each, part in zip(fields(theirs), ours.parts.values(), strict=True):
            kind = hints[each.name]
            assert (get_origin(kind) is list) == (part.most > 1), (ours.name, part.tag)
            inner = (it for it in get_args(kind) if it is not type(None))
            pending.append((next(inner, kind), part.content))
    assert len(seen) > 30


@pytest.mark.parametrize("name", sorted({*DOCUMENTS, *HEADERS} - {*WITHOUT_SCHEMA}))
def test_every_element_stands_where_the_published_schema_has_it_and_takes_the_same_texts(
    published: Path, name: str
) -> None:
    path = published / "xsd" / f"{name}.xsd"
    if name == "camt.018.001.05" and not path.exists():
        pytest.skip(f"no published schema at {path}")
    schema = Schema(path)
    root = "AppHdr" if name in HEADERS else "Document"
    seen: set[tuple[str, int]] = set()
    compare(schema, schema.roots[root], (DOCUMENTS | HEADERS)[name], name, seen)
    assert len(seen) > (20 if name == "camt.018.001.05" else 30)


def test_each_published_sample_gets_its_published_verdict(published: Path) -> None:
    verdicts = json.loads((published / "verdicts.json").read_text("utf-8"))
    judged = 0
    for path, verdict in verdicts.items():
        kinds = {part["namespace"].rpartition(":")[2] for part in verdict["parts"]}
        if not kinds & DOCUMENTS.keys():
            continue
        [message] = read([(published / path).read_bytes()])
        structural = [str(fault) for fault in message.faults if fault.structural]
        assert (structural == []) is verdict["xsd_valid"], (path, structural)
        broken = verdict["upstream_intent"].startswith("breaks usage rule")
        # this sample does not name the rule that it breaks
        if broken and not path.endswith("R8_existing.xml"):
            assert message.faults, path
        judged += 1
    assert judged == 65


@pytest.fixture(scope="module")
def schemas(published: Path) -> Schemas:
    return Schemas(
        (each.name, each.read_bytes()) for each in sorted((published / "xsd").glob("*.xsd"))
    )


@pytest.mark.parametrize("name", BODIES)
def test_the_schemas_take_our_own_samples(schemas: Schemas, name: str) -> None:
    """There are no published samples for pacs.028, camt.056 and camt.060."""
    [message] = read([with_header(name).encode()], schemas)
    assert message.faults == ()


def test_a_schema_of_an_operator_judges_what_our_checks_let_through(published: Path) -> None:
    text = (published / "xsd" / "pacs.008.001.08.xsd").read_text("utf-8")
    stricter = text.replace('<xs:enumeration value="SHAR"/>', "")
    assert stricter != text
    [message] = read([with_header().encode()], Schemas([("own.xsd", stricter.encode())]))
    [fault] = message.faults
    assert fault.element == "ChrgBr"
    assert "violates the schema" in str(fault)


def test_two_schemas_for_one_message_are_refused(published: Path) -> None:
    content = (published / "xsd" / "pacs.008.001.08.xsd").read_bytes()
    with pytest.raises(Unreadable, match=r"b\.xsd and another schema both define"):
        Schemas([("a.xsd", content), ("b.xsd", content)])
    with pytest.raises(Unreadable, match="is not an XML schema"):
        Schemas([("c.xsd", b"<a/>")])
