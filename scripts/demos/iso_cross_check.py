"""Validates ISO 20022 messages with third-party libraries, so that Tallystick's output is not
checked by its own parser.

If the published schemas are available, lxml validates against them. Otherwise xsdata parses each
message into the classes that pyiso20022 generated from those schemas, and fails on any unknown
element.
"""

import re
from importlib import import_module
from pathlib import Path
from typing import Final

from lxml import etree
from xsdata.exceptions import ParserError
from xsdata.formats.dataclass.parsers import XmlParser
from xsdata.formats.dataclass.parsers.config import ParserConfig

PUBLISHED: Final = (
    Path(__file__).resolve().parents[2].parent / "shared" / "vectors" / "iso20022" / "xsd"
)
"""The optional directory of published schemas, next to this checkout."""
_NAMESPACE: Final = re.compile(r"urn:iso:std:iso:20022:tech:xsd:(\w+\.\d{3}\.\d{3}\.\d{2})")


class Reader:
    """Validates ISO 20022 messages with lxml or xsdata."""

    def __init__(self, schemas: Path = PUBLISHED) -> None:
        self._schemas = schemas if schemas.is_dir() else None
        self._known: dict[str, etree.XMLSchema] = {}
        self._parser = XmlParser(
            config=ParserConfig(fail_on_unknown_properties=True, fail_on_converter_warnings=True)
        )

    @property
    def name(self) -> str:
        return (
            "lxml and the published schemas"
            if self._schemas
            else "xsdata and the pyiso20022 classes"
        )

    def faults(self, content: bytes) -> list[str]:
        """Return the validation errors of the documents in a file, or an empty list if all are
        valid.
        """
        root = etree.fromstring(content)
        parts = [
            each for each in root.iter("{*}AppHdr", "{*}Document") if isinstance(each.tag, str)
        ]
        if not parts:
            return ["the file contains no ISO 20022 message"]
        return [fault for each in parts if (fault := self._fault(each))]

    def _fault(self, part: "etree._Element") -> str:
        found = _NAMESPACE.match(part.tag[1:].partition("}")[0])
        if found is None:
            return f"{part.tag} is not in an ISO 20022 namespace"
        message = found[1]
        if self._schemas is not None:
            schema = self._known.get(message)
            if schema is None:
                schema = self._known[message] = etree.XMLSchema(
                    file=str(self._schemas / f"{message}.xsd")
                )
            alone = etree.fromstring(etree.tostring(part))
            return (
                ""
                if schema.validate(alone)
                else f"{message}: {schema.error_log.last_error.message}"
            )
        area, name = message.partition(".")[0], message.replace(".", "_")
        module = import_module(f"pyiso20022.{area}.{name}.{name}")
        kind = module.AppHdr if part.tag.endswith("}AppHdr") else module.Document
        try:
            self._parser.from_bytes(etree.tostring(part), kind)
        except (ParserError, TypeError, ValueError) as error:
            return f"{message}: {error}"
        return ""
