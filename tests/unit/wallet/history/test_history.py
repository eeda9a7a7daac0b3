"""An app lists its payment history and waits for incoming payments, against a real books
service.
"""

import asyncio
import csv
import itertools
import json
from decimal import Decimal

import pytest

from localnet.waiting import TIMEOUT_S
from tallystick.cli.account.history import _print_history, format_entry_line
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.proofs.statement_file import compute_asset_totals
from tallystick.services.books.statements.historical_proofs.replay import generate_proofs
from tallystick.wallet.blocking import BlockingWallet
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import BadFile, Denied, NotAccepted, Unreachable
from tallystick.wallet.transport.endpoints import Timeouts
from tallystick.wallet.transport.network_file import NetworkFile
from tests.books.harness import BooksHarness
from tests.books.ledgers import ALDER, FakeLedger, build_everyday_scenario
from tests.books.workbooks import read_sheets
from tests.unit.wallet.books_network import build_network_file

QUICK = Timeouts(pause_s=0.01, pause_s_max=0.02, unreachable_s=0.5)


@pytest.fixture
def day(request):
    return build_everyday_scenario(getattr(request, "param", NEWEST))


@pytest.fixture
def harness(tmp_path, day):
    with BooksHarness(tmp_path, day.fake_ledger) as harness:
        yield harness


@pytest.fixture
async def alice(harness, day):
    async with Wallet(
        build_network_file(harness), None, day.alice.account, harness.bank(day.alice)
    ) as wallet:
        yield wallet


async def test_history_shows_amounts_and_rejection_reasons(alice, day):
    newest, previous = await alice.history(limit=2)
    assert (newest.moved, newest.asset, newest.bank) == (
        Decimal("100.00"),
        "USD",
        "Birch & Sons <Bank>",
    )
    assert newest.counterparty == day.bob.account
    assert (previous.status, previous.reason, previous.moved) == ("rejected", "ROLLING_TOTAL", 0)
    assert previous.advice
    assert previous.balance == newest.balance - newest.moved


async def test_history_pages_combine_into_full_history(alice, monkeypatch):
    full_history = await alice.history(limit=1_000)
    monkeypatch.setattr("tallystick.wallet.history.books_http.PAGE_MAX", 3)
    assert await alice.history(limit=1_000) == full_history
    assert await alice.history(limit=1_000, newest_first=False) == full_history[::-1]
    assert await alice.history(limit=2, before=full_history[1].place) == full_history[2:4]
    usd_entries = [entry for entry in full_history if entry.asset == "USD"]
    assert await alice.history(limit=1_000, asset="USD") == usd_entries
    for later, earlier in itertools.pairwise(usd_entries):
        assert earlier.balance == later.balance - later.moved


async def test_history_filters_by_id_and_denies_foreign_account(alice, day):
    (entry,) = await alice.history(limit=1, status="settled")
    assert await alice.history(id=entry.id) == [entry]
    with pytest.raises(Denied):
        await alice.history(day.bob.account)
    with pytest.raises(NotAccepted, match="asset"):
        await alice.history(asset="no asset")


async def test_counterparty_filter_accepts_account_or_bank_name(alice, day):
    with_birch = await alice.history(limit=99, counterparty="Birch & Sons <Bank>")
    assert {entry.bank for entry in with_birch} == {"Birch & Sons <Bank>"}
    with_bob = await alice.history(limit=99, counterparty=day.bob.account)
    assert {entry.counterparty for entry in with_bob} == {day.bob.account}
    assert await alice.history(limit=99, counterparty="birch & sons <bank>") == with_birch
    with pytest.raises(NotAccepted, match=r"neither an account .* nor a bank name such as .*Birch"):
        await alice.history(counterparty="no such bank")


async def test_watch_prints_one_line_per_payment(alice):
    for payment in await alice.history(limit=3):
        assert str(payment.amount) in format_entry_line(payment, json=False)
        line = format_entry_line(payment, json=True)
        assert json.loads(line)["id"] == payment.id.hex()
        assert "\n" not in line


