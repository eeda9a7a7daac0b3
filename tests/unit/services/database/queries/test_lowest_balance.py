"""For accounts with many entries, totals from precomputed ranges equal the sum of all entries."""

from collections.abc import Iterator
from functools import cache
from random import Random

import pytest

from tallystick.services.books.index.projection import block_writer, row_builder
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.queries import running_totals
from tallystick.services.database.queries.index_scan import PositionSpan
from tallystick.services.database.queries.running_totals import find_lowest_balance, sample_balances
from tallystick.services.database.queries.statements import (
    fetch_balance_curve,
    fetch_statement_totals,
)
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.visibility import Viewer
from tests.books.ledgers import FakeLedger, build_random_ledger
from tests.books.populated_books import RunQuery

SUPERVISOR = Viewer("supervisor", everything=True)


@cache
def fake_ledger() -> FakeLedger:
    return build_random_ledger(3, blocks=20, payments=30, customer_count=3, pause_ms=600_000)


@pytest.fixture(scope="module", autouse=True)
def short_ranges() -> Iterator[None]:
    """Use ranges of 8 entries, so that a small test ledger has many of them."""
    with pytest.MonkeyPatch.context() as patch:
        for module in (block_writer, row_builder):
            patch.setattr(module, "CHUNK_ENTRIES", 8)
        patch.setattr(running_totals, "INDIVIDUAL_ENTRIES_MAX", 10)
        yield


def test_lowest_balance_of_any_span_matches_full_scan(ask: RunQuery) -> None:
    def compare_random_spans(snapshot: ReadSnapshot) -> int:
        rng, entries = Random(2), snapshot.tables.entries.c
        all_points = [
            (row.balance_minor, row.position)
            for row in snapshot.connection.execute(
                snapshot.tables.entries.select()
                .where(entries.account == 5, entries.asset == 4)
                .order_by(entries.position, entries.side)
            )
        ]
        for _ in range(200):
            low, high = sorted(rng.choice(all_points)[1] + rng.randint(-1, 1) for _ in range(2))
            span_points = [point for point in all_points if low <= point[1] <= high]
            lowest = find_lowest_balance(snapshot, 5, 4, PositionSpan(low, high))
            assert (lowest and lowest[:2]) == min(span_points, default=None)
            samples = sample_balances(snapshot, 5, 4, PositionSpan(low, high))
            assert min((point[:2] for point in samples), default=None) == min(
                span_points, default=None
            )
            assert [point.position for point in samples] == sorted(
                point.position for point in samples
            )
            assert {point[:2] for point in samples} <= set(span_points)
        return len(all_points)

    assert ask(compare_random_spans) > 80


def test_statement_reports_lowest_balance_and_its_position(ask: RunQuery) -> None:
    account = ask(_read_busy_account)
    height = len(fake_ledger().blocks)
    for totals in ask(fetch_statement_totals, SUPERVISOR, account, height // 2, height):
        points = ask(
            fetch_balance_curve,
            SUPERVISOR,
            account,
            totals.asset.code,
            fake_ledger().blocks[height // 2 - 1].header.time_ms,
            fake_ledger().now_ms + 1,
            9,
        )
        assert min(point.balance_minor for point in points) == totals.lowest_minor
        assert len(points) <= 11
        has_fallen = totals.lowest_minor < totals.opening_minor
        assert isinstance(totals.lowest_at, LedgerPosition) == has_fallen


def _read_busy_account(snapshot: ReadSnapshot) -> bytes:
    accounts = snapshot.tables.accounts
    row = snapshot.connection.execute(accounts.select().where(accounts.c.number == 5)).one()
    account: bytes = row.account
    return account
