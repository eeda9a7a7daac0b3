"""Optional validation against the published XML schemas, which the operator must supply.

Requires lxml (the `iso` extra). Its parser never sees untrusted files: it is given elements one at
a time by this package's own parser.
"""

import re
from array import array
from collections.abc import Iterable
from typing import Any, Final

from lxml import etree

from tallystick.network.iso20022.bounds import FAULTS_MAX
from tallystick.network.iso20022.errors import Fault, Unreadable

_ERROR_PATTERN: Final = re.compile(
    r"Element '(?:\{[^}]*\})?([^']+)'(?:, attribute '([^']+)')?: (.*)", re.DOTALL
)
_XSI_TYPE: Final = "http://www.w3.org/2001/XMLSchema-instance type"
_NAMESPACE_PATTERN: Final = re.compile(r"\{[^}]*\}")


class Schemas:
    """A set of XML schemas, indexed by target namespace."""

    def __init__(self, files: Iterable[tuple[str, bytes]]) -> None:
        """Compile schemas from (file name, content) pairs.

        Raises:
            Unreadable: A file is not a schema, or has the same target namespace as another.
        """
        self._schemas: dict[str, Any] = {}
        parser = etree.XMLParser(resolve_entities=False, no_network=True, load_dtd=False)
        for name, content in files:
            try:
                root = etree.fromstring(content, parser)
                schema = etree.XMLSchema(root)
            except (etree.XMLSyntaxError, etree.XMLSchemaParseError) as error:
                raise Unreadable(f"{name} is not an XML schema: {error}") from None
            namespace = root.get("targetNamespace", "")
            if namespace in self._schemas:
                raise Unreadable(
                    f"{name} and another schema both define {namespace}: keep only one of them."
                )
            self._schemas[namespace] = schema

    def has_namespace(self, namespace: str) -> bool:
        return namespace in self._schemas

    def create_validator(self, namespace: str) -> "SchemaValidator | None":
        """Return a validator for one message in this namespace, or None if it has no schema."""
        schema = self._schemas.get(namespace)
        return None if schema is None else SchemaValidator(schema)


class SchemaValidator:
    """Collects the elements of one AppHdr or Document and validates them against its schema."""

    def __init__(self, schema: Any) -> None:
        self._schema = schema
        self._builder = etree.TreeBuilder()
        self._tags: list[str] = []
        self._lines = array("L")
        """The line of each element, in document order. libxml2 stores only 16 bits of a line."""

    def start(self, name: str, attributes: dict[str, str], line: int) -> None:
        tag = _to_lxml_name(name)
        # xsi:type names a type by a namespace prefix, and the parser does not pass prefixes on.
        lxml_attributes = {
            _to_lxml_name(key): value for key, value in attributes.items() if key != _XSI_TYPE
        }
        self._builder.start(tag, lxml_attributes)
        self._lines.append(line)
        self._tags.append(tag)

    def on_text(self, chunk: str) -> None:
        self._builder.data(chunk)

    def end(self) -> None:
        self._builder.end(self._tags.pop())

    def collect_errors(self) -> list[Fault]:
        """Return the schema validation errors. Call this after the root element has ended."""
        root = self._builder.close()
        if self._schema.validate(root):
            return []
        errors = [(entry.message, entry.path) for entry in self._schema.error_log]
        paths = {path for _, path in errors[:FAULTS_MAX] if path}
        elements = {
            matches[0]: path for path in paths if (matches := _find_elements_by_xpath(root, path))
        }
        lines = {
            elements[element]: line
            for element, line in zip(root.iter(), self._lines, strict=True)
            if element in elements
        }
        return [
            _parse_schema_error(message, lines.get(path, self._lines[0]))
            for message, path in errors
        ]


def _find_elements_by_xpath(root: Any, path: str) -> list[Any]:
    """Return the elements at the XPath of a validation error; none if it cannot be resolved."""
    try:
        return list(root.xpath(path, namespaces=root.nsmap))
    except etree.XPathError:
        return []


def _to_lxml_name(name: str) -> str:
    """Convert an Expat name to lxml's format, {namespace}name."""
    namespace, _, tag = name.rpartition(" ")
    return f"{{{namespace}}}{tag}" if namespace else tag


def _parse_schema_error(message: str, line: int) -> Fault:
    match = _ERROR_PATTERN.fullmatch(message)
    element, description = (match[1], match[3]) if match else ("Document", message)
    if match and match[2]:
        element = f"{element}/@{match[2]}"
    rule = _NAMESPACE_PATTERN.sub("", description).rstrip(". ")
    return Fault(element, None, f"violates the schema: {rule}", line, structural=True)