async def test_statement_totals_match_entries(alice):
    statement = await alice.statement("2026")
    assert len(statement.entries) > 5
    for totals in statement.totals:
        assert totals.opening + totals.came_in - totals.went_out == totals.closing
        entries = [entry for entry in statement.entries if entry.asset == totals.asset]
        assert sum(entry.moved for entry in entries) == totals.closing
        assert totals.payments == len(entries)


async def test_statement_is_saved_as_csv_and_json(alice, tmp_path):
    statement = await alice.statement("2026")
    await alice.save_statement(tmp_path / "year.csv", "2026")
    with (tmp_path / "year.csv").open(encoding="utf-8-sig", newline="") as file:
        rows = list(csv.DictReader(file))
    balances = [row["balance"] for row in rows if row["id"]]
    assert balances == [str(entry.balance) for entry in statement.entries]
    size = await alice.save_statement(tmp_path / "year.json", "2026", asset="EUR")
    assert size == (tmp_path / "year.json").stat().st_size
    assert {
        line["asset"] for line in json.loads((tmp_path / "year.json").read_text())["lines"]
    } == {"EUR"}
    with pytest.raises(BadFile, match="must end in") as exc_info:
        await alice.save_statement(tmp_path / "year.pdf", "2026")
    assert "year.xlsx" in exc_info.value.hint
    assert sorted(path.name for path in tmp_path.glob("*year*")) == ["year.csv", "year.json"]


async def test_statement_is_saved_in_spreadsheet_formats(alice, tmp_path):
    await alice.save_statement(tmp_path / "year.xlsx", "2026")
    ((header, *rows),) = read_sheets((tmp_path / "year.xlsx").read_bytes())
    assert header[:5] == ["Entry", "Time", "Counterparty", "Counterparty bank", "Reference"]
    assert any("5000.01" in row for row in rows)
    options = {"period": "2026", "decimal": "comma"}
    await alice.books.save(alice.account, options, tmp_path / "year.csv")
    text = (tmp_path / "year.csv").read_text("utf-8")
    assert text.startswith("\ufeffentry;time;")
    assert ";5000,01;" in text


async def test_period_before_genesis_gives_clear_error(alice):
    with pytest.raises(NotAccepted, match="The network produced no blocks in 2025-11"):
        await alice.proven_statement("2025-11")


async def test_rejected_amount_is_shown_in_parentheses(alice, capsys):
    _print_history(await alice.history(status="rejected", limit=1))
    assert "(5000.00)" in capsys.readouterr().out


async def test_incoming_stream_yields_payment_with_verified_receipt(alice, harness, day):
    def pay():
        fake_ledger = day.fake_ledger
        fake_ledger.seal(
            fake_ledger.make_transfer(day.alice, day.bob, 1_00),
            fake_ledger.make_transfer(day.bob, day.alice, 7_00),
        )
        harness.index_new_blocks()

    async with alice.incoming() as payments, asyncio.timeout(TIMEOUT_S):
        await asyncio.to_thread(pay)
        payment = await anext(payments)
    assert (payment.moved, payment.asset, payment.counterparty) == (
        Decimal("7.00"),
        "USD",
        day.bob.account,
    )
    assert payment.receipt is not None
    assert payment.receipt.outcome.id == payment.id


async def test_incoming_stream_resumes_from_cursor_without_gaps(harness, alice):
    incoming = [
        entry for entry in await alice.history(limit=99, newest_first=False) if entry.moved > 0
    ]
    received_ids, cursor = [], "0-0"
    while len(received_ids) < len(incoming):  # resume from the saved cursor each time
        async with asyncio.timeout(TIMEOUT_S):
            payments = alice.incoming(after=cursor)
            payment = await anext(payments)
            await payments.aclose()
        received_ids.append(payment.id)
        cursor = payment.place
    assert received_ids == [entry.id for entry in incoming]


