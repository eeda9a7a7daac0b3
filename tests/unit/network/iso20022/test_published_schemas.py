"""Tests that the message definitions match the published schemas element by element, and that the
published samples get the expected results.
"""

import json
from collections import Counter
from dataclasses import fields, is_dataclass
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Any, get_args, get_origin, get_type_hints

import pytest
from lxml import etree

from tallystick.network.iso20022.errors import Unreadable
from tallystick.network.iso20022.field_formats import FieldFormat
from tallystick.network.iso20022.message_definitions import DOCUMENTS, HEADERS
from tallystick.network.iso20022.messages import read
from tallystick.network.iso20022.postal_addresses import find_address_fault
from tallystick.network.iso20022.structure_notation import UNBOUNDED, Group
from tallystick.network.iso20022.versions import BASE_VERSIONS
from tallystick.network.iso20022.xsd_validation import Schemas
from tests.unit.network.iso20022.samples import BODIES, WITHOUT_SCHEMA, sample_with_header

XS = "{http://www.w3.org/2001/XMLSchema}"
HEADERS_WITHOUT_SCHEMA = ("head.001.001.01", "head.001.001.04")
WITHOUT_BINDING = {
    *("pacs.002.001.16", "pacs.004.001.12", "pacs.004.001.15", "pacs.008.001.14"),
    *("pacs.009.001.13", "pacs.028.001.07", "camt.029.001.14", "camt.056.001.12"),
    "pain.001.001.13",
}

# No probe has whitespace around a date, because the standard strips it and libxml2 does not.
PROBES = [
    "",
    " ",
    "a",
    "é",
    "/",
    "AB",
    "EUR",
    "eur",
    "DE",
    "ABCD",
    "abcd",
    "A1b2",
    "12",
    "123",
    "1234",
    "00012",
    "-5",
    "+5",
    "5.",
    ".5",
    "1E3",
    "1_000",
    "NaN",
    "٣",
    "0",
    "-0",
    "1.12345",
    "1.123450",
    "1.123456",
    "12345678901",
    "0.12345678901",
    "123456789012345678",
    "1234567890123456789",
    "12345678901234.12345",
    "0.12345678901234567",
    "true",
    "1",
    "TRUE",
    "false",
    "2026-12-24",
    "2026-02-30",
    "2026-12-24Z",
    "2026-12-24+14:00",
    "2026-12-24+15:00",
    "24.12.2026",
    "2026-12-24T09:00:00",
    "2026-12-24T09:00:00.123Z",
    "2026-12-24T25:00:00",
    "2026-12-24T09:00",
    "2026-12-24 09:00:00",
    "09:00:00",
    "24:00:00",
    "9:00:00",
    "09:00:00.5+01:00",
    "BANKDEFF",
    "BANKDEFFXXX",
    "BANKDEFFXX",
    "bankdeff",
    "B4NKDEFF",
    "DE89370400440532013000",
    "DE89 3704",
    "de89370400440532013000",
    "529900T8BM49AURSDO55",
    "529900T8BM49AURSDO5X",
    "3f2c8a14-7d5b-4c1e-9a60-5b8e2f7c9d01",
    "3F2C8A14-7D5B-4C1E-9A60-5B8E2F7C9D01",
    "3f2c8a14-7d5b-1c1e-9a60-5b8e2f7c9d01",
    "+49-301234567",
    "+49301234567",
    "BANKDEFF\n",
]


@pytest.fixture(scope="module")
def published_dir(shared_vectors: Path) -> Path:
    folder = shared_vectors / "iso20022"
    if not folder.is_dir():
        pytest.skip(f"no published schemas at {folder}")
    return folder


class Schema:
    """A published XML schema with a validator for each of its simple types."""

    def __init__(self, path: Path) -> None:
        root = etree.parse(path).getroot()
        self.types = {
            element.get("name"): element for element in root if element.tag != f"{XS}element"
        }
        self.roots = {
            element.get("name"): element.get("type") for element in root.iter(f"{XS}element")
        }

    @cache  # noqa: B019  # a handful of schemas, for one test
    def probe_results(self, name: str) -> list[bool]:
        """Return whether the simple type `name` accepts each probe value."""
        text = etree.tostring(self.types[name]).decode()
        namespace = f'xmlns:xs="{XS[1:-1]}"'
        schema = etree.XMLSchema(
            etree.fromstring(
                f'<xs:schema {namespace}><xs:element name="x" type="{name}"/>{text}</xs:schema>'
            )
        )
        results = []
        for probe in [*PROBES, *build_extra_probes(self.types[name])]:
            element = etree.Element("x")
            element.text = probe
            results.append(schema.validate(element))
        return results


