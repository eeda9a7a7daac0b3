"""An app lists its payment history and waits for incoming payments, against a real books
service.
"""

import asyncio
import csv
import itertools
import json
from decimal import Decimal

import pytest

from tallystick.network.proofs.statement_file import totals_of
from tallystick.network.transport.tls import spki_hash
from tallystick.services.books.historical_proofs.replay import make_proofs
from tallystick.wallet.blocking import BlockingWallet
from tallystick.wallet.cli.history import _show, line_of
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import BadFile, Denied, NotTaken, Unreachable
from tallystick.wallet.transport.endpoints import Patience
from tallystick.wallet.transport.network_file import EndpointEntry, NetworkFile
from tests.books.ledgers import ALDER, Town, everyday
from tests.books.stage import BooksStage
from tests.books.workbooks import sheets_in

QUICK = Patience(pause_s=0.01, pause_s_max=0.02, unreachable_s=0.5)


@pytest.fixture
def day():
    return everyday()


@pytest.fixture
def stage(tmp_path, day):
    with BooksStage(tmp_path, day.town) as stage:
        yield stage


def network_of(stage, port=None):
    pin = spki_hash(stage.certificate.encode()).hex()
    books = EndpointEntry("books", f"https://127.0.0.1:{port or stage.edge.port}", pin)
    return NetworkFile("town", stage.town.genesis, (), (), (books,))


@pytest.fixture
async def alice(stage, day):
    async with Wallet(network_of(stage), None, day.alice.account, stage.bank(day.alice)) as wallet:
        yield wallet


async def test_a_history_says_what_moved_and_why_something_did_not(alice, day):
    newest, before = await alice.history(limit=2)
    assert (newest.moved, newest.asset, newest.bank) == (
        Decimal("100.00"),
        "USD",
        "Birch & Sons <Bank>",
    )
    assert newest.counterparty == day.bob.account
    assert (before.status, before.reason, before.moved) == ("rejected", "ROLLING_TOTAL", 0)
    assert before.advice
    assert before.balance == newest.balance - newest.moved


async def test_pages_join_into_the_whole_history(alice, monkeypatch):
    whole = await alice.history(limit=1_000)
    monkeypatch.setattr("tallystick.wallet.history.books_http.PAGE_MAX", 3)
    assert await alice.history(limit=1_000) == whole
    assert await alice.history(limit=1_000, newest_first=False) == whole[::-1]
    assert await alice.history(limit=2, before=whole[1].place) == whole[2:4]
    dollars = [each for each in whole if each.asset == "USD"]
    assert await alice.history(limit=1_000, asset="USD") == dollars
    for later, earlier in itertools.pairwise(dollars):
        assert earlier.balance == later.balance - later.moved


async def test_a_payment_is_found_by_its_id_and_a_foreign_account_is_not_shown(alice, day):
    (wanted,) = await alice.history(limit=1, status="settled")
    assert await alice.history(id=wanted.id) == [wanted]
    with pytest.raises(Denied):
        await alice.history(day.bob.account)
    with pytest.raises(NotTaken, match="asset"):
        await alice.history(asset="no asset")


async def test_a_counterparty_is_an_account_or_a_banks_name(alice, day):
    with_birch = await alice.history(limit=99, counterparty="Birch & Sons <Bank>")
    assert {each.bank for each in with_birch} == {"Birch & Sons <Bank>"}
    with_bob = await alice.history(limit=99, counterparty=day.bob.account)
    assert {each.counterparty for each in with_bob} == {day.bob.account}
    assert await alice.history(limit=99, counterparty="birch & sons <bank>") == with_birch
    with pytest.raises(NotTaken, match=r"neither an account .* nor a bank name such as .*Birch"):
        await alice.history(counterparty="no such bank")


async def test_watch_prints_text_of_one_line_for_each_payment(alice):
    for payment in await alice.history(limit=3):
        assert str(payment.amount) in line_of(payment, json=False)
        line = line_of(payment, json=True)
        assert json.loads(line)["id"] == payment.id.hex()
        assert "\n" not in line


async def test_a_statement_adds_up(alice):
    statement = await alice.statement("2026")
    assert len(statement.entries) > 5
    for totals in statement.totals:
        assert totals.opening + totals.came_in - totals.went_out == totals.closing
        entries = [each for each in statement.entries if each.asset == totals.asset]
        assert sum(each.moved for each in entries) == totals.closing
        assert totals.payments == len(entries)


async def test_a_statement_is_saved_whole(alice, tmp_path):
    whole = await alice.statement("2026")
    await alice.save_statement(tmp_path / "year.csv", "2026")
    with (tmp_path / "year.csv").open(encoding="utf-8-sig", newline="") as file:
        rows = list(csv.DictReader(file))
    lines = [row["balance"] for row in rows if row["id"]]
    assert lines == [str(each.balance) for each in whole.entries]
    size = await alice.save_statement(tmp_path / "year.json", "2026", asset="EUR")
    assert size == (tmp_path / "year.json").stat().st_size
    assert {
        line["asset"] for line in json.loads((tmp_path / "year.json").read_text())["lines"]
    } == {"EUR"}
    with pytest.raises(BadFile, match="must end in") as refused:
        await alice.save_statement(tmp_path / "year.pdf", "2026")
    assert "year.xlsx" in refused.value.hint
    assert sorted(path.name for path in tmp_path.glob("*year*")) == ["year.csv", "year.json"]


