"""For accounts with many entries, totals from precomputed ranges equal the sum of all entries."""

from collections.abc import Iterator
from functools import cache
from random import Random

import pytest

from tallystick.services.books.cursor import Place
from tallystick.services.books.projection import block_writer, row_builder
from tallystick.services.books.queries import curve, running_totals, statement
from tallystick.services.books.queries.index_scan import PositionSpan
from tallystick.services.books.queries.running_totals import lowest_balance, sampled_balances
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.visibility import Viewer
from tests.books.ledgers import Town, random_town
from tests.unit.services.books.queries.conftest import Ask

SUPERVISOR = Viewer("supervisor", everything=True)


@cache
def town() -> Town:
    return random_town(3, blocks=20, payments=30, customers=3, pause_ms=600_000)


@pytest.fixture(scope="module", autouse=True)
def short_stretches() -> Iterator[None]:
    """Use ranges of 8 entries, so that a small test ledger has many of them."""
    with pytest.MonkeyPatch.context() as patch:
        for module in (block_writer, row_builder):
            patch.setattr(module, "CHUNK_ENTRIES", 8)
        patch.setattr(running_totals, "INDIVIDUAL_ENTRIES_MAX", 10)
        yield


def test_the_lowest_balance_of_any_span_is_found_by_a_few_rows(ask: Ask) -> None:
    def compare(look: ReadSnapshot) -> int:
        draw, entries = Random(2), look.tables.entries.c
        whole = [
            (row.balance_minor, row.position)
            for row in look.connection.execute(
                look.tables.entries.select()
                .where(entries.account == 5, entries.asset == 4)
                .order_by(entries.position, entries.side)
            )
        ]
        for _ in range(200):
            low, high = sorted(draw.choice(whole)[1] + draw.randint(-1, 1) for _ in range(2))
            its = [each for each in whole if low <= each[1] <= high]
            found = lowest_balance(look, 5, 4, PositionSpan(low, high))
            assert (found and found[:2]) == min(its, default=None)
            drawn = sampled_balances(look, 5, 4, PositionSpan(low, high))
            assert min((each[:2] for each in drawn), default=None) == min(its, default=None)
            assert [each.position for each in drawn] == sorted(each.position for each in drawn)
            assert {each[:2] for each in drawn} <= set(its)
        return len(whole)

    assert ask(compare) > 80


def test_a_statement_names_the_lowest_balance_and_when_it_was(ask: Ask) -> None:
    account = ask(_busy)
    height = len(town().blocks)
    for totals in ask(statement, SUPERVISOR, account, height // 2, height):
        drawn = ask(curve, SUPERVISOR, account, totals.asset.code, town().blocks[height // 2 - 1].header.time_ms, town().now_ms + 1, 9)  # fmt: skip
        assert min(point.balance_minor for point in drawn) == totals.lowest_minor
        assert len(drawn) <= 11
        fell = totals.lowest_minor < totals.opening_minor
        assert isinstance(totals.lowest_at, Place) == fell


def _busy(look: ReadSnapshot) -> bytes:
    accounts = look.tables.accounts
    row = look.connection.execute(accounts.select().where(accounts.c.number == 5)).one()
    account: bytes = row.account
    return account
