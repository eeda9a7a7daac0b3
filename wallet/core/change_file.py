"""Parses change files: TOML files that describe governance changes, such as new AML limits. The
parser tolerates artifacts of editors and word processors, such as typographic quotes.

    [[limit]]
    asset = "USD"
    tier = 2
    one_payment = "10,000.00"
    in_24_hours = "50,000.00"

This module defines the tables and fields, and reports each error with its line number.
`change_plan` checks that the assets and accounts exist, and `rule_plan` interprets limit rows.
"""

import re
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from difflib import get_close_matches
from types import MappingProxyType
from typing import Any, Final, NoReturn

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.tabular.text_encoding import utf8_of

FILE_BYTES_MAX: Final = 256 * 1024
"""Maximum size of a change file. A change has at most about a hundred entries."""

_RULE_FIELDS: Final = (
    "measure",
    "per",
    "scope",
    "threshold",
    "action",
    "visible",
    "if_missing",
    "wait",
    "remove",
)
_SWITCHES: Final = ("visible", "remove")
"""The fields that accept true and false."""

FIELDS: Final[Mapping[str, tuple[str, ...]]] = {
    "limit": (
        "asset",
        "tier",
        "one_payment",
        "people_decide",
        "in_24_hours",
        "fraud_score",
        "high_score",
        "no_score",
        "score_within",
        "from_block",
    ),
    "account": ("account", "tier"),
    "asset": ("code", "issuer", "supply_cap"),
    "role": ("role", "holder", "after_days"),
    "rule": ("asset", "tier", *_RULE_FIELDS),
    "bank_rule": ("asset", "tier", "account", *_RULE_FIELDS),
    "bank_role": ("role", "holder"),
}
"""The allowed fields of each table in a change file."""

NEEDED: Final[Mapping[str, tuple[str, ...]]] = {
    "limit": ("asset", "tier"),
    "account": ("account", "tier"),
    "asset": ("code", "issuer", "supply_cap"),
    "role": ("role", "holder"),
    "rule": ("asset", "tier", "measure", "action"),
    "bank_rule": ("asset", "measure", "action"),
    "bank_role": ("role", "holder"),
}

_QUOTES: Final = str.maketrans(
    {
        **dict.fromkeys("“”„‟«»″", '"'),
        **dict.fromkeys("‘’‚‛′", "'"),
        **dict.fromkeys("\u00a0\u202f\u2009", " "),
    }
)
"""Translation of typographic quotes and spaces to ASCII."""

_NUMBER: Final = re.compile(
    r"(\s*[\w-]+\s*=\s*)([A-Z€£$¥]*\s*\d[\d.,'’ \u00a0\u202f\u2009]*?)(\s*(?:#.*)?)"
)
"""Matches a field whose value is an unquoted amount."""

_HEAD: Final = re.compile(r"\s*\[\[?\s*([\w-]+)\s*\]\]?")
_FIELD: Final = re.compile(r"\s*\"?([\w-]+)\"?\s*=")
_PLACE: Final = re.compile(r"\s*\(at (?:line (\d+), column \d+|end of document)\)")

_OTHER_FILES: Final = (
    (b"PK", "a Word or Excel document"),
    (b"{\\rtf", "a document with formatting (RTF)"),
    (b"%PDF", "a PDF"),
    (b"\xd0\xcf\x11\xe0", "an old Word or Excel document"),
)


@dataclass(frozen=True, slots=True)
class Entry:
    """One table of a change file, with its field values as text and their line numbers."""

    table: str
    values: Mapping[str, str]
    lines: Mapping[str, int] = field(default_factory=lambda: MappingProxyType({}))
    """Line numbers by field name, with the table header under "". Empty if the entry did not come
    from a file.
    """

    def fault(self, name: str, sentence: str) -> NoReturn:
        """Raise `Refused` with the line number of the field `name`."""
        refuse(self.lines.get(name) or self.lines.get("", 0), sentence)


def refuse(line: int, sentence: str) -> NoReturn:
    """Raise `Refused(BAD_FIELD)`, prefixing the message with the line number unless `line` is 0."""
    raise Refused(RejectReason.BAD_FIELD, f"line {line}: {sentence}" if line else sentence)


def read_entries(content: bytes) -> tuple[Entry, ...]:
    """Parse a change file into its tables. Raises `Refused` with the line number and cause if the
    file is invalid.
    """
    document, text = read_toml(content)
    return entries_of(document, tuple(table_lines(text)))


def read_toml(content: bytes) -> tuple[dict[str, Any], str]:
    """Parse a hand-written TOML file, and return the document and its normalized text. Floats are
    returned as text. Raises `Refused` with the line number and cause of a syntax error.
    """
    text = _text_of(content)
    try:
        return tomllib.loads(text, parse_float=str), text
    except tomllib.TOMLDecodeError:
        text = "\n".join(map(_plain_line, text.split("\n")))
        try:
            return tomllib.loads(text, parse_float=str), text
        except tomllib.TOMLDecodeError as error:
            _refuse_syntax(text, str(error))