async def test_initial_cursor_does_not_miss_first_payment(harness, day, alice):
    """A shop saves its cursor as soon as it starts listening, then restarts before the first
    payment arrives.
    """
    async with alice.incoming() as payments:
        cursor = payments.place
    fake_ledger = harness.fake_ledger

    def pay():
        fake_ledger.seal(fake_ledger.make_transfer(day.bob, day.alice, 3_00))
        harness.index_new_blocks()

    await asyncio.to_thread(pay)
    async with alice.incoming(after=cursor) as payments, asyncio.timeout(TIMEOUT_S):
        payment = await anext(payments)
        assert (payment.moved, payments.place) == (Decimal("3.00"), payment.place)


async def test_incoming_stream_from_cursor_zero_starts_at_first_payment(alice):
    first = next(
        entry for entry in await alice.history(limit=99, newest_first=False) if entry.moved > 0
    )
    async with alice.incoming(after="0") as payments, asyncio.timeout(TIMEOUT_S):
        assert (await anext(payments)).id == first.id


@pytest.mark.parametrize("day", [1], indirect=True)
async def test_level_1_account_token_gets_no_receipts(harness, day):
    token = harness.customer(day.alice)
    async with Wallet(build_network_file(harness), None, day.alice.account, token) as wallet:
        with pytest.raises(Denied, match="no receipt"):  # it would reveal the payer's totals
            _ = [entry async for entry in wallet.incoming(after="0-0")]
        payment = await anext(wallet.incoming(after="0-0", receipts=False))
        assert payment.receipt is None
        assert payment.moved > 0


async def test_unreachable_or_missing_books_service_gives_clear_error(harness, day):
    wallet = Wallet(
        build_network_file(harness, port=1), None, day.alice.account, "x", timeouts=QUICK
    )
    for query in (wallet.history(), anext(wallet.incoming())):
        with pytest.raises(Unreachable, match="The books service did not respond") as error:
            await query
        assert "node" not in error.value.message
    no_books = NetworkFile("town", harness.fake_ledger.genesis, ())
    with pytest.raises(BadFile, match="lists no books service"):
        await Wallet(no_books, None, day.alice.account).history()


def test_blocking_wallet_supports_history_and_incoming_payments(harness, day):
    runner = asyncio.Runner()
    wallet = Wallet(build_network_file(harness), None, day.alice.account, harness.bank(day.alice))
    with BlockingWallet(wallet, runner) as blocking:
        for payment in blocking.incoming(after="0-0"):
            assert payment.moved > 0
            break
        assert blocking.history(limit=1)[0].balance > 0
        assert blocking.statement("2026").totals
        with pytest.raises(Denied):
            blocking.history(bytes(20))


async def test_wallet_verifies_statement_of_past_day(tmp_path):
    """The day's last block does not prove that no other followed before midnight. The next day's
    first block does.
    """
    fake_ledger = FakeLedger()
    holder = fake_ledger.open(ALDER)
    fake_ledger.seal(fake_ledger.make_issue(holder, 5_00))
    fake_ledger.now_ms += 20 * 3_600_000
    fake_ledger.seal()
    fake_ledger.seal()
    with BooksHarness(tmp_path, fake_ledger) as harness:
        async with Wallet(
            build_network_file(harness), None, holder.account, harness.bank(holder)
        ) as wallet:
            await wallet.enable_statement_proofs(period="2026-01-05")
            harness.run(generate_proofs(harness.database, fake_ledger.genesis))
            proven = await wallet.proven_statement("2026-01-05")
    assert [total.closing_minor for total in compute_asset_totals(proven)] == [5_00]


async def test_all_rejection_kinds_verify_against_receipts(alice):
    verified = await alice.history(limit=200, receipts=True)
    assert verified == await alice.history(limit=200)
    assert {"UNKNOWN_ASSET", "SAME_ACCOUNT", "NOT_ISSUER"} <= {entry.reason for entry in verified}
    assert all(entry.receipt is not None for entry in verified)
