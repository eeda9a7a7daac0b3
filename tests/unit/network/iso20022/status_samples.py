"""Writers of status reports, and helpers that validate and search their XML."""

from datetime import UTC, datetime
from pathlib import Path

import pytest
from lxml import etree

from tallystick.network.iso20022.header_writer import RespondingBank
from tallystick.network.iso20022.messages import NAMESPACE
from tests.unit.network.iso20022.message_rules import list_broken_rules

NOW = datetime(2026, 12, 24, 10, 30, tzinfo=UTC)
WRITER = RespondingBank("BANKFRPP", None, None, "Banque & Fils")
ROUTING_NUMBER_WRITER = RespondingBank(None, "USABA", "021000021", None)


@pytest.fixture(scope="module")
def validate_xml(shared_vectors: Path):
    """Return a function that validates a file against the published schemas and message rules, and
    returns its parts.
    """
    folder = shared_vectors / "iso20022" / "xsd"
    if not folder.is_dir():
        pytest.skip(f"no published schemas at {folder}")
    schemas: dict[str, etree.XMLSchema] = {}

    def validate(content: bytes) -> dict[str, etree._Element]:
        assert list_broken_rules(content) == []
        root = etree.fromstring(content)
        parts = {}
        for part in [root] if root.tag.endswith("}Document") else list(root):
            name = etree.QName(part).namespace.removeprefix(NAMESPACE)
            if name not in schemas:
                schemas[name] = etree.XMLSchema(etree.parse(folder / f"{name}.xsd"))
            standalone = etree.fromstring(etree.tostring(part))
            assert schemas[name].validate(standalone), schemas[name].error_log
            parts[name] = standalone
        return parts

    return validate


def find_texts(part: etree._Element, tag: str) -> list[str]:
    return [element.text for element in part.iter("{*}" + tag)]
