"""Runs the pandas and polars examples in the audit guide, and compares them with SQL."""

import re
from datetime import UTC
from pathlib import Path

import pytest

from tallystick.node.maintenance.export.sql_views import connect_to_export

GUIDE = Path(__file__).parents[5] / "docs/guides/audit-export.md"
EXAMPLES = re.findall(r"```python\n(.*?)```", GUIDE.read_text(), re.DOTALL)


@pytest.mark.parametrize("fixture", ["folder", "mixed_export"])
@pytest.mark.parametrize("library", ["pandas", "polars"])
def test_example_gives_latest_balances_and_utc_times(
    library: str, fixture: str, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    export, variables = request.getfixturevalue(fixture), {}
    (example,) = (text for text in EXAMPLES if f"import {library}" in text)
    monkeypatch.chdir(export.parent)
    exec(example, variables)
    holdings, settled = variables["holdings"], variables["settled"]
    columns = (holdings[name] for name in ("asset", "bank", "available_minor"))
    assert sorted(zip(*columns, strict=True)) == [
        ("EUR", "Alder", 21_270),
        ("EUR", "Birch", 9_660),
        ("JPY", "Alder", 300),
        ("JPY", "Birch", 9_700),
    ]
    with connect_to_export(export) as database:
        sql = "SELECT day, block_time FROM payments WHERE status = 'settled' ORDER BY height"
        expected = [(day, time.replace(tzinfo=UTC)) for day, time in database.sql(sql).fetchall()]
    assert list(zip(settled["day"], settled["block_time"], strict=True)) == expected