async def test_a_statement_is_saved_for_spreadsheets(alice, tmp_path):
    await alice.save_statement(tmp_path / "year.xlsx", "2026")
    ((head, *rows),) = sheets_in((tmp_path / "year.xlsx").read_bytes())
    assert head[:5] == ["Entry", "Time", "Counterparty", "Counterparty bank", "Reference"]
    assert any("5000.01" in row for row in rows)
    german = {"period": "2026", "decimal": "comma"}
    await alice.books.save(alice.account, german, tmp_path / "year.csv")
    text = (tmp_path / "year.csv").read_text("utf-8")
    assert text.startswith("\ufeffentry;time;")
    assert ";5000,01;" in text


async def test_a_period_before_the_network_has_no_proofs_and_says_why(alice):
    with pytest.raises(NotTaken, match="The network produced no blocks in 2025-11"):
        await alice.proven_statement("2025-11")


async def test_a_rejected_payment_does_not_look_like_money_that_came_in(alice, capsys):
    _show(await alice.history(status="rejected", limit=1))
    assert "(5000.00)" in capsys.readouterr().out


async def test_an_app_waits_for_its_money_and_gets_a_verified_receipt(alice, stage, day):
    def pay():
        town = day.town
        town.seal(town.pays(day.alice, day.bob, 1_00), town.pays(day.bob, day.alice, 7_00))
        stage.take()

    async with alice.incoming() as payments, asyncio.timeout(120):
        await asyncio.to_thread(pay)
        payment = await anext(payments)
    assert (payment.moved, payment.asset, payment.counterparty) == (
        Decimal("7.00"),
        "USD",
        day.bob.account,
    )
    assert payment.receipt is not None
    assert payment.receipt.outcome.id == payment.id


async def test_after_an_interruption_nothing_is_missing(stage, alice):
    incoming = [
        each for each in await alice.history(limit=99, newest_first=False) if each.moved > 0
    ]
    seen, place = [], "0-0"
    while len(seen) < len(incoming):  # resume from the saved cursor each time
        async with asyncio.timeout(120):
            payments = alice.incoming(after=place)
            payment = await anext(payments)
            await payments.aclose()
        seen.append(payment.id)
        place = payment.place
    assert seen == [each.id for each in incoming]


async def test_what_is_paid_before_the_first_payment_was_told_is_not_missed(stage, day, alice):
    """A shop saves its cursor as soon as it starts listening, then restarts before the first
    payment arrives.
    """
    async with alice.incoming() as payments:
        place = payments.place
    town = stage.town

    def pay():
        town.seal(town.pays(day.bob, day.alice, 3_00))
        stage.take()

    await asyncio.to_thread(pay)
    async with alice.incoming(after=place) as payments, asyncio.timeout(120):
        payment = await anext(payments)
        assert (payment.moved, payments.place) == (Decimal("3.00"), payment.place)


async def test_a_shop_that_opens_begins_with_its_accounts_first_payment(alice):
    first = next(
        each for each in await alice.history(limit=99, newest_first=False) if each.moved > 0
    )
    async with alice.incoming(after="0") as payments, asyncio.timeout(120):
        assert (await anext(payments)).id == first.id


async def test_at_level_1_a_token_of_one_account_gets_payments_without_receipts(stage, day):
    token = stage.customer(day.alice)
    async with Wallet(network_of(stage), None, day.alice.account, token) as wallet:
        with pytest.raises(Denied, match="no receipt"):  # it would reveal the payer's totals
            _ = [each async for each in wallet.incoming(after="0-0")]
        payment = await anext(wallet.incoming(after="0-0", receipts=False))
        assert payment.receipt is None
        assert payment.moved > 0


async def test_books_that_nobody_runs_are_named(stage, day):
    wallet = Wallet(network_of(stage, port=1), None, day.alice.account, "x", patience=QUICK)
    with pytest.raises(Unreachable):
        await wallet.history()
    with pytest.raises(Unreachable, match="The books service did not respond"):
        await anext(wallet.incoming())
    without = NetworkFile("town", stage.town.genesis, ())
    with pytest.raises(BadFile, match="lists no books service"):
        await Wallet(without, None, day.alice.account).history()


def test_a_plain_loop_waits_as_well(stage, day):
    runner = asyncio.Runner()
    wallet = Wallet(network_of(stage), None, day.alice.account, stage.bank(day.alice))
    with BlockingWallet(wallet, runner) as blocking:
        for payment in blocking.incoming(after="0-0"):
            assert payment.moved > 0
            break
        assert blocking.history(limit=1)[0].balance > 0
        assert blocking.statement("2026").totals
        with pytest.raises(Denied):
            blocking.history(bytes(20))


async def test_a_wallet_takes_the_proofs_that_the_books_make_of_a_day_that_is_over(tmp_path):
    """The day's last block does not prove that no other followed before midnight. The next day's
    first block does.
    """
    town = Town()
    holder = town.open(ALDER)
    town.seal(town.issues(holder, 5_00))
    town.now_ms += 20 * 3_600_000
    town.seal()
    town.seal()
    with BooksStage(tmp_path, town) as stage:
        async with Wallet(network_of(stage), None, holder.account, stage.bank(holder)) as wallet:
            await wallet.keep_proofs(period="2026-01-05")
            stage.run(make_proofs(stage.database, town.genesis))
            proven = await wallet.proven_statement("2026-01-05")
    assert [each.closing_minor for each in totals_of(proven)] == [5_00]


async def test_every_kind_of_rejection_is_verified_against_its_receipt(alice):
    verified = await alice.history(limit=200, receipts=True)
    assert verified == await alice.history(limit=200)
    assert {"UNKNOWN_ASSET", "SAME_ACCOUNT", "NOT_ISSUER"} <= {each.reason for each in verified}
    assert all(each.receipt is not None for each in verified)
