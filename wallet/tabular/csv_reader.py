"""Reads delimited text files: RFC 4180 CSV and the common variants that spreadsheets and other
systems produce.

This module handles encodings, line endings and splitting lines into cells. It returns one table per
candidate separator, and the caller picks the one that has the expected columns.
"""

import csv
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Final

from tallystick.network.wire.errors import Refused, bad_field_error
from tallystick.wallet.tabular.code_pages import WESTERN
from tallystick.wallet.tabular.rows import Row

SEPARATORS: Final = (",", ";", "\t", "|")

LINES_MAX: Final = 2**20
"""Maximum number of lines in a text file, including empty ones. Equal to a spreadsheet's row
limit.
"""

LINE_LENGTH_MAX: Final = 64 * 1024
"""Maximum line length in characters, twice a spreadsheet's cell limit."""

CELL_LINES_MAX: Final = 20
"""Maximum number of lines that one cell may span."""

_BYTE_ORDER_MARKS: Final = {
    b"\xef\xbb\xbf": "utf-8-sig",
    b"\xff\xfe": "utf-16",
    b"\xfe\xff": "utf-16",
}


@dataclass(frozen=True, slots=True)
class TextTable:
    """A text file parsed with one particular separator."""

    lines: list[str]
    separator: str
    first_line_index: int = 0
    """Index of the table's first line."""
    name: str = ""
    is_grid: bool = False
    is_encoding_assumed: bool = False
    """Whether the file is not Unicode and was decoded as Windows-1252 because no encoding was
    specified.
    """

    @property
    def prefers_point(self) -> bool:
        """Whether the separator is a comma, which makes a decimal comma unlikely."""
        return self.separator == ","

    def iter_conditionally_struck_ranges(self) -> Iterator[range]:
        """Yield nothing, because a text file has no formatting."""
        return iter(())

    def rows(self, one_line: frozenset[int] = frozenset()) -> Iterator[Row]:
        """Yield the non-blank rows of the text file in order.

        An unclosed quote invalidates only its own line, unless a following line closes it. In that
        case, cells at the `one_line` positions must not contain a separator. Otherwise one missing
        quote would hide every payment up to the next quote.
        """
        index = self.first_line_index
        while index < len(self.lines):
            line = self.lines[index]
            index += 1
            line_number = index
            if not line or line.isspace():
                continue
            if len(line) > LINE_LENGTH_MAX:
                yield Row(line_number, (), error=f"longer than {LINE_LENGTH_MAX} characters")
                continue
            try:
                row = Row(line_number, next(self._parse_cells([line])))
            except csv.Error as error:
                multiline_row, extra_lines = self._parse_multiline_row(line_number, one_line)
                message = f"invalid CSV: {error}; check the quotes in this line"
                row = multiline_row or Row(line_number, (), error=message)
                index += extra_lines
            if not row.is_blank:
                yield row

    def _parse_multiline_row(
        self, line_number: int, single_line_columns: frozenset[int]
    ) -> tuple[Row | None, int]:
        """Parse a multi-line row that starts at line `line_number`. Return it with its number of
        additional lines, or (None, 0) on failure.
        """
        lines_read = 0

        def iter_lines() -> Iterator[str]:
            nonlocal lines_read
            for line in islice(self.lines, line_number - 1, line_number - 1 + CELL_LINES_MAX):
                lines_read += 1
                yield line + "\n"

        try:
            cells = next(self._parse_cells(iter_lines()))
        except csv.Error:
            return None, 0
        single_line_cells = (
            cell for column, cell in enumerate(cells) if column in single_line_columns
        )
        if any("\n" in cell and self.separator in cell for cell in single_line_cells):
            return None, 0
        return Row(line_number, cells), lines_read - 1

    def _parse_cells(self, lines: Iterable[str]) -> Iterator[list[str]]:
        return csv.reader(lines, delimiter=self.separator, skipinitialspace=True, strict=True)


def read_text_tables(content: bytes, encoding: str = "") -> list[TextTable]:
    """Return one table for each candidate separator of a text file.

    `encoding` applies if the file is neither UTF-8 nor UTF-16, and defaults to Windows-1252. Raises
    `Refused` if the file has too many lines or is not valid in the specified encoding.
    """
    text = _decode_unicode(content)
    is_encoding_assumed = text is None and not encoding
    if text is None:
        text = _decode_text(content, encoding) if encoding else content.decode(WESTERN, "replace")
    if text.count("\n") + text.count("\r") > 2 * LINES_MAX:
        raise _too_many_lines_error()
    lines = text.replace("\r\n", "\n").replace("\r", "\n").split("\n")
    if len(lines) > LINES_MAX:
        raise _too_many_lines_error()
    first_line = lines[0].strip().strip('"')
    if first_line[:4].lower() == "sep=":  # Excel's separator directive, which it hides
        separator = lines[0].lstrip(' "')[4:5] or ","
        return [
            TextTable(lines, separator, first_line_index=1, is_encoding_assumed=is_encoding_assumed)
        ]
    return [
        TextTable(lines, candidate, is_encoding_assumed=is_encoding_assumed)
        for candidate in SEPARATORS
    ]


def _too_many_lines_error() -> Refused:
    return bad_field_error(f"the file has more than {LINES_MAX} lines: split it")


def _decode_text(content: bytes, encoding: str) -> str:
    try:
        return content.decode(encoding)
    except UnicodeDecodeError as error:
        line = content.count(b"\n", 0, error.start) + 1
        message = f"line {line} is not valid {encoding}: specify another encoding"
    except (LookupError, ValueError):
        message = f"unknown encoding {encoding!r}: use a name such as windows-1250 or iso-8859-2"
    raise bad_field_error(message)


def detect_encoding(prefix: bytes) -> str:
    """Return the encoding that a file's first bytes indicate, or an empty string if they do not."""
    for bom, encoding in _BYTE_ORDER_MARKS.items():
        if prefix.startswith(bom):
            return encoding
    if prefix[1:2] == b"\0":
        return "utf-16-le"
    return "utf-16-be" if prefix[:1] == b"\0" else ""


def _decode_unicode(content: bytes) -> str | None:
    """Decode a UTF-8 or UTF-16 file. Return None for any other encoding."""
    if encoding := detect_encoding(content):
        return content.decode(encoding, errors="replace")
    try:
        return content.decode("utf-8")
    except UnicodeDecodeError:
        return None
