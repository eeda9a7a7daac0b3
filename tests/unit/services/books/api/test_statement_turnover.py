"""Every statement format counts only settled payments as turnover."""

import csv
import io
from collections.abc import Iterator
from decimal import Decimal

import pytest

from tallystick.wallet.client import Wallet
from tests.books.harness import BooksHarness
from tests.books.settlement import shared_settlement_scenario
from tests.unit.wallet.books_network import build_network_file


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BooksHarness]:
    with BooksHarness(
        tmp_path_factory.mktemp("books"), shared_settlement_scenario().fake_ledger
    ) as harness:
        yield harness


@pytest.mark.parametrize(
    ("first", "last", "paid", "reserved"),
    [
        ("authorized", "authorized", "0", "153"),
        ("captured", "voided", "95", "-120"),
        ("authorized", "voided", "95", "33"),
    ],
)
async def test_reserved_funds_do_not_count_as_turnover(harness, first, last, paid, reserved):
    ledger = shared_settlement_scenario()
    alice, token = ledger.alice.account, harness.customer(ledger.alice)
    heights = ledger.places[first].height, ledger.places[last].height
    expected = [Decimal(0), Decimal(paid), Decimal(reserved)]

    filters = {"first_height": heights[0], "last_height": heights[1], "asset": "USD"}
    async with Wallet(build_network_file(harness), None, alice, token) as wallet:
        (totals,) = (await wallet.books.statement(alice, filters)).totals
    assert [totals.came_in, totals.went_out, totals.reserved_change] == expected
    assert totals.opening - totals.went_out - totals.reserved_change == totals.closing

    query = "&".join(f"{name}={value}" for name, value in filters.items())
    response = harness.get(f"/v1/accounts/{alice.hex()}/statement?{query}&format=csv", token)
    rows = list(csv.DictReader(io.StringIO(response.body.decode())))
    columns = "received", "paid", "reserved_change"
    assert [sum(Decimal(row[name] or 0) for row in rows) for name in columns] == expected
