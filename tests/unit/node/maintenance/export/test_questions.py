"""Runs the SQL in the regulator's guide. The answers are worked out from `histories.Story`."""

import re
from contextlib import chdir
from datetime import date, datetime
from pathlib import Path

import duckdb
import pytest

from tallystick.cli.audit.query import connect
from tallystick.node.maintenance.export.tables import TABLES
from tests.unit.node.maintenance.export.histories import FIRST, FOURTH, SECOND, THIRD, Story

DOCS = Path(__file__).parents[5] / "docs"
QUERIES = re.findall(r"```sql\n(.*?)```", (DOCS / "guides/audit-export.md").read_text(), re.DOTALL)
A, B = "Alder", "Birch"


def hour(day: date, number: int) -> datetime:
    return datetime.fromisoformat(f"{day}T{number:02}:00")


# The payment at 19:00 on the third day is after the close, so its business date is the fourth.
ANSWERS = {
    1: [
        (FIRST, "EUR", 1, 100),
        (SECOND, "EUR", 5, 6_000 + 1_000 + 50_000 + 45_000 + 14_000),
        (THIRD, "EUR", 3, 600 + 30 + 200),
        (THIRD, "JPY", 1, 300),
        (FOURTH, "EUR", 1, 50),
    ],
    2: [("EUR", A, 21_270, 70), ("EUR", B, 9_660, 0), ("JPY", A, 300, 0), ("JPY", B, 9_700, 0)],
    3: [("EUR", A, B, 57_810), ("EUR", B, A, 59_150), ("JPY", B, A, 300)],
    4: [
        *((FIRST, "EUR", A, 0, 100), (FIRST, "EUR", B, 100, 0)),
        # Alder pays 6,000 and 1,000, then 50,000 net of 45,000, and then receives 14,000.
        *((SECOND, "EUR", A, 12_000, 2_000), (SECOND, "EUR", B, 2_000, 12_000)),
        *((THIRD, "EUR", A, 810, 0), (THIRD, "EUR", B, 0, 810)),
        *((THIRD, "JPY", A, 0, 300), (THIRD, "JPY", B, 300, 0)),
        *((FOURTH, "EUR", A, 0, 50), (FOURTH, "EUR", B, 50, 0)),
    ],
    5: [
        (FIRST, "EUR", A, 0, 0, 100, 0, 0),
        (FIRST, "EUR", B, 0, 100, 0, 0, 0),
        (FIRST, "JPY", B, 0, 0, 0, 0, 0),
        (SECOND, "EUR", A, 20_100 - 6_000, 57_000, 59_000, 50_000, 50_000),
        (SECOND, "EUR", B, 10_900, 59_000, 57_000, 0, 0),
        (THIRD, "EUR", A, 22_100, 810, 0, 0, 0),
        (THIRD, "EUR", B, 8_900, 0, 810, 0, 0),
        (THIRD, "JPY", A, 0, 0, 300, 0, 0),
        (THIRD, "JPY", B, 10_000, 300, 0, 0, 0),
        (FOURTH, "EUR", A, 22_100 - 810 - 70, 0, 50, 0, 0),
        (FOURTH, "EUR", B, 9_710, 50, 0, 0, 0),
    ],
    6: [
        (FIRST, "EUR", B, hour(FIRST, 1), 100),
        (SECOND, "EUR", A, hour(SECOND, 1), round(100 * 6 / 57, 1)),
        (SECOND, "EUR", A, hour(SECOND, 10), round(100 * 7 / 57, 1)),
        (SECOND, "EUR", A, hour(SECOND, 11), 100),
        (SECOND, "EUR", B, hour(SECOND, 11), round(100 * 45 / 59, 1)),
        (SECOND, "EUR", B, hour(SECOND, 16), 100),
        (THIRD, "EUR", A, hour(THIRD, 10), 100),
        (THIRD, "JPY", B, hour(THIRD, 10), 100),
        (FOURTH, "EUR", B, hour(THIRD, 20), 100),
    ],
    7: [
        ("EUR", round(10_000 * (57_810**2 + 59_150**2) / 116_960**2), 50.6, 100),
        ("JPY", 10_000, 100, 100),
    ],
    8: [
        (A, "payer", "network", "reviewable_amount", "hold", 1),
        (A, "payer", "network", "sent_amount", "hold", 1),
        (A, "payer", "network", "sent_amount", "report", 1),
        (A, "payer", "restriction", "restriction", "reject", 1),
        (B, "payee", "account", "balance", "report", 1),
        (B, "payer", "network", "sent_amount", "reject", 1),
    ],
    9: [
        (A, "held", "AWAITING_CAPTURE", 2, 1, 3_600),
        (A, "held", "AWAITING_COUNTERPARTY", 1, 0, 1),
        (A, "held", "A_PERSON_DECIDES", 1, 0, 900),
        (A, "queued", "INSUFFICIENT_FUNDS", 1, 0, 1_800),
        (B, "queued", "INSUFFICIENT_FUNDS", 1, 0, 0),
    ],
}


@pytest.mark.parametrize("number", range(1, 11))
def test_the_guide_answers_question(number: int, original: Path, story: Story) -> None:
    restricted = [
        (story.savings.hex(), A, "09" * 32, True, "EUR", 10_000 - 6_000 + 20),
        (story.blocked.hex(), A, "09" * 32, True, None, None),
    ]
    assert len(QUERIES) == 10
    with connect(original) as database:
        found = database.execute(QUERIES[number - 1]).fetchall()
    assert found == (ANSWERS | {10: sorted(restricted)})[number]


def test_concentration_counts_only_the_five_largest_banks() -> None:
    with duckdb.connect() as database:
        database.execute(
            "CREATE VIEW payments AS SELECT 'EUR' AS asset, 'settled' AS status, value::TEXT AS "
            "payer_bank, 'other' AS payee_bank, value AS moved_minor "
            "FROM unnest([5, 40, 10, 20, 6, 15, 4]) AS sent(value)"
        )
        assert database.execute(QUERIES[6]).fetchall() == [("EUR", 2_402, 40, 91)]


def test_duckdb_reads_the_files_without_tallystick(original: Path, story: Story) -> None:
    with chdir(original), duckdb.connect() as database:
        plain = "SELECT day, sum(reserved_minor) FROM 'day=*/balances.parquet' GROUP BY day ORDER BY day"
        assert database.execute(plain).fetchall() == [(FIRST, 6_000), (SECOND, 0), (THIRD, 70)]
        database.execute(Path("views.sql").read_text())
        limits = database.execute(
            "SELECT day, bank, account, tier, measure, threshold, action FROM limits "
            "WHERE rule > 28 OR rule = 2 AND day < '2024-10-05' ORDER BY day, rule"
        )
        assert limits.fetchall() == [
            (FIRST, None, None, 2, "reviewable_amount", 7_000, "reject"),
            (THIRD, None, None, 2, "sent_amount", 800, "report"),
            (THIRD, B, story.carol.hex(), None, "balance", 500, "report"),
        ]


def test_the_reference_has_every_column_with_its_type() -> None:
    shared, *parts = (DOCS / "reference/audit-tables.md").read_text().split("\n### ")
    sections = {part.partition("\n")[0]: part for part in parts}
    for table in TABLES:
        for name, type_, nullable in table.columns:
            line, section = f"| `{name}` | {type_}{'?' * nullable} |", sections[table.name]
            assert line in section or (line in shared and f"`{name}`" in section), (
                table.name,
                name,
            )
