"""A sheet is refused if a conditional format can strike through one of its payments."""

import pytest

from tests.unit.wallet import workbooks
from tests.unit.wallet.test_sheets import (
    DUE,
    HEADER,
    WITHDRAWN,
    apply_style,
    parse_workbook,
    replace_in_parts,
)

SHEET = [HEADER, DUE, WITHDRAWN]
STRUCK, UNSTRUCK = "<dxf><font><strike/></font></dxf>", '<dxf><font><strike val="0"/></font></dxf>'


def find_refused_row(content: bytes) -> int | None:
    file = parse_workbook(content)
    if not file.errors:
        assert len(file.lines) == 2
        return None
    (error,) = file.errors
    assert "delete the cancelled rows and the rule" in str(error)
    assert not file.lines  # so --skip-bad pays nothing either
    return error.line


def build_rule(cells: str, *formats: int) -> str:
    rules = "".join(f'<cfRule dxfId="{index}"><formula>$E2</formula></cfRule>' for index in formats)
    return f'<conditionalFormatting sqref="{cells}">{rules}</conditionalFormatting>'


def build_x14_rule(cells: str, dxf: str) -> str:
    return (
        '<extLst><ext xmlns="urn:x14" xmlns:xm="urn:xm"><conditionalFormattings>'
        f"<conditionalFormatting><cfRule><xm:f>Other!A1</xm:f>{dxf}</cfRule>"
        f"<xm:sqref>{cells}</xm:sqref></conditionalFormatting>"
        "</conditionalFormattings></ext></extLst>"
    )


@pytest.mark.parametrize(
    ("rules", "row"),
    [
        (build_rule("A2:D3", 1), 2),
        (build_rule("A1 $C$3", 1, 0), 3),
        (build_rule("A:D", 1), 2),
        (build_rule("A1:XFD1048576", 1), 2),
        (build_rule("A1:D1 A4:D9", 1) + build_rule("A2:D3", 0, 2), None),
        (build_x14_rule("A3:D3", STRUCK), 3),
        (build_x14_rule("A4:D9", STRUCK), None),
        (build_x14_rule("A2:D3", UNSTRUCK), None),
    ],
)
def test_xlsx_strikethrough_rule_over_payments_is_refused(rules: str, row: int | None) -> None:
    content = replace_in_parts(workbooks.build_xlsx(SHEET), "</sheetData>", f"</sheetData>{rules}")
    formats = f"</cellXfs><dxfs><dxf/>{STRUCK}{UNSTRUCK}</dxfs>"
    assert find_refused_row(replace_in_parts(content, "</cellXfs>", formats)) == row


@pytest.mark.parametrize(("style", "row"), [("heir", 3), ("Default", None)])
def test_ods_style_map_with_strikethrough_is_refused(style: str, row: int | None) -> None:
    content = workbooks.build_ods([HEADER, DUE, apply_style(WITHDRAWN, "mapped")])
    end = "</office:automatic-styles>"
    mapped = (
        '<style:style style:name="mapped" style:family="table-cell">'
        f'<style:map style:apply-style-name="{style}"/></style:style>'
    )
    assert find_refused_row(replace_in_parts(content, end, mapped + end)) == row


@pytest.mark.parametrize(
    ("cells", "rule", "row"),
    [
        ("'May 1'.A3:'May 1'.D9", 'condition c:apply-style-name="Not due"', 3),
        ("S1.A1:S1.A1 S1.C2:S1.C2", 'date-is c:style="struck"', 2),
        ("'A2 b.A2'.A4:'A2 b.A2'.D9", 'condition c:apply-style-name="struck"', None),
        ("S1.A2:S1.D3", 'condition c:apply-style-name="Default"', None),
    ],
)
def test_ods_strikethrough_rule_over_payments_is_refused(
    cells: str, rule: str, row: int | None
) -> None:
    rules = (
        '<c:conditional-formats xmlns:c="urn:calcext">'
        f'<c:conditional-format c:target-range-address="{cells}"><c:{rule}/>'
        "</c:conditional-format></c:conditional-formats></table:table>"
    )
    content = replace_in_parts(workbooks.build_ods(SHEET), "</table:table>", rules)
    content = replace_in_parts(content, '"heir"', '"Not_20_due" style:display-name="Not due"')
    assert find_refused_row(content) == row
