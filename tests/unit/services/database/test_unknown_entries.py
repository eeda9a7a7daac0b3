"""No reader of the books stops at an entry of a later release, or reports it as money received.

Bob receives three payments. The test rewrites the row of the second as a later release might.
"""

import json
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

import msgspec
import pytest
from sqlalchemy import update

from tallystick.common.errors import InvariantError, OperationalError
from tallystick.network.ethereum.ledger_port import LogQuery as WantedLogs
from tallystick.network.iso20022.camt_writer import INTRADAY_REPORT
from tallystick.services.books.api import schemas
from tallystick.services.books.api.events import StreamSubscription, encode_event_page
from tallystick.services.books.api.serializers import encode_compact_json, serialize_payment
from tallystick.services.books.ethereum.ledger_reads import LedgerReads
from tallystick.services.books.statements.periods import StatementPeriod
from tallystick.services.books.statements.rows import COLUMNS, StatementHead, iter_statement_rows
from tallystick.services.books.webhooks.events import LedgerEvents
from tallystick.services.books.webhooks.subscriptions import Webhook
from tallystick.services.database.blocks.digest_cache import DigestCache
from tallystick.services.database.cursor import LedgerPosition
from tallystick.services.database.queries.account_history import history
from tallystick.services.database.queries.filters import PaymentQuery
from tallystick.services.database.queries.payments import get_payment
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.time_zones import load_time_zone
from tallystick.services.database.visibility import Viewer
from tallystick.services.fraud.payment_source import BEFORE_ALL, fetch_payments_after
from tallystick.services.iso.reports.account_reports import Reporter, ReportFile
from tallystick.services.iso.reports.notifications import Notifier
from tallystick.services.relay import event_reader
from tallystick.services.sql.connections import Database
from tests.books.ledgers import (
    ALDER,
    BIRCH,
    AccountHolder,
    FakeLedger,
    load_books,
)
from tests.unit.services.iso.statements import WRITER, parse_page

SUPERVISOR = Viewer("supervisor", everything=True)
START = LedgerPosition(0, 0)
FIRST, SECOND, THIRD = 1_00, 20_00, 3_00
UNKNOWN_VALUES = {
    "status": {"status": 200, "reason": 60_000},
    "kind": {"kind": 120},
    "cause": {"cause": 200},
    "kind without an amount": {"kind": 120, "amount_minor": None},
    "kind without an asset": {"kind": 120, "asset": None, "amount_minor": None},
}


@dataclass(frozen=True)
class Scenario:
    database: Database
    books: Books
    fake_ledger: FakeLedger
    alice: AccountHolder
    bob: AccountHolder
    place: LedgerPosition
    """The position of the second payment."""

    async def rewrite_row(self, table: str = "payments", **columns: object) -> None:
        sql_table = await self.books.run_query(lambda snapshot: getattr(snapshot.tables, table))
        statement = (
            update(sql_table).where(sql_table.c.position == self.place.position).values(**columns)
        )
        await self.database.write(lambda connection: connection.execute(statement).rowcount)

    @property
    def reporter(self) -> Reporter:
        return Reporter(self.books, BIRCH, WRITER, load_time_zone("UTC"))

    async def build_report(self) -> list[ReportFile]:
        now = datetime.fromtimestamp(self.fake_ledger.blocks[-1].header.time_ms / 1000, UTC)
        files = self.reporter.generate_daily_reports(
            INTRADAY_REPORT, self.bob.account, now.date(), now
        )
        return [file async for file in files]


@pytest.fixture
async def scenario(database: Database) -> Scenario:
    ledger = FakeLedger()
    alice, bob = ledger.open(ALDER), ledger.open(BIRCH)
    ledger.seal(ledger.make_issue(alice, 100_00))
    _, second, _ = (
        ledger.seal(ledger.make_transfer(alice, bob, amount))[0]
        for amount in (FIRST, SECOND, THIRD)
    )
    books = await load_books(database, ledger)
    return Scenario(
        database, books, ledger, alice, bob, LedgerPosition(second.height, second.index)
    )


@pytest.fixture(params=UNKNOWN_VALUES)
async def unknown_entry(scenario: Scenario, request: pytest.FixtureRequest) -> Scenario:
    await scenario.rewrite_row(**UNKNOWN_VALUES[request.param])
    return scenario


def assert_entry_skipped(scene: Scenario, entries: Sequence[dict[str, Any]]) -> None:
    """The second payment is absent or unknown, and the third follows with the right balance."""
    second = [entry for entry in entries if entry["place"] == str(scene.place)]
    assert {(entry["status"], entry["moved_minor"]) for entry in second} <= {("unknown", "0")}
    received = [entry for entry in entries if entry["account"] == scene.bob.account.hex()]
    settled = [entry for entry in received if entry["status"] == "settled"]
    assert [int(entry["moved_minor"]) for entry in settled] == [FIRST, THIRD]
    assert int(received[-1]["balance_minor"]) == FIRST + SECOND + THIRD


async def read_relay_entries(scene: Scenario) -> list[dict[str, Any]]:
    event_filter = event_reader.EventFilter(None, for_bank=True)
    page = await scene.books.run_query(event_reader.read_events_after, event_filter, START, 100)
    assert page.is_caught_up
    return [msgspec.to_builtins(event.entry) for event in page.events]


