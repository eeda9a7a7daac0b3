"""Reads the UN Security Council Consolidated List from its XML file."""

from collections.abc import Iterator
from pathlib import Path
from typing import Final
from xml.etree.ElementTree import Element, TreeBuilder
from xml.parsers import expat

from tallystick.services.fraud.screening.entries import ListEntry, SanctionsList
from tallystick.services.fraud.screening.list_files import (
    DamagedList,
    distinct,
    publication_date,
    read_bytes,
)

_NAME_PARTS: Final = ("FIRST_NAME", "SECOND_NAME", "THIRD_NAME", "FOURTH_NAME")
_ADDRESS_PARTS: Final = ("STREET", "CITY", "STATE_PROVINCE", "COUNTRY")
_LINE: Final = "source line"
"""The attribute in which `_parse` records an element's line. It is not a valid XML name."""


def read_united_nations(path: Path) -> SanctionsList:
    """Read the list.

    Raises:
        DamagedList: The XML is malformed, or an entry has no name or reference number.
    """
    root = _parse(path)
    if root.tag != "CONSOLIDATED_LIST":
        problem = "the root element is not CONSOLIDATED_LIST, so this is not the UN list"
        raise DamagedList(path, int(root.attrib[_LINE]), problem)
    entries: dict[str, ListEntry] = {}
    for element in (*root.iter("INDIVIDUAL"), *root.iter("ENTITY")):
        entry, line = _entry(element), int(element.attrib[_LINE])
        if not entry.id or not entry.name:
            missing = "name" if entry.id else "REFERENCE_NUMBER"
            raise DamagedList(path, line, f"the {element.tag} has no {missing}")
        if entries.setdefault(entry.id, entry) is not entry:
            raise DamagedList(path, line, f"entry {entry.id} appears twice")
    if not entries:
        raise DamagedList(path, None, "the list has no entries; download it again")
    line, generated = int(root.attrib[_LINE]), root.get("dateGenerated", "")
    published = publication_date(path, line, "dateGenerated", generated)
    return SanctionsList(tuple(entries.values()), published)


def _parse(path: Path) -> Element:
    """Parse the file. A DTD is refused, so no entity is ever expanded or fetched."""
    builder, parser = TreeBuilder(), expat.ParserCreate()

    def start(tag: str, attributes: dict[str, str]) -> None:
        builder.start(tag, attributes | {_LINE: str(parser.CurrentLineNumber)})

    def refuse_doctype(*_: object) -> None:
        problem = "the file has a DOCTYPE, which the UN list does not; download it again"
        raise DamagedList(path, parser.CurrentLineNumber, problem)

    parser.buffer_text = True
    parser.StartElementHandler, parser.EndElementHandler = start, builder.end
    parser.CharacterDataHandler, parser.StartDoctypeDeclHandler = builder.data, refuse_doctype
    try:
        parser.Parse(read_bytes(path), True)
    except expat.ExpatError as error:
        problem = f"the XML is malformed ({expat.ErrorString(error.code)}); download it again"
        raise DamagedList(path, error.lineno, problem) from None
    return builder.close()


def _entry(element: Element) -> ListEntry:
    tag, name = element.tag, _joined(element, _NAME_PARTS, " ")
    strong, weak = list(_texts(element, "NAME_ORIGINAL_SCRIPT")), list[str]()
    for alias in element.iterfind(f"{tag}_ALIAS"):
        is_weak = _text(alias, "QUALITY").lower() == "low"
        (weak if is_weak else strong).extend(_text(alias, "ALIAS_NAME").split(";"))
    aliases = distinct(strong, without=[name])
    return ListEntry(
        id=_text(element, "REFERENCE_NUMBER"),
        kind="person" if tag == "INDIVIDUAL" else "organization",
        name=name,
        aliases=aliases,
        weak_aliases=distinct(weak, without=[name, *aliases]),
        birth_dates=distinct(
            _joined(each, ("DATE", "YEAR", "FROM_YEAR", "TO_YEAR"), " to ")
            for each in element.iterfind("INDIVIDUAL_DATE_OF_BIRTH")
        ),
        countries=distinct(
            [*_texts(element, "NATIONALITY/VALUE"), *_texts(element, f"{tag}_ADDRESS/COUNTRY")]
        ),
        addresses=distinct(
            _joined(each, _ADDRESS_PARTS, ", ") for each in element.iterfind(f"{tag}_ADDRESS")
        ),
        programs=distinct(_texts(element, "UN_LIST_TYPE")),
        remarks=_text(element, "COMMENTS1"),
    )


def _text(element: Element, path: str) -> str:
    return " ".join(element.findtext(path, "").split())


def _texts(element: Element, path: str) -> Iterator[str]:
    return (each.text or "" for each in element.iterfind(path))


def _joined(element: Element, tags: tuple[str, ...], separator: str) -> str:
    return separator.join(filter(None, (_text(element, tag) for tag in tags)))
