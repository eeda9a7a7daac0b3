"""Reads OFAC's SDN list and its consolidated non-SDN list from their CSV files.

Each list is a file of entries, one of aliases, one of addresses and one of overflowing remarks. The
files have no header, are joined by their first column, and write an empty field as `-0-`.
"""

import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from tallystick.services.fraud.screening.entries import BIC8, EntryKind, ListEntry, SanctionsList
from tallystick.services.fraud.screening.list_files import DamagedList, iter_csv_rows, sorted_unique


class OfacFiles(NamedTuple):
    """The published file names of one list."""

    entries: str
    aliases: str
    addresses: str
    comments: str


SDN: Final = OfacFiles("sdn.csv", "alt.csv", "add.csv", "sdn_comments.csv")
CONSOLIDATED: Final = OfacFiles(
    "cons_prim.csv", "cons_alt.csv", "cons_add.csv", "cons_comments.csv"
)

_KINDS: Final[Mapping[str, EntryKind]] = {
    "": "organization",
    "individual": "person",
    "vessel": "vessel",
    "aircraft": "aircraft",
}
_WEAK_ALIAS: Final = re.compile(r"\b[afn]\.k\.a\. '([^;]+)'")
_BIRTH_DATE: Final = re.compile(r"\bDOB ([^;]+?)\.?(?:;|$)")
_BIC: Final = re.compile(rf"SWIFT/BIC ([A-Z0-9]{{{BIC8}}})")
_LEI: Final = re.compile(r"Legal Entity Number ([A-Z0-9]{20})\b")

_Rows = dict[str, list[list[str]]]


def read_ofac(folder: Path, names: OfacFiles) -> SanctionsList:
    """Read one list from the folder that contains its files, whose names may be in any case.

    Raises:
        DamagedList: A row is malformed, or the entries or aliases are missing.
    """
    files = {path.name.lower(): path for path in folder.iterdir()}
    for required in (names.entries, names.aliases):
        if required not in files:
            raise DamagedList(folder / required, None, "the file is missing; download it too")
    primary = _read_primary_rows(files[names.entries])
    aliases = _group_rows_by_entry(files[names.aliases], 5, primary, required_column=3)
    if not aliases:
        raise DamagedList(files[names.aliases], None, "the file is empty; download it again")
    warnings = [
        f"{name} is missing, so entries lack {content}"
        for name, content in ((names.addresses, "addresses"), (names.comments, "long remarks"))
        if name not in files
    ]
    addresses = (
        _group_rows_by_entry(files[names.addresses], 6, primary) if names.addresses in files else {}
    )
    comments: dict[str, str] = defaultdict(str)
    for line, (id_, text) in (
        _iter_ofac_rows(files[names.comments], 2) if names.comments in files else ()
    ):
        comments[id_] += text
        if id_ not in primary:
            warnings.append(f"{names.comments}, line {line}: entry {id_} is not on the list")
    entries = (
        _build_entry(row, aliases.get(id_, ()), addresses.get(id_, ()), comments[id_])
        for id_, row in primary.items()
    )
    return SanctionsList(tuple(entries), warnings=tuple(warnings))


def _iter_ofac_rows(path: Path, columns: int) -> Iterator[tuple[int, list[str]]]:
    for line, row in iter_csv_rows(path, fallback_encoding="latin-1"):
        if len(row) != columns:
            raise DamagedList(path, line, f"expected {columns} columns, found {len(row)}")
        id_ = row[0].strip()
        if not (id_.isascii() and id_.isdigit()):
            raise DamagedList(path, line, "the first column is not an entry number")
        yield line, [id_, *("" if cell.strip() in ("-0-", "-0") else cell for cell in row[1:])]


def _read_primary_rows(path: Path) -> dict[str, list[str]]:
    rows_by_id: dict[str, list[str]] = {}
    for line, row in _iter_ofac_rows(path, 12):
        if not row[1].strip():
            raise DamagedList(path, line, "the entry has no name")
        if rows_by_id.setdefault(row[0], row) is not row:
            raise DamagedList(path, line, f"entry {row[0]} appears twice")
    if not rows_by_id:
        raise DamagedList(path, None, "the file is empty; download it again")
    return rows_by_id


def _group_rows_by_entry(
    path: Path, columns: int, entries: Collection[str], required_column: int = 0
) -> _Rows:
    """Group a file's rows by entry. The column at `required_column` must not be empty."""
    grouped: _Rows = defaultdict(list)
    for line, row in _iter_ofac_rows(path, columns):
        if row[0] not in entries:
            problem = (
                f"entry {row[0]} is not on the list, so the files are incomplete or from "
                "different dates; download all of them again"
            )
            raise DamagedList(path, line, problem)
        if not row[required_column].strip():
            raise DamagedList(path, line, f"column {required_column + 1} is empty")
        grouped[row[0]].append(row)
    return grouped


def _build_entry(
    row: list[str], aliases: Sequence[list[str]], addresses: Sequence[list[str]], comment: str
) -> ListEntry:
    name, remarks = " ".join(row[1].split()), (row[11] + comment).strip()
    strong_aliases = sorted_unique((alias[3] for alias in aliases), exclude=[name])
    return ListEntry(
        id=row[0],
        kind=_KINDS.get(row[2].strip().lower(), "other"),
        name=name,
        aliases=strong_aliases,
        weak_aliases=sorted_unique(_WEAK_ALIAS.findall(remarks), exclude=[name, *strong_aliases]),
        identifiers=sorted_unique([*_BIC.findall(remarks), *_LEI.findall(remarks)]),
        birth_dates=sorted_unique(_BIRTH_DATE.findall(remarks)),
        countries=sorted_unique(address[4] for address in addresses),
        addresses=sorted_unique(", ".join(filter(None, address[2:5])) for address in addresses),
        programs=sorted_unique(row[3].split("] [")),
        remarks=remarks,
    )
