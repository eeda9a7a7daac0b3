"""Counts the entries of Alice's statements."""

from io import BytesIO
from zipfile import ZipFile


def count_csv_entries(content: bytes) -> int:
    return content.count(b",settled,")


def count_workbook_entries(content: bytes) -> int:
    with ZipFile(BytesIO(content)) as workbook:
        rows = workbook.read("xl/worksheets/sheet1.xml").split(b"</row>")
    return sum(b">settled<" in row for row in rows)