def entries_of(
    document: Mapping[str, Any], lines: Sequence[tuple[str, Mapping[str, int]]] = ()
) -> tuple[Entry, ...]:
    """Validate a parsed change document and return its tables.

    `lines` gives each table's name and the line numbers of its fields, in file order.
    """
    entries = []
    for table, given in document.items():
        places = [found for name, found in lines if name == table]
        if table not in FIELDS:
            line = places[0].get("", 0) if places else _top_line(lines, table)
            refuse(
                line,
                f"unknown table {table!r}{_meant(table, FIELDS)}. Valid tables are "
                f"{_listed('[[{}]]', FIELDS)}",
            )
        rows = given if isinstance(given, Sequence) and not isinstance(given, str) else [given]
        for number, row in enumerate(rows):
            place = places[number] if number < len(places) else {}
            entries.append(_entry(table, row, place))
    if not entries:
        refuse(0, f"nothing to change: the file has none of {_listed('[[{}]]', FIELDS)}")
    order = {id(found): at for at, (_, found) in enumerate(lines)}
    return tuple(sorted(entries, key=lambda each: order.get(id(each.lines), 0)))


def _entry(table: str, row: object, lines: Mapping[str, int]) -> Entry:
    if not isinstance(row, Mapping):
        refuse(
            lines.get("", 0),
            f"{table} must be a table: write [[{table}]] on its own line, with its fields below",
        )
    entry = Entry(table, {name: _text(value) for name, value in row.items()}, lines)
    for name, value in row.items():
        if name not in FIELDS[table]:
            sentence = f"{name!r} is not a field of [[{table}]]{_meant(name, FIELDS[table])}"
            entry.fault(name, f"{sentence}. Valid fields are {_listed('{}', FIELDS[table])}")
        is_misplaced_switch = isinstance(value, bool) and name not in _SWITCHES
        if is_misplaced_switch or not isinstance(value, str | int | Decimal):
            entry.fault(name, f"{name} must be a string or a number, not {_text(value)}")
        if not entry.values[name]:
            entry.fault(name, f"{name} is empty")
    for name in NEEDED[table]:
        if name not in row:
            entry.fault("", f"[[{table}]] needs {name}")
    return entry


def _text(value: object) -> str:
    return str(value).strip()


def _listed(form: str, names: Sequence[str] | Mapping[str, object]) -> str:
    *most, last = (form.format(name) for name in names)
    return f"{', '.join(most)} and {last}"


def _meant(name: str, known: Sequence[str] | Mapping[str, object]) -> str:
    near = get_close_matches(name.lower(), list(known), 1)
    return f" (did you mean {near[0]}?)" if near else ""


def _text_of(content: bytes) -> str:
    """Decode a change file and normalize its line endings."""
    if len(content) > FILE_BYTES_MAX:
        raise Refused(RejectReason.OVERSIZED, bytes=len(content), bytes_max=FILE_BYTES_MAX)
    for begins, name in _OTHER_FILES:
        if content.startswith(begins):
            refuse(0, f"this is {name}: save it as plain text")
    plain = utf8_of(content)
    try:
        text = plain.decode()
    except UnicodeDecodeError:
        text = plain.decode("cp1252", "replace")
    return text.replace("\r\n", "\n").replace("\r", "\n")


def _plain_line(line: str) -> str:
    """Replace typographic quotes in a line with ASCII quotes, and quote an unquoted amount."""
    number = _NUMBER.fullmatch(line)
    if number is not None:
        before, after = (each.translate(_QUOTES) for each in (number[1], number[3]))
        return f'{before}"{number[2].strip()}"{after}'
    return line.translate(_QUOTES)


def table_lines(text: str) -> Iterator[tuple[str, dict[str, int]]]:
    """Yield each table's name and the line numbers of its fields. Fields before the first table are
    yielded under an empty name.
    """
    name, lines = "", {"": 0}
    for number, line in enumerate(text.split("\n"), start=1):
        if head := _HEAD.match(line):
            yield name, lines
            name, lines = head[1], {"": number}
        elif found := _FIELD.match(line):
            lines.setdefault(found[1], number)
    yield name, lines


def _top_line(lines: Sequence[tuple[str, Mapping[str, int]]], name: str) -> int:
    return lines[0][1].get(name, 0) if lines else 0


def _refuse_syntax(text: str, said: str) -> NoReturn:
    """Raise `Refused` for a TOML syntax error, with a plain explanation where the cause can be
    determined.
    """
    place = _PLACE.search(said)
    rows = text.split("\n")
    number = int(place[1]) if place and place[1] else len(rows)
    line = rows[number - 1].strip() if number <= len(rows) else ""
    cause = _PLACE.sub("", said)
    if cause.startswith("Cannot overwrite"):
        cause = "this field appears twice in the same table"
    elif cause.startswith("Cannot declare"):
        cause = "use double brackets [[…]] for a table that is repeated"
    elif line.endswith("="):
        cause = "the value is missing"
    elif line.count('"') % 2:
        cause = "a quotation mark is missing"
    elif "=" in line and line.partition("=")[2].strip()[:1].isalpha():
        cause = "text values must be in quotation marks"
    elif line and "=" not in line and not line.startswith("["):
        cause = "fields must be written as name = value"
    refuse(number, f"{cause}: {line[:80]}" if line else cause)