def build_extra_probes(simple_type: Any) -> list[str]:
    """Return strings at and just above the type's maximum length, plus its enumerated codes."""
    lengths = [int(facet.get("value")) for facet in simple_type.iter(f"{XS}maxLength")]
    codes = [facet.get("value") for facet in simple_type.iter(f"{XS}enumeration")]
    return [*("x" * (length + excess) for length in lengths for excess in (0, 1)), *codes]


def assert_matches_schema(
    schema: Schema,
    type_name: str,
    definition: Group | FieldFormat,
    path: str,
    seen: set[tuple[str, int]],
) -> None:
    """Recursively compare a published type with this project's definition of it."""
    if (type_name, id(definition)) in seen:
        return
    seen.add((type_name, id(definition)))
    schema_type = schema.types[type_name]
    extension = schema_type.find(f"{XS}simpleContent/{XS}extension")
    if extension is not None:
        assert isinstance(definition, FieldFormat)
        assert definition.is_amount, path
        type_name, schema_type = extension.get("base"), schema.types[extension.get("base")]
    if schema_type.tag == f"{XS}simpleType":
        assert isinstance(definition, FieldFormat), path
        probes = [*PROBES, *build_extra_probes(schema_type)]
        our_results = [definition.find_schema_error(probe) is None for probe in probes]
        mismatches = [
            probe
            for probe, our_result, schema_result in zip(
                probes, our_results, schema.probe_results(type_name), strict=True
            )
            if our_result != schema_result
        ]
        assert mismatches == [], f"{path}: {type_name}"
        return
    assert isinstance(definition, Group), path
    [content] = schema_type
    if content.find(f"{XS}any") is not None:
        assert definition.free, path
        return
    assert definition.choice is (content.tag == f"{XS}choice"), path
    parts = [
        (
            element.get("name"),
            int(element.get("minOccurs", "1")),
            UNBOUNDED
            if element.get("maxOccurs") == "unbounded"
            else int(element.get("maxOccurs", "1")),
        )
        for element in content
    ]
    assert [
        (part.tag, part.min_occurs, part.max_occurs) for part in definition.parts.values()
    ] == parts, f"{path}: {type_name}"
    for element in content:
        name = element.get("name")
        assert_matches_schema(
            schema, element.get("type"), definition.parts[name].content, f"{path}/{name}", seen
        )


def import_binding(name: str) -> Any:
    """Return the class that pyiso20022 has generated from a schema's root element."""
    module = name.replace(".", "_")
    classes = import_module(f"pyiso20022.{name[:4]}.{module}.{module}")
    return classes.AppHdr if name in HEADERS else classes.Document


@pytest.mark.long(after=1)
@pytest.mark.parametrize("name", sorted(BASE_VERSIONS.keys() - WITHOUT_BINDING))
def test_later_version_keeps_order_of_shared_elements(name: str) -> None:
    pending, seen = [(import_binding(name), DOCUMENTS[BASE_VERSIONS[name]])], set()
    while pending:
        binding, definition = pending.pop()
        is_group = isinstance(definition, Group) and not definition.free and is_dataclass(binding)
        if not is_group or (binding, id(definition)) in seen:
            continue
        seen.add((binding, id(definition)))
        hints = get_type_hints(binding)
        elements = {field.metadata["name"]: hints[field.name] for field in fields(binding)}
        shared = [tag for tag in elements if tag in definition.parts]
        assert shared == [tag for tag in definition.parts if tag in elements], definition.name
        assert all(part.tag in elements for part in definition.required), definition.name
        for tag in shared:
            inner_types = (arg for arg in get_args(elements[tag]) if arg is not type(None))
            pending.append((next(inner_types, elements[tag]), definition.parts[tag].content))
    assert len(seen) > 30