async def read_stream_entries(scene: Scenario, account: bytes | None) -> list[dict[str, Any]]:
    page = await scene.books.run_query(
        encode_event_page, StreamSubscription(SUPERVISOR, account, receipts=True), START
    )
    lines = page.text.decode().splitlines()
    return [json.loads(line.removeprefix("data: ")) for line in lines if line.startswith("data")]


@pytest.mark.parametrize("bank", [None, ALDER, BIRCH])
async def test_relay_waits_at_unknown_entry(unknown_entry: Scenario, bank: int | None) -> None:
    query = event_reader.read_events_after, event_reader.EventFilter(bank, for_bank=True)
    page = await unknown_entry.books.run_query(*query, START, 100)
    assert page.until < unknown_entry.place
    assert page.events[-1].entry.amount_minor == str(FIRST)
    with pytest.raises(OperationalError, match=f"{unknown_entry.place}. Upgrade the relay"):
        await unknown_entry.books.run_query(*query, page.until, 100)


async def test_streams_continue_past_unknown_entry(unknown_entry: Scenario) -> None:
    for account in (None, unknown_entry.bob.account):
        entries = await read_stream_entries(unknown_entry, account)
        assert_entry_skipped(unknown_entry, entries)
        for entry in entries:
            assert (entry.pop("receipt", None) is None) == (entry["status"] == "unknown")
            schemas.Line.model_validate_json(json.dumps(entry))


async def test_webhooks_continue_past_unknown_entry(unknown_entry: Scenario) -> None:
    webhook = Webhook(1, "https://bank.example/", (), SUPERVISOR, None, 0)
    events, _ = await LedgerEvents(unknown_entry.books).read_events_after(webhook, 32)
    assert_entry_skipped(unknown_entry, [json.loads(event.body)["data"] for event in events])


async def test_lookup_shows_unknown_status(unknown_entry: Scenario) -> None:
    document = serialize_payment(
        await unknown_entry.books.run_query(get_payment, SUPERVISOR, unknown_entry.place)
    )
    assert schemas.Payment.model_validate_json(encode_compact_json(document)).status == "unknown"
    assert "Do not send the payment again" in document.advice


async def test_statements_continue_past_unknown_entry(unknown_entry: Scenario) -> None:
    page = await unknown_entry.books.run_query(
        history, SUPERVISOR, unknown_entry.bob.account, PaymentQuery(newest_first=False)
    )

    async def lines():
        yield page.lines

    period = StatementPeriod(1, page.as_of.height)
    head = StatementHead(unknown_entry.bob.account, period, (), page.as_of, {})
    status_column = [column.name for column in COLUMNS].index("status")
    statuses = [
        row[status_column] async for rows in iter_statement_rows(head, lines()) for row in rows
    ]
    assert [value for value in statuses if value != "unknown"] == ["settled", "settled"]


async def test_fraud_service_skips_unknown_entry(unknown_entry: Scenario) -> None:
    page = await unknown_entry.books.run_query(fetch_payments_after, BEFORE_ALL, 100)
    assert [item.amount_minor for item in page.payments] == [FIRST, THIRD]
    assert page.is_caught_up


async def test_web3_has_no_event_or_receipt_for_unknown_entry(unknown_entry: Scenario) -> None:
    def read_web3_data(snapshot: Any) -> tuple[list[int], Sequence[object]]:
        reads = LedgerReads(snapshot, SUPERVISOR, DigestCache())
        logs = reads.transfers(WantedLogs(1, reads.height, None, None, None))
        return [log.amount_minor for log in logs], reads.list_payments_in_block(
            unknown_entry.place.height
        )

    assert await unknown_entry.books.run_query(read_web3_data) == ([100_00, FIRST, THIRD], [])


async def test_camt054_notifier_skips_unknown_entry(unknown_entry: Scenario) -> None:
    files: list[ReportFile] = []

    class Outbox:
        async def position(self) -> LedgerPosition:
            return START

        async def publish(self, new_files: Sequence[ReportFile], _: LedgerPosition) -> None:
            files.extend(new_files)

    assert await Notifier(unknown_entry.reporter, Outbox()).step()
    assert [parse_page(file).moved for file in files] == [[FIRST], [THIRD]]


async def test_camt_report_omits_unknown_entry_and_keeps_balance(unknown_entry: Scenario) -> None:
    (page,) = map(parse_page, await unknown_entry.build_report())
    assert page.moved == [FIRST, THIRD]
    assert page.balances["ITBD"] == FIRST + SECOND + THIRD


async def test_camt_report_rejects_other_balance_mismatch(scenario: Scenario) -> None:
    await scenario.rewrite_row("payments", amount_minor=7)
    with pytest.raises(InvariantError):
        await scenario.build_report()


async def test_unknown_reasons_and_findings_are_omitted(scenario: Scenario) -> None:
    findings = [[400, 1, 2, 5, 4, 0], [1, 1, 9, 5, 4, 0], [4, 1, 3, 5, 4, 0], [1, 1, 0, 1, 1, 1, 1]]
    await scenario.rewrite_row(status=2, reason=60_000, findings=msgspec.msgpack.encode(findings))
    for entries in (
        await read_relay_entries(scenario),
        await read_stream_entries(scenario, scenario.alice.account),
    ):
        (entry,) = [candidate for candidate in entries if candidate["place"] == str(scenario.place)]
        assert (entry["status"], entry["reason"]) == ("rejected", None)
        assert [finding["rule"] for finding in entry["findings"]] == ["R04"]
