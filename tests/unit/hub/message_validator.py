"""Validates ISO 20022 messages with third-party libraries, so that Tallystick's output is not
checked by its own parser.

If the published schemas are available, lxml validates against them. Otherwise xsdata parses each
message into the classes that pyiso20022 generated from those schemas, and fails on any unknown
element.
"""

import re
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Final

from lxml import etree
from xsdata.exceptions import ParserError
from xsdata.formats.dataclass.parsers import XmlParser
from xsdata.formats.dataclass.parsers.config import ParserConfig

PUBLISHED_SCHEMAS: Final = (
    Path(__file__).resolve().parents[3].parent / "shared" / "vectors" / "iso20022" / "xsd"
)
"""The optional directory of published schemas, next to this checkout."""
_NAMESPACE: Final = re.compile(r"urn:iso:std:iso:20022:tech:xsd:(\w+\.\d{3}\.\d{3}\.\d{2})")


class MessageValidator:
    """Validates ISO 20022 messages with lxml or xsdata."""

    def __init__(self, schema_folder: Path = PUBLISHED_SCHEMAS) -> None:
        self._schema_folder = schema_folder if schema_folder.is_dir() else None
        self._parser = XmlParser(
            config=ParserConfig(fail_on_unknown_properties=True, fail_on_converter_warnings=True)
        )

    def find_errors(self, content: bytes) -> list[str]:
        """Return the validation errors of the documents in a file, or an empty list if all are
        valid.
        """
        documents = list(etree.fromstring(content).iter("{*}AppHdr", "{*}Document"))
        if not documents:
            return ["the file contains no ISO 20022 message"]
        return [error for element in documents if (error := self._find_document_error(element))]

    def _find_document_error(self, element: "etree._Element") -> str:
        namespace_match = _NAMESPACE.match(element.tag[1:].partition("}")[0])
        if namespace_match is None:
            return f"{element.tag} is not in an ISO 20022 namespace"
        message_type = namespace_match[1]
        if self._schema_folder is not None:
            schema = _load_schema(self._schema_folder / f"{message_type}.xsd")
            is_valid = schema.validate(etree.fromstring(etree.tostring(element)))
            return "" if is_valid else f"{message_type}: {schema.error_log.last_error.message}"
        area = message_type.partition(".")[0]
        name = message_type.replace(".", "_")
        module = import_module(f"pyiso20022.{area}.{name}.{name}")
        root_class = module.AppHdr if element.tag.endswith("}AppHdr") else module.Document
        try:
            self._parser.from_bytes(etree.tostring(element), root_class)
        except (ParserError, TypeError, ValueError) as error:
            return f"{message_type}: {error}"
        return ""


@cache
def _load_schema(path: Path) -> "etree.XMLSchema":
    return etree.XMLSchema(file=str(path))