@pytest.mark.parametrize("name", [*WITHOUT_SCHEMA, *HEADERS_WITHOUT_SCHEMA])
def test_other_versions_match_generated_bindings(name: str) -> None:
    pending = [(import_binding(name), (DOCUMENTS | HEADERS)[name])]
    seen = set()
    while pending:
        binding, definition = pending.pop()
        if (
            isinstance(definition, FieldFormat)
            or definition.free
            or (binding, id(definition)) in seen
        ):
            continue
        seen.add((binding, id(definition)))
        assert [binding_field.metadata["name"] for binding_field in fields(binding)] == list(
            definition.parts
        ), definition.name
        hints = get_type_hints(binding)
        for binding_field, part in zip(fields(binding), definition.parts.values(), strict=True):
            hint = hints[binding_field.name]
            assert (get_origin(hint) is list) == (part.max_occurs > 1), (definition.name, part.tag)
            inner_types = (arg for arg in get_args(hint) if arg is not type(None))
            pending.append((next(inner_types, hint), part.content))
    assert len(seen) > (15 if name in HEADERS else 30)


@pytest.mark.parametrize(
    "name", sorted({*DOCUMENTS, *HEADERS} - {*WITHOUT_SCHEMA, *HEADERS_WITHOUT_SCHEMA})
)
def test_definitions_match_published_schema(published_dir: Path, name: str) -> None:
    path = published_dir / "xsd" / f"{name}.xsd"
    if name == "camt.018.001.05" and not path.exists():
        pytest.skip(f"the published vectors have no {path.name}")
    schema = Schema(path)
    root = "AppHdr" if name in HEADERS else "Document"
    seen: set[tuple[str, int]] = set()
    assert_matches_schema(schema, schema.roots[root], (DOCUMENTS | HEADERS)[name], name, seen)
    assert len(seen) > (20 if name == "camt.018.001.05" else 30)


def test_published_samples_give_expected_validation_results(published_dir: Path) -> None:
    verdicts = json.loads((published_dir / "verdicts.json").read_text("utf-8"))
    checked_count = 0
    for path, verdict in verdicts.items():
        kinds = {part["namespace"].rpartition(":")[2] for part in verdict["parts"]}
        if not kinds & DOCUMENTS.keys():
            continue
        [message] = read([(published_dir / path).read_bytes()])
        structural_errors = [str(fault) for fault in message.faults if fault.structural]
        assert (structural_errors == []) is verdict["xsd_valid"], (path, structural_errors)
        breaks_rule = verdict["upstream_intent"].startswith("breaks usage rule")
        # this sample does not name the rule that it breaks
        if breaks_rule and not path.endswith("R8_existing.xml"):
            assert message.faults or find_address_fault(message), path
        checked_count += 1
    assert checked_count == 65


def test_no_published_sample_is_refused_for_its_version(published_dir: Path) -> None:
    results = Counter[str]()
    for path in (published_dir / "messages").rglob("*.xml"):
        faults = [
            fault
            for message in read([path.read_bytes()])
            for fault in message.faults or filter(None, [find_address_fault(message)])
        ]
        rules = " ".join(fault.rule for fault in faults)
        if "is not a supported" in rules:
            results["version" if "supported version" in rules else "message type"] += 1
        elif faults:
            results["schema" if any(fault.structural for fault in faults) else "rule"] += 1
        else:
            results["accepted"] += 1
    assert results == {"accepted": 29, "message type": 23, "schema": 16, "rule": 21}


@pytest.fixture(scope="module")
def schemas(published_dir: Path) -> Schemas:
    return Schemas(
        (path.name, path.read_bytes()) for path in sorted((published_dir / "xsd").glob("*.xsd"))
    )


@pytest.mark.parametrize("name", BODIES)
def test_own_samples_pass_published_schemas(schemas: Schemas, name: str) -> None:
    """There are no published samples for pacs.028, camt.056 and camt.060."""
    [message] = read([sample_with_header(name).encode()], schemas)
    assert message.faults == ()


def test_stricter_operator_schema_is_enforced(published_dir: Path) -> None:
    text = (published_dir / "xsd" / "pacs.008.001.08.xsd").read_text("utf-8")
    stricter = text.replace('<xs:enumeration value="SHAR"/>', "")
    assert stricter != text
    [message] = read([sample_with_header().encode()], Schemas([("own.xsd", stricter.encode())]))
    [fault] = message.faults
    assert fault.element == "ChrgBr"
    assert "violates the schema" in str(fault)


def test_duplicate_or_invalid_schema_is_rejected(published_dir: Path) -> None:
    content = (published_dir / "xsd" / "pacs.008.001.08.xsd").read_bytes()
    with pytest.raises(Unreadable, match=r"b\.xsd and another schema both define"):
        Schemas([("a.xsd", content), ("b.xsd", content)])
    with pytest.raises(Unreadable, match="is not an XML schema"):
        Schemas([("c.xsd", b"<a/>")])
